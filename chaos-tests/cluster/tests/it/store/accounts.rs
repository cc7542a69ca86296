//! Accounts, domains and forwards in the directory, through the API: `docs/reference/directory.md`.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use cluster::damage::in_log;
use cluster::sites::{ALPHA, ANNA, BETA, expect_whole, fill};
use cluster::trial::client;
use cluster::{BOB, CAT, ask, setup, wait};
use dag_client::v1::{
    Account, AccountChange, AppPassword, ChangePasswordRequest, DomainChange, Effect,
    ForwardChange, GetLoginsRequest, ListAccountsRequest, LoginState, ResolveAddressRequest,
    ResolveAddressResponse, SetAccountsRequest, SetDomainsRequest, SetForwardsRequest,
    WatchLoginsRequest,
};
use dag_client::{Client, Delivery, ITEMS_MAX, Problem};
use serde_json::json;
use testkit::scratch::{Scratch, ScratchCluster};

const CALM: Duration = Duration::from_secs(90);
const DAN: &str = "dan@example.org";

fn of(user: &str) -> AccountChange {
    AccountChange { user: user.into(), ..AccountChange::default() }
}

pub fn password(user: &str, hash: &str) -> AccountChange {
    AccountChange { password_hash: Some(hash.into()), ..of(user) }
}

pub fn app_password(user: &str, name: &str, hash: &str) -> AccountChange {
    let added = AppPassword { name: name.into(), hash: hash.into(), create_time: None };
    AccountChange { add_app_passwords: vec![added], ..of(user) }
}

fn request(changes: impl Into<Vec<AccountChange>>) -> SetAccountsRequest {
    SetAccountsRequest { changes: changes.into(), add_domains: true, dry_run: false }
}

/// Sends the changes until none has a failure that may pass.
pub async fn set(client: &Client, changes: impl Into<Vec<AccountChange>>) -> anyhow::Result<()> {
    let (client, request) = (client.clone(), request(changes));
    wait::until_async(CALM, async move || {
        let results = client.set_accounts(request.clone()).await?.results;
        let Some(failure) = results.iter().find_map(|result| result.failure.as_ref()) else {
            return Ok(());
        };
        ensure!(Problem::from_failure(failure)?.is_retryable(), "{failure:?}");
        wait::not_yet(format!("{failure:?}"))
    })
    .await
}

pub async fn forward(client: &Client, source: &str, targets: &[&str]) -> anyhow::Result<()> {
    let targets = targets.iter().map(ToString::to_string).collect();
    let changes = vec![ForwardChange { source: source.into(), targets, expect: 0 }];
    let request = SetForwardsRequest { changes, add_domains: true, dry_run: false };
    let results = client.set_forwards(request).await?.results;
    ensure!(results[0].failure.is_none(), "{results:?}");
    Ok(())
}

async fn resolve(client: &Client, address: &str) -> anyhow::Result<ResolveAddressResponse> {
    let request = ResolveAddressRequest { address: address.into(), delimiters: "+".into() };
    Ok(client.resolve_address(request).await?)
}

pub async fn login(client: &Client, user: &str) -> anyhow::Result<Option<Account>> {
    let request = GetLoginsRequest { users: vec![user.into()], stale: false };
    let login = client.get_logins(request).await?.logins.remove(0);
    ensure!(matches!(login.state(), LoginState::Found | LoginState::NotFound));
    Ok(login.account)
}

pub async fn hash(client: &Client, user: &str) -> anyhow::Result<String> {
    Ok(login(client, user).await?.with_context(|| format!("{user} has no account"))?.password_hash)
}

/// The node with the directory's active copy.
pub fn directory_node(cluster: &ScratchCluster) -> anyhow::Result<String> {
    let status = ask::wait_healthy(cluster, CALM)?;
    let copy = ask::copies(&status, "directory").find(|it| it["status"] == "Mounted");
    Ok(copy.and_then(|it| it["node"].as_str()).context("no active directory")?.to_owned())
}

#[tokio::test(flavor = "multi_thread")]
async fn accounts_follow_their_mailboxes_and_are_never_guessed() -> anyhow::Result<()> {
    let mut cluster = setup::with_databases(Scratch::shape("three-node"), "DB1 DB2").await?;
    let client = client(&cluster, CALM)?;
    spellings_are_one_and_items_fail_alone(&client).await?;
    an_account_follows_its_mailbox(&cluster, &client).await?;
    a_failover_leaves_no_half_of_a_batch(&mut cluster, &client).await?;
    for node in cluster.names() {
        let log = cluster.node(&node)?.log.clone();
        let log = std::fs::read_to_string(&log).with_context(|| log.display().to_string())?;
        ensure!(!log.is_empty() && !log.contains("mple.org") && !log.contains("hash-"), "{log}");
    }
    a_lone_node_never_says_not_found(&mut cluster).await
}

async fn spellings_are_one_and_items_fail_alone(client: &Client) -> anyhow::Result<()> {
    let changes = [
        password("J\u{d6}RG@xn--exmple-cua.org", "hash-j"),
        password("j\u{f6}rg@EX\u{c4}MPLE.org", "hash-twice"),
        password("no address", "hash-x"),
        password(BOB, "hash\n"),
        AccountChange { database_id: 99, ..of(CAT) },
    ];
    for dry_run in [true, false] {
        let done = client.set_accounts(SetAccountsRequest { dry_run, ..request(changes.clone()) });
        let done = done.await?;
        let failures =
            done.results.iter().map(|it| it.failure.as_ref().map_or("", |it| &it.reason));
        let invalid = "INVALID_REQUEST";
        ensure!(failures.eq(["", invalid, invalid, invalid, "DATABASE_NOT_FOUND"]), "{done:?}");
        ensure!(done.results[0].mailbox_created && done.added_domains == ["ex\u{e4}mple.org"]);
        ensure!(login(client, "jo\u{308}rg@ex\u{e4}mple.org").await?.is_some() != dry_run);
    }
    forward(client, "@XN--exmple-cua.org", &["J\u{f6}rg@xn--exmple-cua.org"]).await?;
    let own = resolve(client, "j\u{f6}rg+x@xn--exmple-cua.org").await?;
    ensure!(own.domain_hosted && own.mailbox.is_some() && !own.forwarded, "{own:?}");
    let other = resolve(client, "other@ex\u{e4}mple.org").await?;
    ensure!(other.targets.len() == 1 && other.forwarded && other.owners.is_empty(), "{other:?}");
    for text in ["", "@", "a b@c", "example.net", "x@example.net"] {
        let found = resolve(client, text).await?;
        ensure!(!found.domain_hosted && found.targets.is_empty(), "{text}");
    }
    let changes =
        vec![DomainChange { name: "xn--exmple-cua.org".into(), remove: true, synced: false }];
    let removal = client.set_domains(SetDomainsRequest { changes, dry_run: false }).await?;
    ensure!(format!("{removal:?}").contains("domain-in-use"), "{removal:?}");
    ensure!(client.set_accounts(request(vec![of(BOB); ITEMS_MAX + 1])).await.is_err());
    Ok(())
}

async fn an_account_follows_its_mailbox(
    cluster: &ScratchCluster,
    client: &Client,
) -> anyhow::Result<()> {
    const SECRET: &str = "hash-Qz7vKx1pWm4Rj9Tb";
    set(client, [password(BOB, "hash-first")]).await?;
    let own = ChangePasswordRequest {
        mailbox_id: login(client, BOB).await?.context("an account")?.mailbox_id,
        old_password_hash: "hash-first".into(),
        new_password_hash: SECRET.into(),
    };
    client.change_password(own.clone()).await?;
    let outdated = ChangePasswordRequest { new_password_hash: "hash-other".into(), ..own };
    ensure!(client.change_password(outdated).await.is_err());
    ask::eventually("the change is audited", CALM, || {
        Ok(ask::json(cluster, "events")?.to_string().contains("change password"))
    })?;
    let account = login(client, BOB).await?.context("an account")?;
    let first = client.watch_logins(WatchLoginsRequest::default()).await?;
    ensure!(first.everything);
    let mut position = first.position;
    let mut run = async |command: &str, is_told: bool| {
        ask::json(cluster, command)?;
        let told = client.watch_logins(WatchLoginsRequest { position: position.clone() }).await?;
        ensure!(!told.everything && told.mailbox_ids.contains(&account.mailbox_id) == is_told);
        position = told.position;
        anyhow::Ok(())
    };
    run(&format!("mailbox add-address {BOB} {DAN}"), true).await?;
    run(&format!("mailbox remove-address {DAN} {BOB}"), true).await?;
    ensure!(login(client, BOB).await?.is_none() && hash(client, DAN).await? == SECRET);
    let status = ask::status(cluster)?;
    let is_in_first = cluster::work::database_id(&status, "DB1")?.0 == account.database_id;
    let other = if is_in_first { "DB2" } else { "DB1" };
    run(&format!("mailbox move {DAN} --to {other} --timeout 90"), false).await?;
    let moved = login(client, DAN).await?.context("an account")?;
    ensure!(moved.version == account.version && moved.database_id != account.database_id);
    run(&format!("mailbox delete {DAN}"), true).await?;
    ensure!(login(client, DAN).await?.is_none());
    run(&format!("mailbox undelete {DAN}"), true).await?;
    ensure!(hash(client, DAN).await? == SECRET);
    run(&format!("mailbox delete {DAN}"), true).await?;
    run(&format!("mailbox purge {DAN} --apply"), true).await?;
    ensure!(in_log(cluster.folder(), SECRET.as_bytes())?.is_some(), "the search does not work");
    ask::json(cluster, "db erase directory --apply --timeout 120")?;
    let left = in_log(cluster.folder(), SECRET.as_bytes())?;
    ensure!(left.is_none(), "the hash is still in {left:?}");
    Ok(())
}

async fn a_failover_leaves_no_half_of_a_batch(
    cluster: &mut ScratchCluster,
    client: &Client,
) -> anyhow::Result<()> {
    let users: Vec<String> = (0..ITEMS_MAX).map(|it| format!("u{it}@batch.example.org")).collect();
    let changes: Vec<_> = users.iter().map(|user| password(user, "hash-batch")).collect();
    let active = [directory_node(cluster)?];
    let creating = tokio::spawn({
        let client = client.clone();
        let changes = changes.clone();
        async move { set(&client, changes).await }
    });
    // The reservations are in the log, and their mailboxes are being created.
    let folder = cluster.node(&active[0])?.folder.join("copies/1");
    while in_log(&folder, b"u999@batch")?.is_none() && !creating.is_finished() {}
    cluster.kill_all(&active)?;
    creating.await??;
    cluster.restart(&active).await?;
    ask::wait_healthy(cluster, CALM)?;

    let wanted = ListAccountsRequest { domain: "batch.example.org".into(), ..Default::default() };
    let listed = client.list_accounts(wanted).await?.accounts;
    ensure!(listed.len() == ITEMS_MAX && listed.iter().all(|it| it.password_hash.is_empty()));
    ensure!(client.deliver(Delivery::new("all", users, "Subject: x\r\n\r\n")).await?.all_stored());
    ask::expect_equal(cluster, "directory", 3)?;
    let rows = || {
        let events = ask::json(cluster, "events --last 1000")?.to_string();
        anyhow::Ok(events.matches("set accounts").count())
    };
    let before = rows()?;
    let again = client.set_accounts(request(changes)).await?.results;
    ensure!(again.iter().all(|result| result.effect() == Effect::Unchanged));
    ensure!(before > 0 && rows()? == before);
    Ok(())
}

async fn a_lone_node_never_says_not_found(cluster: &mut ScratchCluster) -> anyhow::Result<()> {
    let active = directory_node(cluster)?;
    let others: Vec<String> = cluster.names().into_iter().filter(|it| *it != active).collect();
    cluster.kill_all(&others)?;
    let client = client(cluster, Duration::from_secs(4))?;
    ensure!(login(&client, CAT).await.is_err() && resolve(&client, CAT).await.is_err());
    let users = vec!["u1@batch.example.org".into(), CAT.into()];
    let stale = client.get_logins(GetLoginsRequest { users, stale: true }).await?.logins;
    ensure!(stale.iter().map(|it| it.state()).eq([LoginState::Found, LoginState::Unknown]));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn after_a_lost_site_the_later_change_is_kept() -> anyhow::Result<()> {
    const NEW: &str = "new@new.example";
    const EVE: &str = "eve@example.org";
    let mut cluster = Scratch::shape("two-site").with_changes_while_apart().formed().await?;
    fill(&cluster)?;
    let alpha = ALPHA.client(&cluster)?;
    set(&alpha, [ANNA, BOB, CAT, DAN, EVE].map(|user| password(user, "old"))).await?;
    set(&alpha, [app_password(ANNA, "stolen", "x")]).await?;
    forward(&alpha, "gone@example.org", &[ANNA]).await?;
    forward(&alpha, "both@example.org", &[ANNA]).await?;
    ask::expect_equal(&cluster, "directory", 4)?;
    expect_whole(&cluster)?;
    // This client knows the first lineage, and has to learn the next one.
    let beta = BETA.client(&cluster)?;
    ensure!(hash(&beta, ANNA).await? == "old");

    cluster.kill_all(&BETA.names())?;
    let revoked = AccountChange { remove_app_passwords: vec!["stolen".into()], ..of(ANNA) };
    set(&alpha, [revoked, AccountChange { remove: true, ..of(CAT) }]).await?;
    set(&alpha, [app_password(ANNA, "unseen", "z")]).await?;
    set(&alpha, [ANNA, BOB, DAN, EVE, NEW].map(|user| password(user, "alpha"))).await?;
    forward(&alpha, "gone@example.org", &[]).await?;
    forward(&alpha, "both@example.org", &[BOB]).await?;
    cluster.kill_all(&ALPHA.names())?;
    cluster.restart(&BETA.names()).await?;
    let plan = BETA.activate(&cluster, "--lost alpha")?;

    ensure!(hash(&beta, ANNA).await? == "old" && login(&beta, NEW).await?.is_none());
    let unknown = resolve(&beta, "unknown@example.org").await;
    ensure!(format!("{unknown:?}").contains("may be incomplete"), "{unknown:?}");
    ensure!(resolve(&beta, "far@example.net").await?.defers_unknown);
    let removed = AccountChange { remove: true, ..of(DAN) };
    set(&beta, [app_password(ANNA, "phone", "y"), password(BOB, "beta"), removed]).await?;
    set(&beta, [AccountChange { remove_app_passwords: vec!["unseen".into()], ..of(ANNA) }]).await?;
    forward(&beta, "both@example.org", &["far@example.net"]).await?;
    cluster.dagctl(["mailbox", "delete", EVE])?;
    cluster.dagctl(["mailbox", "purge", EVE, "--apply"])?;

    cluster.restart(&ALPHA.names()).await?;
    let merged = BETA.wait_for_return(&cluster, ALPHA)?["merged"].clone();
    expect_whole(&cluster)?;
    for (user, expected) in [(ANNA, "alpha"), (BOB, "beta"), (NEW, "alpha")] {
        ensure!(hash(&beta, user).await? == expected, "{user}");
    }
    let apps = login(&beta, ANNA).await?.context("an account")?.app_passwords;
    ensure!(apps.iter().map(|it| it.name.as_str()).eq(["phone"]), "{apps:?}");
    for user in [CAT, DAN, EVE] {
        ensure!(login(&beta, user).await?.is_none(), "{user}");
    }
    ensure!(resolve(&beta, NEW).await?.domain_hosted);
    ensure!(resolve(&beta, "gone@example.org").await?.targets.is_empty());
    ensure!(resolve(&beta, "both@example.org").await?.targets == ["far@example.net"]);
    // Eve would be among them if the merge had created her purged mailbox again.
    ensure!(merged["conflicts"] == json!({ ANNA: 1, BOB: 1, DAN: 1 }), "{merged:#} {plan:#}");
    ask::expect_equal(&cluster, "directory", 4)
}
