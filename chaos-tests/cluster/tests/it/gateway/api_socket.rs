//! The gateway's `listen.api`, as a caller with generated stubs sees it. `tools/examples` adds faults of nodes and sites.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use bytes::Bytes;
use cluster::api_socket::{ApiSocket, BUDGET_BYTES, delivery};
use cluster::secured::{CALM, Secured};
use cluster::{ANN, BOB, ask, setup};
use dag_api::limits::{CHUNK_BYTES_MAX, MESSAGE_BYTES_MAX};
use dag_api::{Method, Problem, Reason};
use dag_client::v1::deliver_messages_response::Outcome;
use dag_client::v1::locate_mailbox_request::Mailbox as Subject;
use dag_client::v1::mailbox_service_client::MailboxServiceClient;
use dag_client::v1::watch_mailboxes_response::Event;
use dag_client::v1::{self as api, DeliverCode, MailboxRef};
use futures::future::join_all;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use rustix::process::Signal;
use testkit::scratch::{Scratch, ScratchCluster};
use tokio::time::timeout;
use tonic::transport::Channel;
use tonic::{Code, Request, Status, Streaming};
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;

type Stub = MailboxServiceClient<Channel>;

const MAIL: &str = "Subject: news\r\n\r\nNothing was decided.\r\n";
const NOBODY: &str = "0123456789abcdef0123456789abcdef";

/// Ann is in DB1 and Bob in DB2, on one node. The gateway is first, so that it is killed first.
struct Stage {
    socket: ApiSocket,
    stub: Stub,
    cluster: ScratchCluster,
}

impl Stage {
    async fn up(settings: &str) -> anyhow::Result<Self> {
        let cluster = setup::with_databases(Scratch::shape("single-node"), "DB1 DB2").await?;
        cluster.dagctl(["mailbox", "create", ANN, "--db", "DB1"])?;
        cluster.dagctl(["mailbox", "create", BOB, "--db", "DB2"])?;
        let socket = ApiSocket::start(&cluster, cluster.bins(), settings)?;
        Ok(Self { stub: socket.connect().await?, socket, cluster })
    }

    /// Without its database.
    async fn mailbox(&self, address: &str) -> anyhow::Result<MailboxRef> {
        let mailbox = Some(Subject::Address(address.into()));
        let request = api::LocateMailboxRequest { mailbox, authoritative: false };
        let located = self.stub.clone().locate_mailbox(request).await?.into_inner();
        Ok(reference(&located.mailbox.context("a mailbox")?.mailbox_id))
    }

    async fn deliver(
        &self,
        id: &str,
        recipients: &[&str],
        content: impl Into<Bytes>,
    ) -> Result<Vec<api::DeliverResult>, Status> {
        let response = self.stub.clone().deliver_message(delivery(id, recipients, content)).await?;
        Ok(response.into_inner().delivered.unwrap_or_default().results)
    }
}

fn reference(mailbox_id: &str) -> MailboxRef {
    MailboxRef { mailbox_id: mailbox_id.into(), ..MailboxRef::default() }
}

fn message(bytes: usize) -> Bytes {
    let mut content = MAIL.repeat(bytes.div_ceil(MAIL.len())).into_bytes();
    content.truncate(bytes);
    content.into()
}

fn codes(results: &[api::DeliverResult]) -> Vec<DeliverCode> {
    results.iter().map(api::DeliverResult::code).collect()
}

fn expect_final<T>(result: Result<T, Status>, reason: Reason) -> anyhow::Result<Problem> {
    let status = result.err().with_context(|| format!("success instead of {reason}"))?;
    let problem = Problem::from_status(&status).filter(|it| it.reason == reason);
    problem.filter(|_| status.code() == reason.code()).with_context(|| format!("{status:?}"))
}

fn expect_unavailable<T>(result: Result<T, Status>) -> anyhow::Result<Problem> {
    let status = result.err().context("success instead of UNAVAILABLE")?;
    let problem = Problem::from_status(&status).filter(|_| status.code() == Code::Unavailable);
    problem.with_context(|| format!("{status:?}"))
}

/// Returns after the first heartbeat.
async fn watch(
    stub: &mut Stub,
    mailboxes: &[MailboxRef],
) -> Result<Streaming<api::WatchMailboxesResponse>, Status> {
    let watched =
        |it: &MailboxRef| api::WatchedMailbox { mailbox: Some(it.clone()), since_modseq: None };
    let mailboxes = mailboxes.iter().map(watched).collect();
    let request = api::WatchMailboxesRequest { mailboxes, heartbeat_ms: 60_000 };
    let mut events = stub.watch_mailboxes(request).await?.into_inner();
    events.message().await.map(|_| events)
}

/// The mailbox and the UID of the next message that a watch reports.
async fn arrival(
    events: &mut Streaming<api::WatchMailboxesResponse>,
) -> anyhow::Result<(String, u32)> {
    loop {
        let response = timeout(CALM, events.message()).await??.context("the watch has ended")?;
        match response.event {
            Some(Event::Changed(it)) if it.changes.len() == 1 => {
                return Ok((it.mailbox_id, it.changes[0].uid));
            }
            Some(Event::Changed(it)) => ensure!(it.changes.is_empty(), "{it:?}"),
            other => ensure!(matches!(other, Some(Event::Heartbeat(_))), "{other:?}"),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_socket_serves_every_method_of_both_services() -> anyhow::Result<()> {
    let stage = Stage::up("patience_seconds = 20").await?;
    let mut grpc = tonic::client::Grpc::new(stage.socket.endpoint()?.connect().await?);
    let prefixes = [
        "/holdfast.mailbox.v1.MailboxService/",
        "/holdfast.mailbox.v1.AccountService/",
        "/grpc.health.v1.Health/",
        "/grpc.reflection.",
    ];
    for prefix in prefixes {
        let methods: Vec<_> = Method::ALL.iter().filter(|it| it.path.starts_with(prefix)).collect();
        ensure!(!methods.is_empty(), "the descriptor has nothing under {prefix}");
        for Method { path, .. } in methods {
            grpc.ready().await?;
            let codec = tonic_prost::ProstCodec::<(), ()>::new();
            let response =
                grpc.streaming(Request::new(stream::iter([()])), path.parse()?, codec).await;
            let first = async { response?.into_inner().message().await };
            // An empty request succeeds or is rejected for what it lacks.
            if let Err(status) = timeout(CALM, first).await? {
                let is_served = !matches!(
                    status.code(),
                    Code::Unimplemented
                        | Code::Unavailable
                        | Code::Internal
                        | Code::Unknown
                        | Code::Cancelled
                );
                ensure!(is_served, "{path}: {status:?}");
            }
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_caller_needs_no_database_and_notices_no_move() -> anyhow::Result<()> {
    let stage = Stage::up("").await?;
    let (mut stub, ann, bob) =
        (stage.stub.clone(), stage.mailbox(ANN).await?, stage.mailbox(BOB).await?);
    let mut events = watch(&mut stub, &[ann.clone(), bob.clone()]).await?;
    let join =
        api::NotifyMailboxesRequest { join: vec![ann.mailbox_id.clone()], ..Default::default() };
    let requests = stream::iter([join]).chain(stream::pending());
    let mut notices = stub.notify_mailboxes(requests).await?.into_inner();

    let large = message(3 << 20);
    let stored =
        stage.deliver("1", &[ANN, "nobody@example.org", &bob.mailbox_id], large.clone()).await?;
    ensure!(codes(&stored) == [DeliverCode::Stored, DeliverCode::NoMailbox, DeliverCode::Stored]);
    let seen = [arrival(&mut events).await?, arrival(&mut events).await?];
    ensure!([&ann, &bob].iter().all(|it| seen.contains(&(it.mailbox_id.clone(), 1))), "{seen:?}");

    for to_mailbox_id in [&bob.mailbox_id, NOBODY] {
        let copy = api::CopyMessagesRequest {
            mailbox: Some(ann.clone()),
            folder_id: stored[0].folder_id.clone(),
            uids: Some(api::UidSet::range(1, 1)),
            to_mailbox_id: to_mailbox_id.into(),
            to_folder_id: stored[0].folder_id.clone(),
            request_id: format!("to {to_mailbox_id}"),
            ..Default::default()
        };
        expect_final(stub.copy_messages(copy).await, Reason::InvalidRequest)?;
    }
    let mut folders = api::ListFoldersRequest { mailbox: Some(ann.clone()), ..Default::default() };
    let min_token = stub.list_folders(folders.clone()).await?.into_inner().token;
    folders.read =
        Some(api::ReadOptions { consistency: api::ReadConsistency::AtLeast.into(), min_token });

    ask::json(&stage.cluster, &format!("mailbox move {ANN} --to DB2 --timeout 120"))?;
    stub.list_folders(folders).await.context("with a token of the former database")?;
    ensure!(codes(&stage.deliver("1", &[ANN], large.clone()).await?) == [DeliverCode::Duplicate]);
    let request = delivery("2", &[ANN], MAIL);
    let token = stub.deliver_message(request).await?.into_inner().delivered.and_then(|it| it.token);
    let token = token.context("a token")?;
    ensure!(arrival(&mut events).await? == (ann.mailbox_id.clone(), 2));
    loop {
        let notice = timeout(CALM, notices.message()).await??.context("the notices have ended")?;
        let position = notice.token.filter(|it| it.database_id == token.database_id);
        if position.is_some_and(|it| it.log_index >= token.log_index) {
            ensure!(notice.changed == std::slice::from_ref(&ann.mailbox_id));
            break;
        }
    }

    let (mailbox, folder_id) = (Some(ann), stored[0].folder_id.clone());
    let header = api::AppendHeader {
        mailbox: mailbox.clone(),
        folder_id: folder_id.clone(),
        request_id: "3".into(),
        ..Default::default()
    };
    let append = api::AppendMessageRequest { header: Some(header), content: large.clone() };
    ensure!(stub.append_message(append).await?.into_inner().appended.is_some_and(|it| it.uid == 3));
    let expunge = api::ExpungeMessagesRequest {
        mailbox: mailbox.clone(),
        folder_id: folder_id.clone(),
        uids: Some(api::UidSet::range(2, 2)),
        request_id: "4".into(),
        ..Default::default()
    };
    for is_repeated in [false, true] {
        ensure!(stub.expunge_messages(expunge.clone()).await?.into_inner().replayed == is_repeated);
    }
    let whole = api::FetchMessageRequest {
        mailbox,
        folder_id,
        uid: 3,
        content: true,
        ..Default::default()
    };
    let part = api::FetchMessageRequest { offset: 7, length: 2 << 20, ..whole.clone() };
    let none = api::FetchMessageRequest { content: false, ..whole.clone() };
    for (request, range) in [(whole, 0..large.len()), (part, 7..7 + (2 << 20)), (none, 0..0)] {
        let frames: Vec<_> = stub.fetch_message(request).await?.into_inner().try_collect().await?;
        ensure!(frames[0].message.is_some() && frames[1..].iter().all(|it| it.message.is_none()));
        let chunks: Vec<_> = frames.into_iter().filter_map(|it| Some(it.chunk?.data)).collect();
        ensure!(chunks.concat() == large.slice(range));
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_that_fails_in_a_session_fails_alone() -> anyhow::Result<()> {
    let stage = Stage::up("").await?;
    let frames = |id: &'static str, size: u64, content: Bytes| {
        let header = delivery(id, &[ANN], "").header.map(|it| api::DeliverHeader { size, ..it });
        (0..content.len()).step_by(CHUNK_BYTES_MAX).map(move |offset| {
            let data = content.slice(offset..content.len().min(offset + CHUNK_BYTES_MAX));
            let chunk =
                api::BodyChunk { offset: offset as u64, crc32: crc32fast::hash(&data), data };
            let header = header.clone().filter(|_| offset == 0);
            api::DeliverMessagesRequest { delivery_id: id.into(), header, chunk: Some(chunk) }
        })
    };
    let requests = frames("huge", MESSAGE_BYTES_MAX + 1, message(1 << 20))
        .chain(frames("short", 101, message(100)))
        .chain(frames("large", 2 << 20, message(2 << 20)))
        .chain(frames("small", 100, message(100)));
    let requests = stream::iter(requests.collect::<Vec<_>>());
    let responses = stage.stub.clone().deliver_messages(requests).await?.into_inner();
    let responses = timeout(CALM, responses.try_collect::<Vec<_>>()).await??;
    let describe = |it: api::DeliverMessagesResponse| match it.outcome {
        Some(Outcome::Delivered(done)) => format!("{} {:?}", it.delivery_id, codes(&done.results)),
        Some(Outcome::Failure(failure)) => format!("{} {}", it.delivery_id, failure.reason),
        None => it.delivery_id,
    };
    let mut outcomes: Vec<_> = responses.into_iter().map(describe).collect();
    outcomes.sort();
    let expected = ["huge TOO_LARGE", "large [Stored]", "short DIGEST_MISMATCH", "small [Stored]"];
    ensure!(outcomes == expected, "{outcomes:?}");
    ensure!(stage.socket.metric("api_reserved_bytes")? == 0);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn bad_input_gets_a_final_status_that_names_the_cause() -> anyhow::Result<()> {
    let stage = Stage::up("patience_seconds = 5").await?;
    let (mut stub, ann) = (stage.stub.clone(), stage.mailbox(ANN).await?);
    let list = api::ListFoldersRequest { mailbox: Some(reference(NOBODY)), ..Default::default() };
    expect_final(stub.list_folders(list).await, Reason::MailboxNotFound)?;
    expect_final(stage.deliver("1", &[NOBODY], MAIL).await, Reason::MailboxNotFound)?;
    expect_final(watch(&mut stub, &[reference(NOBODY)]).await, Reason::MailboxNotFound)?;
    let mut crossed = delivery("1", &[BOB], MAIL);
    crossed.header.as_mut().context("a header")?.recipients[0].mailbox_id = ann.mailbox_id.clone();
    expect_final(stub.deliver_message(crossed).await, Reason::MailboxNotFound)?;

    stage.deliver("2", &[ANN], MAIL).await?;
    expect_final(stage.deliver("2", &[ANN], "Subject: other\r\n").await, Reason::DeliveryIdReused)?;

    let before = stage.socket.peak_bytes()?;
    expect_final(stage.deliver("3", &[ANN], vec![b'x'; 100 << 20]).await, Reason::TooLarge)?;
    let list = api::ListFoldersRequest {
        mailbox: Some(ann.clone()),
        path: "x".repeat(50 << 20),
        ..Default::default()
    };
    expect_final(stub.list_folders(list).await, Reason::TooLarge)?;

    // The caller's window is so small that a few events fill it.
    let narrow = stage.socket.endpoint()?.initial_stream_window_size(256).connect().await?;
    let unread = watch(&mut Stub::new(narrow), &[ann]).await?;
    for number in 0..60 {
        stage.deliver(&format!("unread-{number}"), &[ANN], MAIL).await?;
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    ask::eventually("the watch has ended", CALM, || Ok(stage.socket.metric("api_streams")? == 0))?;
    let end = timeout(CALM, unread.try_collect::<Vec<_>>()).await?;
    let problem = expect_final(end, Reason::LimitExceeded)?;
    ensure!(problem.facts.check.as_deref() == Some("unread_responses"), "{problem}");
    let growth = stage.socket.peak_bytes()?.saturating_sub(before);
    ensure!(growth < 32 << 20, "the gateway has grown by {growth} bytes");

    let barely = message(MESSAGE_BYTES_MAX as usize + 1);
    expect_final(stage.deliver("4", &[ANN], barely).await, Reason::TooLarge).map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn sixteen_of_the_largest_messages_stay_within_the_budget_under_load() -> anyhow::Result<()> {
    let stage = Stage::up("patience_seconds = 300").await?;
    stage.deliver("first", &[ANN], message(1 << 20)).await?;
    let (before, content) = (stage.socket.peak_bytes()?, message(MESSAGE_BYTES_MAX as usize));
    // The gateway buffers them all, but only two burden the node. All share one connection.
    let send = async |number: usize| {
        let recipient = if number < 2 { ANN } else { NOBODY };
        match stage.deliver(&format!("{number}"), &[recipient], content.clone()).await {
            Ok(results) => anyhow::Ok(codes(&results) == [DeliverCode::Stored]),
            failed => expect_final(failed, Reason::MailboxNotFound).map(|_| false),
        }
    };
    let (large, small) =
        tokio::join!(join_all((0..16).map(send)), stage.deliver("small", &[BOB], MAIL));
    let large: Vec<bool> = large.into_iter().collect::<Result<_, _>>()?;
    ensure!(large[..2] == [true, true] && codes(&small?) == [DeliverCode::Stored]);
    let growth = stage.socket.peak_bytes()?.saturating_sub(before);
    ensure!(growth <= BUDGET_BYTES, "the gateway has grown by {growth} bytes");
    ensure!(stage.socket.metric("api_reserved_bytes")? == 0);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_outage_and_a_stop_are_unavailable_and_a_restart_replaces_the_socket()
-> anyhow::Result<()> {
    let mut stage = Stage::up("").await?;
    ensure!(fs::metadata(&stage.socket.path)?.permissions().mode() & 0o777 == 0o660);
    let mut health = HealthClient::new(stage.socket.endpoint()?.connect().await?);
    let mut state = async || {
        anyhow::Ok(health.check(HealthCheckRequest::default()).await?.into_inner().status())
    };
    ensure!(state().await? == ServingStatus::Serving);
    let ann = stage.mailbox(ANN).await?;
    let mut events = watch(&mut stage.stub, std::slice::from_ref(&ann)).await?;

    stage.cluster.pause("n1")?;
    let mut request = Request::new(delivery("1", &[ANN, BOB], MAIL));
    request.set_timeout(Duration::from_secs(5));
    expect_unavailable(stage.stub.deliver_message(request).await)?;
    ensure!(state().await? == ServingStatus::NotServing);
    stage.cluster.resume("n1")?;
    stage.deliver("1", &[ANN, BOB], MAIL).await?;
    ensure!(arrival(&mut events).await? == (ann.mailbox_id, 1));

    stage.socket.process.signal(Signal::TERM)?;
    expect_unavailable(timeout(CALM, events.try_collect::<Vec<_>>()).await?)?;
    stage.socket.process.kill();
    stage.socket.process.start()?;
    stage.stub = stage.socket.connect().await?;
    ensure!(codes(&stage.deliver("1", &[ANN, BOB], MAIL).await?) == [DeliverCode::Duplicate; 2]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_socket_has_the_roles_of_the_gateway_and_a_missing_one_is_temporary()
-> anyhow::Result<()> {
    let cluster = Secured::single("").await?;
    cluster.admit("front-end", "mx", "delivery")?;
    let files = cluster.files("mx");
    let settings = format!(
        "nodes_tls = {{ authority = {:?}, certificate = {:?}, key = {:?} }}",
        files.authority, files.certificate, files.key
    );
    let socket = ApiSocket::start(&cluster, cluster.bins(), &settings)?;
    let mut stub = socket.connect().await?;
    let delivered = stub.deliver_message(delivery("1", &[ANN], MAIL)).await?.into_inner().delivered;
    let mailbox = Some(reference(&delivered.unwrap_or_default().results[0].mailbox_id));
    let list = api::ListFoldersRequest { mailbox, ..Default::default() };
    let problem = expect_unavailable(stub.list_folders(list).await)?;
    ensure!(problem.facts.check.as_deref() == Some("ROLE_MISSING"), "{problem}");
    Ok(())
}

#[test]
fn check_names_a_path_that_cannot_be_the_socket() -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    let program = testkit::scratch::bins()?.canonicalize()?.join("holdfast-front");
    let user = rustix::process::geteuid().is_root().then_some("--user=root");
    for (path, expected) in [
        ("api.sock", ""),
        ("/run/holdfast-front/api.sock", ""),
        ("front.toml", "is not a socket"),
        ("missing/api.sock", "the directory does not exist"),
        ("127.0.0.1:7402", "the path of a Unix socket"),
        ("x".repeat(108).as_str(), "at most 107 bytes"),
    ] {
        let settings = format!("nodes = ['127.0.0.1:1']\nlisten.api = '{path}'");
        fs::write(folder.path().join("front.toml"), settings)?;
        let mut command = Command::new(&program);
        command.args(["--check", "--config", "front.toml"]).args(user).current_dir(folder.path());
        let output = command.output()?;
        let (code, said) =
            (if expected.is_empty() { 0 } else { 2 }, String::from_utf8(output.stderr)?);
        ensure!(output.status.code() == Some(code) && said.contains(expected), "{path}: {said}");
    }
    ensure!(!folder.path().join("api.sock").exists(), "--check has created the socket");
    Ok(())
}
