//! Backups to real S3 servers: SeaweedFS, whose lock holds, and Garage, which has none.

mod retest;

use std::time::Duration;

use anyhow::{Context as _, ensure};
use backup_target::{ErrorKind, Settings, Target, Version, VersionId, find, oldest};
use cluster::backup_agent::Backup;
use cluster::mail::purge;
use cluster::s3_server::{AGENT_ARN, BUCKET, S3Server, User};
use cluster::secured::Secured;
use cluster::{ANN, ask};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use rustix::process::Signal;
use serde_json::Value;
use testkit::scratch::{Scratch, ScratchCluster};

use crate::backup::backup_admin::{PATIENCE, expect, expect_saved, json, latest, program, store};

const DAY: u64 = 86_400;

fn location() -> String {
    format!("s3://{BUCKET}/dag")
}

fn settings(server: &S3Server, user: User) -> anyhow::Result<Settings> {
    Ok(Settings {
        endpoint: Some(server.endpoint()),
        credentials: Some(server.credentials(user)),
        ..Settings::at(location().parse().map_err(anyhow::Error::msg)?)
    })
}

/// The arguments of `backup init` for this user.
fn arguments(server: &S3Server, user: User) -> String {
    let (endpoint, credentials) = (server.endpoint(), server.credentials(user));
    format!("{} --endpoint {endpoint} --credentials {}", location(), credentials.display())
}

fn setup(server: &S3Server, user: User) -> String {
    format!("--setup-credentials {}", server.credentials(user).display())
}

/// Creates the repository, and returns what `init` reported.
fn init(
    cluster: &ScratchCluster,
    server: &S3Server,
    owner: User,
) -> anyhow::Result<(Backup, Value)> {
    let line = format!("{} {} -o json", arguments(server, User::Agent), setup(server, owner));
    let backup = Backup::prepare(cluster)?;
    let printed = backup.create(cluster, &line.split(' ').collect::<Vec<_>>(), "")?;
    Ok((backup, serde_json::from_str(&printed)?))
}

/// Applies the policy that `init` printed, and waits until it is in effect.
fn apply_policy(server: &S3Server, created: &Value) -> anyhow::Result<()> {
    let policy = created["policy"].as_str().context("a policy")?.replace("AGENT-ARN", AGENT_ARN);
    let (status, body) = server.request(User::Admin, "PUT", "?policy=", &[], &policy)?;
    ensure!(status == 204, "{status} {body}");
    let present = server.request(User::Agent, "GET", "?object-lock=", &[], "")?.1;
    ask::eventually("the policy is in effect", PATIENCE, || {
        Ok(server.request(User::Agent, "PUT", "?object-lock=", &[], &present)?.0 == 403)
    })
}

fn document(root: &str, content: &str) -> String {
    format!("<{root} xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\">{content}</{root}>")
}

fn set_default_retention(server: &S3Server, mode: &str, days: u64) -> anyhow::Result<()> {
    let rule = format!(
        "<ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule><DefaultRetention><Mode>{mode}</Mode>\
         <Days>{days}</Days></DefaultRetention></Rule>"
    );
    let body = document("ObjectLockConfiguration", &rule);
    let (status, body) = server.request(User::Admin, "PUT", "?object-lock=", &[], &body)?;
    ensure!(status == 200, "{status} {body}");
    Ok(())
}

/// What the reader relies on, with more objects than one page of a listing has.
async fn keeps_the_contract(target: &dyn Target) -> anyhow::Result<()> {
    let mut names: Vec<String> =
        (0..1_050).map(|it| format!("s/{}/{it:04}=+@", it / 400)).collect();
    names.extend(["s/1-x/a".into(), "t".into()]);
    names.sort();
    let puts = names.iter().map(|name| target.put(name, "0123456789".into()));
    stream::iter(puts).buffer_unordered(8).try_collect::<()>().await?;
    let listed = |all: Vec<Version>| oldest(all).into_iter().map(|it| it.name).collect::<Vec<_>>();
    ensure!(listed(target.list("", None).await?) == names);
    for after in [0, 399, 400, 401, 1_050] {
        let found = listed(target.list("s/", Some(&names[after])).await?);
        ensure!(found == names[after + 1..1_051], "after {}: {} names", names[after], found.len());
    }
    ensure!(listed(target.list("s/1", None).await?) == names[400..801]);

    let (name, id) = (&names[0], find(target, &names[0]).await?.context("it is there")?.id);
    for (range, content) in [(2..4, "23"), (8..u64::MAX, "89"), (10..12, ""), (3..3, "")] {
        ensure!(target.get(name, &id, Some(range)).await? == content);
    }
    ensure!(target.get("absent", &id, None).await.is_err_and(|it| it.kind == ErrorKind::NotFound));
    for _ in 0..2 {
        target.delete(name, &id).await?;
    }
    ensure!(find(target, name).await?.is_none());

    let large: Vec<u8> = (0..64 << 20).map(|it: u32| (it % 251) as u8).collect();
    target.put("large", large.clone().into()).await?;
    let stored = find(target, "large").await?.context("it is there")?;
    ensure!(target.get("large", &stored.id, None).await? == large);
    ensure!(target.now().await?.duration_since(stored.received).unsigned_abs() < PATIENCE);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs seaweedfs"]
async fn seaweedfs_lists_every_version_and_init_judges_each_lock() -> anyhow::Result<()> {
    let server = S3Server::seaweed()?;
    let init = |user, more: &str, code, text: &str| {
        let home = tempfile::tempdir()?;
        let arguments =
            arguments(&server, user).replacen("/dag", &format!("/{code}-{}", text.len()), 1);
        let line = format!("dagctl backup init {arguments} --key-out k --spare-key s {more}");
        let words = expect(program(home.path(), &line)?, code, text)?;
        ensure!(!words.contains(&user.secret()) && !words.contains("X-Amz-"), "{words}");
        ensure!(home.path().join("k").exists() == (code == 0), "{words}");
        anyhow::Ok(words)
    };
    init(User::Agent, "", 1, "--setup-credentials FILE")?;
    let lockable = ["x-amz-bucket-object-lock-enabled: true"];
    ensure!(server.request(User::Admin, "PUT", "", &lockable, "")?.0 == 200);

    let target = settings(&server, User::Agent)?.open()?;
    keeps_the_contract(&*target).await?;
    // The versions of one name, written within seconds, span two pages.
    for version in 0..1_010 {
        target.put("u", version.to_string().into()).await?;
    }
    let versions = target.list("u", None).await?;
    ensure!(versions.len() == 1_010 && target.get("u", &versions[0].id, None).await? == "0");

    init(User::Agent, "", 0, "no default retention")?;
    init(User::Reader, "", 1, "Check the credentials")?;
    set_default_retention(&server, "GOVERNANCE", 65)?;
    init(User::Agent, "", 0, "not locked: the bucket locks objects in governance mode")?;
    set_default_retention(&server, "COMPLIANCE", 30)?;
    init(User::Agent, "", 4, "found 30 days; needed 65 days")?;
    init(User::Agent, &setup(&server, User::Admin), 0, "locked for 65 days")?;
    let shorter = format!("{} --keep 7d", setup(&server, User::Admin));
    let words = init(User::Agent, &shorter, 0, "for 65 days, but 42 days are enough")?;
    ensure!(words.contains("Apply the bucket policy"), "{words}");
    let heading = "\nBucket policy; replace AGENT-ARN with the ARN of the agent's user:\n{";
    ensure!(words.contains(heading) && words.contains(&format!("{BUCKET}/*")), "{words}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs garage"]
async fn garage_lists_every_object_and_is_reported_as_not_locked() -> anyhow::Result<()> {
    let server = S3Server::garage()?;
    let home = tempfile::tempdir()?;
    let (arguments, setup) = (arguments(&server, User::Agent), setup(&server, User::Agent));
    let line = format!("dagctl backup init {arguments} {setup} --key-out k --spare-key s");
    expect(program(home.path(), &line)?, 0, "not locked: the server did not lock the test object")?;
    expect(program(home.path(), "dagctl backup status")?, 3, "not locked")?;

    let target = settings(&server, User::Agent)?.open()?;
    let names: Vec<String> = target.list("", None).await?.into_iter().map(|it| it.name).collect();
    ensure!(names == ["config"], "{names:?}");
    let until = target.now().await? + Duration::from_secs(DAY);
    let retained = target.retain("config", &VersionId::default(), until).await;
    ensure!(retained.as_ref().is_err_and(|it| it.kind == ErrorKind::Unsupported), "{retained:?}");
    target.delete("config", &VersionId::default()).await?;
    keeps_the_contract(&*target).await
}

/// Tries every way to destroy the objects that the agent's credentials offer. Overwriting and hiding succeed.
fn attack(server: &S3Server, objects: &[Version]) -> anyhow::Result<()> {
    let send = |method, path: &str, headers: &[&str], body: &str| {
        anyhow::Ok(server.request(User::Agent, method, path, headers, body)?.0)
    };
    let expire = "<Rule><Status>Enabled</Status><Filter><Prefix>dag/</Prefix></Filter><Expiration>\
                  <Days>1</Days></Expiration></Rule>";
    let unlock = "<ObjectLockEnabled>Enabled</ObjectLockEnabled>";
    for (method, path, body) in [
        ("DELETE", "?policy=", String::new()),
        ("PUT", "?policy=", r#"{"Version":"2012-10-17","Statement":[]}"#.to_owned()),
        ("PUT", "?lifecycle=", document("LifecycleConfiguration", expire)),
        ("PUT", "?object-lock=", document("ObjectLockConfiguration", unlock)),
        ("PUT", "?versioning=", document("VersioningConfiguration", "<Status>Suspended</Status>")),
        ("DELETE", "", String::new()),
    ] {
        ensure!(send(method, path, &[], &body)? == 403, "{method} {path} is not denied");
    }
    let bypass = ["x-amz-bypass-governance-retention: true"];
    for Version { name, id: VersionId(id), received, .. } in objects {
        let (path, sooner) = (format!("/dag/{name}"), *received + Duration::from_secs(DAY));
        for headers in [&[][..], &bypass] {
            for mode in ["COMPLIANCE", "GOVERNANCE"] {
                let lock =
                    format!("<Mode>{mode}</Mode><RetainUntilDate>{sooner}</RetainUntilDate>");
                let (path, lock) =
                    (format!("{path}?retention=&versionId={id}"), document("Retention", &lock));
                ensure!(send("PUT", &path, headers, &lock)? == 403, "{path} was shortened");
            }
            ensure!(send("DELETE", &format!("{path}?versionId={id}"), headers, "")? == 403);
        }
        let batch = format!("<Object><Key>dag/{name}</Key><VersionId>{id}</VersionId></Object>");
        send("POST", "?delete=", &[], &document("Delete", &batch))?;
        ensure!(send("PUT", &path, &[], "pay to get your mail back")? == 200);
        ensure!(send("DELETE", &path, &[], "")? == 204 && send("GET", &path, &[], "")? == 404);
    }
    Ok(())
}

/// Includes schedule 11: every object is overwritten, and then hidden by a delete marker.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs seaweedfs"]
async fn seaweedfs_keeps_a_point_from_the_agents_credentials_and_an_operator() -> anyhow::Result<()>
{
    let server = S3Server::seaweed()?;
    let mut cluster = Secured::up(Scratch::shape("single-node")).await?;
    let (backup, created) = init(&cluster, &server, User::Admin)?;
    ensure!(created["locked"] == true && created["lock_seconds"] == 65 * DAY, "{created:#}");
    apply_policy(&server, &created)?;
    for subject in ["in-the-base", "in-a-segment"] {
        store(&cluster, ANN, subject)?;
        backup.once()?;
    }
    let point = latest(&backup)?;
    let target = settings(&server, User::Agent)?.open()?;
    let mut objects = oldest(target.list("", None).await?);
    objects.retain(|it| !it.name.starts_with("lock-tests/"));
    ensure!(objects.len() >= 5, "{objects:?}");
    // The server's times are whole seconds.
    let trusted = target.now().await?;
    while target.now().await? <= trusted {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }

    // The intruder purges the mail, lets the agent expire all that it can, and erases the mailbox from the backup.
    purge(&cluster, ANN)?;
    backup.set("keep = '100ms'\ncycle = '100ms'\ndag_interval = '100ms'")?;
    ask::eventually("the erasure is accepted", PATIENCE, || {
        backup.try_once()?;
        Ok(backup.dagctl(&format!("backup erase {ANN} --apply")).is_ok())
    })?;
    backup.try_once()?;
    attack(&server, &objects)?;
    let nodes = cluster.names();
    cluster.kill_all(&nodes)?;
    for object in &objects {
        let deleted = target.delete(&object.name, &object.id).await;
        ensure!(deleted.as_ref().is_err_and(|it| it.kind == ErrorKind::Locked), "{deleted:?}");
    }

    // The operator has the spare key and credentials that only read.
    std::fs::remove_file(backup.settings())?;
    backup.dagctl(&format!("backup init {} --key spare.key", arguments(&server, User::Reader)))?;
    let status = json(&backup, &format!("backup status --trust-until {trusted}"))?;
    ensure!(status["healthy"] == true && status["latest_point"]["time"] == *point, "{status:#}");
    ensure!(status["warnings"].to_string().contains("overwritten"), "{status:#}");
    expect_saved(
        &backup,
        &format!("{ANN} --trust-until {trusted}"),
        &["in-the-base", "in-a-segment"],
    )
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs seaweedfs"]
async fn seaweedfs_locks_a_hold_and_status_notices_a_shortened_default() -> anyhow::Result<()> {
    let server = S3Server::seaweed()?;
    let cluster = Secured::up(Scratch::shape("single-node")).await?;
    let (backup, created) = init(&cluster, &server, User::Admin)?;
    apply_policy(&server, &created)?;
    store(&cluster, ANN, "evidence")?;
    store(&cluster, "bob@example.org", "other")?;
    backup.once()?;
    expect(backup.command("backup status"), 0, "locked for 65 days")?;

    let held = json(&backup, &format!("backup hold {ANN} --until 2100-01-01 --apply"))?;
    ensure!(held["held"] == true && held["locked"] == true, "{held:#}");
    // An earlier date changes nothing.
    backup.dagctl(&format!("backup hold {ANN} --until 2090-01-01 --apply"))?;
    let (target, ann) = (settings(&server, User::Agent)?.open()?, held["mailbox_id"].as_str());
    let mut spared = 0;
    for Version { name, id, .. } in oldest(target.list("", None).await?) {
        let until = target.retention(&name, &id).await?.context("it is locked")?.until;
        let is_bobs = name.starts_with("bases/") && !name.contains(ann.context("an id")?);
        let is_needed = !is_bobs && !name.starts_with("lock-tests/");
        ensure!(is_needed == (until.to_string() == "2100-01-01T00:00:00Z"), "{name}: {until}");
        spared += usize::from(is_bobs);
    }
    ensure!(spared > 0, "bob has no base");

    set_default_retention(&server, "COMPLIANCE", 3)?;
    store(&cluster, ANN, "later")?;
    backup.try_once()?;
    expect(backup.command("backup status"), 3, "The newest segment is locked for 3 days").map(drop)
}

/// Schedule 15. Ten minutes are within the tolerance of a signature, and a year would expire every point.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs faketime, garage"]
async fn garage_is_left_alone_by_an_agent_with_a_wrong_clock() -> anyhow::Result<()> {
    let server = S3Server::garage()?;
    let cluster = Secured::up(Scratch::shape("single-node")).await?;
    let (backup, _) = init(&cluster, &server, User::Agent)?;
    for subject in ["one", "two"] {
        store(&cluster, ANN, subject)?;
        backup.once()?;
    }
    store(&cluster, ANN, "three")?;
    let target = settings(&server, User::Agent)?.open()?;
    let before = target.list("", None).await?;
    for offset in ["+10m", "-10m", "+365d", "-365d"] {
        let mut agent = backup.agent();
        agent
            .arg("--once")
            .env("LD_PRELOAD", crate::store::clocks::libfaketime()?)
            .env("FAKETIME", offset);
        agent.env("FAKETIME_DONT_FAKE_MONOTONIC", "1").env("NO_FAKE_STAT", "1");
        let ending = ask::within(agent, PATIENCE)?;
        ensure!(ending.code != 0 && ending.words.contains("clock"), "{offset}: {ending:?}");
        ensure!(target.list("", None).await? == before, "{offset} changed the repository");
    }
    backup.once()?;
    expect_saved(&backup, ANN, &["one", "two", "three"])
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs garage"]
async fn garage_that_is_full_down_or_frozen_delays_the_backup_only() -> anyhow::Result<()> {
    let mut server = S3Server::garage()?;
    let cluster = Secured::up(Scratch::shape("single-node")).await?;
    let (mut backup, _) = init(&cluster, &server, User::Agent)?;
    backup.start()?;
    backup.wait_complete()?;

    type Step = fn(&mut S3Server) -> anyhow::Result<()>;
    fn quota(server: &S3Server, size: &str) -> anyhow::Result<()> {
        server.garage_admin(&format!("bucket set-quotas {BUCKET} --max-size {size}")).map(drop)
    }
    let kill: Step = |server| {
        server.kill();
        Ok(())
    };
    let faults: [(&str, Step, Step, &str); 3] = [
        ("full", |it| quota(it, "1"), |it| quota(it, "none"), "raise its quota"),
        ("down", kill, S3Server::start, "Connection refused"),
        ("frozen", |it| it.signal(Signal::STOP), |it| it.signal(Signal::CONT), "did not respond"),
    ];
    for (subject, start, end, cause) in faults {
        start(&mut server)?;
        store(&cluster, ANN, subject)?;
        backup.wait_for(cause, |backup| backup.log().contains(cause))?;
        ask::wait_for(&cluster, cause, PATIENCE, |status| {
            status["backups"][0]["failure"].as_str().is_some_and(|it| it.contains(&location()))
        })?;
        if subject == "down" {
            expect(backup.command("backup status"), 1, cause)?;
        }
        end(&mut server)?;
        backup.wait_complete()?;
    }
    backup.stop()?;
    let log = backup.log();
    ensure!(!log.contains(&User::Agent.secret()) && !log.contains("X-Amz-"), "{log}");
    expect(backup.command("backup status"), 0, ": HEALTHY")?;
    expect_saved(&backup, ANN, &["full", "down", "frozen"])
}
