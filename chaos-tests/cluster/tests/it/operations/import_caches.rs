//! A mail client keeps its cache when its account moves from Dovecot to Holdfast, whichever imports bring the mail.

use std::fs;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, ensure};
use cluster::dovecot::{Dovecot, PASSWORD};
use cluster::front::{Front, IMAP, Wire};
use cluster::{ANN, ask};
use serde_json::{Value, json};

const LOCALHOST: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

fn mail(subject: &str) -> String {
    format!("Subject: {subject}\r\nFrom: ben@example.org\r\n\r\nText of {subject}\r\n")
}

/// The sorted subjects in a text.
fn subjects(text: &str) -> Vec<&str> {
    let mut all: Vec<_> = text.lines().filter_map(|it| it.strip_prefix("Subject: ")).collect();
    all.sort_unstable();
    all
}

fn subjects_here(front: &Front, user: &str) -> anyhow::Result<String> {
    let mut imap = front.login(user)?;
    imap.ok("EXAMINE INBOX")?;
    Ok(subjects(&imap.ok("FETCH 1:* (BODY.PEEK[HEADER])")?).join(" "))
}

/// Imports from these files, or else over IMAP.
fn import(
    front: &Front,
    dovecot: &Dovecot,
    files: Option<&Path>,
    options: &str,
) -> anyhow::Result<Value> {
    let [password, records] = ["password", "records"].map(|it| front.cluster.folder().join(it));
    fs::write(&password, PASSWORD)?;
    let source = match files {
        Some(path) => path.display().to_string(),
        None => format!("imap://127.0.0.1:{} --password-file {}", dovecot.port, password.display()),
    };
    let import = format!("mail import {source} --records {} {options}", records.display());
    ask::json(&front.cluster, import.trim_end())
}

/// The local copy of one INBOX.
struct Mbsync {
    folder: PathBuf,
    user: &'static str,
}

impl Mbsync {
    /// Synchronises in both directions, and returns the subjects that it has then.
    fn sync(&self, host: IpAddr, port: u16) -> anyhow::Result<String> {
        let user = self.user;
        let settings = format!(
            "IMAPStore there\nHost {host}\nPort {port}\nUser {user}\nPass {PASSWORD}\nSSLType None\nAuthMechs LOGIN\n\n\
             MaildirStore here\nInbox ./INBOX\n\n\
             Channel inbox\nFar :there:INBOX\nNear :here:INBOX\nCreate Near\nExpunge Both\nSyncState *\n"
        );
        fs::create_dir_all(&self.folder)?;
        fs::write(self.folder.join("rc"), settings)?;
        let mut command = Command::new("mbsync");
        let output = command.args(["-c", "rc", "inbox"]).current_dir(&self.folder).output()?;
        ensure!(output.status.success(), "mbsync: {}", String::from_utf8_lossy(&output.stderr));
        let texts: Vec<String> = self.files()?.into_iter().map(|(_, text)| text).collect();
        Ok(subjects(&texts.concat()).join(" "))
    }

    fn files(&self) -> anyhow::Result<Vec<(PathBuf, String)>> {
        let mut files = Vec::new();
        for part in ["INBOX/cur", "INBOX/new"] {
            for entry in fs::read_dir(self.folder.join(part))? {
                let path = entry?.path();
                files.push((path.clone(), fs::read_to_string(path)?));
            }
        }
        Ok(files)
    }

    /// Another download would have another name.
    fn file(&self, subject: &str) -> anyhow::Result<PathBuf> {
        let found = self.files()?.into_iter().find(|(_, text)| subjects(text) == [subject]);
        Ok(found.with_context(|| format!("mbsync lacks {subject}"))?.0)
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs dovecot, mbsync"]
async fn mbsync_keeps_its_cache_and_ends_equal_to_the_server() -> anyhow::Result<()> {
    let scratch = tempfile::tempdir()?;
    let (root, users) = (scratch.path().join("dovecot"), [ANN, "bob@example.org"]);
    let dovecot = Dovecot::start(&root, &users).await?;
    let front = Front::up("").await?;
    for (user, is_from_files) in users.into_iter().zip([true, false]) {
        let maildir = root.join("home").join(user).join("Maildir");
        let files = is_from_files.then_some(maildir.as_path());
        let import = |options| import(&front, &dovecot, files, &format!("--to {user} {options}"));
        let client = Mbsync { folder: scratch.path().join(user), user };
        // Every run keeps the UIDs, as long as no client has looked.
        for subject in ["a", "b", "c"] {
            dovecot.save(user, "INBOX", &mail(subject))?;
            client.sync(LOCALHOST, dovecot.port)?;
            ensure!(import("--create")?["renumbered"] == json!([]));
        }
        let cached = client.file("c")?;

        // The client moves while Holdfast still lacks a message that it has from the old server.
        dovecot.save(user, "INBOX", &mail("d"))?;
        ensure!(client.sync(LOCALHOST, dovecot.port)? == "a b c d");
        ensure!(client.sync(front.host, IMAP)? == "a b c");
        ensure!(import("")?["renumbered"] == json!(["INBOX"]));
        ensure!(client.sync(front.host, IMAP)? == "a b c d", "{user}: the late message is missing");

        // Both servers get mail, and a connection stays open during the next import.
        Wire::lmtp(front.host)?.deliver("Q1", user, &mail("here"))?;
        dovecot.save(user, "INBOX", &mail("e"))?;
        let mut open = front.login(user)?;
        open.expect("SELECT INBOX", "* 5 EXISTS")?;
        import("")?;
        open.expect("NOOP", "* 6 EXISTS")?;
        ensure!(client.sync(front.host, IMAP)? == "a b c d e here");
        fs::remove_file(client.file("e")?)?;
        ensure!(client.sync(front.host, IMAP)? == "a b c d here");
        ensure!(subjects_here(&front, user)? == "a b c d here", "{user}: a wrong expunge");
        ensure!(client.file("c")? == cached, "{user}: mbsync downloaded its mail again");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs dovecot"]
async fn a_modseq_of_the_old_server_gets_the_whole_state() -> anyhow::Result<()> {
    let scratch = tempfile::tempdir()?;
    let dovecot = Dovecot::start(&scratch.path().join("dovecot"), &[ANN]).await?;
    let front = Front::up("").await?;
    for subject in ["a", "b", "c"] {
        dovecot.save(ANN, "INBOX", &mail(subject))?;
    }
    dovecot.doveadm(&["expunge", "-u", ANN, "mailbox", "INBOX", "uid", "2"])?;
    import(&front, &dovecot, None, &format!("--to {ANN} --create"))?;
    let mut imap = front.login("ann")?;
    imap.expect("STATUS INBOX (UIDNEXT)", "UIDNEXT 200000")?;
    dovecot.save(ANN, "INBOX", &mail("d"))?;
    import(&front, &dovecot, None, &format!("--to {ANN}"))?;
    imap.expect("STATUS INBOX (UIDNEXT)", "UIDNEXT 200001")?;
    imap.ok("ENABLE QRESYNC")?;
    imap.ok("SELECT INBOX")?;
    for known in [1, 62, 1_000_000] {
        let said = imap.ok(&format!("UID FETCH 1:3 (FLAGS) (CHANGEDSINCE {known} VANISHED)"))?;
        let wanted = ["VANISHED (EARLIER) 2", "* 1 FETCH", "* 2 FETCH"];
        ensure!(wanted.iter().all(|it| said.contains(it)), "since {known}: {said}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs dovecot"]
async fn mbox_files_and_their_server_recognise_each_other() -> anyhow::Result<()> {
    let scratch = tempfile::tempdir()?;
    let (root, users) = (scratch.path().join("dovecot"), [ANN, "bob@example.org"]);
    fs::create_dir_all(root.join("home"))?;
    let settings = format!(
        "mail_location = mbox:~/mail\npassdb {{\n  driver = static\n  args = password={PASSWORD}\n}}\n"
    );
    let address: SocketAddr = TcpListener::bind((LOCALHOST, 0))?.local_addr()?;
    let dovecot = Dovecot::with_settings(Path::new("dovecot"), &root, address, &settings).await?;
    let front = Front::up("").await?;
    for (user, files_first) in users.into_iter().zip([true, false]) {
        let mbox = root.join("home").join(user).join("mail");
        let mut sources = [Some(mbox.as_path()), None];
        sources.rotate_left(usize::from(!files_first));
        for (subjects, all) in [(&["a", "b"][..], "a b"), (&["c"], "a b c")] {
            for subject in subjects {
                dovecot.save(user, "INBOX", &mail(subject))?;
            }
            for options in ["--create", "--verify"] {
                for files in sources {
                    import(&front, &dovecot, files, &format!("--to {user} {options}"))?;
                }
            }
            ensure!(
                subjects_here(&front, user)? == all,
                "{user}: {}",
                subjects_here(&front, user)?
            );
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs dovecot"]
async fn what_was_moved_or_deleted_after_an_import_of_files_lands_once() -> anyhow::Result<()> {
    let scratch = tempfile::tempdir()?;
    let root = scratch.path().join("dovecot");
    let dovecot = Dovecot::start(&root, &[ANN]).await?;
    let front = Front::up("").await?;
    let there = |command: &str| dovecot.doveadm(&command.split(' ').collect::<Vec<_>>());
    there(&format!("mailbox create -u {ANN} Old Work"))?;
    for subject in ["a", "b", "c", "d"] {
        dovecot.save(ANN, "INBOX", &mail(subject))?;
    }
    dovecot.save(ANN, "Old", &mail("old"))?;
    dovecot.save(ANN, "Work", &mail("both"))?;
    let maildir = root.join("home").join(ANN).join("Maildir");
    import(&front, &dovecot, Some(maildir.as_path()), &format!("--to {ANN} --create"))?;
    let import = |options: &str| import(&front, &dovecot, None, &format!("--to {ANN} {options}"));

    let mut imap = front.login(ANN)?;
    for command in ["SELECT INBOX", "STORE 3 +FLAGS (\\Deleted)", "EXPUNGE", "MOVE 1 Work", "CLOSE"]
    {
        imap.ok(command)?;
    }
    there(&format!("move -u {ANN} Work mailbox INBOX uid 2"))?;
    there(&format!("mailbox rename -u {ANN} Old New"))?;
    dovecot.save(ANN, "INBOX", &mail("both"))?;
    for stored in [1, 0] {
        let report = import("")?;
        ensure!(report["stored"] == stored && report["deleted"] == 1, "{report}");
        ensure!(subjects_here(&front, ANN)? == "b both d");
    }
    ensure!(import("--verify").is_err(), "the deleted message is missing");
    ensure!(import("--again")?["stored"] == 1);
    ensure!(import("--verify")?["already_there"] == 7);

    // No import over IMAP stored this message, so it stays.
    there(&format!("expunge -u {ANN} mailbox INBOX uid 4"))?;
    let report = import("")?;
    ensure!(report["kept"] == 1 && report["removed"] == 0 && report["stored"] == 0, "{report}");

    // The deletion of the copy from the files must not count for the one that the server moves.
    let mut imap = front.login(ANN)?;
    for command in ["SELECT Work", "STORE 1 +FLAGS (\\Deleted)", "CLOSE"] {
        imap.ok(command)?;
    }
    there(&format!("move -u {ANN} New mailbox INBOX subject both"))?;
    let report = import("")?;
    ensure!(report["stored"] == 1 && report["removed"] == 1, "{report}");
    Ok(())
}
