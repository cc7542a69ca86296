//! What nodes and gateways do during a restore, driven through `RestoreService` without a repository.

use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use bytes::Bytes;
use cluster::front::{Front, WEB, Wire};
use cluster::{ask, wait};
use dag_api::admin::v1 as api;
use dag_api::admin::v1::dag_admin_service_client::DagAdminServiceClient;
use dag_api::admin::v1::restore_service_client::RestoreServiceClient;
use dag_api::{Problem, Reason};
use dag_types::{LogId, MailboxId, Millis};
use mailbox::backup::{self, Preparation, Prepared};
use mailbox::command::{Content, CreateMailbox, Deliver, Parsed, Recipient, id_bytes};
use mailbox::keys::{self, table};
use mailbox::map_view::MapView;
use mailbox::{Command, Operation};
use testkit::scratch::{Scratch, ScratchCluster};
use tonic::transport::{Channel, Endpoint};
use tonic::{Response, Status};

const DB1: u64 = 16;
const RESTORE_ID: u32 = 7;
const LIMIT: Duration = Duration::from_secs(120);

/// The admin listeners of all nodes.
#[derive(Clone)]
struct Nodes(Vec<Channel>);

/// Makes a call of `RestoreService` at whichever node can handle it.
macro_rules! call {
    ($nodes:expr, $method:ident, $request:expr) => {{
        let request = $request;
        $nodes
            .ask(|channel| {
                let request = request.clone();
                async move { RestoreServiceClient::new(channel).$method(request).await }
            })
            .await
    }};
}

/// A mailbox as a repository has it.
struct Saved {
    id: MailboxId,
    address: String,
    prepared: Prepared,
    bodies: Vec<Bytes>,
}

fn id(number: u128) -> MailboxId {
    MailboxId(number.to_be_bytes())
}

fn entry(id: MailboxId, address: &str) -> api::DirectoryEntry {
    let addresses = vec![address.to_owned()];
    api::DirectoryEntry { mailbox_id: id_bytes(id), addresses, ..Default::default() }
}

fn message(subject: &str, bytes: usize) -> Bytes {
    format!("Subject: {subject}\r\n\r\n{}", "All work and no play.\r\n".repeat(bytes / 23)).into()
}

impl Saved {
    fn new(number: u128, user: &str, bodies: &[Bytes]) -> Self {
        let (id, address) = (id(number), format!("{user}@example.org"));
        let mut view = MapView::default();
        let mut run = |operation: Operation| {
            let command = Command::new("request", Millis(1_000), operation);
            view.write(mailbox::apply(&view, LogId::default(), &command).unwrap().writes);
        };
        run(CreateMailbox::new(id, vec![address.clone()]).into());
        for (number, body) in bodies.iter().enumerate() {
            let content = Content::new(body.clone(), crc32fast::hash(body), Parsed::default());
            let (delivery_id, recipients) =
                (format!("{user}{number}"), vec![Recipient::new(address.clone(), id)]);
            run(Deliver { delivery_id, recipients, content, ..Deliver::default() }.into());
        }
        let rows = backup::page(&view, id, &[], usize::MAX).unwrap();
        let how = Preparation { distance: backup::jump_distance(0, 0), ..Preparation::default() };
        Self {
            id,
            address,
            prepared: backup::prepare(id, rows, &how).unwrap(),
            bodies: bodies.to_vec(),
        }
    }

    fn entry(&self) -> api::DirectoryEntry {
        entry(self.id, &self.address)
    }

    fn begin(&self) -> api::BeginMailboxRequest {
        let mailbox = Some(self.entry());
        api::BeginMailboxRequest {
            database_id: DB1,
            mailbox,
            restore_id: RESTORE_ID,
            lost_database_id: 0,
        }
    }

    fn rows(&self, attempt: u64) -> api::AdoptRowsRequest {
        let row = |(key, value)| api::RestoredRow { key, value };
        let (rows, bodies) =
            (self.prepared.rows.iter().cloned().map(row).collect(), self.bodies.clone());
        api::AdoptRowsRequest {
            database_id: DB1,
            mailbox_id: id_bytes(self.id),
            attempt,
            bodies,
            rows,
            lost_bodies: Vec::new(),
        }
    }

    fn finish(&self, attempt: u64) -> api::FinishMailboxRequest {
        let mut sum = backup::RowSum::from_digest(self.prepared.digest);
        let requests = self.prepared.rows.iter().filter(|(key, _)| key[0] == table::REQUEST);
        requests.for_each(|(key, value)| sum.subtract(key, value));
        api::FinishMailboxRequest {
            database_id: DB1,
            mailbox_id: id_bytes(self.id),
            attempt,
            record: self.prepared.record.clone(),
            digest: sum.digest().to_vec().into(),
            last_uid_validity: self.prepared.last_uid_validity,
            reason: String::new(),
        }
    }

    fn hand_over(&self) -> api::HandOverMailboxRequest {
        api::HandOverMailboxRequest {
            database_id: DB1,
            mailbox: Some(self.entry()),
            ..Default::default()
        }
    }
}

impl Nodes {
    fn of(cluster: &ScratchCluster) -> anyhow::Result<Self> {
        let urls = cluster.nodes().iter().map(|node| format!("http://{}", node.admin));
        let connect = |url| Ok(Endpoint::from_shared(url)?.timeout(LIMIT).connect_lazy());
        urls.map(connect).collect::<anyhow::Result<_>>().map(Self)
    }

    /// Asks the nodes in turn until one gives a final response.
    async fn ask<T, F>(&self, call: impl Fn(Channel) -> F) -> Result<T, Problem>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let end = Instant::now() + LIMIT;
        loop {
            for channel in &self.0 {
                match call(channel.clone()).await.map_err(|it| (Problem::from_status(&it), it)) {
                    Ok(response) => return Ok(response.into_inner()),
                    Err((Some(problem), _)) if !problem.is_retryable() => return Err(problem),
                    Err((_, status)) => assert!(Instant::now() < end, "{status}"),
                }
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    async fn create_holding(&self) -> anyhow::Result<u64> {
        let request = api::CreateDatabaseRequest {
            name: "holding".into(),
            request_id: "holding".into(),
            holding: true,
            ..Default::default()
        };
        let created = self.ask(|channel| {
            let request = request.clone();
            async move { DagAdminServiceClient::new(channel).create_database(request).await }
        });
        Ok(created.await?.database.context("a database")?.database_id)
    }

    async fn set_restoring(&self, restoring: bool, directory_complete: bool) -> anyhow::Result<()> {
        let request =
            api::SetRestoringRequest { restoring, directory_complete, ..Default::default() };
        Ok(call!(self, set_restoring, request).map(drop)?)
    }

    /// Gives the database in which each mailbox is listed afterwards.
    async fn hold(
        &self,
        database_id: u64,
        mailboxes: Vec<api::DirectoryEntry>,
    ) -> anyhow::Result<Vec<u64>> {
        let request = api::HoldMailboxesRequest { database_id, mailboxes, lost_database_id: 0 };
        let placements = call!(self, hold_mailboxes, request)?.placements;
        Ok(placements.iter().map(|placement| placement.database_id).collect())
    }

    async fn adopt(&self, saved: &Saved) -> anyhow::Result<()> {
        let attempt = call!(self, begin_mailbox, saved.begin())?.attempt;
        call!(self, adopt_rows, saved.rows(attempt))?;
        Ok(call!(self, finish_mailbox, saved.finish(attempt)).map(drop)?)
    }

    async fn empty(&self, database_id: u64) -> Result<(), Problem> {
        while call!(self, empty_holding_database, api::EmptyHoldingDatabaseRequest { database_id })?
            .more
        {}
        Ok(())
    }
}

#[track_caller]
fn assert_refused<T: std::fmt::Debug>(result: Result<T, Problem>, reason: Reason, check: &str) {
    let problem = result.expect_err("a refusal");
    assert_eq!(
        (problem.reason, problem.facts.check.as_deref()),
        (reason, Some(check)),
        "{problem}"
    );
}

/// Nodes learn of a flag a moment after the control leader.
fn await_recipient(front: &Front, address: &str, code: &str) -> anyhow::Result<()> {
    wait::until(Duration::from_secs(20), || {
        let codes =
            Wire::lmtp(front.host)?.codes(&format!("MAIL FROM:<>\r\nRCPT TO:<{address}>"), 2)?;
        wait::expect(codes.strip_prefix("250 ") == Some(code), || {
            format!("{address} gets {codes} instead of {code}")
        })
    })
}

fn is_ready(front: &Front) -> anyhow::Result<bool> {
    Ok(testkit::http::get((front.host, WEB).into(), "/readyz")?.0 == 200)
}

#[tokio::test(flavor = "multi_thread")]
async fn held_mailboxes_receive_mail_and_open_only_when_they_are_complete() -> anyhow::Result<()> {
    let front = Front::up("patience_seconds = 8").await?;
    let (nodes, host) = (Nodes::of(&front.cluster)?, front.host);
    let ann = Saved::new(1, "ann", &[message("old", 100), message("large", 5 << 20), Bytes::new()]);
    let bob = Saved::new(2, "bob", &[message("for bob", 100)]);
    nodes.set_restoring(true, false).await?;
    let holding = nodes.create_holding().await?;
    ensure!(nodes.hold(holding, vec![ann.entry(), bob.entry()]).await? == [holding; 2]);

    // Nothing bounces, and nothing creates a mailbox.
    await_recipient(&front, "nobody@example.org", "451")?;
    await_recipient(&front, "ann+lists@example.org", "451")?;
    // A mailbox's own forward may still be missing.
    ensure!(front.cluster.dagctl(["forward", "resolve", "ann@example.org"]).is_err());
    nodes.set_restoring(true, true).await?;
    await_recipient(&front, "nobody@example.org", "450")?;
    await_recipient(&front, "cat@example.org", "451")?;
    let refused = front.login("cat").err().context("cat has no mailbox yet")?.to_string();
    ensure!(refused.contains("NO [UNAVAILABLE] the mailbox is being restored"), "{refused}");
    ensure!(is_ready(&front)?);
    let mut lmtp = Wire::lmtp(host)?;
    lmtp.deliver("q1", "ann+lists@example.org", "Subject: held\r\n\r\none")?;
    lmtp.deliver("q1", "ann+lists@example.org", "Subject: held\r\n\r\none")?;
    lmtp.deliver("q2", "ann@example.org", "X-Spam-Flag: YES\r\nSubject: spam\r\n\r\ntwo")?;
    lmtp.deliver("q3", "ann@example.org", std::str::from_utf8(&message("held large", 5 << 20))?)?;
    let awaited = api::ListAwaitedMailboxesRequest { database_id: holding };
    ensure!(call!(nodes, list_awaited_mailboxes, awaited)?.mailbox_ids.is_empty());

    // A held mailbox cannot be read, changed or moved, and its database stays.
    let refused = front.login("bob").err().context("bob is not restored yet")?.to_string();
    ensure!(refused.contains("NO [UNAVAILABLE] the mailbox is being restored"), "{refused}");
    ensure!(call!(nodes, list_awaited_mailboxes, awaited)?.mailbox_ids == [id_bytes(bob.id)]);
    for command in ["mailbox move bob@example.org --to DB1", "mailbox create dan@example.org"] {
        let refused = front.cluster.dagctl(command.split(' ')).err().context(command)?;
        ensure!(format!("{refused:#}").contains("being restored"), "{command}: {refused:#}");
    }
    assert_refused(nodes.empty(holding).await, Reason::CheckFailed, "handed-over");
    ensure!(front.cluster.dagctl(["status"])?.contains("RESTORE_UNFINISHED"));

    // A login that is waiting sees the whole mailbox, with the held messages behind the old ones.
    nodes.adopt(&ann).await?;
    let login = std::thread::spawn(move || {
        let mut imap = Wire::connect(host, cluster::front::IMAP)?;
        while imap.ok("LOGIN ann secret").is_err() {}
        anyhow::Ok(imap)
    });
    while call!(nodes, list_awaited_mailboxes, awaited)?.mailbox_ids.len() < 2 {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    ensure!(call!(nodes, hand_over_mailbox, ann.hand_over())?.held_messages == 3);
    let mut imap = login.join().expect("no panic")?;
    imap.expect("SELECT INBOX", "* 6 EXISTS")?;
    imap.expect("UID FETCH 1 BODY.PEEK[HEADER]", "Subject: old")?;
    imap.expect("FETCH 4 BODY.PEEK[HEADER]", "Subject: held")?;
    imap.expect("FETCH 2,6 BODY.PEEK[]<5000000.100>", "All work and no play.")?;
    lmtp.deliver("q1", "ann@example.org", "Subject: held\r\n\r\none")?;
    imap.expect("STATUS INBOX (MESSAGES)", "MESSAGES 6")?;

    // A rerun changes nothing.
    ensure!(nodes.hold(holding, vec![ann.entry(), bob.entry()]).await? == [DB1, holding]);
    ensure!(call!(nodes, begin_mailbox, ann.begin())?.next() == api::RestoreStep::Done);
    ensure!(call!(nodes, hand_over_mailbox, ann.hand_over())?.held_messages == 0);

    // The gateway still has bob in the holding database when that is removed.
    lmtp.deliver("q4", "bob@example.org", "Subject: held\r\n\r\nfour")?;
    nodes.adopt(&bob).await?;
    call!(nodes, hand_over_mailbox, bob.hand_over())?;
    nodes.empty(holding).await?;
    front.cluster.dagctl(["db", "remove", "holding"])?;
    nodes.set_restoring(false, false).await?;
    lmtp.deliver("q5", "bob@example.org", "Subject: after\r\n\r\nfive")?;
    front.login("bob")?.expect("SELECT INBOX", "* 3 EXISTS")?;
    await_recipient(&front, "nobody@example.org", "550")?;
    front.cluster.dagctl(["db", "verify", "DB1"])?;
    ensure!(!front.cluster.dagctl(["status"])?.contains("RESTORE_UNFINISHED"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mailbox_that_is_incomplete_or_in_use_is_refused() -> anyhow::Result<()> {
    let front = Front::up("").await?;
    let nodes = Nodes::of(&front.cluster)?;
    let ann = Saved::new(1, "ann", &[message("one", 100), message("two", 100)]);
    let stale = call!(nodes, begin_mailbox, ann.begin())?.attempt;
    call!(nodes, adopt_rows, ann.rows(stale))?;
    let attempt = call!(nodes, begin_mailbox, ann.begin())?.attempt;
    assert_refused(
        call!(nodes, adopt_rows, ann.rows(stale)),
        Reason::CheckFailed,
        "restore-attempt",
    );
    let finished = call!(nodes, finish_mailbox, ann.finish(stale));
    assert_refused(finished, Reason::CheckFailed, "restore-attempt");

    // Rows that would stop every copy never reach the log.
    let with_row = |key: Bytes, value: &'static [u8]| {
        let rows = vec![api::RestoredRow { key, value: value.into() }];
        api::AdoptRowsRequest { rows, ..ann.rows(attempt) }
    };
    for bad in [
        with_row(keys::email(ann.id, 9), b"\xff"),
        with_row(keys::email(ann.id, 9), b""),
        with_row(keys::change(ann.id, 1, 1, 1).slice(..18), b""),
        with_row(keys::folder(id(2), 1), b""),
        with_row(keys::mailbox(ann.id), b""),
        with_row(Bytes::new(), b""),
    ] {
        assert_refused(call!(nodes, adopt_rows, bad), Reason::InvalidRequest, "rows");
    }
    let bob = Saved::new(2, "bob", &[message("never sent", 100)]);
    let of_bob = call!(nodes, begin_mailbox, bob.begin())?.attempt;
    let no_bodies = api::AdoptRowsRequest { bodies: Vec::new(), ..bob.rows(of_bob) };
    assert_refused(call!(nodes, adopt_rows, no_bodies), Reason::DigestMismatch, "bodies");

    // The structure shows that messages are missing, and the digest that a delivery id is.
    for missing in [[table::MESSAGE, table::DELIVERY], [table::DELIVERY; 2]] {
        let mut some = ann.rows(attempt);
        some.rows.retain(|row| !missing.contains(&row.key[0]));
        call!(nodes, adopt_rows, some)?;
        let finished = call!(nodes, finish_mailbox, ann.finish(attempt));
        assert_refused(finished, Reason::DigestMismatch, "rows");
    }
    // The rejected deletion leaves a request row in the arriving mailbox, which must not spoil it.
    for deleted in [false, true] {
        let early = api::HandOverMailboxRequest { deleted, ..ann.hand_over() };
        assert_refused(
            call!(nodes, hand_over_mailbox, early),
            Reason::CheckFailed,
            "mailbox-finished",
        );
    }
    call!(nodes, adopt_rows, ann.rows(attempt))?;
    for _ in 0..2 {
        call!(nodes, finish_mailbox, ann.finish(attempt))?;
    }
    ensure!(call!(nodes, begin_mailbox, ann.begin())?.next() == api::RestoreStep::HandOver);
    let other = api::BeginMailboxRequest { restore_id: RESTORE_ID + 1, ..ann.begin() };
    assert_refused(call!(nodes, begin_mailbox, other), Reason::MailboxExists, "mailbox-absent");

    // Schedule 14: the backup has a message that an earlier restore was holding.
    let held = Saved::new(1, "held", &[message("held", 100)]);
    let email = held.rows(0).rows.into_iter().find(|row| row.key[0] == table::EMAIL);
    let merge = |body: &Bytes| api::MergeHeldMessagesRequest {
        database_id: DB1,
        mailbox_id: id_bytes(ann.id),
        holding_created_ms: 1_000,
        messages: vec![api::HeldMessage {
            email: email.clone(),
            body: body.clone(),
            system_flags: 0,
            body_lost: false,
        }],
    };
    let wrong = call!(nodes, merge_held_messages, merge(&ann.bodies[0]));
    assert_refused(wrong, Reason::DigestMismatch, "body");
    for expected in [1, 0] {
        ensure!(call!(nodes, merge_held_messages, merge(&held.bodies[0]))?.added == expected);
    }

    // It was deleted at the restore point, and one of its addresses has been given out again.
    front.cluster.dagctl(["mailbox", "create", "taken@example.org"])?;
    let mut deleted = api::HandOverMailboxRequest { deleted: true, ..ann.hand_over() };
    deleted.mailbox.as_mut().context("a mailbox")?.addresses.push("taken@example.org".into());
    let handed = call!(nodes, hand_over_mailbox, deleted)?;
    ensure!(handed.deleted && handed.taken_addresses == ["taken@example.org"]);
    front.cluster.dagctl(["mailbox", "undelete", "ann@example.org"])?;
    front.login("ann")?.expect("SELECT INBOX", "* 3 EXISTS")?;

    // No restore replaces a mailbox that is in use.
    let mailbox = Some(entry(id(3), "taken@example.org"));
    let taken = api::BeginMailboxRequest { mailbox, ..ann.begin() };
    assert_refused(call!(nodes, begin_mailbox, taken), Reason::MailboxExists, "address-free");
    front.cluster.dagctl(["db", "create", "DB2"])?;
    let elsewhere = api::BeginMailboxRequest { database_id: DB1 + 1, ..ann.begin() };
    let not_lost = api::BeginMailboxRequest { lost_database_id: DB1, ..elsewhere.clone() };
    assert_refused(call!(nodes, begin_mailbox, elsewhere), Reason::MailboxExists, "mailbox-absent");
    assert_refused(call!(nodes, begin_mailbox, not_lost), Reason::CheckFailed, "database-lost");

    // Ordinary mailboxes stay out of a holding database, although it is the emptiest.
    let holding = nodes.create_holding().await?;
    ask::wait_healthy(&front.cluster, LIMIT)?;
    let into_holding = api::BeginMailboxRequest { database_id: holding, ..bob.begin() };
    assert_refused(
        call!(nodes, begin_mailbox, into_holding),
        Reason::InvalidRequest,
        "database_id",
    );
    for command in
        ["mailbox move ann@example.org --to holding", "mailbox create x@example.org --db holding"]
    {
        let refused = front.cluster.dagctl(command.split(' ')).err().context(command)?;
        ensure!(format!("{refused:#}").contains("holding database"), "{command}: {refused:#}");
    }
    for user in ["x", "y", "z"] {
        front.cluster.dagctl(["mailbox", "create", &format!("{user}@example.org")])?;
    }
    let listed = call!(nodes, list_directory, api::ListDirectoryRequest::default())?.entries;
    ensure!(listed.len() == 5 && listed.iter().all(|it| it.database_id != holding), "{listed:?}");
    front.cluster.dagctl(["db", "verify", "DB1"])?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn no_delivery_is_lost_or_repeated_while_a_node_dies_in_a_hand_over() -> anyhow::Result<()> {
    const HELD: usize = 100;
    let mut front = Front::up("").await?;
    let (nodes, host) = (Nodes::of(&front.cluster)?, front.host);
    let ann = Saved::new(1, "ann", &[message("old", 100)]);
    let holding = nodes.create_holding().await?;
    nodes.hold(holding, vec![ann.entry()]).await?;
    nodes.adopt(&ann).await?;
    ask::wait_healthy(&front.cluster, LIMIT)?;
    let (progress, delivered) = std::sync::mpsc::channel();
    // It retries as a mail server does, until the test stops listening.
    let sender = std::thread::spawn(move || {
        let mut lmtp = Wire::lmtp(host)?;
        for number in 1.. {
            let (id, text) = (format!("q{number}"), format!("Subject: {number}\r\n\r\nheld"));
            while let Err(codes) = lmtp.deliver(&id, "ann@example.org", &text) {
                ensure!(codes.to_string().contains("451"), "{codes}");
                lmtp = Wire::lmtp(host)?;
            }
            if progress.send(number).is_err() {
                return Ok(number);
            }
        }
        unreachable!("the numbers do not run out")
    });
    delivered.iter().nth(HELD).context("the sender has stopped")?;
    let active = [ask::active(&front.cluster, "holding")?];
    let (asked, request) = (nodes.clone(), ann.hand_over());
    let handing = tokio::spawn(async move { call!(asked, hand_over_mailbox, request) });
    delivered.try_iter().for_each(drop);
    delivered.iter().nth(10).context("the sender has stopped")?;
    front.cluster.kill_all(&active)?;
    front.cluster.restart(&active).await?;
    handing.await??;
    delivered.try_iter().for_each(drop);
    delivered.iter().nth(5).context("the sender has stopped")?;
    drop(delivered);
    let sent = sender.join().expect("no panic")?;
    front.login("ann")?.expect("SELECT INBOX", &format!("* {} EXISTS", sent + 1))
}

#[tokio::test(flavor = "multi_thread")]
async fn ten_thousand_mailboxes_are_held_in_ten_calls() -> anyhow::Result<()> {
    let cluster = Scratch::shape("two-servers").formed().await?;
    let nodes = Nodes::of(&cluster)?;
    let holding = nodes.create_holding().await?;
    ask::wait_healthy(&cluster, LIMIT)?;
    let entries: Vec<_> =
        (1..=10_000).map(|number| entry(id(number), &format!("u{number}@example.org"))).collect();
    let start = Instant::now();
    for batch in entries.chunks(dag_api::limits::HELD_PER_CALL_MAX) {
        ensure!(nodes.hold(holding, batch.to_vec()).await?.iter().all(|it| *it == holding));
    }
    println!("10,000 mailboxes were held in {:?}", start.elapsed());
    let (mut listed, mut after) = (Vec::new(), Bytes::new());
    loop {
        let page = call!(nodes, list_directory, api::ListDirectoryRequest { after })?;
        listed.extend(page.entries.into_iter().map(|entry| entry.mailbox_id));
        after = page.next;
        if after.is_empty() {
            break;
        }
    }
    ensure!(listed.iter().eq(entries.iter().map(|entry| &entry.mailbox_id)));
    let all =
        api::HoldMailboxesRequest { database_id: holding, mailboxes: entries, lost_database_id: 0 };
    assert_refused(call!(nodes, hold_mailboxes, all), Reason::LimitExceeded, "mailboxes");
    Ok(())
}
