//! Summaries and bodies give the same answers.

use std::collections::BTreeMap;

use dag_api::mailbox::v1::BodyPart;
use dag_node::store::parsed::Appendix;
use dag_types::{DatabaseId, MailboxId, Millis};
use fuzzing::Dice;
use mail_index::Header;
use mail_index::summary::{Builder, Segment};
use mailbox::query::Email;

use super::*;

const PLACE: Place = Place { database: DatabaseId(16), mailbox: MailboxId([1; 16]) };
const NAMES: [&str; 14] = [
    "Date",
    "From",
    "TO",
    "cc",
    "Subject",
    "Message-ID",
    "References",
    "In-Reply-To",
    "X-Priority",
    "Received",
    "X-Mailer",
    "x-mailer2",
    "",
    "Subject ",
];
const VALUES: [&[u8]; 14] = [
    b" Tue, 1 Jul 2003 10:52:37 +0200",
    b" 5 May 1960 00:00 -0700",
    b" Zoe <ann@b>, c@d",
    b" team: a@b;",
    b" =?utf-8?q?Re:_J=C3=B6rg?= <j@b>",
    b" Re: [list] plan (fwd)",
    b" <a@x> <b@x>",
    b"\n\t<c@x>",
    b"\r\n folded",
    b" Gr\xfc\xdfe \x82",
    b" J\xc3\xb6rg",
    b" charset=shift_jis",
    b"\0\r",
    b"",
];
const ENDINGS: [&str; 6] = [
    "",
    "\n",
    "Cc: cut@off",
    "\ntext\n",
    "Content-Type: message/rfc822\n\nSubject: inner\nFrom: a@b\nX-Other: c\n\ntext\n",
    "Content-Type: multipart/mixed; boundary=b\n\n--b\n\none\n--b\nContent-Type: image/png\n\
     Content-Transfer-Encoding: binary\n\n\0\n\n--b--\n",
];

/// The messages of this test are handed to `Content` directly.
static NO_ROWS: BTreeMap<Bytes, Bytes> = BTreeMap::new();

fn message(dice: &mut Dice) -> Vec<u8> {
    let mut message = Vec::new();
    for _ in 0..dice.below(12) {
        message.extend(NAMES[dice.below(NAMES.len())].bytes());
        message.extend((dice.below(20) > 0).then_some(b':'));
        for _ in 0..=dice.below(2) {
            message.extend(VALUES[dice.below(VALUES.len())]);
        }
        match dice.below(300) {
            0 => message.extend(b" <long@x>".repeat(2_000)),
            1 => message.extend(b" huge".repeat(60_000)),
            _ => {}
        }
        message.extend(["\n", "\r\n"][dice.below(2)].bytes());
    }
    message.extend(ENDINGS[dice.below(ENDINGS.len())].bytes());
    if dice.below(2) == 0 { mail_mime::to_crlf(&message) } else { message }
}

/// The record of a message as this release or an earlier one stores it.
fn email(dice: &mut Dice, id: u64, message: &[u8]) -> Email {
    let (tree, bare) = (mail_mime::parse(message).body, mail_mime::bare_line_feeds(message) as u64);
    let with = |revision, bare| {
        [tree.encode_to_vec(), Appendix { revision, bare }.encode_to_vec()].concat()
    };
    let structure = match dice.below(6) {
        0 => Vec::new(),
        1 => with(0, None),
        2 => with(0, Some(bare)),
        _ => with(mail_mime::REVISION, Some(bare)),
    };
    Email {
        id,
        placements: Vec::new(),
        digest: *blake3::hash(&[message, &structure[..]].concat()).as_bytes(),
        crc32: 0,
        size: message.len() as u64,
        internal_date: Millis(dice.any() >> 22),
        received: Millis(0),
        sender: String::new(),
        delivery_id: String::new(),
        message_id: String::new(),
        thread_key: Bytes::new(),
        envelope: Bytes::new(),
        body_structure: structure.into(),
        preview: String::new(),
        thread_id: id,
        origin: None,
    }
}

fn content(email: &Email, message: &[u8]) -> Content<'static> {
    Content::of(View(&NO_ROWS), email.clone(), true).with_stored(message.to_vec().into())
}

/// Everything that `Facts` offers. `file` has the summaries, or is empty.
fn answers(file: &Vec<u8>, email: &Email, message: &[u8], names: &[String]) -> (String, u32) {
    let segments = Segment::open(file).into_iter().collect();
    let summaries = Summaries::new(segments, |_, fault| panic!("{fault}"));
    let (mut facts, id) = (Facts::new(View(&NO_ROWS), PLACE, summaries), email.id);
    let content = content(email, message);
    facts.emails.current = Some(OpenEmail { content, header_in_utf8: None });
    let mut all = format!("{:?}", (facts.arrival(id), facts.sent(id), facts.size(id)));
    all += &format!("{:?}", facts.subject(id).unwrap());
    all += &format!("{:?}", facts.linking_ids(id).unwrap());
    for key in [SortKey::From, SortKey::DisplayFrom, SortKey::To, SortKey::DisplayTo, SortKey::Cc] {
        all += &format!("{:?}", facts.address_key(id, key).unwrap());
    }
    all += &format!("{:?}", facts.structure(id).unwrap());
    let chosen = facts.fields(id, names, &FieldChoice::new(names, false)).unwrap();
    (format!("{all} {}", chosen.escape_ascii()), facts.messages_read())
}

#[test]
fn summaries_and_bodies_give_the_same_answers() {
    let (mut without_body, mut with_body, mut stored_trees) = (0, 0, 0);
    for seed in 0..10 {
        let mut dice = Dice::new(seed, "summaries");
        let (mut builder, mut file, mut emails) =
            (Builder::new(summary::CODEC), Vec::new(), Vec::new());
        for id in (1..400).step_by(2) {
            let message = message(&mut dice);
            let email = email(&mut dice, id, &message);
            builder.add(id, &summary::summarize(&email, &message)).unwrap();
            emails.push((email, message));
        }
        builder.finish(&Header { first: 1, last: 400, ..Header::default() }, &mut file).unwrap();
        let segments = vec![Segment::open(&file).unwrap()];
        let mut summaries = Summaries::new(segments, |_, fault| panic!("{fault}"));
        for (email, message) in &emails {
            let case = format!("seed {seed}, email {}", email.id);
            let name = |_| NAMES[dice.below(NAMES.len())].to_owned();
            let names: Vec<String> = (0..=email.id % 5).map(name).collect();
            let (stored, read) = answers(&file, email, message, &names);
            assert_eq!(stored, answers(&Vec::new(), email, message, &names).0, "{case}");
            *(if read == 0 { &mut without_body } else { &mut with_body }) += 1;

            let mut content = content(email, message);
            if let Some(stored) = summaries.fields(email.id, &FieldChoice::new(&names, true)) {
                let [stored, read] = [stored, &content.header_in_utf8().unwrap()[..]]
                    .map(|header| fields::choose(header, &names, false));
                assert_eq!(stored, read, "{case}");
            }
            let parts: BodyPart = content.described_parts().unwrap();
            let stored = summaries.parts(email.id);
            stored_trees += u32::from(stored.is_some());
            assert!(summary::recorded_parts(email).is_none_or(|it| it == parts), "{case}");
            match stored {
                Some(ready) => assert_eq!(ready, parts, "{case}"),
                None => assert!(message.len() > 16 << 10, "{case}: its parts are not ready"),
            }
        }
    }
    assert!(without_body > 1_000 && with_body > 100, "{without_body} and {with_body}");
    assert!(stored_trees > 1_500, "{stored_trees}");
}
