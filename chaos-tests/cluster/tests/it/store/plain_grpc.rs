//! What a node tells a client that has only generated stubs and the manual.

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Command, Stdio};

use anyhow::{Context as _, bail, ensure};
use cluster::secured::{CALM, Secured};
use cluster::{ANN, BOB, CAT, ask, mail, setup, trial, wait};
use dag_api::limits::CHUNK_BYTES_MAX;
use dag_api::mailbox::v1 as api;
use dag_api::mailbox::v1::account_service_client::AccountServiceClient;
use dag_api::mailbox::v1::deliver_messages_response::Outcome;
use dag_api::mailbox::v1::locate_mailbox_request::Mailbox as Subject;
use dag_api::mailbox::v1::mailbox_service_client::MailboxServiceClient;
use dag_api::{Problem, Reason, convert};
use prost::Message as _;
use testkit::process::TestProcess;
use testkit::scratch::{Scratch, ScratchCluster};
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status};
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;
use tonic_reflection::pb::v1 as reflection;

use super::accounts::directory_node;

type Stub = MailboxServiceClient<Channel>;

const MAILBOXES: &str = "holdfast.mailbox.v1.MailboxService";
const ACCOUNTS: &str = "holdfast.mailbox.v1.AccountService";

fn channel(cluster: &ScratchCluster, node: &str) -> anyhow::Result<Channel> {
    let endpoint = Endpoint::from_shared(format!("http://{}", cluster.node(node)?.clients))?;
    Ok(endpoint.timeout(CALM).connect_lazy())
}

/// One node with a mailbox for ann.
async fn single_node() -> anyhow::Result<(ScratchCluster, Stub)> {
    let cluster = setup::with_mailbox(Scratch::shape("single-node"), ANN).await?;
    let stub = Stub::new(channel(&cluster, "n1")?);
    Ok((cluster, stub))
}

async fn located(stub: &mut Stub, address: &str) -> Result<api::LocateMailboxResponse, Status> {
    let mailbox = Some(Subject::Address(address.into()));
    let request = api::LocateMailboxRequest { mailbox, authoritative: false };
    Ok(stub.locate_mailbox(request).await?.into_inner())
}

async fn locate(stub: &mut Stub, address: &str) -> anyhow::Result<api::MailboxRef> {
    located(stub, address).await?.mailbox.context("the response has no mailbox")
}

fn delivery(to: &api::MailboxRef, address: &str, size: usize) -> api::DeliverMessageRequest {
    let recipient = api::Recipient { mailbox_id: to.mailbox_id.clone(), address: address.into() };
    let header = api::DeliverHeader {
        delivery_id: format!("d{size}"),
        database_id: to.database_id,
        recipients: vec![recipient],
        size: size as u64,
        ..Default::default()
    };
    api::DeliverMessageRequest { header: Some(header), content: vec![b'x'; size].into() }
}

/// Delivers in one call, and gives the recipient's code.
async fn deliver(
    stub: &mut Stub,
    request: api::DeliverMessageRequest,
) -> Result<api::DeliverCode, Status> {
    let delivered = stub.deliver_message(request).await?.into_inner().delivered;
    Ok(delivered.unwrap_or_default().results[0].code())
}

/// The same in a session, with chunks of this size.
async fn deliver_in_chunks(
    stub: &mut Stub,
    request: api::DeliverMessageRequest,
    chunk_bytes: usize,
) -> Result<api::DeliverCode, Status> {
    let api::DeliverMessageRequest { mut header, content } = request;
    let delivery_id = header.clone().unwrap_or_default().delivery_id;
    let frames = content.chunks(chunk_bytes).enumerate().map(|(number, data)| {
        let (offset, crc32) = ((number * chunk_bytes) as u64, crc32fast::hash(data));
        api::DeliverMessagesRequest {
            delivery_id: delivery_id.clone(),
            header: header.take(),
            chunk: Some(api::BodyChunk { offset, data: content.slice_ref(data), crc32 }),
        }
    });
    let frames = tokio_stream::iter(frames.collect::<Vec<_>>());
    let response = stub.deliver_messages(frames).await?.into_inner().message().await?;
    match response.and_then(|response| response.outcome) {
        Some(Outcome::Delivered(delivered)) => Ok(delivered.results[0].code()),
        Some(Outcome::Failure(failure)) => Err(Problem::from_failure(&failure)?.into()),
        None => Err(Status::unknown("the session ended without a response")),
    }
}

/// Fails unless a call has failed for this reason.
fn expect<T: std::fmt::Debug>(
    result: Result<T, Status>,
    reason: Reason,
) -> anyhow::Result<Problem> {
    match result.as_ref().err().and_then(Problem::from_status) {
        Some(problem) if problem.reason == reason => Ok(problem),
        _ => bail!("{result:?} instead of {reason}"),
    }
}

fn folders(mailbox: &api::MailboxRef) -> api::ListFoldersRequest {
    api::ListFoldersRequest { mailbox: Some(mailbox.clone()), ..Default::default() }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_directory_says_that_a_mailbox_does_not_exist() -> anyhow::Result<()> {
    let (cluster, mut stub) = single_node().await?;
    ask::json(&cluster, "db create DB2")?;
    ask::wait_healthy(&cluster, CALM)?;
    ask::json(&cluster, &format!("mailbox create {BOB} {CAT} --db DB2"))?;
    let (ann, bob) = (locate(&mut stub, ANN).await?, locate(&mut stub, BOB).await?);
    let cat = locate(&mut stub, CAT).await?;
    let client = trial::client(&cluster, CALM)?;
    mail::deliver_one(&client, "before", CAT, "x").await?;
    ask::json(&cluster, &format!("mailbox move {ANN} --to DB2"))?;
    ask::json(&cluster, &format!("mailbox delete {CAT}"))?;

    // A database that has removed the rows of a moved mailbox is like one that never had it.
    let removed = api::MailboxRef { database_id: ann.database_id, ..bob.clone() };
    for (mailbox, address) in [(&ann, ANN), (&removed, BOB), (&bob, ANN), (&cat, CAT)] {
        let code = deliver(&mut stub, delivery(mailbox, address, 1)).await?;
        ensure!(code == api::DeliverCode::MailboxMoved, "{address}: {code:?}");
    }
    let create = api::CreateFolderRequest {
        mailbox: Some(cat),
        display_name: "New".into(),
        request_id: "r1".into(),
        ..Default::default()
    };
    expect(stub.create_folder(create).await, Reason::MailboxMoved)?;

    let ann = locate(&mut stub, ANN).await?;
    ensure!(deliver(&mut stub, delivery(&ann, ANN, 1)).await? == api::DeliverCode::Stored);
    expect(located(&mut stub, CAT).await, Reason::MailboxNotFound)?;
    let error = mail::deliver_one(&client, "after", CAT, "x").await.err().context("stored")?;
    ensure!(error.problem().is_some_and(|it| it.reason == Reason::MailboxNotFound), "{error}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unknown_mailbox_or_database_gets_a_final_answer() -> anyhow::Result<()> {
    let (_cluster, mut stub) = single_node().await?;
    let ann = api::MailboxRef { database_id: 0, ..locate(&mut stub, ANN).await? };
    stub.list_folders(folders(&ann)).await?;
    ensure!(deliver(&mut stub, delivery(&ann, ANN, 1)).await? == api::DeliverCode::Stored);
    let code = deliver_in_chunks(&mut stub, delivery(&ann, ANN, 2), 1).await?;
    ensure!(code == api::DeliverCode::Stored);

    let nobody = api::MailboxRef { mailbox_id: "ab".repeat(16), ..ann.clone() };
    let (mailbox, absent) = (Some(nobody.clone()), Reason::MailboxNotFound);
    expect(stub.list_folders(folders(&nobody)).await, absent)?;
    let quota = api::GetQuotaRequest { mailbox: mailbox.clone(), ..Default::default() };
    expect(stub.get_quota(quota).await, absent)?;
    let update = api::UpdateMailboxRequest { mailbox, ..Default::default() };
    expect(stub.update_mailbox(update).await, absent)?;
    expect(deliver(&mut stub, delivery(&nobody, "", 1)).await, absent)?;
    expect(deliver_in_chunks(&mut stub, delivery(&nobody, BOB, 1), 1).await, absent)?;
    // The address exists, so the message must not bounce.
    expect(deliver(&mut stub, delivery(&nobody, ANN, 1)).await, Reason::MailboxMoved)?;

    let mut stale = folders(&api::MailboxRef { database_id: 999, ..ann });
    stale.read.get_or_insert_default().set_consistency(api::ReadConsistency::Stale);
    expect(stub.list_folders(stale).await, Reason::DatabaseNotFound)?;
    let notify = api::NotifyMailboxesRequest { database_id: 999, ..Default::default() };
    let notified = stub.notify_mailboxes(tokio_stream::once(notify)).await;
    expect(notified, Reason::DatabaseNotFound).map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn errors_of_calls_sessions_and_watches_carry_the_lineage() -> anyhow::Result<()> {
    let (cluster, mut stub) = single_node().await?;
    // The manual gives this ID for learning the chain.
    let manual = include_str!("../../../../../docs/reference/front-ends.md");
    let reserved = "70726f6265626f780000000000000001";
    ensure!(manual.contains(reserved));
    let mailbox = Some(Subject::MailboxId(reserved.into()));
    let request = api::LocateMailboxRequest { mailbox, authoritative: false };
    let chain = stub.locate_mailbox(request).await?.into_inner().lineage_chain;
    let lineage = convert::lineage(chain.last().and_then(|link| link.lineage.as_ref()))?;

    let ann = locate(&mut stub, ANN).await?;
    let watched = api::WatchedMailbox { mailbox: Some(ann.clone()), since_modseq: None };
    let watch = api::WatchMailboxesRequest { mailboxes: vec![watched], heartbeat_ms: 100 };
    let mut watch = stub.watch_mailboxes(watch).await?.into_inner();
    ask::json(&cluster, &format!("mailbox delete {ANN}"))?;
    let end_of_watch = async {
        while watch.message().await?.is_some() {}
        Ok::<_, Status>(())
    };
    let mut accounts = AccountServiceClient::new(channel(&cluster, "n1")?);
    let accounts_page = api::ListAccountsRequest { domain: "-".into(), ..Default::default() };
    let oversized = delivery(&ann, ANN, 2 << 20);
    for problem in [
        expect(tokio::time::timeout(CALM, end_of_watch).await?, Reason::MailboxMoved)?,
        expect(stub.list_folders(folders(&ann)).await, Reason::MailboxMoved)?,
        expect(deliver_in_chunks(&mut stub, oversized, 2 << 20).await, Reason::TooLarge)?,
        expect(accounts.list_accounts(accounts_page).await, Reason::InvalidRequest)?,
    ] {
        ensure!(problem.facts.lineage == Some(lineage), "{problem:?}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_that_is_too_large_for_one_frame_is_stored_in_chunks() -> anyhow::Result<()> {
    let (_cluster, mut stub) = single_node().await?;
    let ann = locate(&mut stub, ANN).await?;
    for (size, code, check) in
        [(2 << 20, Code::InvalidArgument, "chunk"), (5 << 20, Code::ResourceExhausted, "request")]
    {
        let request = delivery(&ann, ANN, size);
        let in_call = deliver(&mut stub, request.clone()).await;
        for result in [in_call, deliver_in_chunks(&mut stub, request.clone(), size).await] {
            ensure!(result.as_ref().is_err_and(|status| status.code() == code), "{result:?}");
            ensure!(expect(result, Reason::TooLarge)?.facts.check.as_deref() == Some(check));
        }
        // The header has no digest. A slow attempt is repeated, as the manual says.
        wait::until_async(CALM, async || {
            match deliver_in_chunks(&mut stub, request.clone(), CHUNK_BYTES_MAX).await {
                Ok(api::DeliverCode::Stored | api::DeliverCode::Duplicate) => Ok(()),
                Err(status)
                    if Problem::from_status(&status).is_some_and(|it| it.is_retryable()) =>
                {
                    wait::not_yet(status.to_string())
                }
                other => bail!("{other:?}"),
            }
        })
        .await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn reflection_describes_the_details_of_errors() -> anyhow::Result<()> {
    use reflection::server_reflection_request::MessageRequest;
    use reflection::server_reflection_response::MessageResponse;
    let cluster = Scratch::shape("single-node").up().await?;
    let channel = channel(&cluster, "n1")?;
    let mut client = reflection::server_reflection_client::ServerReflectionClient::new(channel);
    for name in ["Status", "ErrorInfo", "RetryInfo"] {
        let wanted = Some(MessageRequest::FileContainingSymbol(format!("google.rpc.{name}")));
        let request =
            reflection::ServerReflectionRequest { host: String::new(), message_request: wanted };
        let responses = client.server_reflection_info(tokio_stream::once(request)).await?;
        let response = responses.into_inner().message().await?.and_then(|it| it.message_response);
        let is_known = matches!(response, Some(MessageResponse::FileDescriptorResponse(_)));
        ensure!(is_known, "{name}: {response:?}");
    }
    Ok(())
}

async fn await_health(node: &Channel, names: &[&str], wanted: ServingStatus) -> anyhow::Result<()> {
    for name in names {
        wait::until_async(CALM, async || {
            let request = HealthCheckRequest { service: name.to_string() };
            let found = HealthClient::new(node.clone()).check(request).await;
            let is_wanted = found.as_ref().is_ok_and(|it| it.get_ref().status() == wanted);
            wait::expect(is_wanted, || format!("{name:?}: {found:?}"))
        })
        .await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn health_and_hints_name_only_nodes_that_serve() -> anyhow::Result<()> {
    use ServingStatus::{NotServing, ServiceUnknown, Serving};
    let mut cluster = Scratch::shape("three-node").up().await?;
    let (first, overall) = (channel(&cluster, "n1")?, ["", MAILBOXES, ACCOUNTS]);
    await_health(&first, &overall, NotServing).await?;
    let (mut health, database) = (HealthClient::new(first), format!("{MAILBOXES}/DB1"));
    let request = HealthCheckRequest { service: database.clone() };
    ensure!(health.check(request.clone()).await.is_err_and(|it| it.code() == Code::NotFound));
    let mut watch = health.watch(request).await?.into_inner();
    ensure!(watch.message().await?.is_some_and(|it| it.status() == ServiceUnknown));

    ask::json(&cluster, &format!("dag create --from {}", cluster.dag_file().display()))?;
    ask::json(&cluster, "db create DB1")?;
    ask::wait_healthy(&cluster, CALM)?;
    ask::json(&cluster, &format!("mailbox create {ANN}"))?;
    let known = tokio::time::timeout(CALM, watch.message()).await??;
    ensure!(known.is_some_and(|it| it.status() != ServiceUnknown));
    for name in cluster.names() {
        let node = channel(&cluster, &name)?;
        await_health(&node, &overall, Serving).await?;
        for (service, active) in [
            (database.clone(), ask::active(&cluster, "DB1")?),
            (format!("{ACCOUNTS}/directory"), directory_node(&cluster)?),
        ] {
            let wanted = if active == name { Serving } else { NotServing };
            await_health(&node, &[&service], wanted).await?;
        }
    }

    let survivor = ask::passive(&cluster, "DB1")?;
    let node = channel(&cluster, &survivor)?;
    let mut stub = Stub::new(node.clone());
    let ann = locate(&mut stub, ANN).await?;
    let others: Vec<String> = cluster.names().into_iter().filter(|it| *it != survivor).collect();
    cluster.kill_all(&others)?;
    await_health(&node, &["", MAILBOXES, ACCOUNTS, &database], NotServing).await?;
    wait::until_async(CALM, async || {
        let refusal = stub.list_folders(folders(&ann)).await.err().context("it still serves")?;
        let hint = Problem::from_status(&refusal).context("no reason")?.facts.active_endpoint;
        let endpoint = located(&mut stub, ANN).await?.active_endpoint;
        wait::expect(hint.is_none() && endpoint.is_empty(), || format!("{hint:?}, {endpoint:?}"))
    })
    .await
}

/// For each request that it reads, it makes 150 calls on one channel, and prints their different outcomes.
const STOCK_CLIENT: &str = r#"
import sys, grpc
from concurrent.futures import ThreadPoolExecutor
target, name, config, *files = sys.argv[1:]
credentials = grpc.ssl_channel_credentials(*(open(file, "rb").read() for file in files))
options = [("grpc.service_config", config), ("grpc.ssl_target_name_override", name)]
channel = grpc.secure_channel(target, credentials, options + [("grpc.enable_http_proxy", 0)])
list_folders = channel.unary_unary("/holdfast.mailbox.v1.MailboxService/ListFolders")
def outcome(request):
    try:
        list_folders(request)
        return "OK"
    except grpc.RpcError as error:
        trailers = dict(error.trailing_metadata())
        return f"{trailers.get('holdfast-error', error.details())} {trailers.get('holdfast-retry')}"
for line in sys.stdin:
    outcomes = ThreadPoolExecutor(8).map(outcome, [bytes.fromhex(line)] * 150)
    print(", ".join(sorted(set(outcomes))), flush=True)
"#;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs grpcio"]
async fn a_stock_channel_with_the_manuals_recipe_follows_a_failover() -> anyhow::Result<()> {
    const NAME: &str = "store.example.org";
    let manual = include_str!("../../../../../docs/reference/front-ends.md");
    let config = manual.split("```json\n").nth(1).and_then(|rest| rest.split("```").next());
    let mut cluster = Secured::up(Scratch::shape("three-node")).await?;
    cluster.admit("front-end", "webmail", "mail")?;
    let mut stub = Stub::new(cluster.channel_as("webmail", cluster.node("n1")?.clients)?);
    let ann = wait::until_async(CALM, async || {
        locate(&mut stub, ANN).await.or_else(|error| wait::not_yet(error.to_string()))
    })
    .await?;
    let (folder, file) = (cluster.certificates(), cluster.dag_file());
    for node in cluster.names() {
        let files = format!("--dir {} --from {}", folder.display(), file.display());
        ask::json(&cluster, &format!("cert node {node} --address {NAME} --renew {files}"))?;
        cluster.hang_up(&node)?;
    }

    let addresses: Vec<String> = cluster.nodes().iter().map(|it| it.clients.to_string()).collect();
    let (target, files) = (format!("ipv4:{}", addresses.join(",")), cluster.files("webmail"));
    let mut python = Command::new("python3");
    python.args(["-c", STOCK_CLIENT, &target, NAME, config.context("the manual has no recipe")?]);
    python.args([files.authority, files.key, files.certificate]);
    python.stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut python = TestProcess::start(python)?;
    let mut requests = python.stdin.take().context("no pipe")?;
    let mut outcomes = BufReader::new(python.stdout.take().context("no pipe")?).lines();
    let mut expect_outcome = |mailbox: &api::MailboxRef, wanted: &str| {
        let request = folders(mailbox).encode_to_vec();
        request.iter().try_for_each(|byte| write!(requests, "{byte:02x}"))?;
        writeln!(requests)?;
        let found = outcomes.next().context("the client has exited")??;
        ensure!(found == wanted, "{found} instead of {wanted}");
        Ok(())
    };
    expect_outcome(&ann, "OK")?;
    let active = ask::active(&cluster, "DB1")?;
    cluster.kill(&active)?;
    expect_outcome(&ann, "OK")?;
    let malformed = api::MailboxRef { mailbox_id: "x".into(), ..ann };
    expect_outcome(&malformed, "INVALID_REQUEST no")
}
