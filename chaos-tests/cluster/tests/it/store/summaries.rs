//! Lists, sorts and threads read no body once summaries exist, and give the same results without them.

use std::fs;

use anyhow::{Context as _, ensure};
use cluster::front::{Front, Wire};
use cluster::{ANN, ask, wait};
use dag_client::v1::{self as api, SortKey, ThreadAlgorithm};
use testkit::scratch::Scratch;

use crate::store::damage::files_of;
use crate::store::sent::{CALM, Sent};

/// The messages that are examined. More follow, so that these are not among the newest, which may have no summary.
pub const MESSAGES: u32 = 300;
const LISTED: [&str; 5] = ["Date", "From", "Subject", "To", "X-Absent"];
pub const COMMANDS: [&str; 11] = [
    "SORT (REVERSE DATE) UTF-8 ALL",
    "UID SORT (SUBJECT REVERSE FROM) UTF-8 UNSEEN",
    "UID SORT (DISPLAYFROM CC TO DISPLAYTO REVERSE SIZE) UTF-8 UID 3,40:90,200:*",
    "UID SORT (ARRIVAL) UTF-8 FROM sender3",
    "THREAD REFERENCES UTF-8 ALL",
    "UID THREAD ORDEREDSUBJECT UTF-8 NOT SUBJECT \"topic 2\"",
    "FETCH 1:* (UID FLAGS RFC822.SIZE INTERNALDATE BODY.PEEK[HEADER.FIELDS (to DATE From X-Absent)])",
    "FETCH 1,5:9,150,290:* (BODY.PEEK[HEADER.FIELDS (Subject X-Rare Received)])",
    "FETCH 1:* (ENVELOPE BODYSTRUCTURE)",
    "FETCH 1:* (BODY.PEEK[HEADER.FIELDS (Subject References)]<5.20>)",
    "FETCH 1:* (BODY.PEEK[HEADER.FIELDS.NOT (Subject)])",
];

/// Some have bare line feeds or an embedded message, because their records do not have the whole BODYSTRUCTURE.
pub fn message(number: u32) -> Vec<u8> {
    let mut text = format!(
        "Received: by host{number}\nSubject: {}topic {}\nFrom: \"Name {}\" <sender{}@example.net>\n\
         Date: {} May 2020 10:00 +0000\nMessage-ID: <{number}@x>\nReferences: <{}@x>\n <{}@x>\n",
        ["", "Re: "][number as usize % 2],
        number % 40,
        number % 11,
        number % 7,
        1 + number * 13 % 28,
        1_000 + number % 9,
        number / 3,
    );
    if number.is_multiple_of(10) {
        text +=
            &format!("X-Rare: {number}\nTO: first{number}@example.org\nto: second@example.org\n");
    }
    text += match number % 4 {
        0 => "Content-Type: message/rfc822\n\nSubject: inner\nFrom: a@example.net\n\ntext\n",
        _ => "\ntext\n",
    };
    if number.is_multiple_of(3) { text } else { text.replace('\n', "\r\n") }.into_bytes()
}

async fn inbox(shape: &str, messages: Vec<Vec<u8>>) -> anyhow::Result<(Front, Sent, Wire)> {
    let cluster = Scratch::shape(shape).formed().await?;
    let mut sent = Sent::to_new_database(&cluster)?;
    sent.deliver_all(messages, 16).await?;
    let front = Front::before(cluster, "")?;
    let mut imap = front.login("ann")?;
    imap.ok("SELECT INBOX")?;
    Ok((front, sent, imap))
}

fn criteria(keys: &[SortKey]) -> Vec<api::SortCriterion> {
    keys.iter().map(|key| api::SortCriterion { key: (*key).into(), reverse: false }).collect()
}

/// How many bodies the node opens to sort, thread, list and describe the messages. A busy node may decline.
async fn bodies_read(sent: &Sent, field: &str) -> anyhow::Result<Option<[u32; 4]>> {
    let (client, folder_id) = (&sent.client, sent.client.inbox(ANN).await?.folder_id);
    let uids: Option<api::UidSet> = Some((1..=MESSAGES).collect());
    let names: Vec<String> = LISTED.into_iter().chain([field]).map(String::from).collect();
    let request = api::SortMessagesRequest {
        folder_id: folder_id.clone(),
        uids: uids.clone(),
        criteria: criteria(&[SortKey::Subject, SortKey::Cc, SortKey::Date, SortKey::Size]),
        ..Default::default()
    };
    let sorted = client.sort_messages(ANN, request).await?;
    let request = api::ThreadMessagesRequest {
        folder_id: folder_id.clone(),
        uids: uids.clone(),
        algorithm: ThreadAlgorithm::References.into(),
        ..Default::default()
    };
    let threads = client.thread_messages(ANN, request).await?;
    let request = api::ScanMessagesRequest {
        folder_id: folder_id.clone(),
        uids: uids.clone(),
        with_dates_and_sizes: true,
        with_structures: true,
        headers: vec![api::FieldNames { names: names.clone() }],
        ..Default::default()
    };
    let listed = client.scan_messages(ANN, request).await?;
    let section =
        api::SectionRequest { section: "HEADER".into(), fields: names, ..Default::default() };
    let request = api::FetchMessagesRequest {
        folder_id,
        uids,
        view: api::MessageView::Full.into(),
        sections: vec![section],
        crlf: true,
        ..Default::default()
    };
    let fetched = client.fetch_messages(ANN, request).await?;
    let counts = [sorted.uids.len(), listed.uids.len(), fetched.messages.len()];
    let is_complete = !threads.declined && counts == [MESSAGES as usize; 3];
    let read =
        [sorted.messages_read, threads.messages_read, listed.messages_read, fetched.messages_read];
    Ok(is_complete.then_some(read))
}

pub async fn await_bodies_read(sent: &Sent, field: &str, expected: [u32; 4]) -> anyhow::Result<()> {
    wait::until_async(CALM, async || {
        let read = bodies_read(sent, field).await?;
        wait::expect(read == Some(expected), || {
            format!("with {field}, {read:?} bodies are read, not {expected:?}")
        })
    })
    .await
}

fn responses(imap: &mut Wire) -> anyhow::Result<Vec<String>> {
    let mut all = Vec::new();
    for folder in ["INBOX", "Shuffled"] {
        imap.ok(&format!("EXAMINE {folder}"))?;
        for command in COMMANDS {
            all.push(imap.ok(command)?);
        }
    }
    Ok(all)
}

#[tokio::test(flavor = "multi_thread")]
async fn no_body_is_read_with_summaries_and_nothing_differs_without_them() -> anyhow::Result<()> {
    let (front, mut sent, mut imap) =
        inbox("single-node", (1..=MESSAGES).map(message).collect()).await?;
    sent.deliver_all((1..=70).map(|number| message(MESSAGES + number)), 16).await?;
    imap.ok("NOOP")?;
    imap.ok("STORE 20:29 +FLAGS.SILENT (\\Seen Work)")?;
    // The order of this folder is not that of the summaries.
    imap.ok("CREATE Shuffled")?;
    for set in ["250:*", "1:100", "150:249", "101:149"] {
        imap.ok(&format!("COPY {set} Shuffled"))?;
    }

    await_bodies_read(&sent, "References", [0; 4]).await?;
    // A field that is not kept costs the bodies of those messages that have it.
    await_bodies_read(&sent, "X-Rare", [0, 0, MESSAGES / 10, MESSAGES / 10]).await?;
    let with_summaries = responses(&mut imap)?;
    ensure!(with_summaries[0].split(' ').count() > MESSAGES as usize, "{}", with_summaries[0]);
    ensure!(with_summaries[6].contains("@example.org\r\nto: second@example.org\r\n\r\n"));

    // A file in the place of the index's directory keeps the node from building it again.
    let mut found = None;
    ask::eventually("a file of the index is found", CALM, || {
        found = files_of(&front.cluster, "n1", "index").ok().and_then(|mut files| files.pop());
        Ok(found.is_some())
    })?;
    let file = found.context("it was found")?;
    let index = file.ancestors().find(|it| it.ends_with("index")).context("its directory")?;
    ask::eventually("the index is replaced", CALM, || {
        drop(fs::remove_dir_all(index));
        Ok(fs::write(index, "").is_ok())
    })?;
    await_bodies_read(&sent, "References", [MESSAGES; 4]).await?;
    // A single message is not read as a listing.
    let one_by_one =
        (1..=12).map(|number| imap.ok(&format!("FETCH {number} (BODY BODYSTRUCTURE)")));
    let one_by_one: Vec<String> = one_by_one.collect::<anyhow::Result<_>>()?;
    let listed = imap.ok("FETCH 1:12 (BODY BODYSTRUCTURE)")?;
    let fetches = |text: &str| text.lines().filter(|it| it.starts_with('*')).collect::<String>();
    ensure!(fetches(&listed) == fetches(&one_by_one.join("\n")), "{listed}");
    let commands = COMMANDS.iter().cycle();
    for ((with, without), command) in with_summaries.iter().zip(responses(&mut imap)?).zip(commands)
    {
        ensure!(*with == without, "{command}:\n{with:.2000}\ndiffers from\n{without:.2000}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_gateway_does_what_is_too_large_for_one_call() -> anyhow::Result<()> {
    // Six keys of 800 bytes each are more than a node keeps for a message.
    let long_keys = |number: u32| {
        let text = format!("{:03}{}", number * 7 % MESSAGES, "\u{20000}".repeat(200));
        let addresses = ["From", "To", "Cc"].map(|name| format!("{name}: {text}@example.net\r\n"));
        format!("Subject: {text}\r\n{}\r\ntext\r\n", addresses.concat()).into_bytes()
    };
    let (_front, mut sent, mut imap) =
        inbox("single-node", (0..MESSAGES).map(long_keys).collect()).await?;
    let mut messages = sent.messages.clone();
    messages.sort_by_key(|message| message.content.clone());
    let expected: String = messages[1..].iter().map(|it| format!(" {}", it.uid)).collect();
    let folder_id = sent.client.inbox(ANN).await?.folder_id;
    let keys = {
        use SortKey::{Cc, DisplayFrom, DisplayTo, From, Subject, To};
        criteria(&[Subject, From, To, Cc, DisplayFrom, DisplayTo])
    };
    let mut request = api::SortMessagesRequest { folder_id, ..Default::default() };
    let refusal = sent.client.sort_messages(ANN, request.clone()).await.err();
    ensure!(refusal.is_some_and(|it| it.to_string().contains("criteria")));
    request.criteria = keys;
    ensure!(sent.client.sort_messages(ANN, request.clone()).await?.declined);
    let sort = "UID SORT (SUBJECT FROM TO CC DISPLAYFROM DISPLAYTO) UTF-8 NOT SUBJECT 000";
    imap.expect(sort, &format!("* SORT{expected}\n"))?;

    // The references of one message are too many for the node, and too large for a page of columns.
    let references = format!("References:{}\r\n", " <a@x>\r\n".repeat(140_000).trim_end());
    let first = sent.deliver(ANN, b"Message-ID: <a@x>\r\n\r\n".to_vec()).await?.uid;
    let reply = sent.deliver(ANN, format!("{references}\r\ntext\r\n").into_bytes()).await?.uid;
    let last = sent.deliver(ANN, b"References: <b@x>\r\n\r\n".to_vec()).await?.uid;
    let request = api::ThreadMessagesRequest {
        folder_id: request.folder_id,
        algorithm: ThreadAlgorithm::References.into(),
        ..Default::default()
    };
    ensure!(sent.client.thread_messages(ANN, request).await?.declined);
    let thread = format!("UID THREAD REFERENCES UTF-8 UID {first}:*");
    imap.expect(&thread, &format!("* THREAD ({first} {reply})({last})\n"))?;
    let listed = imap.command("FETCH 1:* (BODY.PEEK[HEADER.FIELDS (References)])")?;
    ensure!(listed.len() == last as usize + 1, "{} responses", listed.len());
    ensure!(listed[reply as usize - 1].ends_with(&format!("}}\r\n{references}\r\n)")));
    ensure!(listed[last as usize - 1].ends_with("References: <b@x>\r\n\r\n)"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_uid_fetch_returns_a_message_that_the_session_has_not_been_told_of() -> anyhow::Result<()>
{
    let (_front, mut sent, mut imap) = inbox("single-node", vec![message(1)]).await?;
    for (uid, set) in [(2, "2"), (3, "3:*")] {
        sent.deliver(ANN, message(uid)).await?;
        imap.expect(&format!("UID FETCH {set} UID"), &format!("* {uid} FETCH (UID {uid})"))?;
    }
    Ok(())
}

/// Each session has located the mailbox before the move, and its first command afterwards has to notice.
#[tokio::test(flavor = "multi_thread")]
async fn no_command_reads_what_a_moved_mailbox_has_left_behind() -> anyhow::Result<()> {
    let (front, _sent, _imap) = inbox("single-node", (1..=3).map(message).collect()).await?;
    front.cluster.dagctl(["db", "create", "DB2"])?;
    ask::wait_healthy(&front.cluster, CALM)?;
    let mut sessions = Vec::new();
    for (command, expected) in [
        ("UID SEARCH FLAGGED", "* SEARCH 2\n"),
        ("SORT (DATE) UTF-8 1:3 FLAGGED", "* SORT 2\n"),
        ("THREAD REFERENCES UTF-8 1:3 FLAGGED", "* THREAD (2)\n"),
        ("FETCH 1:* (FLAGS ENVELOPE)", "\\Flagged"),
        ("FETCH 2 (FLAGS BODY.PEEK[])", "\\Flagged"),
    ] {
        let mut imap = front.login("ann")?;
        imap.ok("SELECT INBOX")?;
        sessions.push((imap, command, expected));
    }
    front.cluster.dagctl(["mailbox", "move", ANN, "--to", "DB2"])?;
    let mut writer = front.login("ann")?;
    writer.ok("SELECT INBOX")?;
    writer.ok("STORE 2 +FLAGS \\Flagged")?;
    sessions
        .into_iter()
        .try_for_each(|(mut imap, command, expected)| imap.expect(command, expected))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sort_a_thread_and_a_listing_outlive_their_node() -> anyhow::Result<()> {
    let messages = (1..=MESSAGES).map(message).collect();
    let (mut front, _sent, _imap) = inbox("two-servers", messages).await?;
    // With sequence numbers there is no call for news first, so the call that is lost is the one that does the work.
    let commands = ["SORT (REVERSE DATE) UTF-8 1:*", "THREAD REFERENCES UTF-8 1:*", COMMANDS[6]];
    let mut sessions = Vec::new();
    for command in commands {
        let mut imap = front.login("ann")?;
        imap.ok("SELECT INBOX")?;
        let expected = imap.command(command)?;
        ensure!(expected.concat().len() > 3 * MESSAGES as usize, "{command}: {expected:?}");
        sessions.push((command, imap, expected));
    }
    let active = ask::active(&front.cluster, "DB1")?;
    front.cluster.pause(&active)?;
    for (command, imap, _) in &mut sessions {
        imap.send(&format!("t {command}"))?;
    }
    front.cluster.kill(&active)?;
    for (command, imap, expected) in &mut sessions {
        for line in expected {
            let said = imap.line()?;
            ensure!(said.strip_prefix("t ").unwrap_or(&said) == line, "{command}: {said:.300}");
        }
    }
    Ok(())
}
