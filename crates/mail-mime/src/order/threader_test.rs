use super::*;

/// The threads of messages with these headers, by both algorithms. They have the UIDs 1, 2 and so on.
fn threads<H: AsRef<[u8]>>(headers: impl IntoIterator<Item = H>) -> [String; 2] {
    let headers: Vec<H> = headers.into_iter().collect();
    [ThreadAlgorithm::References, ThreadAlgorithm::OrderedSubject].map(|algorithm| {
        let mut threader = Threader::default();
        // The order in which they are added makes no difference.
        for (position, header) in headers.iter().enumerate().rev() {
            threader.add_header(position as u32 + 1, 0, header.as_ref()).expect("a small header");
        }
        threader.finish(algorithm).expect("within the limits").write(|uid| uid)
    })
}

/// `id < references | subject | day`, with one letter for each id. Semicolons separate the messages.
fn headers(short: &str) -> Vec<String> {
    let ids = |ids: &str| ids.split_whitespace().map(|id| format!(" <{id}@x>")).collect::<String>();
    let header = |message: &str| {
        let mut pieces = message.split('|');
        let links = pieces.next().unwrap_or_default();
        let (id, references) = links.split_once('<').unwrap_or((links, ""));
        let (subject, day) = (pieces.next().unwrap_or_default(), pieces.next().unwrap_or("1"));
        let (id, references) = (ids(id), ids(references));
        format!(
            "Message-ID:{id}\nReferences:{references}\nSubject:{subject}\nDate: {day} May 2020\n"
        )
    };
    short.split(';').map(header).collect()
}

/// RFC 5256 3, by the steps of REFERENCES.
#[test]
fn references_link_messages() {
    for (messages, expected) in [
        // 1: a chain, branches, and a reply that arrived first
        ("a; b < a; c < a b", "(1 2 3)"),
        ("a; b < a; c < a; d < a b", "(1 (2 4)(3))"),
        ("b < a; a", "(2 1)"),
        // 1: the first message with an id keeps it
        ("a; a; b < a", "(1 3)(2)"),
        // 1A: an existing link stays. 1B: but a message's own references replace it
        ("a; b; c < a x; d < b x", "(1 (3)(4))(2)"),
        ("a; b; c < a d; d < b", "(1)(2 4 3)"),
        // 1: loops
        ("a < a", "(1)"),
        ("a < b; b < a", "(2 1)"),
        ("a < c; b < a; c < b", "(3 1 2)"),
        ("a < x y x y a", "(1)"),
        // 3: missing messages
        ("a; c < a b", "(1 2)"),
        ("b < a", "(1)"),
        ("b < a x; c < a y", "((1)(2))"),
        // 4 and 6: the date decides, then the position
        ("a||9; b||5; c < b||7; d < b||6", "(2 (4)(3))(1)"),
        ("a||5; b < x||9; c < x||2", "((3)(2))(1)"),
        // 5: subjects
        ("a|Re: s; b|s", "(2 1)"),
        ("a|s; b|S; c|Re: s", "((1)(2)(3))"),
        ("a|Re: s; b|Re: s", "((1)(2))"),
        ("a|s; b < x|s; c < x|t; d < y|s; e < y", "((1)(2)(3)(4)(5))"),
        ("a|; b|Re:", "(1)(2)"),
    ] {
        assert_eq!(threads(headers(messages))[0], expected, "{messages}");
    }
}

/// RFC 5256 3: ids are compared without their quoting, and In-Reply-To stands in for References.
#[test]
fn ids_are_found_in_the_forms_that_mail_has() {
    for (reply, expected) in [
        ("References: <\"a\"@x>", "(1 2)"),
        ("References: <z@x>\r\n\t<a@x> <broken", "(1 2)"),
        ("References: <none>\r\nIn-Reply-To: your mail <a@x> <z@x>", "(1 2)"),
        ("References: <z@x>\r\nIn-Reply-To: <a@x>", "(1)(2)"),
        ("References: <A@x>", "(1)(2)"),
    ] {
        assert_eq!(threads(["Message-ID: <a@x>", reply])[0], expected, "{reply}");
    }
}

/// RFC 5256 3, ORDEREDSUBJECT.
#[test]
fn subjects_alone_make_flat_threads() {
    let messages = headers("a|s|5; b|t|3; c < b|Re: s|4; d|[x] s|6; e||7; f||8");
    assert_eq!(threads(messages)[1], "(2)(3 (1)(4))(5 6)");
    assert_eq!(threads([""; 0]), ["", ""]);
}

#[test]
fn a_loop_through_a_whole_folder_is_one_deep_thread() {
    let header = |n: u32| format!("Message-ID: <{n}@x>\nReferences: <{}@x>\n", (n + 1) % 20_000);
    let [thread, _] = threads((0..20_000).map(header));
    assert!(thread.starts_with("(20000 19999 ") && thread.ends_with(" 2 1)"));
}

#[test]
fn references_that_take_too_long_to_check_are_refused() {
    let chain: String = (0..20_000).map(|n| format!("<{n}@x>")).collect();
    let loops = "<19999@x><0@x>".repeat(3_000);
    let ids = linking_ids(format!("References: {chain}{loops}").as_bytes());
    assert!(Links::default().add(&ids).is_err());
}

mod fuzz {
    use super::*;

    #[test]
    fn any_headers_give_each_message_once() {
        let samples = ["a|s; b < a x|Re: s; c < x b c|t|3", "a < b; b < a; a"];
        let samples = samples.map(Vec::from).into();
        let words: [&[u8]; 6] = [b";", b" < ", b" a", b" x", b"|s", b"|Re: s"];
        let target = fuzzing::Target { name: "thread", samples, words: &words, longest: 40 };
        fuzzing::run(target, |bytes| {
            let headers = headers(&String::from_utf8_lossy(bytes));
            let threads = threads(&headers);
            for lists in &threads {
                let numbers = lists.split(['(', ')', ' ']).filter_map(|it| it.parse().ok());
                let mut numbers: Vec<usize> = numbers.collect();
                numbers.sort_unstable();
                assert!(numbers.into_iter().eq(1..=headers.len()), "{lists}");
            }
            fuzzing::answer(&threads[0].len())
        });
    }
}
