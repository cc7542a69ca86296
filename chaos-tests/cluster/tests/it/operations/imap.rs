//! The mail of a Dovecot comes here, and what changes there comes with each further run until the day of the
//! switch. What changed here stays.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use cluster::dovecot::{Dovecot, MASTER, PASSWORD};
use cluster::{ANN, ask, mail, setup, trial};
use dag_client::v1::{SystemFlag, UidSet};
use dag_client::{Client, Delivery, Expunge};
use testkit::scratch::Scratch;

use crate::operations::imap_source::Destination;
use crate::store::snapshots;

const FOLDERS: u32 = 20;
const MAILS: u32 = 50;

fn mail(subject: &str) -> String {
    let date = "Date: Tue, 12 Mar 2024 09:14:02 +0000";
    format!("Subject: {subject}\nFrom: Ben <ben@example.org>\n{date}\n\nText of {subject}\n")
}

fn name(folder: u32) -> String {
    match folder {
        0 => "INBOX".to_owned(),
        1 => "Sent".to_owned(),
        2 => "Entw&APw-rfe".to_owned(),
        folder => format!("Work.{folder}"),
    }
}

/// UID, size and flags of every mail, by folder.
type Account = BTreeMap<String, (u32, Vec<String>)>;

fn there(dovecot: &Dovecot) -> anyhow::Result<Account> {
    let mut account = Account::new();
    for folder in dovecot.doveadm(&["mailbox", "list", "-u", ANN])?.lines() {
        // `Work` of `Work.3` is none itself.
        let status = dovecot.doveadm(&["mailbox", "status", "-u", ANN, "uidvalidity", folder]);
        let Ok(status) = status else { continue };
        let validity = status.trim().rsplit('=').next().context("a status")?.parse()?;
        let facts = "uid size.virtual flags";
        let fetched =
            dovecot.doveadm(&["-f", "tab", "fetch", "-u", ANN, facts, "mailbox", folder])?;
        let line = |line: &str| {
            let mut words: Vec<String> = line.split(['\t', ' ']).map(str::to_lowercase).collect();
            words[2..].sort();
            words.retain(|word| !word.is_empty() && word != "\\recent");
            words.join(" ")
        };
        let mails = fetched.lines().skip(1).map(line).collect();
        account.insert(folder.replace('.', "/"), (validity, mails));
    }
    Ok(account)
}

async fn here(client: &Client) -> anyhow::Result<Account> {
    let folders = client.folders(ANN).await?;
    let mut account = Account::new();
    for folder in &folders {
        let messages = client.list_all(ANN, &folder.folder_id).await?;
        let line = |message: &dag_client::v1::MessageMeta| {
            let flags = [
                (SystemFlag::Answered, "\\answered"),
                (SystemFlag::Deleted, "\\deleted"),
                (SystemFlag::Draft, "\\draft"),
                (SystemFlag::Flagged, "\\flagged"),
                (SystemFlag::Seen, "\\seen"),
            ];
            let set = flags.iter().filter(|(flag, _)| message.system_flags & *flag as u32 != 0);
            let mut words: Vec<String> = set.map(|(_, name)| (*name).to_owned()).collect();
            words.extend(message.keywords.iter().cloned());
            words.sort();
            let numbers = [message.uid.to_string(), message.size.to_string()];
            numbers.into_iter().chain(words).collect::<Vec<_>>().join(" ")
        };
        let mails = messages.iter().map(line).collect();
        account.insert(snapshots::path(folder, &folders), (folder.uid_validity, mails));
    }
    Ok(account)
}

/// The first folder that is not the same on both sides.
fn same(was: &Account, is: &Account) -> anyhow::Result<()> {
    for (folder, was) in was {
        let is = is.get(folder).with_context(|| format!("{folder} is not here"))?;
        ensure!(was == is, "{folder}: {was:?} is {is:?}");
    }
    ensure!(was.len() == is.len(), "folders that are not there: {:?}", is.keys());
    Ok(())
}

/// Folders without mail may be there or not.
fn with_mail(account: Account) -> Account {
    account.into_iter().filter(|(_, (_, mails))| !mails.is_empty()).collect()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs dovecot"]
async fn an_account_comes_in_and_is_followed_until_the_day_of_the_switch() -> anyhow::Result<()> {
    let scratch = tempfile::tempdir()?;
    let root = scratch.path().join("dovecot");
    for folder in 0..FOLDERS {
        let name = if folder == 0 { String::new() } else { format!(".{}", name(folder)) };
        let cur = root.join("home").join(ANN).join("Maildir").join(name).join("cur");
        fs::create_dir_all(&cur)?;
        for number in 0..MAILS {
            let flags = ["", "S", "FS", "RS", "T"][number as usize % 5];
            let file = format!("{}.M{number}P{folder}.here:2,{flags}", 1_700_000_000 + number);
            fs::write(cur.join(file), mail(&format!("{folder} {number}")))?;
        }
    }
    let dovecot = Dovecot::start(&root, &[ANN]).await?;
    let cluster = setup::with_database(Scratch::shape("three-node")).await?;
    let client = trial::client(&cluster, Duration::from_secs(20))?;
    let password = scratch.path().join("password");
    fs::write(&password, PASSWORD)?;
    let records = scratch.path().join("records");
    let server = format!("mail import imap://127.0.0.1:{}", dovecot.port);
    let import = format!(
        "{server} --to {ANN} --password-file {} --records {}",
        password.display(),
        records.display()
    );
    let first = ask::json(&cluster, &format!("{import} --create"))?;
    ensure!(first["stored"] == FOLDERS * MAILS && first["failed"] == 0, "{first}");
    let (was, is) = (with_mail(there(&dovecot)?), with_mail(here(&client).await?));
    same(&was, &is)?;

    // There: new mails, equal ones, flags, a move, deletions. Here: a delivery, a flag, a deletion.
    let twice = mail("twice");
    dovecot.save(ANN, "INBOX", &twice)?;
    dovecot.save(ANN, "INBOX", &twice)?;
    for change in [
        "flags add -u ann@example.org \\Answered mailbox Sent uid 1:3",
        "flags add -u ann@example.org \\Answered mailbox INBOX uid 10",
        "move -u ann@example.org Sent mailbox INBOX uid 4:5",
        "expunge -u ann@example.org mailbox INBOX uid 7:9",
    ] {
        dovecot.doveadm(&change.split(' ').collect::<Vec<_>>())?;
    }
    let inbox = client.inbox(ANN).await?;
    client.deliver(Delivery::new("here", [ANN], mail("delivered here"))).await?;
    let uids = [9, 10].into_iter().collect();
    let touch = mail::adding_flags(inbox.folder_id.clone(), uids, SystemFlag::Flagged as u32);
    client.store_flags(ANN, touch).await?;
    let uids = UidSet::range(20, 20);
    let folder_id = inbox.folder_id.clone();
    client.expunge(ANN, Expunge { folder_id, uids, ..Expunge::default() }).await?;

    let second = ask::json(&cluster, &import)?;
    ensure!(second["stored"] == 4 && second["failed"] == 0, "{second}");
    ensure!(second["changed"] == 3 && second["removed"] == 4 && second["kept"] == 2, "{second}");
    ensure!(second["deleted"] == 1, "{second}");
    let (mut was, mut is) = (with_mail(there(&dovecot)?), with_mail(here(&client).await?));
    let inboxes = was.remove("INBOX").zip(is.remove("INBOX"));
    same(&was, &is)?;
    let ((was_validity, was), (is_validity, is)) = inboxes.context("an INBOX on both sides")?;
    let only = |one: &[String], next: &[String]| -> Vec<String> {
        let uid = |line: &String| line.split(' ').next().unwrap_or_default().to_owned();
        let next: Vec<String> = next.iter().map(uid).collect();
        one.iter().map(uid).filter(|it| !next.contains(it)).collect()
    };
    ensure!(was_validity == is_validity, "the folder was numbered anew");
    // The two new messages come behind the one that was delivered here.
    ensure!(only(&was, &is) == ["20", "51", "52"], "only there: {:?}", only(&was, &is));
    let extra = only(&is, &was);
    ensure!(extra == ["9", "200000", "200001", "200002"], "only here: {extra:?}");
    ensure!(second["renumbered"] == serde_json::json!(["INBOX"]), "{second}");

    // Subscriptions follow in later runs, also those of names without a folder.
    for (change, names) in [("subscribe", 1), ("unsubscribe", 0)] {
        dovecot.doveadm(&["mailbox", "subscribe", "-u", ANN, "INBOX"])?;
        dovecot.doveadm(&["mailbox", change, "-u", ANN, "Nowhere"])?;
        ask::json(&cluster, &import)?;
        let paths = client.subscriptions(ANN, Default::default()).await?.paths;
        ensure!(paths.len() == names && client.inbox(ANN).await?.subscribed, "{paths:?}");
    }

    // A run that has nothing to do changes nothing.
    let before = here(&client).await?;
    let third = ask::json(&cluster, &import)?;
    ensure!(third["stored"] == 0 && third["changed"] == 0 && third["removed"] == 0, "{third}");
    ensure!(before == here(&client).await?, "something changed");

    // Where the record of earlier runs is lost, nothing is doubled and nothing deleted.
    fs::remove_dir_all(&records)?;
    dovecot.doveadm(&["expunge", "-u", ANN, "mailbox", "Sent", "uid", "30"])?;
    dovecot.save(ANN, "INBOX", &mail("one more"))?;
    let lost = ask::json(&cluster, &import)?;
    // The mail that was deleted here comes back: nobody knows of it any more.
    ensure!(lost["stored"] == 2 && lost["removed"] == 0 && lost["failed"] == 0, "{lost}");

    // All accounts of a list, by a master user.
    let list = scratch.path().join("accounts");
    fs::write(&list, format!("Login;Address\r\n{ANN};copy@example.org\r\n"))?;
    let all = format!(
        "{server} --accounts {} --master {MASTER} --password-file {} --records {} --create",
        list.display(),
        password.display(),
        records.display()
    );
    let all = ask::json(&cluster, &all)?;
    ensure!(all[0]["failed"] == 0 && all[0]["stored"] == all[0]["in_source"], "{all}");
    Ok(())
}

/// Dovecot closes the connection when it cannot open a message, even in a listing of sizes.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs dovecot"]
async fn an_unreadable_message_is_named_and_keeps_no_other_out() -> anyhow::Result<()> {
    let scratch = tempfile::tempdir()?;
    let root = scratch.path().join("dovecot");
    let cur = root.join("home").join(ANN).join("Maildir/.Project \"X\"/cur");
    fs::create_dir_all(&cur)?;
    let file = |number: u32| cur.join(format!("{}.M{number}.here:2,", 1_700_000_000 + number));
    for number in 1..=10 {
        fs::write(file(number), mail(&number.to_string()))?;
    }
    fs::set_permissions(file(4), fs::Permissions::from_mode(0o000))?;
    let dovecot = Dovecot::start(&root, &[ANN]).await?;
    let to = Destination::start().await?;
    let first = to.import(dovecot.port, ANN, "--retry-for 0", Some(1))?;
    ensure!(first.report["in_source"] == 10 && first.report["stored"] == 9, "{first:?}");
    ensure!(first.report["failures"][0][0] == "Project \"X\" UID 4", "{first:?}");
    fs::set_permissions(file(4), fs::Permissions::from_mode(0o600))?;
    ensure!(to.import(dovecot.port, ANN, "", Some(0))?.report["stored"] == 1);
    to.import(dovecot.port, ANN, "--verify", Some(0)).map(drop)
}
