//! The rules of an import over IMAP, against a scripted server.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use anyhow::{Context as _, ensure};
use cluster::mail;
use cluster::scripted_imap::{Account, ScriptedServer};
use dag_client::FieldMask;
use dag_client::v1::{
    CreateFolderRequest, Folder, MoveMessagesRequest, SpecialUse, UidSet, UpdateFolderRequest,
};
use serde_json::json;

use crate::operations::imap_source::{Destination, contents_of};

fn inbox_of(count: u32) -> anyhow::Result<(ScriptedServer, u16)> {
    let mut account = Account::default();
    for number in 1..=count {
        account.add("INBOX", &number.to_string(), "");
    }
    let server = ScriptedServer::start(account)?;
    let port = server.listener.port;
    Ok((server, port))
}

/// The cases share a cluster, because starting one takes longer than all of them.
#[tokio::test(flavor = "multi_thread")]
async fn an_import_follows_its_rules() -> anyhow::Result<()> {
    let to = Destination::start().await?;
    bad_bodies_are_retried(&to).await.context("bodies")?;
    odd_folders_stop_nothing(&to).await.context("folders")?;
    messages_come_in_without_some_keywords(&to).await.context("keywords")?;
    mass_deletion_needs_confirmation(&to).await.context("deletion")?;
    views_add_only_what_is_nowhere_else(&to).await.context("views")?;
    verification_finds_every_difference(&to).await.context("verification")?;
    only_content_identifies_a_message(&to).await.context("identity")?;
    files_and_imap_recognise_each_other(&to).await.context("line endings")?;
    an_emptied_account_is_no_success(&to).await.context("emptied")?;
    what_was_moved_here_is_not_doubled(&to).await.context("moved")?;
    aliases_do_not_merge_users(&to).await.context("aliases")?;
    throttling_pauses_the_import(&to).context("throttling")?;
    accounts_log_in_with_tokens(&to).context("tokens")
}

async fn bad_bodies_are_retried(to: &Destination) -> anyhow::Result<()> {
    let (ann, (server, port)) = ("bodies@example.org", inbox_of(1)?);
    let substitute =
        "Subject: Retrieval using the IMAP4 protocol failed for the following message: 4";
    for sent in ["", "Subject: cut\r\n\r\n", &format!("{substitute}\r\n\r\n{}", "x".repeat(999))] {
        let subject = format!("bad{}", sent.len());
        server.stage().account.add("INBOX", &subject, "").sent_instead = Some(sent.to_owned());
    }
    let first = to.import(port, ann, "", Some(1))?;
    ensure!(first.report["stored"] == 1 && first.report["skipped"] == 3, "{first:?}");
    ensure!((2..=4).all(|uid| first.errors.contains(&format!("INBOX UID {uid}"))), "{first:?}");
    // This stores the truncated message, as earlier versions did.
    to.import(port, ann, "--ignore-sizes", Some(1))?;
    server
        .stage()
        .account
        .folder("INBOX")
        .messages
        .values_mut()
        .for_each(|it| it.sent_instead = None);
    let second = to.import(port, ann, "", Some(0))?;
    ensure!(second.report["stored"] == 3, "{second:?}");
    to.import(port, ann, "--verify", Some(0)).map(drop)
}

async fn odd_folders_stop_nothing(to: &Destination) -> anyhow::Result<()> {
    let (ann, (server, port)) = ("folders@example.org", inbox_of(1)?);
    let long = "x".repeat(300);
    let names = ["Project \"Blue\" \\", "Bills 2023/24", &long, "Locked", "Spam.Old", "Shared.All"];
    for name in names.into_iter().chain(["Gesendete Elemente", "Broken", "Broken"]) {
        server.stage().account.add(name, "a", "");
    }
    let mut is_broken = false;
    server.stage().script = Box::new(move |_, command| {
        is_broken = command.strip_prefix("EXAMINE ").map_or(is_broken, |name| name == "\"Broken\"");
        let short = "* 1 FETCH (UID 1 FLAGS () RFC822.SIZE 480)\r\nTAG NO Broken item\r\n";
        match command {
            "EXAMINE \"Locked\"" => Some("TAG NO [NOPERM] Permission denied\r\n".to_owned()),
            _ => (is_broken && command.contains(":*")).then(|| short.to_owned()),
        }
    });
    to.client.create_mailbox(ann).await?;
    let (display_name, special_use) = ("Sent".to_owned(), SpecialUse::Sent.into());
    to.client
        .make_folder(ann, CreateFolderRequest { display_name, special_use, ..Default::default() })
        .await?;

    let first = to.import(port, ann, "--exclude spam", Some(1))?;
    let failures = json!([
        ["folder Broken (1 message)", "the IMAP server rejected the request: Broken item"],
        ["folder Locked", "the IMAP server rejected the request: [NOPERM] Permission denied"],
    ]);
    ensure!(first.report["failures"] == failures && first.report["stored"] == 6, "{first:?}");
    let ignored = &first.report["ignored"];
    ensure!(ignored["other_namespace"]["names"] == json!(["Shared/All"]), "{first:?}");
    ensure!(ignored["excluded"]["names"] == json!(["Spam/Old"]), "{first:?}");
    let adapted = json!(["folder Bills 2023/24", "its name in Holdfast is Bills 2023_24"]);
    ensure!(first.report["adapted"][0] == adapted, "{first:?}");
    let counts = to.counts(ann).await?;
    ensure!(counts[names[0]] == 1 && counts["Bills 2023_24"] == 1, "{counts}");
    let folders = to.client.folders(ann).await?;
    let sent = folders.iter().find(|folder| folder.special_use() == SpecialUse::Sent);
    ensure!(sent.is_some_and(|it| it.display_name == "Gesendete Elemente"), "{folders:?}");
    to.import(port, ann, "--exclude spam --exclude Locked --exclude Bro*", Some(0)).map(drop)
}

async fn messages_come_in_without_some_keywords(to: &Destination) -> anyhow::Result<()> {
    let (ann, (server, port)) = ("keywords@example.org", inbox_of(0)?);
    let many: Vec<String> = (0..128).map(|number| format!("k{number}")).collect();
    server.stage().account.add("INBOX", "full", &many.join(" "));
    server.stage().account.add("INBOX", "over", "\\Seen k1 extra bär");
    for stored in [2, 0] {
        let run = to.import(port, ann, "", Some(0))?;
        ensure!(run.report["stored"] == stored && run.report["changed"] == 0, "{run:?}");
        let note = run.report["adapted"][0].to_string();
        ensure!(["UID 2", "extra", "bär"].iter().all(|word| note.contains(word)), "{run:?}");
    }
    let contents = to.contents(ann).await?;
    ensure!(contents.iter().any(|(.., flags)| flags == "\\Seen k1"), "{contents:?}");
    Ok(())
}

async fn mass_deletion_needs_confirmation(to: &Destination) -> anyhow::Result<()> {
    let (ann, (server, port)) = ("deletion@example.org", inbox_of(50)?);
    to.import(port, ann, "", Some(0))?;
    let messages = std::mem::take(&mut server.stage().account.folder("INBOX").messages);
    for options in ["", "--plan", "--allow-deletions 49"] {
        let refused = to.import(port, ann, options, Some(4))?;
        ensure!(refused.errors.contains("--allow-deletions 50"), "{refused:?}");
        ensure!(to.counts(ann).await? == json!({"INBOX": 50}));
    }
    to.import(port, ann, "--allow-deletions 50", Some(0))?;
    ensure!(to.counts(ann).await? == json!({}));
    // The account is restored, and the cluster still remembers the requests that stored it.
    server.stage().account.folder("INBOX").messages = messages;
    to.import(port, ann, "", Some(0))?;
    let source = contents_of(&server.stage().account);
    ensure!(to.contents(ann).await? == source);
    Ok(())
}

async fn views_add_only_what_is_nowhere_else(to: &Destination) -> anyhow::Result<()> {
    let (ann, (server, port)) = ("views@example.org", inbox_of(2)?);
    for (folder, subject) in [("All", "1"), ("All", "2"), ("All", "old"), ("Starred", "old")] {
        server.stage().account.add(folder, subject, "");
    }
    server.stage().account.folder("All").attributes = "\\All".to_owned();
    server.stage().account.folder("Starred").attributes = "\\Flagged".to_owned();
    let first = to.import(port, ann, "", Some(0))?;
    ensure!(first.report["ignored"]["in_another_folder"]["count"] == 3, "{first:?}");
    ensure!(to.counts(ann).await? == json!({"Archive": 1, "INBOX": 2}));
    server.stage().account.folder("INBOX").messages.remove(&1);
    to.import(port, ann, "", Some(0))?;
    ensure!(to.counts(ann).await? == json!({"Archive": 2, "INBOX": 1}));
    Ok(())
}

async fn verification_finds_every_difference(to: &Destination) -> anyhow::Result<()> {
    let (ann, (server, port)) = ("verify@example.org", inbox_of(5)?);
    to.import(port, ann, "--verify", Some(3))?;
    ensure!(to.client.folders(ann).await.is_err(), "the verification created the mailbox");
    to.import(port, ann, "", Some(0))?;
    to.import(port, ann, "--verify", Some(0))?;
    to.import(port, ann, "--verify --records none", Some(0))?;

    mail::expunge(&to.client, ann, UidSet::range(1, 1)).await?;
    {
        let account = &mut server.stage().account;
        account.add("INBOX", "6", "");
        let messages = &mut account.folder("INBOX").messages;
        messages.entry(2).and_modify(|it| it.content = it.content.replace("Text", "Tixt"));
        messages.entry(3).and_modify(|it| it.flags = "\\Seen".to_owned());
    }
    let before = to.contents(ann).await?;
    let found = to.import(port, ann, "--verify", Some(3))?;
    for difference in
        ["1: it was imported and", "2: its content", "3: its flags", "6: it is missing"]
    {
        ensure!(found.errors.contains(&format!("INBOX UID {difference}")), "{found:?}");
    }
    ensure!(found.report["already_there"] == 2 && to.contents(ann).await? == before, "{found:?}");

    // The advice for a different message works.
    to.import(port, ann, "--records empty-records", Some(0))?;
    to.import(port, ann, "--verify", Some(0)).map(drop)
}

/// Two accounts have the same UIDVALIDITY, UIDs and sizes.
async fn only_content_identifies_a_message(to: &Destination) -> anyhow::Result<()> {
    let (ann, (_first, port)) = ("identity@example.org", inbox_of(1)?);
    to.import(port, ann, "", Some(0))?;
    to.import(port, ann, "--plan --records none", Some(0))?;
    let (second, port) = inbox_of(0)?;
    second.stage().account.add("INBOX", "b", "");
    for (options, code) in [("--plan", 10), ("", 0)] {
        let run = to.import(port, ann, options, Some(code))?;
        ensure!(run.report["stored"] == 1, "{run:?}");
    }
    ensure!(to.counts(ann).await? == json!({"INBOX": 2}));
    Ok(())
}

/// The exit code of an import of files.
fn import_files(to: &Destination, options: &str) -> anyhow::Result<Option<i32>> {
    let mut command = to.cluster.command(["mail", "import"].into_iter().chain(options.split(' ')));
    Ok(command.current_dir(to.scratch.path()).output()?.status.code())
}

fn write_maildir(to: &Destination, path: &str, contents: &[String]) -> anyhow::Result<()> {
    let cur = to.scratch.path().join(path).join("cur");
    std::fs::create_dir_all(&cur)?;
    for (number, content) in contents.iter().enumerate() {
        std::fs::write(cur.join(number.to_string()), content)?;
    }
    Ok(())
}

async fn files_and_imap_recognise_each_other(to: &Destination) -> anyhow::Result<()> {
    let (server, port) = inbox_of(3)?;
    let messages = server.stage().account.folder("INBOX").messages.clone();
    let stored: Vec<String> = messages.values().map(|it| it.content.replace('\r', "")).collect();
    write_maildir(to, "lf", &stored)?;
    let (files_first, imap_first) = ("files@example.org", "imap@example.org");
    ensure!(import_files(to, &format!("lf --to {files_first} --create"))? == Some(0));
    to.import(port, imap_first, "", Some(0))?;
    for ann in [files_first, imap_first] {
        for mode in ["--verify", "--plan", "--create", "--verify"] {
            to.import(port, ann, mode.trim_start_matches("--create"), Some(0))?;
            ensure!(import_files(to, &format!("lf --to {ann} {mode}"))? == Some(0), "{ann} {mode}");
        }
        ensure!(to.counts(ann).await? == json!({"INBOX": 3}), "{ann}");
    }
    Ok(())
}

/// Dovecot creates an empty INBOX with a new UIDVALIDITY for a user whose directory is gone.
async fn an_emptied_account_is_no_success(to: &Destination) -> anyhow::Result<()> {
    let (ann, (server, port)) = ("emptied@example.org", inbox_of(3)?);
    to.import(port, ann, "", Some(0))?;
    to.import(port, ann, "--verify --exclude *", Some(3))?;
    write_maildir(to, "empty", &[])?;
    ensure!(import_files(to, &format!("empty --to {ann} --verify"))? == Some(3));
    server.stage().script = Box::new(|_, command| {
        let empty = "* 0 EXISTS\r\n* OK [UIDVALIDITY 5] Valid\r\nTAG OK Done\r\n";
        command.starts_with("EXAMINE").then(|| empty.to_owned())
    });
    for (options, code) in [("", 4), ("", 4), ("--verify", 3), ("--verify --records none", 3)] {
        to.import(port, ann, options, Some(code))?;
    }
    ensure!(to.counts(ann).await? == json!({"INBOX": 3}));
    to.import(port, ann, "--allow-deletions 3", Some(0))?;
    to.import(port, ann, "--verify", Some(0)).map(drop)
}

async fn what_was_moved_here_is_not_doubled(to: &Destination) -> anyhow::Result<()> {
    let (ann, (server, port)) = ("moved@example.org", inbox_of(2)?);
    server.stage().account.add("Work", "work", "");
    to.import(port, ann, "", Some(0))?;
    let folders = to.client.folders(ann).await?;
    let work = folders.into_iter().find(|it| it.display_name == "Work").context("a folder")?;
    let request = MoveMessagesRequest {
        folder_id: to.client.inbox(ann).await?.folder_id,
        uids: Some(UidSet::range(1, 1)),
        to_folder_id: work.folder_id.clone(),
        ..Default::default()
    };
    to.client.move_messages(ann, request).await?;
    let rename = UpdateFolderRequest {
        folder: Some(Folder { display_name: "Job".to_owned(), ..work }),
        update_mask: Some(FieldMask { paths: vec!["display_name".into()] }),
        ..Default::default()
    };
    to.client.update_folder(ann, rename).await?;
    to.import(port, ann, "--verify", Some(0))?;
    server.stage().account.add("Work", "more", "");
    for options in ["", "--again", "--verify"] {
        to.import(port, ann, options, Some(0))?;
        ensure!(to.counts(ann).await? == json!({"INBOX": 1, "Job": 3}), "{options}");
    }
    Ok(())
}

async fn aliases_do_not_merge_users(to: &Destination) -> anyhow::Result<()> {
    let (ann, info, (_server, port)) = ("ann@example.net", "info@example.net", inbox_of(1)?);
    to.client.create_mailbox(ann).await?;
    to.cluster.dagctl(["mailbox", "add-address", ann, info])?;
    std::fs::write(to.scratch.path().join("two"), format!("{ann},pw\n{info},pw\n"))?;
    let refused = to.run(port, &["--accounts", "two"])?;
    ensure!(refused.code == Some(1) && refused.errors.contains("--merge"), "{refused:?}");
    for user in ["ann", "info"] {
        write_maildir(to, &format!("tree/example.net/{user}"), &[format!("Subject: {user}\n\n")])?;
    }
    ensure!(import_files(to, "tree --users")? == Some(1));
    ensure!(to.counts(ann).await? == json!({}));
    ensure!(import_files(to, "tree --users --merge")? == Some(0));
    ensure!(to.run(port, &["--accounts", "two", "--merge"])?.code == Some(0));
    ensure!(to.counts(ann).await? == json!({"INBOX": 3}));
    Ok(())
}

fn throttling_pauses_the_import(to: &Destination) -> anyhow::Result<()> {
    let (server, port) = inbox_of(3)?;
    let reason = "Request is throttled. Suggested Backoff Time: 100 milliseconds";
    let refusals = Arc::new(AtomicU32::new(2));
    let left = refusals.clone();
    server.stage().script = Box::new(move |_, command| {
        let take = || left.try_update(Ordering::SeqCst, Ordering::SeqCst, |it| it.checked_sub(1));
        (command.contains("BODY.PEEK[]") && take().is_ok()).then(|| format!("TAG BAD {reason}\r\n"))
    });
    let resumed = to.import(port, "throttled@example.org", "", Some(0))?;
    ensure!(resumed.report["pauses"][0].to_string().contains(reason), "{resumed:?}");
    refusals.store(u32::MAX, Ordering::SeqCst);
    let stopped = to.import(port, "blocked@example.org", "--retry-for 200ms", Some(1))?;
    ensure!(stopped.report["skipped"] == 3 && stopped.errors.contains(reason), "{stopped:?}");
    Ok(())
}

fn accounts_log_in_with_tokens(to: &Destination) -> anyhow::Result<()> {
    let (server, port) = inbox_of(1)?;
    server.stage().script = Box::new(|_, command| {
        // `user=b@example.org^Aauth=Bearer for-b@example.org^A^A`
        let valid = "AUTHENTICATE XOAUTH2 dXNlcj1iQGV4YW1wbGUub3JnAWF1dGg9QmVhcmVyIGZvci1iQGV4YW1wbGUub3JnAQE=";
        let is_login = command.starts_with("AUTHENTICATE") || command.starts_with("LOGIN");
        (is_login && command != valid).then(|| "TAG NO Invalid credentials\r\n".to_owned())
    });
    std::fs::write(to.scratch.path().join("list"), "a@example.org\nb@example.org\n")?;
    let all = to
        .run(port, &["--accounts", "list", "--token-command", "echo for-$HOLDFAST_IMPORT_LOGIN"])?;
    ensure!(all.code == Some(1) && all.report[1]["stored"] == 1, "{all:?}");
    ensure!(all.report[0]["error"].to_string().contains("Invalid credentials"), "{all:?}");
    std::fs::write(to.scratch.path().join("token"), "for-b@example.org\r\n")?;
    let one = to.run(port, &["--to", "b@example.org", "--token-file", "token"])?;
    ensure!(one.code == Some(0) && one.report["already_there"] == 1, "{one:?}");
    Ok(())
}
