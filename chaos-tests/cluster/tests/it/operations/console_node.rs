//! What nodes offer to a console: calls for people, plans with tokens, cheap polls, and audited looks.

use std::time::Instant;

use anyhow::{Context as _, ensure};
use cluster::secured::{CALM, Secured, expect_refusal};
use cluster::{ANN, ask};
use dag_api::admin::v1 as api;
use dag_api::admin::v1::dag_admin_service_client::DagAdminServiceClient;
use dag_api::mailbox::v1 as mail;
use dag_api::mailbox::v1::mailbox_service_client::MailboxServiceClient;
use dag_api::{PERSON_HEADER, Problem, Reason};
use dag_client::Delivery;
use testkit::scratch::Scratch;
use tonic::metadata::MetadataValue;
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

type Admin = DagAdminServiceClient<Channel>;

const CONSOLE: &str = "console-beta";
/// In a node's folder: the events that the control log does not have yet.
const AUDIT_FILE: &str = "audit";

/// Grants roles to two consoles and to the people who use them.
pub fn provide(cluster: &Secured) -> anyhow::Result<()> {
    cluster.certify("console", &[CONSOLE, "exposed"])?;
    cluster.grant(&format!(
        "{CONSOLE}=delegate,operator exposed=delegate,viewer on-call=operator vic=viewer sam=support"
    ))
}

fn admin(cluster: &Secured, name: &str, node: &str) -> anyhow::Result<Admin> {
    Ok(Admin::new(cluster.channel_as(name, cluster.node(node)?.admin)?))
}

fn mailboxes(cluster: &Secured, node: &str) -> anyhow::Result<MailboxServiceClient<Channel>> {
    Ok(MailboxServiceClient::new(cluster.channel_as(CONSOLE, cluster.node(node)?.clients)?))
}

fn by<T>(person: &str, message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert_bin(PERSON_HEADER, MetadataValue::from_bytes(person.as_bytes()));
    request
}

fn problem<T>(answer: Result<T, Status>) -> anyhow::Result<Problem> {
    let status = answer.err().context("the call succeeded")?;
    Problem::from_status(&status).with_context(|| format!("{status:?}"))
}

/// Repeats a call on every node in turn until `accept` takes its answer.
async fn anywhere<T: std::fmt::Debug>(
    cluster: &Secured,
    nodes: &[String],
    call: impl AsyncFn(&mut Admin) -> Result<Response<T>, Status>,
    accept: impl Fn(&T) -> bool,
) -> anyhow::Result<T> {
    let end = Instant::now() + CALM;
    for node in nodes.iter().cycle() {
        match call(&mut admin(cluster, CONSOLE, node)?).await.map(Response::into_inner) {
            Ok(answer) if accept(&answer) => return Ok(answer),
            other => ensure!(Instant::now() < end, "{node}: {other:?}"),
        }
        tokio::time::sleep(std::time::Duration::from_millis(100)).await;
    }
    anyhow::bail!("no node to ask")
}

/// The console may cancel operations, but not for a person who may not.
pub async fn person_is_checked(cluster: &Secured) -> anyhow::Result<()> {
    let mut console = admin(cluster, CONSOLE, &cluster.names()[0])?;
    for person in ["vic", "stranger", CONSOLE] {
        let cancel = by(person, api::CancelOperationRequest::default());
        let found = problem(console.cancel_operation(cancel).await)?;
        ensure!(
            found.reason == Reason::RoleMissing && found.message.contains(person),
            "the person is not checked: {person}: {found}"
        );
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_delegate_acts_only_for_people_and_within_both_roles() -> anyhow::Result<()> {
    let cluster = Secured::single("").await?;
    let node = cluster.names().remove(0);
    provide(&cluster)?;
    person_is_checked(&cluster).await?;
    let mut console = admin(&cluster, CONSOLE, &node)?;
    let cancel = api::CancelOperationRequest { operation: 99, reason: "a test".into() };
    let status = api::GetStatusRequest {};

    console.get_status(status).await?;
    expect_refusal(console.cancel_operation(cancel.clone()).await, Reason::RoleMissing, CONSOLE)?;
    let admitted = problem(console.cancel_operation(by(" On-Call", cancel.clone())).await)?;
    ensure!(admitted.reason == Reason::CheckFailed, "{admitted}");
    for name in ["on-call", CONSOLE] {
        let events = ask::json(&cluster, &format!("events --who {name}"))?;
        let (who, role) = (&events[0]["who"], &events[0]["role"]);
        ensure!(who == "on-call via console-beta" && role == "operator", "{events}");
    }

    let refused = admin(&cluster, "exposed", &node)?.cancel_operation(by("on-call", cancel)).await;
    expect_refusal(refused, Reason::RoleMissing, "exposed")?;
    let claimed = admin(&cluster, "operator", &node)?.get_status(by("on-call", status)).await;
    expect_refusal(claimed, Reason::NameClaimed, "operator")?;
    for name in ["", "a\nb", "election", &"x".repeat(65)] {
        expect_refusal(console.get_status(by(name, status)).await, Reason::NameInvalid, CONSOLE)?;
    }
    let mut two = by("vic", status);
    two.metadata_mut().append_bin(PERSON_HEADER, MetadataValue::from_bytes(b"on-call"));
    expect_refusal(console.get_status(two).await, Reason::NameInvalid, CONSOLE)?;

    let grant = console.change_access(by("on-call", api::ChangeAccessRequest::default())).await;
    expect_refusal(grant, Reason::NotDelegable, CONSOLE)?;
    let addresses = vec![api::NodeAddresses::default()];
    let reconnect = by("on-call", api::ListCopiesRequest { addresses, ..Default::default() });
    expect_refusal(console.list_copies(reconnect).await, Reason::NotDelegable, CONSOLE)?;
    let request = Some(api::SeedCopyRequest { path: "/etc".into(), ..Default::default() });
    let plan = by("on-call", api::PlanSeedRequest { request: request.clone() });
    expect_refusal(console.plan_seed(plan).await, Reason::NotDelegable, CONSOLE)?;
    let start = by("on-call", api::StartSeedRequest { request, token: String::new() });
    expect_refusal(console.start_seed(start).await, Reason::NotDelegable, CONSOLE)?;

    cluster.dagctl(["access", "block", "on-call"])?;
    let blocked = console.get_status(by("on-call", status)).await;
    expect_refusal(blocked, Reason::NameBlocked, "on-call")?;
    console.get_status(by("vic", status)).await?;

    for (command, check) in [
        (format!("access grant {node}=delegate"), "not-a-node"),
        (format!("access revoke {CONSOLE}=delegate"), "delegate-last"),
    ] {
        let words = cluster.refused_as("operator", &command, Reason::CheckFailed)?;
        ensure!(words.contains(check), "{words}");
    }
    cluster.refused_as("operator", "access revoke operator", Reason::LastOperator)?;

    // On a node's machine, the certificate for browsers lists that node's address.
    let (host, folder) = (cluster.node(&node)?.admin.ip(), cluster.certificates());
    ask::json(&cluster, &format!("cert console near --address {host} --dir {}", folder.display()))?;
    ensure!(cluster.json_as("near", "access whoami")?["roles"] == serde_json::json!([]));
    ensure!(cluster.json_as("near-https", "access whoami").is_err(), "it can call a node");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn viewers_plan_and_a_repeated_request_acts_once() -> anyhow::Result<()> {
    let cluster = Secured::up(Scratch::shape("three-node")).await?;
    provide(&cluster)?;
    let names = cluster.names();
    let id = |name: String| anyhow::Ok(cluster.node(&name)?.id);
    let (first, second) = (id(ask::active(&cluster, "DB1")?)?, id(ask::passive(&cluster, "DB1")?)?);
    let leader = || admin(&cluster, CONSOLE, &ask::control_leader(&cluster)?);
    let plan_drain = async |node_id| {
        let request = api::PlanDrainRequest { node_id, skip: Vec::new() };
        let call = async |it: &mut Admin| it.plan_drain(by("vic", request.clone())).await;
        anywhere(&cluster, &names, call, |it| it.moves.iter().all(|it| it.to_node != 0)).await
    };
    let early = plan_drain(second).await?;

    let mut request = api::MoveDatabaseRequest {
        database_name: "db1".into(),
        to_node: second,
        ..Default::default()
    };
    let wish = api::PlanMoveRequest { request: Some(request.clone()) };
    let call = async |it: &mut Admin| it.plan_move(by("vic", wish.clone())).await;
    let has_token = |it: &api::PlanMoveResponse| it.plan.iter().any(|it| !it.token.is_empty());
    let plan = anywhere(&cluster, &names, call, has_token).await?.plan.context("a plan")?;
    ensure!(!plan.moved && plan.from_node == first && id(ask::active(&cluster, "DB1")?)? == first);
    (request.token, request.request_id) = (plan.token, "move".into());
    let (mut one, mut two) = (leader()?, leader()?);
    let (a, b) = tokio::join!(
        one.move_database(by("on-call", request.clone())),
        two.move_database(by("on-call", request.clone()))
    );
    ensure!(a?.into_inner().operation == b?.into_inner().operation);
    let again = one.move_database(by("on-call", request)).await?.into_inner();
    ensure!((again.from_node, again.to_node) == (first, second), "{again:?}");

    let drain = |token: String| api::DrainNodeRequest {
        node_id: second,
        token,
        request_id: "drain".into(),
        ..Default::default()
    };
    let stale = problem(one.drain_node(by("on-call", drain(early.token))).await)?;
    ensure!(stale.facts.check.as_deref() == Some("plan-token"), "{stale}");
    ensure!(stale.message.contains("active databases"), "{stale}");
    let plan = plan_drain(second).await?;
    ensure!(!plan.was_so && plan.moves.iter().any(|it| it.database_name == "DB1"), "{plan:?}");
    let request = drain(plan.token);
    let (a, b) = tokio::join!(
        one.drain_node(by("on-call", request.clone())),
        two.drain_node(by("on-call", request.clone()))
    );
    let drained = a?.into_inner().operation;
    ensure!(drained != 0 && drained == b?.into_inner().operation);
    let is_done = |operation| {
        move |all: &api::ListOperationsResponse| {
            all.operations.iter().any(|it| it.operation == operation && it.state == "Done")
        }
    };
    let list = async |it: &mut Admin| it.list_operations(api::ListOperationsRequest {}).await;
    anywhere(&cluster, &names, &list, is_done(drained)).await?;
    ensure!(leader()?.drain_node(by("on-call", request)).await?.into_inner().operation == drained);

    let seed = Some(api::SeedCopyRequest {
        database_name: "DB1".into(),
        node_id: second,
        kind: api::SeedKind::Reseed.into(),
        request_id: "reseed".into(),
        ..Default::default()
    });
    let wish = api::PlanSeedRequest { request: seed.clone() };
    let call = async |it: &mut Admin| it.plan_seed(by("vic", wish.clone())).await;
    let plan = anywhere(&cluster, &names, call, |it| !it.token.is_empty()).await?;
    ensure!(plan.checks.len() > 5 && ![0, second].contains(&plan.from_node), "{plan:?}");
    let start = |token: &str| {
        by("on-call", api::StartSeedRequest { request: seed.clone(), token: token.into() })
    };
    let stale =
        problem(leader()?.start_seed(start("p1-00000000-00000000-00000000-00000000")).await)?;
    ensure!(stale.facts.check.as_deref() == Some("plan-token"), "{stale}");
    let (a, b) =
        tokio::join!(one.start_seed(start(&plan.token)), two.start_seed(start(&plan.token)));
    let seeded = a?.into_inner().operation;
    ensure!(seeded == b?.into_inner().operation);
    let all = anywhere(&cluster, &names, &list, is_done(seeded)).await?;
    ensure!(all.operations.iter().filter(|it| it.kind == "SeedCopy").count() == 1, "{all:?}");
    ensure!(leader()?.start_seed(start(&plan.token)).await?.into_inner().operation == seeded);

    for (request_id, operation) in [("drain", drained), ("reseed", seeded), ("other", 0)] {
        let request = api::FindOperationRequest { request_id: request_id.into() };
        ensure!(leader()?.find_operation(request).await?.into_inner().operation == operation);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn of_two_drains_that_were_planned_side_by_side_one_is_stale() -> anyhow::Result<()> {
    let cluster = Secured::up(Scratch::shape("two-site")).await?;
    provide(&cluster)?;
    let leader = admin(&cluster, CONSOLE, &ask::control_leader(&cluster)?)?;
    let planned = async |node_id: u64| {
        let request = api::PlanDrainRequest { node_id, skip: Vec::new() };
        let token = leader.clone().plan_drain(by("vic", request)).await?.into_inner().token;
        let request_id = format!("drain-{node_id}");
        let request = api::DrainNodeRequest { node_id, token, request_id, ..Default::default() };
        anyhow::Ok(by("on-call", request))
    };
    let (first, second) = (planned(1).await?, planned(2).await?);
    let (mut one, mut two) = (leader.clone(), leader.clone());
    let (a, b) = tokio::join!(one.drain_node(first), two.drain_node(second));
    ensure!(a.is_ok() != b.is_ok(), "{a:?}, {b:?}");
    let (stale, node_id) = if a.is_ok() { (problem(b)?, 2) } else { (problem(a)?, 1) };
    ensure!(stale.facts.check.as_deref() == Some("plan-token"), "{stale}");
    let all = async |it: &mut Admin| it.list_operations(api::ListOperationsRequest {}).await;
    let are_over =
        |all: &api::ListOperationsResponse| all.operations.iter().all(|it| it.end_ms > 0);
    anywhere(&cluster, &[ask::control_leader(&cluster)?], all, are_over).await?;
    one.drain_node(planned(node_id).await?).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn one_node_alone_answers_polls_and_records_every_look() -> anyhow::Result<()> {
    let mut cluster = Secured::up(Scratch::shape("three-node")).await?;
    provide(&cluster)?;
    let message = Delivery::new("4Q", [ANN], "Subject: x\r\n\r\n");
    cluster.client_as("operator")?.deliver(message).await?;
    let (names, last) = (cluster.names(), [ask::active(&cluster, "DB1")?]);
    let mut console = admin(&cluster, CONSOLE, &last[0])?;

    let counters = console.get_counters(api::GetCountersRequest {}).await?.into_inner();
    ensure!(counters.deliveries == 1 && counters.fsync.as_ref().is_some_and(|it| it.count > 0));
    ensure!(counters.calls.keys().any(|name| name.starts_with("Deliver")), "{counters:?}");
    let events =
        |last, after_index| api::ListEventsRequest { last, after_index, who: String::new() };
    let all = console.list_events(events(10_000, 0)).await?.into_inner();
    ensure!(all.lineage.is_some() && !all.incomplete && all.events.len() > 8);
    ensure!(all.events.iter().zip(1..).all(|(event, sequence)| event.sequence == sequence));
    let after = all.events[2].index;
    let rest = console.list_events(events(10_000, after)).await?.into_inner().events;
    let expected = all.events.iter().filter(|it| it.index > after).map(|it| it.sequence);
    ensure!(expected.clone().eq(rest.iter().map(|it| it.sequence).take(expected.count())));
    ensure!(console.list_events(events(6, 0)).await?.into_inner().events.len() == 6);

    let poll = |known_digest| api::PollStatusRequest { known_digest, summary_only: false };
    let twice = async |it: &mut Admin| {
        let first = it.poll_status(poll(0)).await?.into_inner();
        assert!(first.whole && first.status.is_some_and(|it| !it.copies.is_empty()));
        it.poll_status(poll(first.digest)).await
    };
    let calm = anywhere(&cluster, &last, twice, |it| !it.whole).await?;
    ensure!(calm.status.is_some_and(|it| it.copies.is_empty() && it.lineage.is_some()));

    cluster.kill_all(&names.iter().filter(|it| **it != last[0]).cloned().collect::<Vec<_>>())?;
    let changed = async |it: &mut Admin| it.poll_status(poll(calm.digest)).await;
    let is_alone = |it: &api::PollStatusResponse| {
        it.status.iter().flat_map(|it| &it.nodes).filter(|node| !node.reachable).count() == 2
    };
    anywhere(&cluster, &last, changed, is_alone).await?;
    let grants = console.list_access(api::ListAccessRequest {}).await?.into_inner().grants;
    ensure!(grants.iter().any(|it| it.name == "sam" && it.roles == ["support"]));
    let request = api::PlanDrainRequest { node_id: 1, skip: Vec::new() };
    let call = async |it: &mut Admin| it.plan_drain(by("vic", request.clone())).await;
    let is_lost = |it: &api::PlanDrainResponse| it.checks[0].name == "control-majority";
    ensure!(anywhere(&cluster, &last, call, is_lost).await?.token.is_empty());

    let mut service = mailboxes(&cluster, &last[0])?;
    let locate = |person, address: &str| {
        let mailbox = Some(mail::locate_mailbox_request::Mailbox::Address(address.into()));
        by(person, mail::LocateMailboxRequest { mailbox, authoritative: false })
    };
    let unknown = problem(service.locate_mailbox(locate("sam", "bob@example.org")).await)?;
    ensure!(unknown.reason != Reason::MailboxNotFound, "{unknown}");
    let mailbox = service.locate_mailbox(locate("sam", ANN)).await?.into_inner().mailbox;
    let read = Some(mail::ReadOptions {
        consistency: mail::ReadConsistency::Stale.into(),
        min_token: None,
    });
    let get = mail::GetMailboxRequest { mailbox: mailbox.clone(), read: read.clone() };
    ensure!(service.get_mailbox(by("sam", get.clone())).await?.into_inner().staleness.is_some());
    let folders = mail::ListFoldersRequest {
        mailbox: mailbox.clone(),
        read: read.clone(),
        ..Default::default()
    };
    ensure!(!service.list_folders(by("sam", folders)).await?.into_inner().folders.is_empty());
    let trace = mail::SearchMessageTraceRequest {
        database_id: mailbox.context("a mailbox")?.database_id,
        delivery_id: "4Q".into(),
        read,
        ..Default::default()
    };
    ensure!(service.search_message_trace(by("sam", trace)).await?.into_inner().events.len() == 1);

    // A directory in the place of the file makes every write of it fail.
    let file = cluster.node(&last[0])?.folder.join(AUDIT_FILE);
    let saved = std::fs::read(&file)?;
    std::fs::remove_file(&file)?;
    std::fs::create_dir(&file)?;
    for _ in 0..2 {
        let withheld = problem(service.get_mailbox(by("on-call", get.clone())).await)?;
        ensure!(withheld.reason == Reason::AuditUnavailable, "{withheld}");
    }
    cluster.kill(&last[0])?;
    std::fs::remove_dir(&file)?;
    std::fs::write(&file, saved)?;
    cluster.restart(&names).await?;
    for action in ["view mailbox", "trace mail"] {
        let looks = cluster.events(action, 1)?;
        ensure!(looks.len() == 1 && looks[0]["who"] == "sam via console-beta", "{looks:?}");
        ensure!(looks[0]["object_named"] == format!("mailbox {ANN}"), "{looks:?}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn every_survivor_takes_an_activation_for_a_person() -> anyhow::Result<()> {
    let mut cluster = Secured::up(Scratch::shape("two-site")).await?;
    provide(&cluster)?;
    let of_site = |site: &str| -> Vec<String> {
        cluster.nodes().iter().filter(|it| it.site == site).map(|it| it.name.clone()).collect()
    };
    let (alpha, beta) = (of_site("alpha"), of_site("beta"));
    cluster.kill_all(&alpha)?;
    let mut request = api::ActivateSiteRequest {
        site: "beta".into(),
        lost: vec!["alpha".into()],
        ..Default::default()
    };
    let wish = api::PlanSiteActivationRequest { request: Some(request.clone()) };
    let call = async |it: &mut Admin| it.plan_site_activation(by("vic", wish.clone())).await;
    let is_possible = |it: &api::PlanSiteActivationResponse| {
        it.plan.iter().any(|it| it.former_node != 0 && it.checks.iter().all(|check| check.passed))
    };
    let mut plan = api::ActivateSiteResponse::default();
    for node in beta.chunks(1) {
        plan = anywhere(&cluster, node, &call, is_possible).await?.plan.context("a plan")?;
    }
    ensure!(plan.operation == 0);

    // This node forwards the request to the one that reforms the control group.
    let is_other = |name: &&String| cluster.node(name).is_ok_and(|it| it.id != plan.former_node);
    let other = [beta.iter().find(is_other).context("a second survivor")?.clone()];
    (request.token, request.request_id) = (plan.token, "activate".into());
    let refused =
        admin(&cluster, CONSOLE, &other[0])?.activate_site(by("vic", request.clone())).await;
    expect_refusal(refused, Reason::RoleMissing, "vic")?;
    let call = async |it: &mut Admin| it.activate_site(by("on-call", request.clone())).await;
    let operation = anywhere(&cluster, &other, &call, |_| true).await?.operation;
    ensure!(
        operation != 0 && anywhere(&cluster, &beta, &call, |_| true).await?.operation == operation
    );
    let list = async |it: &mut Admin| it.list_operations(api::ListOperationsRequest {}).await;
    let names_both = |all: &api::ListOperationsResponse| {
        all.operations
            .iter()
            .any(|it| it.operation == operation && it.who == "on-call via console-beta")
    };
    anywhere(&cluster, &beta, list, names_both).await.map(drop)
}
