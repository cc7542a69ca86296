//! What IMAP searches match, with the word index and without it.

use anyhow::ensure;
use cluster::ANN;
use cluster::front::{Front, Wire};
use dag_client::v1::FieldText;
use dag_client::v1::query::Condition;
use testkit::scratch::Scratch;

use crate::store::searched::{self, TAIL};
use crate::store::sent::{Sent, restart_with};

/// Enough for several segments, and for a rare word to be looked up instead of walking the folder.
const NUMBERED: u32 = 640;

/// Header fields and a body, the keys that find the message, and the keys that find nothing.
const CASES: [(&str, &str, &[&str], &[&str]); 8] = [
    ("", "Mu\u{308}ller", &["BODY \"Müller\"", "TEXT muller"], &[]),
    (HTML, "Gr&uuml;&szlig;e", &["BODY \"grüße\""], &["TEXT uuml"]),
    (HTML, "In<b>voice</b>", &["BODY invoice"], &[]),
    ("", "annual\r\nreport", &["BODY \"annual report\""], &["BODY annualreport"]),
    (HTML, "<p style=\"color:red\">bright</p>", &["BODY bright"], &["TEXT color"]),
    ("", "東京都に住む", &["BODY \"京\"", "BODY \"京都に\""], &["BODY \"東都\""]),
    (
        "DKIM-Signature: b=wax\r\nX-Note: sealed\r\n",
        "",
        &["HEADER DKIM-Signature wax", "HEADER x-note \"\"", "TEXT \"x-note: sealed\""],
        &["TEXT wax", "HEADER X-Tag sealed", "BODY sealed"],
    ),
    (
        "From: \"Doe, J.\" <j@a.test>\r\nBcc: hidden (Kim)\r\nSubject: =?utf-8?Q?Caf=C3=A9?=\r\n\t au lait\r\n",
        "",
        &["FROM \"doe, j. <j@\"", "BCC \"kim <hidden\"", "SUBJECT \"cafe au\""],
        &["TO doe", "SUBJECT subject"],
    ),
];
const HTML: &str = "Content-Type: text/html; charset=utf-8\r\n";

/// Search keys, and which of the numbered messages they find.
const KEYS: [(&str, fn(u32) -> bool); 10] = [
    ("BODY even", |number| number.is_multiple_of(2)),
    ("TEXT rare", |number| number.is_multiple_of(101)),
    ("BODY \"even rare\"", |number| number.is_multiple_of(202)),
    ("BODY \"rare even\"", |_| false),
    ("FROM sender7@", |number| number % 50 == 7),
    ("SUBJECT \"no. 10\"", |number| number.to_string().starts_with("10")),
    ("HEADER X-Tag tag2", |number| number % 3 == 2),
    ("HEADER Message-ID <303@", |number| number == 303),
    ("SENTON 2-Jan-2002", |number| number % 4 == 1),
    ("LARGER 1000", |number| number.is_multiple_of(5)),
];

fn numbered(number: u32) -> Vec<u8> {
    let word = |divisor, word| if number.is_multiple_of(divisor) { word } else { "" };
    let (sender, tag, day) = (number % 50, number % 3, number % 4 + 1);
    format!(
        "From: sender{sender}@example.net\r\nSubject: no. {number}\r\nX-Tag: tag{tag}\r\n\
         Message-ID: <{number}@example.net>\r\nDate: {day} Jan 2002 10:00 +0000\r\n\r\n{}\r\n{}\r\n{}",
        word(2, "even"),
        word(101, "rare"),
        word(5, "-").repeat(1_000),
    )
    .into_bytes()
}

/// A seeded combination of the keys, and its value for each number.
fn combination(random: &mut blake3::OutputReader, depth: u32) -> (String, Vec<bool>) {
    let mut choice = [0; 2];
    random.fill(&mut choice);
    if depth == 0 || choice[0] % 4 == 0 {
        let (key, finds) = KEYS[usize::from(choice[1]) % KEYS.len()];
        return (key.into(), (0..NUMBERED).map(finds).collect());
    }
    let ((one, left), (other, right)) =
        (combination(random, depth - 1), combination(random, depth - 1));
    let both = left.iter().zip(&right);
    match choice[0] % 4 {
        1 => (format!("({one} {other})"), both.map(|(left, right)| left & right).collect()),
        2 => (format!("OR {one} {other}"), both.map(|(left, right)| left | right).collect()),
        _ => (format!("NOT {one}"), left.iter().map(|left| !left).collect()),
    }
}

/// The UIDs of the messages in the inbox.
#[derive(Default)]
struct Inbox {
    cases: [Vec<u32>; CASES.len()],
    /// Each with its number, in ascending order.
    numbered: Vec<(u32, u32)>,
}

impl Inbox {
    async fn add_cases(&mut self, sent: &mut Sent, start: &str) -> anyhow::Result<()> {
        for ((fields, body, ..), uids) in CASES.iter().zip(&mut self.cases) {
            let message = format!("{fields}\r\n{start}{body}\r\n");
            uids.push(sent.deliver(ANN, message.into_bytes()).await?.uid);
        }
        Ok(())
    }

    fn check(&self, front: &Front) -> anyhow::Result<()> {
        let mut imap = front.login("ann")?;
        imap.ok("SELECT INBOX")?;
        for ((_, _, finding, missing), uids) in CASES.iter().zip(&self.cases) {
            finding.iter().try_for_each(|key| expect(&mut imap, key, uids))?;
            missing.iter().try_for_each(|key| expect(&mut imap, key, &[]))?;
        }
        let mut random = blake3::Hasher::new().finalize_xof();
        let single = KEYS.map(|(key, finds)| (key.into(), (0..NUMBERED).map(finds).collect()));
        for (key, values) in single.into_iter().chain((0..40).map(|_| combination(&mut random, 3)))
        {
            let found = self.numbered.iter().filter(|(_, number)| values[*number as usize]);
            let uids: Vec<u32> = found.map(|(uid, _)| *uid).collect();
            expect(&mut imap, &format!("FROM @example.net {key}"), &uids)?;
        }
        Ok(())
    }
}

fn expect(imap: &mut Wire, key: &str, uids: &[u32]) -> anyhow::Result<()> {
    let expected: String = uids.iter().map(|uid| format!(" {uid}")).collect();
    let lines = imap.command(&format!("UID SEARCH CHARSET UTF-8 {key}"))?;
    ensure!(lines[0] == format!("* SEARCH{expected}"), "{key}: {lines:?} instead of{expected}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_index_never_changes_what_a_search_finds() -> anyhow::Result<()> {
    let cluster = Scratch::shape("single-node").formed().await?;
    let (mut sent, mut inbox) = (Sent::to_new_database(&cluster)?, Inbox::default());
    inbox.add_cases(&mut sent, "").await?;
    // Here the first piece of 64 KiB ends within each body.
    inbox.add_cases(&mut sent, &" ".repeat((64 << 10) - 3)).await?;
    sent.deliver_all((0..NUMBERED).map(numbered), 16).await?;
    for number in 0..NUMBERED {
        let content = numbered(number);
        let own = sent.messages.iter().filter(|message| message.content == content);
        inbox.numbered.extend(own.map(|message| (message.uid, number)));
    }
    let word = Condition::Body("even".into());
    let field = Condition::Field(FieldText { name: "Date".into(), text: "Jan".into() });
    for condition in [word.clone(), field] {
        searched::until_indexed(&sent.client, condition, TAIL).await?;
    }
    inbox.add_cases(&mut sent, "\r\n").await?;

    // One indexed email gets a second UID, one is only in another folder, and one is expunged.
    let mut front = Front::before(cluster, "")?;
    let mut imap = front.login("ann")?;
    let (copied, moved, expunged) =
        (inbox.numbered[0].0, inbox.numbered[101].0, inbox.numbered[202].0);
    imap.ok("SELECT INBOX").and(imap.ok(&format!("UID COPY {copied} INBOX")))?;
    imap.ok(&format!("UID MOVE {moved} Trash"))?;
    imap.ok(&format!("UID STORE {expunged} +FLAGS (\\Deleted)")).and(imap.ok("EXPUNGE"))?;
    inbox.numbered.push((sent.messages.len() as u32 + 1, 0));
    inbox.numbered.retain(|(uid, _)| ![moved, expunged].contains(uid));
    inbox.numbered.sort_unstable();
    inbox.check(&front)?;

    restart_with(&mut front.cluster, &["index.words=false"]).await?;
    let (_, read) = searched::once(&sent.client, word).await?;
    ensure!(read > NUMBERED, "only {read} messages were read without the index");
    inbox.check(&front)
}
