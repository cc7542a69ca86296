//! Shared folders across databases, and the names of folders.

mod dovecot;
mod rights;

use anyhow::ensure;
use cluster::front::{Front, Wire};
use cluster::mail::purge;
use cluster::{ANN, ask, setup, wait};
use local_cluster::mail::dense_lines;
use testkit::scratch::Scratch;

use crate::store::accounts::{password, set};
use crate::store::filters::put;
use crate::store::sent::{CALM, insist};

const INBOX: &str = "Shared/ann@example.org/INBOX";

/// Ann is in DB1, and Bob and Cat are in DB2.
async fn team(shape: &str, databases: &str, settings: &str) -> anyhow::Result<Front> {
    let cluster = setup::with_databases(Scratch::shape(shape), databases).await?;
    insist(&cluster, "mailbox create ann@example.org --db DB1")?;
    insist(&cluster, "mailbox create bob@example.org cat@example.org eve@example.com --db DB2")?;
    Front::before(cluster, settings)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_withdrawn_right_ends_an_idle_and_the_next_fetch() -> anyhow::Result<()> {
    let front = team("two-servers", "DB1 DB2", "").await?;
    let (mut ann, cluster) = (front.login("ann")?, &front.cluster);
    for _ in 0..8 {
        ann.ok("APPEND INBOX {6+}\r\nsecret")?;
    }
    for grantee in ["nobody", "eve@example.com", "$staff@example.com", "@example.com", "id:x"] {
        ann.expect(&format!("SETACL INBOX {grantee} lr"), "NO [CANNOT]")?;
    }
    ann.expect("SETACL INBOX ann l", "NO [CANNOT] the owner")?;
    let select = || {
        let mut bob = front.login("bob")?;
        bob.expect(&format!("SELECT {INBOX}"), "* 8 EXISTS").map(|()| bob)
    };
    for withdrawal in ["SETACL INBOX bob -r", "DELETEACL INBOX Bob@Example.org"] {
        ann.ok("SETACL INBOX bob lr")?;
        let (mut idle, mut reader) = (select()?, select()?);
        idle.send("t IDLE").and(idle.line())?;
        for number in 1..=5 {
            reader.expect(&format!("FETCH {number} BODY.PEEK[]"), "secret")?;
        }
        ann.ok(withdrawal)?;
        let said = reader.command("FETCH 6 BODY.PEEK[]")?;
        ensure!(said.len() == 1 && said[0].starts_with("NO"), "{said:?}");
        ensure!(idle.line()?.starts_with("* BYE"));
    }

    set(&cluster::trial::client(cluster, CALM)?, [password("bob@example.org", "x")]).await?;
    insist(cluster, "user set bob@example.org --groups Staff")?;
    insist(cluster, &format!("mailbox share {ANN} --with $staff --rights read --folder inbox"))?;
    ann.expect("GETACL INBOX", r#""ann@example.org" lrswipkxteacd "$staff" lr"#)?;
    ensure!(cluster.dagctl(["mailbox", "share", "bob@example.org"])?.contains(ANN));
    let (mut idle, mut reader) = (select()?, select()?);
    idle.send("t IDLE").and(idle.line())?;
    front.login("cat")?.expect(&format!("SELECT {INBOX}"), "NO [NONEXISTENT]")?;
    for number in 1..=5 {
        reader.expect(&format!("FETCH {number} BODY.PEEK[]"), "secret")?;
    }
    insist(cluster, "user set bob@example.org --groups none")?;
    reader.expect("FETCH 6 BODY.PEEK[]", "NO [NOPERM]")?;
    ensure!(idle.line()?.starts_with("* BYE"));
    reader.expect("FETCH 1 BODY[]", "NO [NOPERM]")?;

    // A group's name means nothing in another domain.
    insist(cluster, "user set bob@example.org --groups staff")?;
    insist(cluster, "mailbox add-address bob@example.org bob@example.com")?;
    insist(cluster, "mailbox remove-address bob@example.org bob@example.org")?;
    ensure!(!cluster.dagctl(["user", "show", "bob@example.com"])?.contains("staff"));

    // The next owner of an address inherits nothing.
    ann.ok("SETACL INBOX cat lr")?;
    purge(cluster, "cat@example.org")?;
    front.login("cat")?.expect(&format!("SELECT {INBOX}"), "NO [NONEXISTENT]")
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_cross_databases_and_an_owner_may_move_or_go() -> anyhow::Result<()> {
    let front = team("two-servers", "DB1 DB2", "").await?;
    let (mut ann, mut bob, cluster) = (front.login("ann")?, front.login("bob")?, &front.cluster);
    ann.ok("SETACL INBOX anyone lrswite")?;
    let large = dense_lines(1, 3 << 20);
    bob.ok("APPEND INBOX (\\Flagged Mine) \"01-Feb-2020 10:00:00 +0000\" {5+}\r\nsmall")?;
    bob.ok(&format!("APPEND INBOX {{{}+}}\r\n{large}", large.len()))?;
    bob.ok("SELECT INBOX")?;
    insist(cluster, &format!("mailbox set-quota {ANN} --storage 1M"))?;
    bob.expect(&format!("COPY 1:2 {INBOX}"), "NO [OVERQUOTA]")?;
    ann.expect("STATUS INBOX (MESSAGES)", "(MESSAGES 0)")?;
    bob.expect(&format!("MOVE 2 {INBOX}"), "NO [OVERQUOTA]")?;
    insist(cluster, &format!("mailbox set-quota {ANN} --storage 1G"))?;
    bob.expect(&format!("MOVE 1:2 {INBOX}"), "* 1 EXPUNGE")?;
    bob.expect(&format!("SELECT {INBOX}"), "* 2 EXISTS")?;
    insist(cluster, &format!("mailbox move {ANN} --to DB2"))?;
    bob.expect("FETCH 1 (FLAGS INTERNALDATE)", "(\\Flagged Mine) INTERNALDATE \"01-Feb-2020")?;
    bob.expect("FETCH 2 BODY[]", &large)?;
    bob.expect("MOVE 1 INBOX", "COPYUID")?;
    bob.ok(&format!("SUBSCRIBE {INBOX}"))?;
    bob.expect("LSUB \"\" Shared/*", &format!("* LSUB () \"/\" \"{INBOX}\""))?;
    ann.expect("LIST \"\" INBOX RETURN (SUBSCRIBED)", "(\\HasNoChildren)")?;

    // An own folder stays reachable, and nobody can capture what goes into it.
    bob.ok("CREATE Shared/Mine")?;
    bob.expect("LIST \"\" Shared*", "(\\HasChildren) \"/\" \"Shared\"")?;
    let api = cluster::trial::client(cluster, CALM)?;
    let shared = api.create_folder("cat@example.org", "", "Shared").await?.folder_id;
    api.create_folder("cat@example.org", &shared, ANN).await?;
    let mut cat = front.login("cat")?;
    cat.ok(&format!("CREATE {INBOX}"))?;
    cat.expect(&format!("SELECT {INBOX}"), "* 0 EXISTS")?;

    purge(cluster, ANN)?;
    bob.send("t NOOP")?;
    ensure!(bob.line()?.starts_with("* BYE"));
    ensure!(!front.login("bob")?.ok("LIST \"\" *")?.contains(ANN));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_repetition_of_an_interrupted_move_leaves_one_copy() -> anyhow::Result<()> {
    let front = team("single-node", "DB1 DB2", "").await?;
    let (mut ann, mut bob, cluster) = (front.login("ann")?, front.login("bob")?, &front.cluster);
    ann.ok("SETACL INBOX bob lrswite")?;
    for _ in 0..3 {
        bob.ok("APPEND INBOX {5+}\r\nsmall")?;
    }
    // The copies are stored, and then the expunge is rejected.
    insist(cluster, "mailbox set-quota bob@example.org --hold true --recoverable 1")?;
    for uids in ["1:2", "1:2", "3"] {
        let mut session = front.login("bob")?;
        session.ok("SELECT INBOX")?;
        session.send(&format!("t UID MOVE {uids} {INBOX}"))?;
        ensure!(session.line()?.contains("only partly executed"));
    }
    ann.expect("SELECT INBOX", "* 3 EXISTS")?;
    ann.ok("STORE 3 +FLAGS (\\Deleted)").and(ann.ok("EXPUNGE"))?;
    insist(cluster, "mailbox set-quota bob@example.org --recoverable 0")?;
    bob.ok("SELECT INBOX")?;
    bob.expect(&format!("UID MOVE 1:2 {INBOX}"), " 1:2 1:2] moved")?;
    bob.expect(&format!("UID MOVE 3 {INBOX}"), " 3 4] moved")?;
    ann.expect("STATUS INBOX (MESSAGES)", "(MESSAGES 3)")?;
    bob.expect("STATUS INBOX (MESSAGES)", "(MESSAGES 0)")
}

#[tokio::test(flavor = "multi_thread")]
async fn an_owners_outage_fails_neither_the_login_nor_list() -> anyhow::Result<()> {
    let cluster = setup::with_databases(Scratch::shape("three-node"), "DB1 --copies n3").await?;
    insist(&cluster, "db create DB2 --copies n1,n2")?;
    insist(&cluster, "mailbox create ann@example.org --db DB1")?;
    insist(&cluster, "mailbox create bob@example.org cat@example.org --db DB2")?;
    let mut front = Front::before(cluster, "patience_seconds = 20")?;
    for owner in ["ann", "cat"] {
        front.login(owner)?.ok("SETACL INBOX bob lrswite")?;
    }
    front.cluster.kill("n3")?;
    let mut bob = front.login("bob")?;
    let listed = bob.ok("LIST \"\" *")?;
    ensure!(listed.contains("* NO [UNAVAILABLE]") && listed.contains("cat@example.org/INBOX"));
    bob.ok("APPEND INBOX {1+}\r\nx").and(bob.ok("SELECT INBOX"))?;
    bob.expect(&format!("MOVE 1 {INBOX}"), "NO [UNAVAILABLE]")?;
    bob.expect("STATUS INBOX (MESSAGES)", "(MESSAGES 1)")?;
    front.cluster.restart(&["n3".into()]).await?;
    wait::for_success(CALM, || bob.expect("LIST \"\" *", INBOX))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restored_mailbox_is_shared_again_and_accounts_keep_their_groups() -> anyhow::Result<()> {
    let front = team("single-node", "DB1 DB2", "").await?;
    let cluster = &front.cluster;
    set(&cluster::trial::client(cluster, CALM)?, [password("bob@example.org", "x")]).await?;
    insist(cluster, "user set bob@example.org --groups staff")?;
    insist(cluster, &format!("mailbox share {ANN} --with $staff --rights read"))?;
    let backup = cluster::backup_agent::Backup::init(cluster)?;
    backup.once()?;
    let new = Scratch::shape("single-node").up().await?;
    backup.dagctl_on(&new, "dag restore --apply")?;
    let shares = ask::json(&new, "mailbox share bob@example.org")?;
    ensure!(shares[0]["owner"] == ANN && shares[0]["rights"] == "lr", "{shares}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_separator_and_a_prefix_apply_to_imap_sieve_and_details() -> anyhow::Result<()> {
    let settings = "imap.separator = '.'\nimap.prefix = 'INBOX.'\nlmtp.delimiters = '+'";
    let front = team("single-node", "DB1 DB2", settings).await?;
    let (mut ann, mut bob, cluster) = (front.login("ann")?, front.login("bob")?, &front.cluster);
    ann.expect("NAMESPACE", r#"(("INBOX." ".")) (("Shared." ".")) NIL"#)?;
    ann.expect("CREATE Work", "NO [CANNOT] a folder's name must start with INBOX.")?;
    ann.ok("CREATE inbox.Work.v1/2")?;
    ann.expect("LIST \"\" %", "(\\HasChildren) \".\" INBOX\nOK")?;
    ann.expect("LIST INBOX. Work.%", "(\\HasNoChildren) \".\" \"INBOX.Work.v1/2\"\nOK")?;
    ann.expect("LIST \"\" INBOX.%", "\\Trash) \".\" \"INBOX.Trash\"")?;
    ensure!(cluster.dagctl(["mailbox", "show", ANN])?.contains("Work/v1.2"));

    let mut lmtp = Wire::lmtp(front.host)?;
    lmtp.deliver("detail", "ann+Work.v1/2@example.org", "Subject: 1\r\n")?;
    put(cluster, ANN, "rules", r#"require "fileinto"; fileinto "INBOX.Work.v1/2";"#)?;
    lmtp.deliver("script", ANN, "Subject: 2\r\n")?;
    ann.ok("SETACL INBOX.Work.v1/2 bob lr")?;
    let name = "Shared.ann@example/org.Work.v1/2";
    bob.expect(
        "LIST \"\" Shared.*",
        "(\\Noselect \\HasChildren) \".\" \"Shared.ann@example/org.Work\"",
    )?;
    bob.expect(&format!("STATUS {name} (MESSAGES)"), &format!("\"{name}\" (MESSAGES 2)"))
}
