//! Logins with the directory's accounts: who gets in, for how long, and what an outage does.

mod gateway;

use std::collections::BTreeMap;
use std::io::{Read as _, Write as _};
use std::net::Shutdown;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use base64::prelude::*;
use cluster::front::{IMAP, PROBE_PASSWORD, READING_ROOM, WEB, Wire};
use cluster::secured::{CALM, Secured};
use cluster::sites::{ALPHA, BETA, expect_whole, fill};
use cluster::{ask, setup};
use dag_client::v1::{AccountChange, AppPassword, SetAccountsRequest, TextList};
use dag_client::{Client, Options};
use rustix::process::Signal;
use testkit::scratch::{Scratch, ScratchCluster};

use crate::store::accounts::directory_node;
use gateway::Verdict::{Accepted, Unavailable, Wrong};
use gateway::{Gateway, change_request};

const OLD: &str = "the old one";
const NEW: &str = "new & better = 100%";

fn of(user: &str) -> AccountChange {
    AccountChange { user: format!("{user}@example.org"), ..AccountChange::default() }
}

fn with_password(user: &str, password: &str) -> AccountChange {
    let hash = credentials::hash(password.as_bytes()).expect("the password is suitable");
    AccountChange { password_hash: Some(hash), ..of(user) }
}

fn list(items: &[&str]) -> Option<TextList> {
    Some(TextList { items: items.iter().map(|&it| it.to_owned()).collect() })
}

async fn set(client: &Client, changes: impl Into<Vec<AccountChange>>) -> anyhow::Result<()> {
    let request = SetAccountsRequest { changes: changes.into(), add_domains: true, dry_run: false };
    let results = client.set_accounts(request).await?.results;
    ensure!(results.iter().all(|it| it.failure.is_none()), "{results:?}");
    Ok(())
}

fn expect_end(mut session: Wire) -> anyhow::Result<()> {
    let line = session.line()?;
    ensure!(line == "* BYE the login is no longer valid; log in again", "{line}");
    ensure!(session.line().is_err());
    Ok(())
}

fn expect_open(mut session: Wire) -> anyhow::Result<()> {
    session.send("DONE")?;
    let mut line = session.line()?;
    while line.starts_with("* OK still here") {
        line = session.line()?;
    }
    ensure!(line.starts_with("t OK"), "{line}");
    Ok(())
}

/// One cluster serves all parts. Its gateways have only the roles that the manual lists.
#[tokio::test(flavor = "multi_thread")]
async fn accounts_decide_every_login_on_every_gateway() -> anyhow::Result<()> {
    let mut cluster = Secured::up(Scratch::shape("two-servers")).await?;
    cluster.certify("front-end", &[gateway::NAME])?;
    cluster.grant("clients/gateway=mail")?;
    let client = cluster.client_as("operator")?;
    let users = ["ann", "bob", "cat", "dan", "eve", "fay", "gil", "hal", "ida"];
    set(&client, users.map(|user| with_password(user, OLD))).await?;
    let one = Gateway::start(&cluster, "n1", "patience_seconds = 8")?;
    let other = Gateway::start(&cluster, "n2", "patience_seconds = 8")?;
    a_missing_role_is_a_temporary_failure(&cluster, &one)?;
    every_kind_of_login_works(&cluster, &one)?;
    changes_end_sessions(&cluster, &client, &one, &other).await?;
    users_change_their_password(&client, &one, &other).await?;
    damaged_requests_change_nothing(&one)?;
    only_a_gateway_with_other_users_is_drift(&cluster)?;
    missed_changes_end_sessions(&mut cluster, &client, &other).await?;
    an_outage_is_temporary(&mut cluster, &one).await?;
    let logs = one.log()? + &other.log()?;
    ensure!(![OLD, NEW, "argon2", "ann@"].iter().any(|secret| logs.contains(secret)), "{logs}");
    Ok(())
}

fn a_missing_role_is_a_temporary_failure(
    cluster: &Secured,
    gateway: &Gateway,
) -> anyhow::Result<()> {
    let ready = || testkit::http::get((gateway.process.host, WEB).into(), "/readyz").map(|it| it.0);
    ensure!(gateway.imap("ann", OLD)? == Unavailable && ready()? == 503);
    ensure!(gateway.log()?.contains("ROLE_MISSING"));
    cluster.grant("clients/gateway=mail,login")?;
    ask::eventually("the gateway is ready", CALM, || Ok(ready()? == 200))
}

fn every_kind_of_login_works(cluster: &ScratchCluster, gateway: &Gateway) -> anyhow::Result<()> {
    cluster.dagctl(["mailbox", "add-address", "ann@example.org", "info@example.org"])?;
    cluster.dagctl(["mailbox", "add-address", "ann@example.org", "*@example.org"])?;
    cluster.dagctl(["mailbox", "create", "shared@example.org"])?;
    let probe = "db-16@probe.holdfast.invalid";
    for (user, password, expected) in [
        ("ann", OLD, Accepted),
        ("ANN@Example.ORG", OLD, Accepted),
        ("info", OLD, Accepted),
        (probe, PROBE_PASSWORD, Accepted),
        ("ann", NEW, Wrong),
        ("ann", "", Wrong),
        ("nobody", OLD, Wrong),
        ("shared", OLD, Wrong),
        ("*@example.org", OLD, Wrong),
        ("not an@@address", OLD, Wrong),
    ] {
        let began = Instant::now();
        let verdict = gateway.imap(user, password)?;
        ensure!(verdict == expected, "{user} {password}: {verdict:?}\n{}", gateway.log()?);
        ensure!(expected == Accepted || began.elapsed() >= Duration::from_secs(1), "{user}");
    }
    let mut wire = gateway.connect(IMAP)?;
    wire.send("t AUTHENTICATE LOGIN")?;
    for response in ["bob", OLD] {
        ensure!(wire.line()?.starts_with("+ "));
        wire.send(&BASE64_STANDARD.encode(response))?;
    }
    ensure!(wire.line()?.starts_with("t OK"));
    ensure!(wire.command("LIST (SPECIAL-USE) \"\" *")?.len() == 5);
    ensure!(gateway.log_in(IMAP, &as_master("shared"))? == Accepted);
    ensure!(gateway.smtp("ann", OLD)? == Accepted);
    ensure!(gateway.smtp(probe, PROBE_PASSWORD)? == Wrong);
    Ok(())
}

fn as_master(user: &str) -> String {
    let message = BASE64_STANDARD.encode(format!("{user}\0boss\0boss's secret"));
    format!("AUTHENTICATE PLAIN {message}")
}

async fn changes_end_sessions(
    cluster: &ScratchCluster,
    client: &Client,
    one: &Gateway,
    other: &Gateway,
) -> anyhow::Result<()> {
    let (app, hash) = credentials::generate_app_password();
    let phone = AppPassword { name: "phone".into(), hash, create_time: None };
    let untouched = one.idle("ann", OLD)?;
    let harmless = AccountChange { networks: list(&["10.0.0.0/8", "127.0.0.0/8"]), ..of("ann") };
    set(client, [harmless, AccountChange { add_app_passwords: vec![phone], ..of("bob") }]).await?;
    let with_app = other.idle("bob", &app)?;
    for (user, change) in [
        ("bob", with_password("bob", NEW)),
        ("cat", AccountChange { disabled: Some(true), ..of("cat") }),
        ("dan", AccountChange { services: list(&["smtp"]), ..of("dan") }),
        ("eve", AccountChange { networks: list(&["192.0.2.0/24"]), ..of("eve") }),
        ("fay", AccountChange { remove: true, ..of("fay") }),
    ] {
        let sessions = [one.idle(user, OLD)?, other.idle(user, OLD)?];
        set(client, [change]).await?;
        let began = Instant::now();
        sessions.into_iter().try_for_each(expect_end)?;
        eprintln!("the sessions of {user} ended after {:?}", began.elapsed());
        ensure!([one.imap(user, OLD)?, other.imap(user, OLD)?] == [Wrong; 2], "{user}");
    }
    ensure!([one.imap("bob", NEW)?, other.imap("bob", NEW)?] == [Accepted; 2]);
    ensure!([one.smtp("dan", OLD)?, one.smtp("bob", &app)?] == [Accepted; 2]);
    ensure!([one.smtp("cat", OLD)?, one.smtp("eve", OLD)?] == [Wrong; 2]);
    ensure!(one.log_in(READING_ROOM, &format!("LOGIN bob \"{OLD}\""))? == Wrong);
    expect_open(with_app)?;

    let with_app = other.idle("bob", &app)?;
    set(client, [AccountChange { replace_app_passwords: true, ..of("bob") }]).await?;
    expect_end(with_app)?;
    ensure!(other.imap("bob", &app)? == Wrong);

    let mut quiet = one.connect(IMAP)?;
    quiet.ok(&format!("LOGIN gil \"{OLD}\""))?;
    cluster.dagctl(["mailbox", "delete", "gil@example.org"])?;
    expect_end(quiet)?;
    ensure!(other.imap("gil", OLD)? == Wrong);
    expect_open(untouched)
}

async fn users_change_their_password(
    client: &Client,
    one: &Gateway,
    other: &Gateway,
) -> anyhow::Result<()> {
    let (app, hash) = credentials::generate_app_password();
    let phone = AppPassword { name: "phone".into(), hash, create_time: None };
    set(client, [AccountChange { add_app_passwords: vec![phone], ..of("hal") }]).await?;
    let session = other.idle("hal", OLD)?;
    let began = Instant::now();
    let wrong = one.change("hal", "a guess", NEW)?;
    ensure!(wrong.0 == 403 && one.change("nobody", OLD, NEW)? == wrong, "{wrong:?}");
    ensure!(began.elapsed() >= Duration::from_secs(3), "the delay must grow");
    ensure!(other.change("hal", &app, NEW)? == wrong && other.change("cat", OLD, NEW)? == wrong);
    let short = one.change("hal", OLD, "short")?;
    ensure!(short.0 == 422 && short.1.contains("at least 8"), "{short:?}");
    ensure!(one.change("Hal@example.org", OLD, NEW)? == (200, "ok\n".into()));
    expect_end(session)?;
    ensure!([other.imap("hal", OLD)?, other.imap("hal", NEW)?] == [Wrong, Accepted]);

    let results = std::thread::scope(|scope| {
        let change = |(gateway, new): (&Gateway, &str)| gateway.change("hal", NEW, new);
        let both = [(one, "first choice"), (other, "second choice")];
        both.map(|it| scope.spawn(move || change(it))).map(|it| it.join().expect("no panic"))
    });
    let mut winners = 0;
    for (result, password) in results.into_iter().zip(["first choice", "second choice"]) {
        let has_won = result?.0 == 200;
        ensure!(has_won == (one.imap("hal", password)? == Accepted), "{password}");
        winners += u32::from(has_won);
    }
    ensure!(winners == 1);
    Ok(())
}

/// The gateway's unit tests fuzz the parser. This sends every truncation through TLS to the real listener.
fn damaged_requests_change_nothing(gateway: &Gateway) -> anyhow::Result<()> {
    let request = change_request("ann", OLD, NEW);
    for length in 1..request.len() {
        let mut stream = gateway.https()?;
        stream.write_all(&request.as_bytes()[..length])?;
        stream.flush()?;
        stream.sock.shutdown(Shutdown::Write)?;
        let mut response = Vec::new();
        drop(stream.read_to_end(&mut response));
        ensure!(!response.starts_with(b"HTTP/1.1 200"), "{length}");
    }
    let mut plain = gateway.https()?.sock;
    plain.write_all(request.as_bytes())?;
    drop(plain.read_to_end(&mut Vec::new()));
    ensure!(gateway.imap("ann", OLD)? == Accepted);
    Ok(())
}

fn only_a_gateway_with_other_users_is_drift(cluster: &ScratchCluster) -> anyhow::Result<()> {
    let drift = || ask::json(cluster, "lint drift").map(|it| it.to_string());
    ask::eventually("both gateways have reported", CALM, || {
        drift().map(|it| it.contains("gateway-n1") && it.contains("gateway-n2"))
    })?;
    let equal = drift()?;
    ensure!(!equal.contains("USERS_DIFFER") && !equal.contains("cannot compare users"), "{equal}");
    let _behind = Gateway::start(cluster, "w", "auth.passwd_file = 'users'")?;
    let found = "the directory's accounts on gateway-n1, gateway-n2, but 3 entries on gateway-w";
    ask::eventually("the file is drift", CALM, || Ok(drift()?.contains(found)))
        .with_context(|| drift().unwrap_or_default())
}

/// The node that knew of the change is gone before the gateway runs again.
async fn missed_changes_end_sessions(
    cluster: &mut ScratchCluster,
    client: &Client,
    gateway: &Gateway,
) -> anyhow::Result<()> {
    let revoked = gateway.idle("ida", OLD)?;
    let untouched = gateway.idle("ann", OLD)?;
    let active = [directory_node(cluster)?];
    gateway.process.signal(Signal::STOP)?;
    // The response to the gateway's pending call reports at most this change.
    set(client, [with_password("fay", OLD)]).await?;
    set(client, [with_password("ida", NEW)]).await?;
    cluster.kill_all(&active)?;
    gateway.process.signal(Signal::CONT)?;
    expect_end(revoked)?;
    expect_open(untouched)?;
    cluster.restart(&active).await?;
    ask::wait_healthy(cluster, CALM).map(drop)
}

async fn an_outage_is_temporary(
    cluster: &mut ScratchCluster,
    gateway: &Gateway,
) -> anyhow::Result<()> {
    ask::expect_equal(cluster, "directory", 2)?;
    ensure!(gateway.imap("ann", OLD)? == Accepted);
    let session = gateway.idle("ann", OLD)?;
    let lost = ["w".to_owned(), directory_node(cluster)?];
    cluster.kill_all(&lost)?;
    let reading = |user: &str, password: &str| {
        gateway.log_in(READING_ROOM, &format!("LOGIN {user} \"{password}\""))
    };
    let attempts: [&(dyn Fn() -> anyhow::Result<gateway::Verdict> + Sync); 9] = [
        &|| gateway.imap("ann", OLD),
        &|| gateway.imap("ann", NEW),
        &|| gateway.imap("nobody", OLD),
        &|| gateway.log_in(IMAP, &as_master("ann")),
        &|| gateway.smtp("ann", OLD),
        &|| gateway.smtp("nobody", OLD),
        &|| reading("ann", NEW),
        &|| reading("cat", OLD),
        &|| reading("nobody", OLD),
    ];
    std::thread::scope(|scope| {
        let running = attempts.map(|attempt| scope.spawn(attempt));
        ensure!(gateway.change("ann", OLD, NEW)?.0 == 503);
        for (number, attempt) in running.into_iter().enumerate() {
            ensure!(attempt.join().expect("no panic")? == Unavailable, "attempt {number}");
        }
        Ok(())
    })?;
    let mut reader = gateway.connect(READING_ROOM)?;
    reader.ok(&format!("LOGIN ann \"{OLD}\""))?;
    reader.expect("SELECT INBOX", "READ-ONLY")?;
    cluster.restart(&lost).await?;
    ask::wait_healthy(cluster, CALM)?;
    ensure!(gateway.imap("ann", OLD)? == Accepted);
    expect_open(session)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_changed_password_outlasts_its_site() -> anyhow::Result<()> {
    let mut cluster = Scratch::shape("two-site").formed().await?;
    fill(&cluster)?;
    set(&ALPHA.client(&cluster)?, ["anna", "bob"].map(|user| with_password(user, OLD))).await?;
    let in_alpha = Gateway::start(&cluster, "a1", "")?;
    let in_beta = Gateway::start(&cluster, "b1", "patience_seconds = 8")?;
    ensure!([in_beta.imap("anna", OLD)?, in_beta.imap("bob", OLD)?] == [Accepted; 2]);
    ensure!(in_alpha.change("anna", OLD, NEW)?.0 == 200);
    ask::expect_equal(&cluster, "directory", 4)?;
    expect_whole(&cluster)?;
    // Bob's change never reaches the other site.
    cluster.kill_all(&BETA.names())?;
    ensure!(in_alpha.change("bob", OLD, NEW)?.0 == 200);
    drop(in_alpha);
    cluster.kill_all(&ALPHA.names())?;
    cluster.restart(&BETA.names()).await?;
    ensure!(in_beta.imap("anna", NEW)? == Unavailable);

    BETA.activate(&cluster, "--lost alpha")?;
    ask::eventually("a login succeeds", CALM, || {
        let verdict = in_beta.imap("anna", NEW)?;
        ensure!(verdict != Wrong);
        Ok(verdict == Accepted)
    })?;
    ensure!([in_beta.imap("anna", OLD)?, in_beta.smtp("anna", OLD)?] == [Wrong; 2]);
    let outdated = in_beta.idle("bob", OLD)?;

    cluster.restart(&ALPHA.names()).await?;
    BETA.wait_for_return(&cluster, ALPHA)?;
    expect_end(outdated)?;
    expect_whole(&cluster)?;
    for user in ["anna", "bob"] {
        ensure!(
            [in_beta.imap(user, OLD)?, in_beta.imap(user, NEW)?] == [Wrong, Accepted],
            "{user}"
        );
    }
    Ok(())
}

/// The directory's active node is killed, or frozen every third time, `HOLDFAST_KILLS` times.
#[tokio::test(flavor = "multi_thread")]
async fn a_correct_password_is_never_wrong_during_failovers() -> anyhow::Result<()> {
    let mut cluster = setup::with_database(Scratch::shape("two-servers")).await?;
    let servers = cluster.nodes().iter().filter(|node| !node.witness);
    let endpoints = servers.map(|node| format!("http://{}", node.clients));
    let client = Client::connect(endpoints, Options { patience: CALM, ..Options::default() })?;
    set(&client, ["ann", "bob"].map(|user| with_password(user, OLD))).await?;
    let gateway = Gateway::start(&cluster, "w", "")?;
    let session = gateway.idle("ann", OLD)?;
    let is_over = AtomicBool::new(false);
    let accepted = AtomicU64::new(0);
    let log_in = |is_imap: bool| {
        let mut counts = BTreeMap::<String, u64>::new();
        while !is_over.load(Ordering::Relaxed) {
            let verdict = if is_imap { gateway.imap("ann", OLD) } else { gateway.smtp("ann", OLD) };
            accepted.fetch_add(u64::from(matches!(verdict, Ok(Accepted))), Ordering::Relaxed);
            *counts.entry(format!("{verdict:?}")).or_default() += 1;
            std::thread::sleep(Duration::from_millis(20));
        }
        counts
    };
    let failovers = cluster::number("HOLDFAST_KILLS", 30);
    let disturb = async {
        for round in 0..failovers {
            let active = [directory_node(&cluster)?];
            let password = format!("password {round}");
            set(&client, [with_password("bob", &password)]).await?;
            let is_frozen = round % 3 == 2;
            if is_frozen { cluster.pause(&active[0]) } else { cluster.kill_all(&active) }?;
            let before = accepted.load(Ordering::Relaxed);
            ensure!(gateway.imap("bob", &password)? == Accepted, "round {round}");
            ask::eventually("logins resume", CALM, || {
                Ok(accepted.load(Ordering::Relaxed) > before)
            })?;
            if is_frozen { cluster.resume(&active[0]) } else { cluster.restart(&active).await }?;
        }
        Ok(())
    };
    let runtime = tokio::runtime::Handle::current();
    std::thread::scope(|scope| {
        let clients = [true, true, false, false].map(|it| (it, scope.spawn(move || log_in(it))));
        let disturbed = tokio::task::block_in_place(|| runtime.block_on(disturb));
        is_over.store(true, Ordering::Relaxed);
        for (is_imap, client) in clients {
            let counts = client.join().expect("no panic");
            eprintln!("{failovers} failovers, IMAP {is_imap}: {counts:?}");
            let is_allowed = |it: &String| it == "Ok(Accepted)" || it == "Ok(Unavailable)";
            ensure!(counts.keys().all(is_allowed), "{counts:?}");
        }
        disturbed
    })?;
    expect_open(session)
}
