//! `dagctl backup init`, `status`, `hold` and `erase` with a repository in a directory.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use cluster::backup_agent::Backup;
use cluster::mail::purge;
use cluster::secured::Secured;
use cluster::{ANN, BOB, CAT, ask};
use serde_json::Value;
use testkit::scratch::{Scratch, ScratchCluster, bins};

pub const PATIENCE: Duration = Duration::from_secs(120);

/// Runs a command that must exit with this code and print this text. Returns all that it printed.
pub fn expect(command: Command, code: i32, text: &str) -> anyhow::Result<String> {
    let shown = format!("{command:?}");
    let ending = ask::within(command, PATIENCE)?;
    ensure!(ending.code == code && ending.words.contains(text), "{shown}: {ending:#?}");
    Ok(ending.words)
}

/// The JSON of a command, whatever its exit code.
pub fn json(backup: &Backup, words: &str) -> anyhow::Result<Value> {
    let output = backup.command(&format!("{words} -o json")).output()?;
    serde_json::from_slice(&output.stdout).with_context(|| format!("{words}: {output:?}"))
}

fn message(subject: &str) -> String {
    format!("Subject: {subject}\r\n\r\nThe text of {subject}.\r\n")
}

/// Stores a message in a mailbox, which is created if necessary.
pub fn store(cluster: &ScratchCluster, address: &str, subject: &str) -> anyhow::Result<()> {
    let file = cluster.folder().join(format!("{subject}.eml"));
    fs::write(&file, message(subject))?;
    ask::json(cluster, &format!("mail import {} --to {address} --create", file.display())).map(drop)
}

/// Fails unless an export from the backup has exactly these messages. `what` is the address, with any options.
pub fn expect_saved(backup: &Backup, what: &str, subjects: &[&str]) -> anyhow::Result<()> {
    let out = tempfile::tempdir()?;
    let into = out.path().join("inbox");
    backup.dagctl(&format!("mail export {what} {} --from-backup", into.display()))?;
    let files = fs::read_dir(into)?.map(|file| fs::read_to_string(file?.path()));
    let mut found = files.collect::<Result<Vec<_>, _>>()?;
    let mut wanted: Vec<String> = subjects.iter().map(|subject| message(subject)).collect();
    found.sort();
    wanted.sort();
    ensure!(found == wanted, "{what}: {found:?} instead of {subjects:?}");
    Ok(())
}

/// The time of the latest point, for `--at`.
pub fn latest(backup: &Backup) -> anyhow::Result<String> {
    let status = json(backup, "backup status")?;
    Ok(status["latest_point"]["time"].as_str().context("there is a point")?.to_owned())
}

/// A program that runs in this directory and knows no cluster.
pub fn program(folder: &Path, line: &str) -> anyhow::Result<Command> {
    let mut words = line.split_whitespace();
    let mut command = Command::new(bins()?.join(words.next().context("a program")?));
    command.args(words).current_dir(folder);
    command.env_remove("HOLDFAST_CLUSTER").env_remove("HOLDFAST_NODES");
    command.env("HOLDFAST_BACKUP_SETTINGS", "backup.toml");
    Ok(command)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_first_backup_takes_three_commands() -> anyhow::Result<()> {
    let cluster = Secured::up(Scratch::shape("single-node")).await?;
    cluster.admit("backup", "vault", "backup")?;
    store(&cluster, ANN, "first")?;
    let home = tempfile::tempdir()?;
    let (home, tls) = (home.path(), cluster.files("vault"));
    let run = |line: &str, code, text: &str| expect(program(home, line)?, code, text);
    let init = format!(
        "dagctl backup init repository --key-out backup.key --spare-key spare.key --nodes {} \
         --tls-authority {} --tls-certificate {} --tls-key {}",
        cluster.nodes()[0].admin,
        tls.authority.display(),
        tls.certificate.display(),
        tls.key.display()
    );

    let created = run(&init, 0, "not locked")?;
    ensure!(!created.contains("Warning"), "{created}");
    run("dagctl backup status", 3, "no restore point")?;
    run("holdfast-backup --config backup.toml --once", 0, "")?;
    run("dagctl backup status", 0, "Mailboxes:      1 (0 unprotected)")?;

    // Another machine has only the spare key.
    let other = tempfile::tempdir()?;
    let attach = format!("dagctl backup init {0}/repository --key {0}/spare.key", home.display());
    expect(program(other.path(), &attach)?, 0, "exists, and the key opens it")?;
    expect(program(other.path(), "dagctl backup status")?, 0, "Messages:       1")?;

    // The disk is not mounted, a base is lost, and `config` is lost.
    let path = |name: &str| home.join(name);
    fs::rename(path("repository"), path("unmounted"))?;
    fs::create_dir(path("repository"))?;
    run("dagctl backup status", 1, "file system is mounted")?;
    fs::rename(path("unmounted"), path("repository"))?;
    fs::rename(path("repository/bases"), path("bases"))?;
    run("dagctl backup status", 3, &format!("has written a base: {ANN}"))?;
    fs::rename(path("bases"), path("repository/bases"))?;
    fs::remove_file(path("repository/config"))?;
    run(&init, 0, "had lost its object `config`")?;
    run("holdfast-backup --config backup.toml --once", 0, "")?;
    run("dagctl backup status", 0, "Messages:       1")?;

    // An operator's certificate is never given to the agent.
    let backup = Backup::prepare(&cluster)?;
    let mut init = backup.command_on(&cluster, "backup init second --key-out k --spare-key s");
    init.current_dir(backup.folder());
    expect(init, 0, "only the role `backup`")?;
    ensure!(!fs::read_to_string(backup.settings())?.contains("[tls]"));
    Ok(())
}

#[test]
fn init_rejects_mistakes_overwrites_nothing_and_resumes() -> anyhow::Result<()> {
    let home = tempfile::tempdir()?;
    let path = |name: &str| home.path().join(name);
    let init = |words: &str, code, text: &str| {
        expect(program(home.path(), &format!("dagctl backup init {words}"))?, code, text)
    };
    fs::create_dir(path("used"))?;
    fs::write(path("used/file"), "")?;
    fs::write(path("foreign.key"), "not a key")?;
    let before = fs::read_dir(home.path())?.count();
    for (words, code, text) in [
        ("repo --key-out k", 2, "--spare-key FILE"),
        ("repo --key-out k --spare-key ./k", 1, "a file each"),
        ("used --key-out used/k --spare-key s", 1, "inside the repository"),
        ("used --key-out k --spare-key s", 1, "not empty"),
        ("foreign.key --key-out k --spare-key s", 1, "foreign.key"),
        ("disk/repo --key-out k --spare-key s", 1, "mounted?"),
        ("repo --key-out k --spare-key usb/s", 1, "does not exist"),
        ("repo --key-out k --spare-key foreign.key", 1, "key of another backup"),
        ("repo --key-out k --spare-key s --keep 0", 2, "`keep`"),
        ("repo --key-out k --spare-key s --region r", 1, "applies only"),
        ("s3:mail --key-out k --spare-key s", 2, "s3://BUCKET"),
        ("s3://mail --key-out k --spare-key s", 1, "needs an `endpoint`"),
    ] {
        init(words, code, text)?;
        ensure!(fs::read_dir(home.path())?.count() == before, "{words} left a file");
    }
    init("repo --key-out foreign.key --spare-key s", 1, "AGE-SECRET-KEY-1")?;

    // An interruption leaves the first few of these files, in the order in which they are written.
    let (words, written) =
        ("repo --key-out k --spare-key s", ["k", "s", "backup.toml", "repo/config"]);
    init(words, 0, "Created")?;
    let key = fs::read_to_string(path("k"))?;
    let secret = key.lines().last().context("a key")?;
    for kept in 1..=written.len() {
        written[kept..].iter().try_for_each(|name| fs::remove_file(path(name)))?;
        ensure!(!init(words, 0, "Next: ")?.contains(secret), "the key was printed");
        for copy in ["k", "s"] {
            ensure!(fs::read_to_string(path(copy))? == key, "{copy} has changed");
            ensure!(fs::metadata(path(copy))?.permissions().mode() & 0o077 == 0);
        }
    }

    let config = fs::read(path("repo/config"))?;
    init("repo --key-out k --keep 7d", 1, "another `keep`")?;
    init("repo2 --key-out k2 --spare-key s2", 1, "another `location`")?;
    init("repo2 --key-out k2 --spare-key s2 --backup-settings 2.toml", 0, "Created")?;
    init("repo3 --key-out k --spare-key s2 --backup-settings 3.toml", 1, "holds another key")?;
    init("repo --key-out new --spare-key s3 --backup-settings 3.toml", 1, "already holds")?;
    init("repo --key k2 --backup-settings 3.toml", 1, "does not belong to the repository")?;
    ensure!(fs::read(path("repo/config"))? == config && !path("3.toml").exists());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hold_outlasts_expiry_and_an_erasure_hides_a_purged_mailbox() -> anyhow::Result<()> {
    let cluster = Secured::up(Scratch::shape("single-node")).await?;
    for (address, subject) in [(ANN, "evidence"), (BOB, "private"), (CAT, "other")] {
        store(&cluster, address, subject)?;
    }
    let mut backup = Backup::init_with(&cluster, "dag_interval = '1s'")?;
    backup.start()?;
    backup.wait_complete()?;
    let before = latest(&backup)?;
    expect(backup.command(&format!("backup erase {BOB} --apply")), 4, "purged: found")?;
    [ANN, BOB].iter().try_for_each(|address| purge(&cluster, address))?;
    backup.wait_for("the purges are saved", |backup| {
        json(backup, "backup status").is_ok_and(|status| status["mailboxes"] == 1)
    })?;

    let unknown = "0123456789abcdef0123456789abcdef";
    for (words, code, text) in [
        (format!("hold {ANN} --until 2020-01-01 --apply"), 4, "a future date"),
        ("hold nobody@example.org --until 2100-01-01 --apply".into(), 1, "was not found"),
        (format!("erase {unknown} --apply"), 1, "was not found"),
        (format!("hold {ANN} --until 2100-01-01"), 10, "not locked"),
        (format!("erase {BOB} --plan"), 10, "deletes its data by"),
    ] {
        expect(backup.command(&format!("backup {words}")), code, text)?;
    }
    ensure!(!backup.repository().join("marks").exists(), "a plan or a refusal wrote a mark");
    for _ in 0..2 {
        backup.dagctl(&format!("backup hold {ANN} --until 2100-01-01 --apply"))?;
        let erased = json(&backup, &format!("backup erase {BOB} --apply"))?;
        ensure!(
            erased["erased"] == true && erased["expires_by"] == "2100-01-01T00:00:00Z",
            "{erased}"
        );
    }
    ensure!(fs::read_dir(backup.repository().join("marks"))?.count() == 2);
    expect(backup.command(&format!("backup erase {ANN} --apply")), 4, "backup-hold")?;
    let export = format!("mail export {BOB} bob --from-backup --at {before}");
    let refused = ask::within(backup.command(&export), PATIENCE)?;
    ensure!(refused.code != 0 && refused.words.contains("erased"), "{refused:?}");

    backup.stop()?;
    backup.set("keep = '2s'\ncycle = '2s'")?;
    backup.start()?;
    // More than the bases of the two other mailboxes have expired.
    backup.wait_for("objects expire", |it| it.metric("deleted_objects_total") >= Some(8.0))?;
    backup.stop()?;
    expect_saved(&backup, &format!("{ANN} --at {before}"), &["evidence"])?;
    expect_saved(&backup, CAT, &["other"])?;
    let status = json(&backup, "backup status")?;
    ensure!(status["healthy"] == true && status["erased_mailboxes"] == 1, "{status:#}");
    ensure!(status["holds"][0]["until"] == "2100-01-01T00:00:00Z", "{status:#}");
    Ok(())
}
