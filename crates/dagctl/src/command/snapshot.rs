//! `dagctl snapshot`: databases as they were, on the nodes that keep them.

use std::time::Instant;

use dag_admin::admin::{get_node, members};
use dag_admin::folders::path;
use dag_admin::member::Member;
use dag_admin::reader::named;
use dag_admin::snapshots::{CALL, Client, Listed, Reader, find, holders, insist, list, millis};
use dag_api::admin::v1 as api;
use dag_api::admin::v1::plan_snapshot_change_request::Request;
use dag_api::mailbox::v1::Mailbox;
use serde::Serialize;

use crate::admin::Admin;
use crate::change::{ChangeArgs, Plan, show_plan};
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::mail::headline;
use crate::names::{self, Names};
use crate::output::{Form, bytes, hex, print_message, span, table};
use crate::progress::{BYTES, Progress};

/// What can be done with snapshots.
#[derive(Debug, clap::Subcommand)]
pub enum SnapshotCommand {
    /// List the snapshots on all nodes. Works without quorum
    List {
        /// List only the snapshots of this database
        database: Option<String>,
    },
    /// Take a snapshot of a database now
    Create {
        /// Database name
        database: String,
        /// Take the snapshot of the copy on this node [default: the least preferred passive copy]
        #[arg(long)]
        node: Option<String>,
        /// Keep the snapshot until it is deleted explicitly
        #[arg(long)]
        protect: bool,
        #[command(flatten)]
        how: ChangeArgs,
    },
    /// Delete a snapshot. Its node keeps it in its trash for up to seven days
    Delete {
        /// Snapshot ID, or a unique prefix of it
        snapshot: String,
        /// Proceed even if this check fails
        #[arg(long, value_name = "CHECK", value_parser = ["snapshot-protected"])]
        skip: Option<String>,
        #[command(flatten)]
        how: ChangeArgs,
    },
    /// Read a whole snapshot to check it for corruption
    ///
    /// A corrupt snapshot is never used again.
    Verify {
        /// Snapshot ID, or a unique prefix of it
        snapshot: String,
    },
    /// List the mailboxes in a snapshot
    Mailboxes {
        /// Snapshot ID, or a unique prefix of it
        snapshot: String,
    },
    /// List a mailbox's folders in a snapshot
    Folders {
        /// Snapshot ID, or a unique prefix of it
        snapshot: String,
        /// Address that the mailbox had when the snapshot was taken, or its ID
        address: String,
    },
    /// List a folder's messages in a snapshot
    Messages {
        /// Snapshot ID, or a unique prefix of it
        snapshot: String,
        /// Address that the mailbox had when the snapshot was taken, or its ID
        address: String,
        /// Folder path, with levels separated by /
        folder: String,
    },
    /// Write one message from a snapshot, unmodified, to standard output
    Fetch {
        /// Snapshot ID, or a unique prefix of it
        snapshot: String,
        /// Address that the mailbox had when the snapshot was taken, or its ID
        address: String,
        /// Email ID of the message, as shown by `dagctl snapshot messages`
        email_id: String,
    },
}

/// Carries a command out.
pub async fn run(command: SnapshotCommand, admin: &Admin, form: Form) -> Result {
    let open = |snapshot: String| async move { Reader::open(admin, &snapshot).await };
    match command {
        SnapshotCommand::List { database } => show_all(database, admin, form).await,
        SnapshotCommand::Create { database, node, protect, how } => {
            let request = api::CreateSnapshotRequest {
                database_name: database,
                snapshot_id: uuid::Uuid::new_v4().simple().to_string(),
                protected: protect,
                reason: how.reason,
            };
            create(request, node, how.plan, admin, form).await
        }
        SnapshotCommand::Delete { snapshot, skip, how } => {
            delete(&snapshot, skip.is_some(), how, admin, form).await
        }
        SnapshotCommand::Verify { snapshot } => verify(&snapshot, admin, form).await,
        SnapshotCommand::Mailboxes { snapshot } => {
            let mailboxes = open(snapshot).await?.mailboxes().await?;
            let lines: Vec<MailboxLine> = mailboxes.iter().map(mailbox_line).collect();
            form.print(&lines, |lines| show_mailboxes(lines))
        }
        SnapshotCommand::Folders { snapshot, address } => {
            let (_, folders) = open(snapshot).await?.folders(&address).await?;
            let line = |folder: &dag_api::mailbox::v1::Folder| FolderLine {
                path: path(folder, &folders),
                folder_id: folder.folder_id.clone(),
                messages: folder.exists,
                unseen: folder.unseen,
                size_bytes: folder.size_bytes,
            };
            let lines: Vec<FolderLine> = folders.iter().map(line).collect();
            form.print(&lines, |lines| show_folders(lines))
        }
        SnapshotCommand::Messages { snapshot, address, folder } => {
            let reader = open(snapshot).await?;
            let (mailbox, folders) = reader.folders(&address).await?;
            let folder = named(&folders, &folder, "The mailbox, in the snapshot,")?;
            let messages = reader.messages(&mailbox.mailbox_id, &folder.folder_id).await?;
            headline::print(&messages, form)
        }
        SnapshotCommand::Fetch { snapshot, address, email_id } => {
            fetch(&open(snapshot).await?, &address, &email_id).await
        }
    }
}

/// A snapshot's line.
#[derive(Debug, Serialize)]
struct Line {
    snapshot_id: String,
    database: String,
    node: String,
    taken: Option<String>,
    age_ms: u64,
    /// The last entry of the log whose effects are in it.
    log_index: u64,
    term: u64,
    generation: u32,
    chain: String,
    size_bytes: u64,
    /// What nothing else holds: so much is free when it goes.
    alone_bytes: u64,
    state: &'static str,
    findings: Vec<String>,
    verified: Option<String>,
    protected: bool,
    scheduled: bool,
    made_by: String,
    reason: String,
    path: String,
}

#[derive(Debug, Serialize)]
struct Shown {
    snapshots: Vec<Line>,
    /// Nodes that did not answer, and why: they may have more.
    missing: Vec<(String, String)>,
}

fn text(at: Option<&dag_client::Timestamp>) -> Option<String> {
    dag_admin::time::timestamp(*at?).map(|at| at.to_string())
}

fn line(holder: &Member, snapshot: &api::Snapshot, now: u64) -> Line {
    let taken = snapshot.take_time.as_ref();
    Line {
        snapshot_id: snapshot.snapshot_id.clone(),
        database: snapshot.database_name.clone(),
        node: holder.name.clone(),
        taken: text(taken),
        age_ms: taken.map_or(0, |taken| now.saturating_sub(millis(taken))),
        log_index: snapshot.index,
        term: snapshot.term,
        generation: snapshot.generation,
        chain: hex(&snapshot.chain),
        size_bytes: snapshot.size_bytes,
        alone_bytes: snapshot.alone_bytes,
        state: match snapshot.state() {
            api::SnapshotState::Unspecified => "?",
            api::SnapshotState::Unverified => "Unverified",
            api::SnapshotState::Good => "Good",
            api::SnapshotState::Bad => "Bad",
        },
        findings: snapshot.findings.clone(),
        verified: text(snapshot.verify_time.as_ref()),
        protected: snapshot.protected,
        scheduled: snapshot.scheduled,
        made_by: snapshot.made_by.clone(),
        reason: snapshot.reason.clone(),
        path: snapshot.path.clone(),
    }
}

fn show(lines: &[Line]) -> String {
    let rows = lines.iter().map(|line| {
        let kind = match (line.protected, line.scheduled) {
            (true, _) => "protected",
            (false, true) => "scheduled",
            (false, false) if line.made_by == active_manager::snapshot::MOVE => "interim",
            (false, false) => "manual",
        };
        let mut state = line.state.to_owned();
        if !line.findings.is_empty() {
            state.push_str(&format!(": {}", line.findings.join("; ")));
        }
        [
            line.snapshot_id.chars().take(12).collect(),
            line.database.clone(),
            line.node.clone(),
            if line.taken.is_some() { span(line.age_ms) } else { "?".to_owned() },
            line.log_index.to_string(),
            bytes(line.size_bytes),
            bytes(line.alone_bytes),
            kind.to_owned(),
            state,
        ]
    });
    table(
        ["SNAPSHOT", "DATABASE", "NODE", "AGE", "INDEX", "SIZE", "EXCLUSIVE", "KIND", "STATE"],
        rows,
    )
}

async fn show_all(database: Option<String>, admin: &Admin, form: Form) -> Result {
    let name = database.unwrap_or_default();
    let listed = list(admin, &name).await;
    if !name.is_empty() && listed.as_ref().ok().is_none_or(|it| it.snapshots.is_empty()) {
        names::database(&admin.get_status().await?, &name)?;
    }
    let Listed { snapshots, missing } = listed?;
    let lines = snapshots.iter().map(|(holder, found, now)| line(holder, found, *now));
    let shown = Shown { snapshots: lines.collect(), missing };
    form.print(&shown, |shown| show(&shown.snapshots))?;
    for (node, why) in &shown.missing {
        form.say(format!("{node} could not be queried and may have more snapshots: {why}"));
    }
    Ok(())
}

/// The nodes on which a snapshot is taken: those with a healthy passive copy, the last by preference first, and
/// then the active one.
fn candidates(status: &api::GetStatusResponse, database: &str) -> Vec<u64> {
    use api::CopyStatus::{Healthy, Mounted};
    let of_it = status.copies.iter().filter(|copy| copy.database_name == database);
    let mut copies: Vec<_> = of_it.filter(|it| matches!(it.status(), Healthy | Mounted)).collect();
    copies.sort_by_key(|copy| (copy.status() == Healthy, copy.activation_preference));
    copies.iter().rev().map(|copy| copy.node_id).collect()
}

/// The first candidate that responds, because the status does not show yet that a node has just stopped.
async fn choose(status: &api::GetStatusResponse, database: &str, admin: &Admin) -> Option<u64> {
    let (candidates, members) = (candidates(status, database), members(status));
    for node in candidates.iter().filter_map(|id| members.iter().find(|it| it.id == Some(*id))) {
        if get_node(admin.way(), &node.admin).await.is_ok() {
            return node.id;
        }
    }
    candidates.first().copied()
}

async fn create(
    mut request: api::CreateSnapshotRequest,
    node: Option<String>,
    plan: bool,
    admin: &Admin,
    form: Form,
) -> Result {
    let what = format!("Cannot take a snapshot of {}.", request.database_name);
    let status = admin.get_status().await?;
    request.database_name.clone_from(&names::database(&status, &request.database_name)?.name);
    let chosen = match &node {
        Some(node) => Some(Names::of(&status).number(node)?),
        None => choose(&status, &request.database_name, admin).await,
    };
    let holder = holders(admin).await?.into_iter().find(|holder| Some(holder.id) == chosen);
    let holder = holder.ok_or_else(|| {
        Failure::new(Exit::Failed, &what)
            .why("none of its copies is known to be healthy; to save one anyway, add --node")
            .next(format!("dagctl copies {}", request.database_name))
    })?;
    if plan {
        let verb = format!("be saved as a snapshot on {}", holder.name);
        let plan = Plan::new(&request.database_name, verb);
        let dry_run = dry_run(&holder, Request::Create(request)).await;
        return show_plan(&plan.judged(dry_run)?, form);
    }
    form.say(format!("{} on {} ...", request.database_name, holder.name));
    loop {
        let answer = insist(&holder, &what, &request, Client::create_snapshot).await?;
        let Some(snapshot) = answer.snapshot else { continue };
        let now = jiff::Timestamp::now().as_millisecond().unsigned_abs();
        return form.print(&line(&holder, &snapshot, now), |line| show(std::slice::from_ref(line)));
    }
}

async fn delete(
    snapshot: &str,
    skip_protection: bool,
    how: ChangeArgs,
    admin: &Admin,
    form: Form,
) -> Result {
    let (holder, found) = find(admin, snapshot).await?;
    let request = api::DeleteSnapshotRequest {
        snapshot_id: found.snapshot_id.clone(),
        skip_protection,
        reason: how.reason,
    };
    if how.plan {
        let plan = Plan::new(format!("Snapshot {}", found.snapshot_id), "be deleted");
        let dry_run = dry_run(&holder, Request::Delete(request)).await;
        return show_plan(&plan.judged(dry_run)?, form);
    }
    let what = format!("Cannot delete snapshot {}.", found.snapshot_id);
    let answer = holder.call(CALL, &request, Client::delete_snapshot).await;
    let answer = answer.map_err(|status| Failure::of_status(&what, &status))?;
    let gone = answer.snapshot.unwrap_or(found);
    let now = jiff::Timestamp::now().as_millisecond().unsigned_abs();
    form.print(&line(&holder, &gone, now), |_| {
        format!(
            "Snapshot {} was moved to the trash on {}, where it is kept for up to seven days.",
            gone.snapshot_id, holder.name
        )
    })
}

/// Has the snapshot's node run the checks of a change. No such change is ever in effect already.
async fn dry_run(holder: &Member, request: Request) -> Result<bool> {
    let request = api::PlanSnapshotChangeRequest { request: Some(request) };
    insist(holder, "Cannot make a plan.", &request, Client::plan_snapshot_change)
        .await
        .map(|_| false)
}

async fn verify(snapshot: &str, admin: &Admin, form: Form) -> Result {
    let (holder, found) = find(admin, snapshot).await?;
    let request = api::VerifySnapshotRequest { snapshot_id: found.snapshot_id.clone() };
    let what = format!("Cannot verify snapshot {}.", found.snapshot_id);
    let failed = |status: &tonic::Status| Failure::of_status(&what, status);
    let mut words = holder
        .call(CALL, &request, Client::verify_snapshot)
        .await
        .map_err(|status| failed(&status))?;
    let progress = Progress::new(BYTES, found.size_bytes, form);
    let began = Instant::now();
    while let Some(word) = holder.next(&mut words).await.map_err(|status| failed(&status))? {
        progress.reach(word.read_bytes);
        let Some(verified) = word.verified else { continue };
        progress.end();
        let now = verified.verify_time.as_ref().map_or(0, millis);
        form.print(&line(&holder, &verified, now), |line| {
            let read = format!(
                "{} read in {:.1} s",
                bytes(word.read_bytes),
                began.elapsed().as_secs_f64()
            );
            format!("{}\n\n{read}", show(std::slice::from_ref(line)))
        })?;
        return match verified.state() {
            api::SnapshotState::Good if verified.findings.is_empty() => Ok(()),
            state => {
                let what = match state {
                    api::SnapshotState::Good => "is usable, but has damaged message bodies",
                    _ => "is corrupt",
                };
                let what = format!("Snapshot {} {what}.", verified.snapshot_id);
                let mut failure = Failure::new(Exit::Unhealthy, what);
                failure.why = verified.findings;
                Err(failure.next("dagctl snapshot list"))
            }
        };
    }
    Err(Failure::new(Exit::Unknown, what).why("the node ended the verification without a result"))
}

#[derive(Debug, Serialize)]
struct MailboxLine {
    addresses: Vec<String>,
    mailbox_id: String,
    folders: u32,
    messages: u64,
    used_bytes: u64,
}

fn mailbox_line(mailbox: &Mailbox) -> MailboxLine {
    MailboxLine {
        addresses: mailbox.addresses.clone(),
        mailbox_id: mailbox.mailbox_id.clone(),
        folders: mailbox.folders,
        messages: mailbox.messages,
        used_bytes: mailbox.used_bytes,
    }
}

fn show_mailboxes(lines: &[MailboxLine]) -> String {
    let rows = lines.iter().map(|line| {
        [
            line.addresses.join(" "),
            line.folders.to_string(),
            line.messages.to_string(),
            bytes(line.used_bytes),
            line.mailbox_id.clone(),
        ]
    });
    table(["ADDRESS", "FOLDERS", "MESSAGES", "SIZE", "MAILBOX"], rows)
}

#[derive(Debug, Serialize)]
struct FolderLine {
    path: String,
    folder_id: String,
    messages: u64,
    unseen: u64,
    size_bytes: u64,
}

fn show_folders(lines: &[FolderLine]) -> String {
    let rows = lines.iter().map(|line| {
        [
            line.path.clone(),
            line.messages.to_string(),
            line.unseen.to_string(),
            bytes(line.size_bytes),
            line.folder_id.clone(),
        ]
    });
    table(["FOLDER", "MESSAGES", "UNSEEN", "SIZE", "ID"], rows)
}

async fn fetch(reader: &Reader, address: &str, email_id: &str) -> Result {
    let (mailbox, folders) = reader.folders(address).await?;
    for folder in folders.iter().filter(|folder| folder.exists > 0) {
        let messages = reader.messages(&mailbox.mailbox_id, &folder.folder_id).await?;
        if let Some(found) = messages.iter().find(|message| message.email_id == email_id) {
            let at = (&mailbox.mailbox_id, &folder.folder_id);
            let fetched = reader.fetch(at.0, at.1, found.uid).await?;
            return print_message(&fetched.content);
        }
    }
    Err(Failure::new(Exit::Failed, format!("There is no message {email_id} in that mailbox."))
        .next(format!("dagctl snapshot folders {} {address}", reader.snapshot.snapshot_id)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_is_taken_of_the_last_passive_copy_and_else_of_the_only_one() {
        let copy = |node_id, status: api::CopyStatus, activation_preference| api::DatabaseCopy {
            database_name: "DB1".into(),
            node_id,
            status: status.into(),
            activation_preference,
            ..api::DatabaseCopy::default()
        };
        use api::CopyStatus::{Failed, Healthy, Mounted};
        let of = |copies: &[api::DatabaseCopy]| {
            let copies = copies.to_vec();
            candidates(&api::GetStatusResponse { copies, ..Default::default() }, "DB1")
        };
        let all = [copy(1, Mounted, 1), copy(2, Healthy, 2), copy(3, Healthy, 3)];
        assert_eq!(of(&all), [3, 2, 1]);
        assert_eq!(of(&[all[0].clone(), all[1].clone(), copy(3, Failed, 3)]), [2, 1]);
        assert_eq!(of(&all[..1]), [1]);
        assert!(of(&[copy(3, Failed, 3)]).is_empty());
    }
}
