//! A server's tree of files comes in user by user, and exit code 0 means that all of it is here.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use cluster::dovecot::Dovecot;
use cluster::{ANN, ask, setup, trial};
use serde_json::Value;
use testkit::scratch::{Scratch, ScratchCluster};

fn write(root: &Path, name: &str, text: &str) -> anyhow::Result<()> {
    let path = root.join(name);
    fs::create_dir_all(path.parent().context("a directory")?)?;
    Ok(fs::write(path, text)?)
}

/// The exit code of an import, and its report.
fn import(cluster: &ScratchCluster, path: &Path, options: &str) -> anyhow::Result<(i32, Value)> {
    let path = path.to_string_lossy();
    let words = ["mail", "import", &path, "-o", "json"].into_iter().chain(options.split(' '));
    let output = cluster.try_dagctl(words)?;
    let report = serde_json::from_slice(&output.stdout).unwrap_or_default();
    Ok((output.status.code().context("an exit code")?, report))
}

/// Subject and flags of each message of a folder.
fn listed(cluster: &ScratchCluster, address: &str, folder: &str) -> anyhow::Result<Vec<String>> {
    let list = ask::json(cluster, &format!("mail list {address} --folder {folder}"))?;
    let line = |it: &Value| format!("{} {}", it["subject"], it["flags"]).replace(['"', '\\'], "");
    Ok(list.as_array().context("a list")?.iter().map(line).collect())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tree_is_verified_only_when_every_user_has_all_their_mail() -> anyhow::Result<()> {
    let scratch = tempfile::tempdir()?;
    let root = scratch.path();
    let ann = root.join("example.org/a/n/n/ann-2021.03.04.10.11.12/Maildir");
    write(&ann, "cur/1:2,S", "Subject: both\n\n")?;
    write(&ann, "cur/2:2,", "CRYPTED\x03\x07\x02\0")?;
    write(&ann, ".Work/cur/3:2,F", "Subject: both\n\n")?;
    write(&ann, ".Work/cur/4:2,", "Subject: both\n\n")?;
    write(&ann, ".Tab\there/cur/5:2,", "Subject: odd name\n\n")?;
    write(root, "example.org/a/l/e/alex-2022.01.02.03.04.05/Maildir/cur/1", "Subject: alex\n\n")?;
    write(root, "left/Maildir/cur/1", "Subject: left\n\n")?;
    let cluster = setup::with_database(Scratch::shape("single-node")).await?;

    let mixed =
        ask::refused(&cluster, &format!("mail import {} --to {ANN} --create", root.display()))?;
    ensure!(mixed.contains("3 separate Maildirs"), "{mixed}");
    ask::refused(&cluster, &format!("mailbox show {ANN}"))?;

    let (exit, users) = import(&cluster, root, "--users --create")?;
    ensure!(exit == 1 && users[0]["stored"] == 1 && users[1]["address"] == ANN, "{exit} {users}");
    ensure!(
        users[1]["in_source"] == 5 && users[1]["stored"] == 4 && users[1]["skipped"] == 1,
        "{users}"
    );
    ensure!(listed(&cluster, "alex@example.org", "INBOX")? == ["alex []"]);
    ensure!(listed(&cluster, ANN, "Work")? == ["both [Flagged]", "both []"]);

    write(&ann, "cur/2:2,", "Subject: decrypted\n\n")?;
    let (exit, users) = import(&cluster, root, "--users --verify --exclude-path left")?;
    ensure!(exit != 0 && users[1]["already_there"] == 4 && users[1]["skipped"] == 1, "{users}");
    ensure!(listed(&cluster, ANN, "INBOX")? == ["both [Seen]"], "verifying changes nothing");
    ensure!(import(&cluster, root, "--users")?.0 == 1, "one Maildir has no address");
    for options in ["--create", "--verify"] {
        let (exit, users) =
            import(&cluster, root, &format!("--users --map left=l@example.org {options}"))?;
        ensure!(exit == 0 && users[1]["already_there"] == 5, "{options}: {exit} {users}");
    }
    ensure!(listed(&cluster, "l@example.org", "INBOX")? == ["left []"]);

    // Batches that are equal in everything are still different messages.
    let mail = "From a Tue Mar 12 09:14:02 2024\nX-Gmail-Labels: Inbox,Work\nSubject: same\n\n\n";
    write(root, "same.mbox", &mail.repeat(6))?;
    for options in ["--create --in-flight 2", "--verify"] {
        let (exit, report) =
            import(&cluster, &root.join("same.mbox"), &format!("--to s@example.org {options}"))?;
        ensure!(exit == 0, "{options}: {report}");
    }
    for folder in ["INBOX", "Work"] {
        ensure!(listed(&cluster, "s@example.org", folder)?.len() == 6, "{folder}");
    }
    Ok(())
}

fn openssl(words: &str, directory: &Path) -> anyhow::Result<String> {
    let output = Command::new("openssl").args(words.split(' ')).current_dir(directory).output()?;
    ensure!(output.status.success(), "{output:?}");
    Ok(String::from_utf8(output.stdout)?)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs dovecot, openssl"]
async fn dovecots_compressed_files_come_in_and_its_encrypted_ones_by_the_advised_way()
-> anyhow::Result<()> {
    let scratch = tempfile::tempdir()?;
    let root = scratch.path().join("dovecot");
    let key = openssl("genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256", scratch.path())?;
    write(scratch.path(), "key", &key)?;
    let keys = [
        format!("plugin/mail_crypt_global_private_key={key}"),
        format!(
            "plugin/mail_crypt_global_public_key={}",
            openssl("pkey -in key -pubout", scratch.path())?
        ),
    ];
    let dovecot = Dovecot::start(&root, &[ANN]).await?;
    let doveadm = |words: &str| {
        let plugins = ["-o", "mail_plugins=zlib mail_crypt", "-o", &keys[0], "-o", &keys[1]];
        dovecot.doveadm(&plugins.into_iter().chain(words.split(' ')).collect::<Vec<_>>())
    };
    let mut saved = Vec::new();
    for (version, packing) in [(0, "lz4"), (0, "zstd"), (0, "gz"), (0, "bz2"), (2, "lz4")] {
        // Several of Dovecot's blocks.
        let lines: String = (0..20_000).map(|line| format!("line {line}\n")).collect();
        saved.push(format!("Subject: {version} {packing}\n\n{lines}"));
        write(&root, "mail", &saved[saved.len() - 1])?;
        let options =
            format!("-o plugin/mail_crypt_save_version={version} -o plugin/zlib_save={packing}");
        doveadm(&format!("{options} save -u {ANN} {}", root.join("mail").display()))?;
    }
    let cluster = setup::with_database(Scratch::shape("single-node")).await?;
    let (exit, report) = import(&cluster, &root.join("home"), "--users --create")?;
    ensure!(exit == 1 && report[0]["stored"] == 4 && report[0]["skipped"] == 1, "{report}");

    let why = report[0]["failures"][0][1].as_str().context("a reason")?;
    let advice =
        why.split('`').nth(1).and_then(|it| it.strip_prefix("doveadm ")).context("advice")?;
    let copy = root.join("copy");
    doveadm(&advice.replace("USER", ANN).replace("DIRECTORY", &copy.to_string_lossy()))?;
    for options in ["--create", "--verify"] {
        let (exit, report) = import(&cluster, &copy, &format!("--to {ANN} {options}"))?;
        ensure!(exit == 0 && report["in_source"] == 5, "{options}: {report}");
    }
    let client = trial::client(&cluster, Duration::from_secs(20))?;
    let inbox = client.inbox(ANN).await?;
    ensure!(inbox.exists == 5, "{inbox:?}");
    for (uid, mail) in (1..).zip(&saved) {
        let fetched = client.fetch(ANN, &inbox.folder_id, uid).await?;
        ensure!(fetched.content == mail.as_bytes(), "UID {uid} is not what Dovecot was given");
    }
    Ok(())
}
