//! The policy comes before the repository, and the lock test is repeated after it.

use std::fs;

use super::*;

#[test]
#[ignore = "needs seaweedfs"]
fn seaweedfs_admits_a_user_without_permissions_by_the_manuals_steps() -> anyhow::Result<()> {
    let (server, home) = (S3Server::seaweed()?, tempfile::tempdir()?);
    let run = |line: &str, code, text: &str| expect(program(home.path(), line)?, code, text);
    let (arguments, setup) = (arguments(&server, User::Newcomer), setup(&server, User::Admin));
    let init = format!("dagctl backup init {arguments} {setup} --key-out k --spare-key s");
    run(&init, 1, "dagctl backup policy")?;

    let arn = AGENT_ARN.replace("/agent", "/newcomer");
    let line =
        format!("dagctl backup policy {} --provider seaweedfs --principal {arn}", location());
    let policy = run(&line, 0, "Statement")?;
    let (status, body) = server.request(User::Admin, "PUT", "?policy=", &[], policy.trim())?;
    ensure!(status == 204, "{status} {body}");
    ask::eventually("the policy is in effect", PATIENCE, || {
        Ok(server.request(User::Newcomer, "GET", "?prefix=dag%2F&versions=", &[], "")?.0 == 200)
    })?;
    for (method, path) in
        [("GET", "?versions="), ("GET", "/other/config"), ("PUT", "/other/config")]
    {
        ensure!(server.request(User::Newcomer, method, path, &[], "")?.0 == 403, "{method} {path}");
    }
    let created = run(&init, 0, "locked for 65 days")?;
    ensure!(!created.contains("did not deny"), "{created}");
    run("dagctl backup test-lock", 0, "cannot change the bucket's settings").map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs seaweedfs"]
async fn seaweedfs_gets_its_lock_late_and_a_copy_in_a_directory_has_none() -> anyhow::Result<()> {
    let server = S3Server::seaweed()?;
    let lockable = ["x-amz-bucket-object-lock-enabled: true"];
    ensure!(server.request(User::Admin, "PUT", "", &lockable, "")?.0 == 200);
    let cluster = Secured::up(Scratch::shape("single-node")).await?;
    let (backup, line) = (Backup::prepare(&cluster)?, arguments(&server, User::Agent));
    let created = backup.create(&cluster, &line.split(' ').collect::<Vec<_>>(), "")?;
    ensure!(created.contains("not locked"), "{created}");
    store(&cluster, ANN, "early")?;
    backup.once()?;

    set_default_retention(&server, "COMPLIANCE", 65)?;
    expect(backup.command("backup test-lock"), 3, "can change the bucket's default retention")?;
    apply_policy(&server, &json(&backup, "backup test-lock")?)?;
    expect(backup.command("backup test-lock"), 0, "locked for 65 days")?;
    expect(backup.command("backup status"), 0, "locked for 65 days")?;
    let hold = format!("backup hold {ANN} --until 2100-01-01");
    expect(backup.command(&hold), 10, "nobody can shorten")?;
    backup.once()?;

    let target = settings(&server, User::Agent)?.open()?;
    for Version { name, id, .. } in oldest(target.list("", None).await?) {
        ensure!(target.retention(&name, &id).await?.is_some(), "{name} is not locked");
        let path = backup.repository().join(&name);
        fs::create_dir_all(path.parent().context("a parent")?)?;
        fs::write(path, target.get(&name, &id, None).await?)?;
    }
    backup.set(&format!("[repository]\nlocation = {:?}", backup.repository()))?;
    let attach =
        format!("backup init {} --key {}", backup.repository().display(), backup.key().display());
    for (words, code) in [(&*attach, 0), ("backup status", 0), ("backup test-lock", 0), (&hold, 10)]
    {
        expect(backup.command(words), code, "not locked")?;
    }
    store(&cluster, ANN, "late")?;
    backup.once()?;
    expect_saved(&backup, ANN, &["early", "late"])
}
