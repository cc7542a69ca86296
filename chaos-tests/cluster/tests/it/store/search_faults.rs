//! IMAP searches give the right answer for extreme queries, extreme messages, damaged index files and failovers.

use std::fs;
use std::path::Path;

use anyhow::{Context as _, ensure};
use cluster::front::{Front, Wire};
use cluster::{ANN, ask, node};
use dag_client::v1::query::Condition;
use testkit::scratch::Scratch;

use crate::store::damage::files_of;
use crate::store::searched::{self, TAIL};
use crate::store::sent::{CALM, Sent};

/// Enough for several segments.
const MESSAGES: usize = 200;
/// A search key and its term, in lower case.
const SEARCHES: [(&str, &str); 12] = [
    ("BODY", "zebra"),
    ("TEXT", "ebr"),
    ("TEXT", "own17x"),
    ("BODY", "zebra saw own1"),
    ("BODY", "z"),
    ("TEXT", "q"),
    ("BODY", "?"),
    ("TEXT", "?!"),
    ("BODY", "!?"),
    ("FROM", "der3@example.n"),
    ("FROM", "@"),
    ("SUBJECT", "report 1"),
];

fn message(number: usize) -> Vec<u8> {
    let animal = ["zebra", "horse", "camel"][number % 3];
    let mark = [".", "?!", "? !", "!", "..."][number % 5];
    let header = format!("From: sender{}@example.net\r\nSubject: report {number:03}", number % 7);
    format!("{header}\r\n\r\nA {animal} saw own{number}x{mark}\r\n").into_bytes()
}

/// A gateway and its nodes, with an indexed inbox that a session has selected.
struct Inbox {
    front: Front,
    sent: Sent,
    imap: Wire,
}

impl Inbox {
    /// Delivers the extra messages first, so that they are not in the unindexed tail.
    async fn new(shape: &str, extra: Vec<Vec<u8>>) -> anyhow::Result<Self> {
        let cluster = Scratch::shape(shape).formed().await?;
        let mut sent = Sent::to_new_database(&cluster)?;
        sent.deliver_all(extra, 1).await?;
        sent.deliver_all((0..MESSAGES).map(message), 16).await?;
        sent.messages.sort_by_key(|message| message.uid);
        let front = Front::before(cluster, "")?;
        let mut imap = front.login("ann")?;
        imap.ok("SELECT INBOX")?;
        let mut inbox = Self { front, sent, imap };
        inbox.wait_until_indexed().await?;
        Ok(inbox)
    }

    /// The UIDs that a search must find. The messages are plain ASCII, so this needs no parser.
    fn expected(&self, key: &str, term: &str) -> Vec<u32> {
        let is_match = |content: &[u8]| {
            let content = String::from_utf8_lossy(content).to_lowercase();
            let field = format!("{}: ", key.to_lowercase());
            let text = match key {
                "TEXT" => Some(content.as_str()),
                "BODY" => content.split_once("\r\n\r\n").map(|(_, body)| body),
                _ => content.lines().find_map(|line| line.strip_prefix(&field)),
            };
            text.is_some_and(|text| text.contains(term))
        };
        self.sent.messages.iter().filter(|it| is_match(&it.content)).map(|it| it.uid).collect()
    }

    fn search(&mut self, keys: &str) -> anyhow::Result<Vec<u32>> {
        uids(&self.imap.ok(&format!("UID SEARCH {keys}"))?, "* SEARCH")
    }

    fn expect(&mut self, key: &str, term: &str) -> anyhow::Result<()> {
        let expected = self.expected(key, term);
        let found = self.search(&format!("{key} \"{term}\""))?;
        ensure!(found == expected, "{key} {term:.80} found {found:?} instead of {expected:?}");
        let others = self.search(&format!("NOT {key} \"{term}\""))?;
        let all = self.sent.messages.iter().map(|message| message.uid);
        ensure!(all.filter(|uid| !found.contains(uid)).eq(others), "NOT {key} {term:.80}");
        Ok(())
    }

    /// The searches use the word files, and the sort uses the summaries.
    fn expect_all(&mut self) -> anyhow::Result<()> {
        SEARCHES.into_iter().try_for_each(|(key, term)| self.expect(key, term))?;
        let mut messages = self.sent.messages.clone();
        messages.sort_by_key(|it| it.content.split(|byte| *byte == b'\n').nth(1).map(Vec::from));
        let sorted = uids(&self.imap.ok("UID SORT (SUBJECT) UTF-8 ALL")?, "* SORT")?;
        ensure!(messages.iter().map(|it| &it.uid).eq(&sorted), "sorted as {sorted:?}");
        Ok(())
    }

    /// Fails unless the index decides most messages.
    async fn expect_index_decides(&self, term: &str) -> anyhow::Result<()> {
        let allowed = TAIL + (self.sent.messages.len() - MESSAGES) as u32;
        let condition = Condition::Body(term.into());
        searched::until_indexed(&self.sent.client, condition, allowed).await.map(drop)
    }

    async fn wait_until_indexed(&mut self) -> anyhow::Result<()> {
        self.expect_index_decides("zebra").await?;
        ask::wait_indexed(&self.front.cluster, "DB1")
    }

    /// The most memory that the only node has used so far, in MiB.
    fn peak_memory(&self) -> anyhow::Result<u64> {
        Ok(node::peak_memory(&self.front.cluster, "n1")? >> 10)
    }

    fn expect_healthy(&self) -> anyhow::Result<()> {
        ask::wait_healthy(&self.front.cluster, CALM).map(drop)
    }
}

fn uids(responses: &str, prefix: &str) -> anyhow::Result<Vec<u32>> {
    let line = responses.lines().find_map(|line| line.strip_prefix(prefix));
    let line = line.with_context(|| format!("no {prefix} in {responses:.200}"))?;
    Ok(line.split_whitespace().map(str::parse).collect::<Result<_, _>>()?)
}

#[tokio::test(flavor = "multi_thread")]
async fn one_letter_punctuation_and_thousands_of_terms_get_the_right_answer() -> anyhow::Result<()>
{
    let mut inbox = Inbox::new("single-node", Vec::new()).await?;
    let before = inbox.peak_memory()?;
    inbox.expect_all()?;
    for term in ["z", "?"] {
        inbox.expect_index_decides(term).await?;
    }

    let words = |count: usize, before: &str| {
        (0..count).map(|number| format!("{before}absent{number} ")).collect::<String>()
    };
    inbox.expect("TEXT", &words(10_000, ""))?;
    inbox.expect("BODY", &"?!".repeat(10_000))?;
    let zebras = inbox.expected("BODY", "zebra");
    ensure!(inbox.search(&format!("{}BODY zebra", words(4_900, "NOT TEXT ")))? == zebras);
    ensure!(inbox.search(&format!("{}BODY zebra", words(9_900, "OR TEXT ")))? == zebras);
    ensure!(inbox.search(&format!("{}BODY zebra", "TEXT a ".repeat(9_900)))? == zebras);

    let refusal = inbox.imap.command(&format!("UID SEARCH {}ALL", words(10_001, "TEXT ")))?;
    ensure!(refusal.len() == 1 && !refusal[0].starts_with("OK"), "{refusal:?}");
    ensure!(refusal[0].contains("10,000"), "the refusal does not name the limit: {refusal:?}");
    inbox.expect("BODY", "zebra")?;
    let after = inbox.peak_memory()?;
    eprintln!("The node's peak memory grew from {before} to {after} MiB.");
    ensure!(after < before + 128, "{before} MiB grew to {after} MiB");
    inbox.expect_healthy()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_million_distinct_words_are_found_without_being_indexed() -> anyhow::Result<()> {
    let line = |line: usize| {
        (0..10).map(|word| format!("w{line}y{word} ")).collect::<String>() + "end\r\n"
    };
    let body: String = (0..100_000).map(line).collect();
    let huge = format!("From: verbose@example.net\r\nSubject: words\r\n\r\n{body}");
    let mut inbox = Inbox::new("single-node", vec![huge.into_bytes()]).await?;
    for term in ["w0y0", "w99999y9", "w99999y8 w99999y9"] {
        ensure!(inbox.search(&format!("BODY \"{term}\""))? == [1], "{term}");
    }
    // The message has the start of both long terms.
    let either =
        |end: &str| format!("OR BODY absent BODY \"w0y0 w0y1 w0y2 w0y3 w0y4 w0y5 w0y6 {end}\"");
    ensure!(inbox.search(&either("w0y7"))? == [1] && inbox.search(&either("w0y8"))?.is_empty());
    inbox.expect("BODY", "zebra")?;
    inbox.expect("FROM", "verbose@")?;

    let files = files_of(&inbox.front.cluster, "n1", "index")?;
    let bytes: u64 = files.iter().flat_map(fs::metadata).map(|file| file.len()).sum();
    ensure!(bytes < 1 << 20, "the index takes {bytes} bytes");
    let peak = inbox.peak_memory()?;
    eprintln!("The index takes {bytes} bytes, and the node used at most {peak} MiB.");
    ensure!(peak < 320, "the node used {peak} MiB");
    inbox.expect_healthy()
}

/// Changes a stretch of a file in place.
fn invert(file: &Path, stretch: fn(usize) -> std::ops::Range<usize>) -> std::io::Result<()> {
    use std::os::unix::fs::FileExt as _;
    let bytes = fs::read(file)?;
    let range = stretch(bytes.len());
    let inverted: Vec<u8> = bytes[range.clone()].iter().map(|byte| !byte).collect();
    fs::File::options().write(true).open(file)?.write_all_at(&inverted, range.start as u64)
}

fn shorten(file: &Path, length: fn(u64) -> u64) -> std::io::Result<()> {
    let file = fs::File::options().write(true).open(file)?;
    file.set_len(length(file.metadata()?.len()))
}

#[tokio::test(flavor = "multi_thread")]
async fn deleted_cut_and_corrupt_files_change_no_result_and_are_replaced() -> anyhow::Result<()> {
    let mut inbox = Inbox::new("single-node", Vec::new()).await?;
    let damages: [(&str, fn(&Path) -> std::io::Result<()>); 6] = [
        ("deleted", |file| fs::remove_file(file)),
        ("emptied", |file| shorten(file, |_| 0)),
        ("cut", |file| shorten(file, |length| length / 2)),
        ("corrupt header", |file| invert(file, |_| 20..21)),
        ("corrupt directory", |file| invert(file, |length| length - 24..length - 23)),
        // The file still opens, so the damage appears in the middle of a search.
        ("corrupt terms", |file| invert(file, |length| 70..length / 2)),
    ];
    for (name, damage) in damages {
        // A merge can replace a file at any moment.
        ask::eventually("a file is damaged", CALM, || {
            let Ok(mut files) = files_of(&inbox.front.cluster, "n1", "index") else {
                return Ok(false);
            };
            files.retain(|file| file.extension().is_some());
            Ok(files.iter().filter(|file| damage(file).is_ok()).count() > 0)
        })?;
        inbox.expect_all().context(name)?;
        inbox.wait_until_indexed().await.context(name)?;
        inbox.expect_all().context(name)?;
    }
    ask::wait_for(&inbox.front.cluster, "the status counts corrupt files", CALM, |status| {
        let mut copies = status["copies"].as_array().into_iter().flatten();
        copies.any(|copy| copy["index"]["corrupt_files"].as_u64() >= Some(damages.len() as u64))
    })?;
    inbox.expect_healthy()?;
    inbox.sent.expect_all().await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failover_interrupts_no_sort_and_the_new_copy_has_its_index() -> anyhow::Result<()> {
    let mut inbox = Inbox::new("two-servers", Vec::new()).await?;
    let sort = "UID SORT (REVERSE SUBJECT) UTF-8 BODY zebra";
    let sorted = uids(&inbox.imap.ok(sort)?, "* SORT")?;
    ensure!(sorted.len() == inbox.expected("BODY", "zebra").len());
    let cluster = &mut inbox.front.cluster;
    let (active, passive) = (ask::active(cluster, "DB1")?, ask::passive(cluster, "DB1")?);
    ensure!(!files_of(cluster, &passive, "index")?.is_empty(), "{passive} has no index yet");

    // The paused node cannot answer, so the command is still running when the node dies.
    cluster.pause(&active)?;
    inbox.imap.send(&format!("t {sort}"))?;
    cluster.kill(&active)?;
    let mut responses = vec![inbox.imap.line()?];
    while !responses[responses.len() - 1].starts_with("t ") {
        responses.push(inbox.imap.line()?);
    }
    let responses = responses.join("\n");
    ensure!(responses.contains("t OK") && uids(&responses, "* SORT")? == sorted, "{responses}");
    inbox.expect_all()?;
    inbox.expect_index_decides("zebra").await?;

    let newest = inbox.sent.deliver(ANN, message(3 * MESSAGES)).await?;
    inbox.imap.ok("NOOP")?;
    ensure!(inbox.search("BODY zebra")?.contains(&newest.uid));
    inbox.expect_all()
}
