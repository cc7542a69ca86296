//! Names, operators, and the end of open connections: `docs/access.md`.

use std::os::unix::fs::PermissionsExt as _;
use std::process::Stdio;
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context as _, ensure};
use cluster::secured::{CALM, Secured, expect_refusal, reason_in};
use cluster::{ANN, ask};
use dag_api::Reason;
use dag_api::admin::v1::dag_admin_service_client::DagAdminServiceClient;
use dag_api::admin::v1::{GetStatusRequest, ListEventsRequest};
use dag_api::mailbox::v1::mailbox_service_client::MailboxServiceClient;
use dag_api::mailbox::v1::{
    MailboxRef, WatchMailboxesRequest, WatchMailboxesResponse, WatchedMailbox,
};
use dag_client::Delivery;
use rcgen::{DistinguishedName, DnType};
use testkit::scratch::Scratch;
use tonic::Streaming;

/// Five heartbeats a second: a stream that is still there after so many was not closed.
const HEARTBEATS: usize = 50;

async fn odd_subjects(cluster: &Secured) -> anyhow::Result<()> {
    let (long, again) = ("x".repeat(10_000), DnType::CustomDnType(vec![2, 5, 4, 3]));
    for (why, fields) in [
        ("line breaks", vec![(DnType::CommonName, "operator\nn1")]),
        ("more than 64", vec![(DnType::CommonName, &*long)]),
        ("several", vec![(DnType::CommonName, "operator"), (again, "eve")]),
        ("no common name", vec![(DnType::OrganizationName, "operator")]),
    ] {
        let mut subject = DistinguishedName::new();
        fields.into_iter().for_each(|(kind, value)| subject.push(kind, value));
        cluster.authority()?.issue_for_subject(subject)?.write(&cluster.certificates(), "odd")?;
        let words = cluster.refused_as("odd", "status", Reason::NameInvalid)?;
        ensure!(words.contains(why) && words.contains("viewer") && words.len() < 1_000, "{words}");
        ensure!(cluster.json_as("odd", "access whoami")?["name"].is_null());
    }
    Ok(())
}

async fn claimed_name(cluster: &Secured) -> anyhow::Result<()> {
    let mut admin =
        DagAdminServiceClient::new(cluster.channel_as("operator", cluster.nodes()[0].admin)?);
    let mut request = tonic::Request::new(GetStatusRequest {});
    request.metadata_mut().insert("holdfast-who", "bob".parse()?);
    expect_refusal(admin.get_status(request).await, Reason::NameClaimed, "operator")
}

async fn same_name_of_two_authorities(cluster: &Secured) -> anyhow::Result<()> {
    let signer =
        certificates::authority::Authority::read(&cluster.certificates(), "clients-authority")?;
    signer.issue("operator", &[])?.write(&cluster.certificates(), "twin")?;
    let error = cluster
        .client_as("twin")?
        .inbox(ANN)
        .await
        .err()
        .context("the other authority's name is let in")?;
    let problem = error.problem().context("a reason")?;
    ensure!(problem.reason == Reason::RoleMissing && error.is_retryable(), "{error}");
    ensure!(cluster.json_as("twin", "access whoami")?["name"] == "clients/operator");
    Ok(())
}

async fn last_operator(cluster: &Secured) -> anyhow::Result<()> {
    cluster.refused_as("operator", "access revoke operator", Reason::LastOperator).map(drop)
}

async fn watch(cluster: &Secured, name: &str) -> anyhow::Result<Streaming<WatchMailboxesResponse>> {
    let place = cluster.client_as(name)?.locate(ANN).await?;
    let mailbox = Some(MailboxRef {
        mailbox_id: place.mailbox.to_string(),
        database_id: place.database.0,
        ..Default::default()
    });
    let request = WatchMailboxesRequest {
        mailboxes: vec![WatchedMailbox { mailbox, since_modseq: None }],
        heartbeat_ms: 200,
    };
    let mut service =
        MailboxServiceClient::new(cluster.channel_as(name, cluster.nodes()[0].clients)?);
    Ok(service.watch_mailboxes(request).await?.into_inner())
}

async fn outlasts(stream: &mut Streaming<WatchMailboxesResponse>, heartbeats: usize) -> bool {
    for _ in 0..heartbeats {
        if !matches!(stream.message().await, Ok(Some(_))) {
            return false;
        }
    }
    true
}

async fn blocked_stream(cluster: &Secured) -> anyhow::Result<()> {
    cluster.admit("front-end", "stolen", "mail")?;
    let mut stream = watch(cluster, "stolen").await?;
    cluster.dagctl(["access", "block", "clients/stolen"])?;
    ensure!(!outlasts(&mut stream, HEARTBEATS).await, "a stream outlives its block");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn names_come_from_certificates_alone() -> anyhow::Result<()> {
    let cluster = Secured::single("").await?;
    cluster.grant("")?;
    odd_subjects(&cluster).await?;
    claimed_name(&cluster).await?;
    crate::operations::console_node::provide(&cluster)?;
    crate::operations::console_node::person_is_checked(&cluster).await?;
    same_name_of_two_authorities(&cluster).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs injected-bugs"]
async fn planted_faults_are_found() -> anyhow::Result<()> {
    for (fault, sign) in [
        ("HeaderBelieved", "operator is let in"),
        ("AuthorityForgotten", "the other authority's name is let in"),
        ("StreamOutlivesBlock", "outlives its block"),
        ("LastOperatorRevoked", "not LAST_OPERATOR"),
        ("PersonNotChecked", "the person is not checked"),
    ] {
        let cluster = Secured::single(fault).await?;
        cluster.grant("")?;
        let checked = match fault {
            "HeaderBelieved" => claimed_name(&cluster).await,
            "AuthorityForgotten" => same_name_of_two_authorities(&cluster).await,
            "StreamOutlivesBlock" => blocked_stream(&cluster).await,
            "PersonNotChecked" => {
                crate::operations::console_node::provide(&cluster)?;
                crate::operations::console_node::person_is_checked(&cluster).await
            }
            _ => last_operator(&cluster).await,
        };
        ensure!(
            checked.as_ref().is_err_and(|error| error.to_string().contains(sign)),
            "{fault}: {checked:?}"
        );
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn open_streams_end_with_a_block_a_revocation_or_their_certificate() -> anyhow::Result<()> {
    let cluster = Secured::single("").await?;
    blocked_stream(&cluster).await?;
    cluster.certify("operator", &["revoked", "kept"])?;
    cluster.grant("revoked=mail,delivery kept=mail,creator brief=mail")?;
    let (mut revoked, mut kept) =
        (watch(&cluster, "revoked").await?, watch(&cluster, "kept").await?);
    cluster.dagctl(["access", "revoke", "revoked=mail", "kept=creator"])?;
    ensure!(!outlasts(&mut revoked, HEARTBEATS).await);

    let (authority, folder) = (cluster.authority()?, cluster.certificates());
    authority
        .issue_until("brief", &[], SystemTime::now() + Duration::from_secs(6))?
        .write(&folder, "brief")?;
    let (client, mut brief) = (cluster.client_as("brief")?, watch(&cluster, "brief").await?);
    client.inbox(ANN).await?;
    ensure!(!outlasts(&mut brief, 2 * HEARTBEATS).await);
    ensure!(outlasts(&mut kept, HEARTBEATS).await, "it has lost no role that it used");
    // A front end takes its renewed files without a restart.
    authority.issue("brief", &[])?.write(&folder, "brief")?;
    client.inbox(ANN).await.map(drop).map_err(Into::into)
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_grant_all_is_as_before_and_status_and_lint_say_so() -> anyhow::Result<()> {
    let cluster = Secured::single("").await?;
    cluster.certify("operator", &["webmail", "gone"])?;
    cluster.client_as("webmail")?.deliver(Delivery::new("1", [ANN], "x")).await?;
    cluster.json_as("webmail", &format!("mailbox set-quota {ANN} --hold false"))?;
    ask::json(&cluster, &format!("mail list {ANN}"))?;
    ensure!(cluster.warns("ACCESS_OPEN")?);
    let lint = String::from_utf8(cluster.try_dagctl(["lint"])?.stdout)?;
    ensure!(
        lint.matches("FRONT_END_OVERSTEPS").count() == 1 && lint.contains("UpdateMailbox"),
        "{lint}"
    );

    cluster.json_as("gone", "status")?;
    ask::refused_by_check(&cluster, "access block gon", "perhaps gone")?;
    cluster.dagctl(["access", "block", "GONE"])?;
    cluster.refused_as("gone", "status", Reason::NameBlocked)?;
    ask::refused_by_check(&cluster, "access grant webmail=mail", "add operator=operator")?;
    ask::refused_by_check(&cluster, "access grant operator=operator", "webmail calls")?;
    ensure!(ask::json(&cluster, "access list")?["enforced"] == false);
    cluster.grant("webmail=mail --skip callers-covered")?;
    ensure!(!cluster.warns("ACCESS_OPEN")?);
    cluster
        .refused_as(
            "webmail",
            &format!("mailbox set-quota {ANN} --hold false"),
            Reason::RoleMissing,
        )
        .map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn without_tls_nobody_has_a_name() -> anyhow::Result<()> {
    let cluster = Scratch::shape("single-node").formed().await?;
    cluster.dagctl(["db", "create", "DB1", "--reason", "first"])?;
    let events = ask::json(&cluster, "events")?;
    let made =
        events.as_array().into_iter().flatten().find(|event| event["action"] == "create database");
    ensure!(
        made.is_some_and(|it| it["who"] == "(no name: no TLS)" && it["reason"] == "first"),
        "{events:#}"
    );
    ensure!(
        ask::refused(&cluster, "access grant operator=operator")?
            .contains("configure TLS on the nodes")
    );
    ensure!(ask::json(&cluster, "access whoami")?["nameless_because"] == "no TLS");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn one_operator_always_stays() -> anyhow::Result<()> {
    let cluster = Secured::up(Scratch::shape("three-node")).await?;
    cluster.certify("operator", &["bob"])?;
    cluster.grant("")?;
    last_operator(&cluster).await?;
    let words = cluster.refused_as(
        "operator",
        "access grant mx=delivery bob=opertor",
        Reason::RoleUnknown,
    )?;
    ensure!(words.contains("perhaps operator"), "{words}");
    ensure!(ask::json(&cluster, "access list")?["grants"].as_array().map(Vec::len) == Some(1));

    let mut left = "operator";
    for _ in 0..5 {
        cluster.json_as(left, "access grant operator=operator bob=operator")?;
        let begin = |who, whom| {
            let mut command = cluster.command_as(who, &format!("access revoke {whom} -o json"));
            command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()
        };
        let (one, other) = (begin("operator", "bob")?, begin("bob", "operator")?);
        let (one, other) = (one.wait_with_output()?, other.wait_with_output()?);
        ensure!(one.status.success() != other.status.success(), "{one:?} {other:?}");
        let lost = if one.status.success() { &other } else { &one };
        ensure!(reason_in(lost).as_deref() == Some("ROLE_MISSING"), "{lost:?}");
        left = if one.status.success() { "operator" } else { "bob" };
    }

    std::fs::set_permissions(cluster.files(left).key, std::fs::Permissions::from_mode(0o644))?;
    cluster.refused_as(left, "access grant mx=delivery", Reason::KeyExposed)?;
    cluster.json_as(left, "status").map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_enforces_what_it_has_applied_without_a_quorum_and_from_its_start()
-> anyhow::Result<()> {
    let mut cluster = Secured::up(Scratch::shape("three-node")).await?;
    cluster.certify("operator", &["vera", "eve"])?;
    cluster.grant("vera=viewer eve=viewer")?;
    cluster.dagctl(["access", "revoke", "eve"])?;
    let (names, leader) = (cluster.names(), ask::control_leader(&cluster)?);
    let others: Vec<String> = names.iter().filter(|name| **name != leader).cloned().collect();
    cluster.kill_all(&others)?;
    cluster.refused_as("operator", "access grant eve=operator --timeout 3", Reason::NoQuorum)?;

    cluster.kill(&leader)?;
    let address = cluster.node(&leader)?.admin;
    let mut eve = DagAdminServiceClient::new(cluster.channel_as("eve", address)?);
    cluster.launch(&[leader], local_cluster::process::Lifetime::WithParent)?;
    let end = Instant::now() + CALM;
    let first = loop {
        match eve.list_events(ListEventsRequest::default()).await {
            Err(status)
                if dag_api::Problem::from_status(&status).is_none() && Instant::now() < end => {}
            answer => break answer,
        }
    };
    expect_refusal(first, Reason::RoleMissing, "eve")?;
    cluster.json_as("vera", "access list")?;
    cluster.restart(&others).await?;
    ask::wait_healthy(&cluster, CALM)?;
    cluster.refused_as("eve", "status", Reason::RoleMissing).map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn each_role_can_use_its_commands() -> anyhow::Result<()> {
    let cluster = Secured::single("").await?;
    cluster.certify("operator", &["vera", "sam", "pat"])?;
    cluster.certify("front-end", &["mx", "maker"])?;
    cluster.grant(
        "vera=viewer sam=support pat=provisioner clients/mx=delivery clients/maker=creator",
    )?;
    cluster.client_as("maker")?.create_mailbox("bob@example.org").await?;
    ensure!(
        cluster
            .client_as("mx")?
            .deliver(Delivery::new("1", [ANN], "Subject: x\r\n\r\n"))
            .await?
            .all_stored()
    );
    let (snapshot, _) = crate::store::snapshots::create(&cluster, "")?;
    for (name, commands) in [
        ("vera", "status;copies;events;lint;ops;db list;node list;gate;site status;dag settings;access callers".to_owned()),
        ("sam", format!("mail trace --to {ANN};snapshot list;snapshot messages {snapshot} {ANN} INBOX")),
        ("pat", format!("mailbox create cat@example.org;mailbox show {ANN};mailbox list;mailbox delete bob@example.org")),
    ] {
        for command in commands.split(';') {
            let output = cluster.command_as(name, command).output()?;
            // `lint` finds fault with a single node.
            ensure!(matches!(output.status.code(), Some(0 | 3)) && !output.stdout.is_empty(), "{name}: {command}: {output:?}");
        }
        cluster.refused_as(name, &format!("mail list {ANN}"), Reason::RoleMissing)?;
    }
    Ok(())
}
