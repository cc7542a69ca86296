//! Mail comes in from files as programs write them, each once, and goes out and in again as it was.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use cluster::{ANN, ask, setup, trial};
use dag_client::Expunge;
use dag_client::v1::UidSet;
use testkit::scratch::{Scratch, ScratchCluster};

fn mail(subject: &str) -> String {
    let date = "Date: Tue, 12 Mar 2024 09:14:02 +0000";
    format!(
        "Subject: {subject}\r\nFrom: Ben <ben@example.org>\r\n{date}\r\n\r\nText of {subject}\r\n"
    )
}

/// What a mail server kept: an inbox and a folder, one mail in both.
fn server(root: &Path) -> anyhow::Result<()> {
    for (name, subject) in [
        ("cur/1.a:2,S", "read"),
        ("cur/2.b:2,Fa", "flagged"),
        ("new/3.c", "new"),
        (".Work.2024/cur/4.d:2,RS", "answered"),
        (".Work.2024/cur/5.e:2,S", "read"),
    ] {
        let path = root.join(name);
        fs::create_dir_all(path.parent().context("a folder")?)?;
        fs::write(path, mail(subject))?;
    }
    let uids = "3 V1672560000 N40 G0123\n11 :1.a\n12 :2.b\n30 :3.c\n";
    fs::write(root.join("dovecot-uidlist"), uids)?;
    Ok(fs::write(root.join("dovecot-keywords"), "0 $Forwarded\n")?)
}

/// UIDVALIDITY of the INBOX, and the UIDs in it.
fn numbers(cluster: &ScratchCluster, address: &str) -> anyhow::Result<(u64, Vec<u64>)> {
    let shown = ask::json(cluster, &format!("mailbox show {address}"))?;
    let folders = shown["folders"].as_array().context("folders")?;
    let inbox = folders.iter().find(|it| it["path"] == "INBOX").context("an INBOX")?;
    let list = ask::json(cluster, &format!("mail list {address}"))?;
    let uids = list.as_array().context("a list")?.iter().filter_map(|it| it["uid"].as_u64());
    Ok((inbox["uid_validity"].as_u64().context("a number")?, uids.collect()))
}

/// Subject, flags and date of each message of a folder.
fn listed(cluster: &ScratchCluster, address: &str, folder: &str) -> anyhow::Result<Vec<String>> {
    let list = ask::json(cluster, &format!("mail list {address} --folder {folder}"))?;
    let messages = list.as_array().context("a list")?;
    let line = |it: &serde_json::Value| {
        format!("{} {} {}", it["subject"], it["flags"], it["internal_date"])
    };
    Ok(messages.iter().map(line).collect())
}

#[tokio::test(flavor = "multi_thread")]
async fn mails_of_a_server_come_in_once_and_what_was_deleted_stays_away() -> anyhow::Result<()> {
    let scratch = tempfile::tempdir()?;
    let home = scratch.path().join("home");
    server(&home)?;
    let cluster = setup::with_database(Scratch::shape("three-node")).await?;
    let import = format!("mail import {} --to {ANN}", home.display());
    let first = ask::json(&cluster, &format!("{import} --create"))?;
    ensure!(first["stored"] == 5 && first["failed"] == 0, "{first}");
    ensure!(first["renumbered"] == serde_json::json!([]), "{first}");
    let inbox = listed(&cluster, ANN, "INBOX")?;
    ensure!(
        inbox.len() == 3 && inbox[1].starts_with(r#""flagged" ["\\Flagged","$forwarded"]"#),
        "{inbox:?}"
    );
    ensure!(listed(&cluster, ANN, "Work/2024")?.len() == 2, "one mail stands in both folders");
    ensure!(
        numbers(&cluster, ANN)? == (1_672_560_000, vec![11, 12, 30]),
        "{:?}",
        numbers(&cluster, ANN)?
    );
    let second = ask::json(&cluster, &import)?;
    ensure!(second["stored"] == 0 && second["already_there"] == 5, "{second}");

    let client = trial::client(&cluster, Duration::from_secs(20))?;
    let folder_id = client.inbox(ANN).await?.folder_id;
    let expunge = Expunge { folder_id, uids: UidSet::range(12, 12), ..Expunge::default() };
    client.expunge(ANN, expunge).await?;
    let third = ask::json(&cluster, &import)?;
    ensure!(third["stored"] == 0 && third["deleted"] == 1, "{third}");
    let again = ask::json(&cluster, &format!("{import} --again"))?;
    ensure!(again["stored"] == 1 && again["already_there"] == 4, "{again}");

    ensure!(numbers(&cluster, ANN)?.1 == [11, 30, 200_000], "an expunged UID must not return");

    for form in ["eml", "mbox", "maildir"] {
        let out = scratch.path().join(form);
        let (out, copy) = (out.display(), format!("{form}@example.org"));
        ask::json(&cluster, &format!("mail export {ANN} {out} --all-folders --form {form}"))?;
        ask::json(&cluster, &format!("mail import {out} --to {copy} --create"))?;
        for folder in ["INBOX", "Work/2024"] {
            let (was, is) = (listed(&cluster, ANN, folder)?, listed(&cluster, &copy, folder)?);
            ensure!(was == is, "{form} {folder}: {was:?} came back as {is:?}");
        }
        let (was, is) = (numbers(&cluster, ANN)?, numbers(&cluster, &copy)?);
        ensure!(was == is, "{form}: mail programs know {was:?} and would find {is:?}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn what_a_full_mailbox_refused_comes_in_once_there_is_room() -> anyhow::Result<()> {
    let scratch = tempfile::tempdir()?;
    server(scratch.path())?;
    let cluster = setup::with_mailbox(Scratch::shape("three-node"), ANN).await?;
    cluster.dagctl(["mailbox", "set-quota", ANN, "--storage", "50"])?;
    let path = scratch.path().to_string_lossy().into_owned();
    let import = ["mail", "import", path.as_str(), "--to", ANN];
    let refused = cluster.command(import).args(["-o", "json"]).output()?;
    let report: serde_json::Value = serde_json::from_slice(&refused.stdout)?;
    ensure!(
        !refused.status.success() && report["stored"] == 0 && report["failed"] == 5,
        "{report}"
    );
    cluster.dagctl(["mailbox", "set-quota", ANN, "--storage", "1MiB"])?;
    let report = ask::json(&cluster, &import.join(" "))?;
    ensure!(report["stored"] == 5 && report["failed"] == 0, "{report}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn two_imports_at_once_double_nothing() -> anyhow::Result<()> {
    let scratch = tempfile::tempdir()?;
    let mbox = scratch.path().join("all.mbox");
    let line = "From ben@example.org Tue Mar 12 09:14:02 2024\r\n";
    let mails = (0..4_000).map(|number| format!("{line}{}\r\n", mail(&number.to_string())));
    fs::write(&mbox, mails.collect::<String>())?;
    let cluster = setup::with_mailbox(Scratch::shape("three-node"), ANN).await?;
    let path = mbox.to_string_lossy().into_owned();
    let begin = || cluster.command(["mail", "import", path.as_str(), "--to", ANN]).spawn();
    for mut import in [begin()?, begin()?] {
        ensure!(import.wait()?.success(), "an import failed");
    }
    let client = trial::client(&cluster, Duration::from_secs(20))?;
    let messages = client.mailbox(ANN).await?.messages;
    ensure!(messages == 4_000, "{messages} of 4000 mails");
    let subjects = listed(&cluster, ANN, "INBOX")?;
    let in_order = (0..)
        .zip(&subjects)
        .all(|(at, line): (u32, &String)| line.starts_with(&format!("\"{at}\"")));
    ensure!(in_order, "the mails are not in their order");
    Ok(())
}

/// UID 20 of one server must not name a mail of another.
#[tokio::test(flavor = "multi_thread")]
async fn a_folder_has_the_numbers_of_one_server_alone() -> anyhow::Result<()> {
    let scratch = tempfile::tempdir()?;
    let [one, next] = ["one", "next"].map(|name| scratch.path().join(name));
    server(&one)?;
    fs::create_dir_all(next.join("cur"))?;
    fs::write(next.join("cur/1.x:2,S"), mail("of another server"))?;
    fs::write(next.join("dovecot-uidlist"), "3 V1672569999 N21 G0123\n20 :1.x\n")?;
    let cluster = setup::with_database(Scratch::shape("three-node")).await?;
    let both = format!("{} {}", one.display(), next.display());
    ask::json(&cluster, &format!("mail import {both} --to {ANN} --create"))?;
    let found = numbers(&cluster, ANN)?;
    ensure!(found == (1_672_560_000, vec![11, 12, 30, 200_000]), "{found:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_that_was_read_between_two_imports_of_its_mbox_lands_once() -> anyhow::Result<()>
{
    let cluster = setup::with_database(Scratch::shape("single-node")).await?;
    let scratch = tempfile::tempdir()?;
    let file = scratch.path().join("Inbox");
    let import = format!("mail import {} --to {ANN} --create", file.display());
    for (status, subjects, stored) in [("0000", &["a", "b"][..], 2), ("0001", &["a", "b", "c"], 1)]
    {
        let entry = |subject: &&str| {
            let from = "From - Tue Mar 12 09:14:02 2024";
            format!("{from}\r\nX-Mozilla-Status: {status}\r\n{}\r\n", mail(subject))
        };
        fs::write(&file, subjects.iter().map(entry).collect::<String>())?;
        let report = ask::json(&cluster, &import)?;
        ensure!(report["stored"] == stored, "{report}");
    }
    ask::json(&cluster, &format!("{import} --verify")).map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deleted_message_stays_away_when_its_flags_in_an_mbox_change() -> anyhow::Result<()> {
    let cluster = setup::with_database(Scratch::shape("single-node")).await?;
    let client = trial::client(&cluster, Duration::from_secs(20))?;
    let scratch = tempfile::tempdir()?;
    let (file, records) = (scratch.path().join("Inbox"), scratch.path().join("records"));
    for (user, before, after) in [
        (ANN, "X-Mozilla-Status: 0000", "X-Mozilla-Status: 0001"),
        ("bob@example.org", "Status: O", "Status: RO"),
    ] {
        let import = |field: &str, option: &str| -> anyhow::Result<serde_json::Value> {
            let entry =
                |it| format!("From - Tue Mar 12 09:14:02 2024\r\n{field}\r\n{}\r\n", mail(it));
            fs::write(&file, ["a", "b"].map(entry).concat())?;
            let (file, records) = (file.display(), records.display());
            ask::json(
                &cluster,
                &format!("mail import {file} --to {user} --records {records} {option}"),
            )
        };
        import(before, "--create")?;
        let folder_id = client.inbox(user).await?.folder_id;
        let uid = client.list_all(user, &folder_id).await?.first().context("a message")?.uid;
        let expunge = Expunge { folder_id, uids: UidSet::range(uid, uid), ..Expunge::default() };
        client.expunge(user, expunge).await?;
        let report = import(after, "")?;
        ensure!(report["stored"] == 0 && report["deleted"] == 1, "{report}");
        let report = import(after, "--again")?;
        ensure!(report["stored"] == 1 && report["already_there"] == 1, "{report}");
    }
    Ok(())
}
