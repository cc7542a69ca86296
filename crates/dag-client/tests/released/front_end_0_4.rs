//! A front end in miniature: what an LMTP server does with a mail, and an IMAP server with a folder.
//!
//! ```text
//! cargo run --release -p dag-client --example front_end -- \
//!     http://127.1.0.1:7402,http://127.1.0.2:7402 ann@example.org
//! ```
//! The addresses are those of the column CLIENTS of `dagctl status`; name several, so that one may be lost.
//! With TLS they begin with `https`, and `HOLDFAST_TLS_AUTHORITY`, `_CERTIFICATE` and `_KEY` name the files; the
//! role `mail` will do. The mailbox is made where it is not there, which needs `creator`. Every step is checked; the program ends with an error
//! at the first one that does not answer what the API promises.
//!
//! A third argument is a number of mails, four a second, that are delivered and watched at the end: kill or
//! freeze nodes meanwhile, and each mail is stored and told once all the same.

use std::error::Error;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use dag_client::v1::{
    FetchMessageRequest, FlagOperation, GetChangesRequest, HeaderWords, ListMessagesRequest,
    MessageView, MoveMessagesRequest, SearchCriteria, SearchMessagesRequest, SystemFlag, UidSet,
};
use dag_client::{Client, Delivery, Expunge, FlagChange, Options, Reason, Tls, WatchEvent};

/// As long as whoever gave the mail waits for an answer.
const PATIENCE: Duration = Duration::from_secs(60);

type Outcome<T> = Result<T, Box<dyn Error>>;

const MAIL: &str = "From: Ben <ben@example.org>\r\n\
To: Ann <ann@example.org>\r\n\
Subject: Minutes\r\n\
Message-ID: <minutes@example.org>\r\n\
\r\n\
Nothing was decided.\r\n";

#[tokio::main(flavor = "current_thread")]
async fn main() -> Outcome<()> {
    let mut words = std::env::args().skip(1);
    let (Some(endpoints), Some(address)) = (words.next(), words.next()) else {
        return Err("usage: front_end ENDPOINT[,ENDPOINT...] ADDRESS [MAILS]".into());
    };
    let mails = words.next().map_or(Ok(3), |mails| mails.parse())?;
    // Any node will do: it says where the mailbox is active.
    let endpoints = endpoints.split(',').map(str::to_owned);
    let client = Client::connect(
        endpoints,
        Options { patience: PATIENCE, tls: tls()?, ..Options::default() },
    )?;
    open(&client, &address).await?;
    let uid = deliver(&client, &address).await?;
    read(&client, &address, uid).await?;
    search(&client, &address, uid).await?;
    file(&client, &address, uid).await?;
    deliver_and_watch(&client, &address, mails).await?;
    println!("everything as promised");
    Ok(())
}

/// The certificates that the environment names.
fn tls() -> Outcome<Option<Tls>> {
    let file = |name| std::env::var_os(format!("HOLDFAST_TLS_{name}")).map(PathBuf::from);
    let Some(authority) = file("AUTHORITY") else { return Ok(None) };
    let (certificate, key) = (file("CERTIFICATE"), file("KEY"));
    Ok(Some(Tls::read(&authority, certificate.as_deref().zip(key.as_deref()))?))
}

/// Makes the mailbox where there is none.
async fn open(client: &Client, address: &str) -> Outcome<()> {
    match client.locate(address).await {
        Err(error) if error.problem().is_some_and(|p| p.reason == Reason::MailboxNotFound) => {
            client.create_mailbox(address).await?;
            println!("made {address}");
            Ok(())
        }
        found => Ok(found.map(drop)?),
    }
}

/// What comes before a "250" to the sending server. The id is the sender's queue id: the same for
/// each of its attempts.
async fn deliver(client: &Client, address: &str) -> Outcome<u32> {
    let inbox = client.inbox(address).await?;
    let since = client.mailbox(address).await?.highest_modseq;
    let mut watch = client.watch(address, Some(since));
    watch.begin().await?;
    let id = format!("example-{since}");
    let delivery = || Delivery {
        delivery_id: id.clone(),
        envelope_from: "ben@example.org".into(),
        recipients: vec![address.to_owned()],
        content: Bytes::from_static(MAIL.as_bytes()),
        ..Delivery::default()
    };
    let first = stored(client.deliver(delivery()).await?)?;
    // The answer was lost, and it is sent again: nothing is stored twice.
    let again = stored(client.deliver(delivery()).await?)?;
    assert_eq!(first, again);
    println!("stored as UID {first} of {}", inbox.folder_id);
    match watch.next().await? {
        WatchEvent::Changed(changed) => println!("the watch told {} change", changed.changes.len()),
        WatchEvent::Overflow { .. } => return Err("one delivery is not too much".into()),
    }
    Ok(first)
}

fn stored(report: dag_client::DeliveryReport) -> Outcome<u32> {
    let recipient = report.recipients.first().ok_or("no recipient")?;
    let stored = recipient.result.as_ref().map_err(|error| error.to_string())?;
    Ok(stored.result.uid)
}

/// What an IMAP server's FETCH needs.
async fn read(client: &Client, address: &str, uid: u32) -> Outcome<()> {
    let inbox = client.inbox(address).await?.folder_id;
    let whole = client.fetch(address, &inbox, uid).await?;
    assert_eq!(whole.content, MAIL);
    let list = ListMessagesRequest {
        folder_id: inbox.clone(),
        uids: Some(UidSet::range(uid, uid)),
        view: MessageView::Full.into(),
        ..ListMessagesRequest::default()
    };
    let listed = client.list_messages(address, list).await?.messages;
    let envelope = listed[0].envelope.clone().ok_or("no envelope")?;
    assert_eq!((&*envelope.subject, &*listed[0].preview), ("Minutes", "Nothing was decided."));
    let part = FetchMessageRequest {
        folder_id: inbox,
        uid,
        section: "TEXT".into(),
        ..FetchMessageRequest::default()
    };
    assert_eq!(client.fetch_section(address, part).await?.content, "Nothing was decided.\r\n");
    println!("read, by section too");
    Ok(())
}

/// Whole words of subject, from, to and cc, in one folder a call.
async fn search(client: &Client, address: &str, uid: u32) -> Outcome<()> {
    let words = HeaderWords { field: "subject".into(), text: "minutes".into() };
    let search = SearchMessagesRequest {
        folder_id: client.inbox(address).await?.folder_id,
        criteria: Some(SearchCriteria { header: vec![words], ..SearchCriteria::default() }),
        ..SearchMessagesRequest::default()
    };
    let found = client.search(address, search).await?.messages;
    assert!(found.iter().any(|message| message.uid == uid));
    println!("found by a word of its subject");
    Ok(())
}

/// Flags, another folder, and what another session has to be told of it.
async fn file(client: &Client, address: &str, uid: u32) -> Outcome<()> {
    let inbox = client.inbox(address).await?.folder_id;
    let since = client.mailbox(address).await?.highest_modseq;
    let name = format!("filed {since}");
    let folder = client.create_folder(address, "", &name).await?.folder_id;
    let flags = FlagChange {
        folder_id: inbox.clone(),
        uids: UidSet::range(uid, uid),
        operation: FlagOperation::Add,
        system_flags: SystemFlag::Seen as u32,
        keywords: vec!["$Work".into()],
        unchanged_since: None,
        expected_uid_validity: 0,
        request_id: None,
    };
    client.store_flags(address, flags).await?;
    let transfer = MoveMessagesRequest {
        folder_id: inbox.clone(),
        uids: Some(UidSet::range(uid, uid)),
        to_folder_id: folder.clone(),
        ..MoveMessagesRequest::default()
    };
    let moved = client.move_messages(address, transfer).await?;
    let there = moved.target.unwrap_or_default();
    let changes = GetChangesRequest { since_modseq: since, ..GetChangesRequest::default() };
    let changes = client.changes(address, changes).await?.changes;
    assert_eq!(changes.len(), 2, "it vanished here and came there");
    let expunge = Expunge { folder_id: folder, uids: there, ..Expunge::default() };
    client.expunge(address, expunge).await?;
    println!("flagged, moved, told, expunged");
    Ok(())
}

/// Mails that come while nodes are lost: each is stored once, and told once.
async fn deliver_and_watch(client: &Client, address: &str, mails: usize) -> Outcome<()> {
    let mut watch = client.watch(address, None);
    watch.begin().await?;
    let since = watch.known().unwrap_or_default();
    let delivering = async {
        let mut stored_as = Vec::new();
        for number in 0..mails {
            let delivery = Delivery {
                delivery_id: format!("example-{since}-{number}"),
                envelope_from: "ben@example.org".into(),
                recipients: vec![address.to_owned()],
                content: Bytes::from_static(MAIL.as_bytes()),
                ..Delivery::default()
            };
            stored_as.push(stored(client.deliver(delivery).await?)?);
            tokio::time::sleep(Duration::from_millis(250)).await;
        }
        Ok::<_, Box<dyn Error>>(stored_as)
    };
    let watching = async {
        let mut told = Vec::new();
        while told.len() < mails {
            match watch.next().await? {
                WatchEvent::Changed(changed) => {
                    told.extend(changed.changes.iter().map(|it| it.uid))
                }
                WatchEvent::Overflow { .. } => return Err("so few are not too much".into()),
            }
        }
        Ok::<_, Box<dyn Error>>(told)
    };
    let (stored_as, told) = tokio::try_join!(delivering, watching)?;
    assert_eq!(stored_as, told);
    println!("{mails} mails stored, and each told once");
    Ok(())
}
