//! Lets a repository continue with a DAG whose restore it has not recorded: one from a second repository, or one
//! whose marks were kept in a directory.
//!
//! The agent accepts the DAG of the last mark of a whole restore. It then records every mailbox that this DAG lacks as
//! removed, so the plan compares the two first. A litigation hold that only this repository has is set in the DAG, as
//! a restore from it would have done.

use backup::{Mark, MarkDirectory, Marks, Repository, Restore, Scope};
use dag_admin::admin::Admin;
use dag_admin::check::CheckLine;
use dag_admin::connect::{connect, failure};
use dag_admin::failure::Result;
use dag_admin::words;
use dag_api::mailbox::v1::{MailboxSettings, UpdateMailboxRequest};
use dag_client::FieldMask;
use dag_types::{DagId, MailboxId};
use futures::stream::{self, StreamExt as _};
use jiff::Timestamp;
use mailbox::keys::table;
use mailbox::records::FolderRecord;
use prost::Message as _;
use serde::Serialize;

use crate::report::Note;
use crate::repository::cannot_use;
use crate::running::RunningDag;
use crate::saved::exact;
use crate::source::{READS, Saved, Source, State, is_on_hold, rows_of};

const NO_MAILBOX_LEFT: &str = "no-mailbox-left";
const NO_HOLD_LEFT: &str = "no-hold-left";
/// The checks that can be skipped.
pub const SKIPPABLE: [&str; 2] = [NO_MAILBOX_LEFT, NO_HOLD_LEFT];
/// The mailboxes by which the jump is measured.
const SAMPLE: usize = 8;

/// The plan to connect a repository to a DAG.
#[derive(Debug, Default, Serialize)]
pub struct Connection {
    /// The repository's location.
    pub repository: String,
    /// The DAG's id.
    pub dag_id: String,
    /// The time of the repository's last point of the previous DAG. Null if the DAG does not change.
    pub point_time: Option<String>,
    /// The live mailboxes of that point which the DAG does not have.
    pub left_behind: Vec<Note>,
    /// The mailboxes that are on litigation hold at that point, and are put on hold in the DAG.
    pub holds: Vec<Note>,
    /// The mailboxes that are or may be on hold at that point, and cannot be put on hold in the DAG.
    pub holds_left_behind: Vec<Note>,
    /// The checks that it has to pass.
    pub checks: Vec<CheckLine>,
    /// The repository has all that its agent needs.
    pub connected: bool,
    /// The marks that it lacks.
    #[serde(skip)]
    marks: Vec<Restore>,
    #[serde(skip)]
    to_hold: Vec<MailboxId>,
}

impl Connection {
    /// Plans it for the DAG of `admin`. `outside` has marks to take over.
    pub async fn plan(
        repository: &Repository,
        outside: Option<&MarkDirectory>,
        admin: &Admin,
    ) -> Result<Self> {
        let dag = RunningDag::read(admin).await?;
        let unreadable = || cannot_use("read the restore marks");
        let mut marks = repository.marks().await.map_err(unreadable())?;
        let own = marks.restores.len();
        if let Some(outside) = outside {
            outside.add_to(&mut marks, repository).map_err(unreadable())?;
        }
        let new = marks.restores[own..].iter().filter(|mark| mark.dag == dag.id);
        let mut plan = Self {
            repository: repository.location().to_owned(),
            dag_id: dag.id.to_string(),
            marks: new.cloned().collect(),
            ..Self::default()
        };
        let mut afterwards = marks.restores[..own].iter().chain(&plan.marks);
        let restored_to = afterwards.rfind(|mark| mark.scope == Scope::Dag).map(|mark| mark.dag);
        let saved = repository.dag().await.map_err(cannot_use("read the latest restore point"))?;
        if saved.is_some_and(|saved| saved != dag.id) && restored_to != Some(dag.id) {
            plan.add_restore(repository, &marks, &dag, admin).await?;
        }
        plan.connected = plan.marks.is_empty();
        Ok(plan)
    }

    /// Adds the mark of a finished restore, and the checks that the DAG is the result of one.
    async fn add_restore(
        &mut self,
        repository: &Repository,
        marks: &Marks,
        dag: &RunningDag,
        admin: &Admin,
    ) -> Result {
        self.checks.push(restore_finished(dag));
        let mut mark = finished(dag.id);
        if repository.latest().is_some() {
            let source =
                Source::read(repository, marks, Source::resolve(repository, None)?).await?;
            let live = source.restorable().filter(|mailbox| !mailbox.is_deleted);
            let (common, left): (Vec<&Saved>, Vec<&Saved>) =
                live.partition(|mailbox| dag.directory.contains_key(&mailbox.id));
            self.checks.extend([same_mailboxes(&common, &left), no_mailbox_left(&left)]);
            self.point_time = Some(exact(source.header.time));
            self.left_behind =
                left.iter().map(|it| Note::new(it, "the DAG does not have it")).collect();
            mark.point = source.number;
            if self.checks[..2].iter().all(|check| check.passed) {
                self.add_holds(repository, &source, dag, admin).await?;
                mark.jump = measure_jump(repository, common, dag, admin).await?;
            }
        }
        self.marks.push(mark);
        Ok(())
    }

    /// Finds the litigation holds that the DAG lacks. A false hold loses nothing, so it may have been lifted since.
    async fn add_holds(
        &mut self,
        repository: &Repository,
        source: &Source,
        dag: &RunningDag,
        admin: &Admin,
    ) -> Result {
        let client = connect(admin).await?;
        let states = source.restorable().filter_map(|mailbox| Some((mailbox, mailbox.state?)));
        let read = |(mailbox, state): (_, State)| async move {
            (mailbox, is_on_hold(repository, state.point, &state.entry).await)
        };
        // No read is left waiting while the DAG is asked.
        let found: Vec<(&Saved, _)> =
            stream::iter(states).map(read).buffered(READS).collect().await;
        for (mailbox, on_hold) in found {
            let what = format!("read mailbox {}", mailbox.name());
            let doubt = match on_hold {
                Ok(false) | Err(backup::Error::Unprotected { .. }) => continue,
                Ok(true) => None,
                Err(error) if crate::saved::is_of_mailbox(&error) => Some(error),
                Err(error) => return Err(cannot_use(what)(error)),
            };
            let is_live = dag.directory.get(&mailbox.id).is_some_and(|it| it.deleted_until_ms == 0);
            if is_live {
                let live = client.mailbox(mailbox.id).await;
                let live = live.map_err(|error| failure(format!("Cannot {what}."), &error))?;
                if live.settings.is_some_and(|it| it.litigation_hold) {
                    continue;
                }
            }
            let why = match doubt {
                Some(error) => format!("it is unknown whether it was on hold: {error}"),
                None if is_live => {
                    self.holds.push(Note::new(mailbox, "only the repository has its hold"));
                    self.to_hold.push(mailbox.id);
                    continue;
                }
                None => "it is on hold, but the DAG lacks it or has deleted it".to_owned(),
            };
            self.holds_left_behind.push(Note::new(mailbox, why));
        }
        self.checks.push(no_hold_left(&self.holds_left_behind));
        Ok(())
    }

    /// Sets the holds, and then writes the marks, after which no plan finds them. The caller has looked at the checks.
    pub async fn apply(&mut self, repository: &Repository, admin: &Admin) -> Result {
        let client = connect(admin).await?;
        for id in self.to_hold.drain(..) {
            let request = UpdateMailboxRequest {
                settings: Some(MailboxSettings { litigation_hold: true, ..Default::default() }),
                update_mask: Some(FieldMask { paths: vec!["litigation_hold".to_owned()] }),
                ..UpdateMailboxRequest::default()
            };
            let updated = client.update_mailbox(id, request).await;
            updated
                .map_err(|error| failure(format!("Cannot put mailbox {id} on hold."), &error))?;
        }
        for mark in self.marks.drain(..) {
            let written = repository.write_mark(Mark::Restore(mark)).await;
            written.map_err(cannot_use("record the restore in the repository"))?;
        }
        self.connected = true;
        Ok(())
    }
}

fn finished(dag: DagId) -> Restore {
    let (time, scope) = (Timestamp::now(), Scope::Dag);
    Restore { time, point: 0, dag, jump: 0, scope, trust_until: None, is_finished: true }
}

/// How far the DAG's UIDs are ahead of the saved ones. Until the agent has saved them, another restore from this
/// repository must jump further. Every folder of a restore jumps as far, so the first one of a few mailboxes will do.
async fn measure_jump(
    repository: &Repository,
    mut mailboxes: Vec<&Saved>,
    dag: &RunningDag,
    admin: &Admin,
) -> Result<u32> {
    mailboxes.retain(|mailbox| dag.directory[&mailbox.id].deleted_until_ms == 0);
    mailboxes.sort_by_key(|mailbox| mailbox.size_bytes());
    let states = mailboxes.iter().filter_map(|mailbox| Some((mailbox, mailbox.state?)));
    let (client, mut jump) = (connect(admin).await?, 0);
    for (mailbox, state) in states.take(SAMPLE) {
        let what = format!("read mailbox {}", mailbox.name());
        let folders = match rows_of(repository, state.point, &state.entry, &[table::FOLDER]).await {
            Ok(folders) => folders,
            Err(error) if crate::saved::is_of_mailbox(&error) => continue,
            Err(error) => return Err(cannot_use(what)(error)),
        };
        let inbox = folders.rows().values().next().cloned().unwrap_or_default();
        let saved = FolderRecord::decode(inbox).map_or(0, |folder| folder.uid_next);
        let live = client.inbox(mailbox.id).await;
        let live = live.map_err(|error| failure(format!("Cannot {what}."), &error))?;
        jump = live.uid_next.saturating_sub(saved).max(jump);
    }
    Ok(jump)
}

/// A point that is taken during a restore needs that restore's point, which is in another repository.
fn restore_finished(dag: &RunningDag) -> CheckLine {
    let is_running = dag.status.restoring || dag.status.databases.iter().any(|it| it.holding);
    let limit = "no unfinished restore";
    let value = if is_running { "a restore in progress" } else { limit };
    CheckLine {
        advice: "finish the restore first".to_owned(),
        ..CheckLine::new("restore-finished", value, limit, !is_running)
    }
}

/// A restore keeps the ids of mailboxes, and nothing else gives a DAG the same ones.
fn same_mailboxes(common: &[&Saved], left: &[&Saved]) -> CheckLine {
    let value = format!("{} of the latest point in the DAG", words::mailboxes(common.len() as u64));
    let passed = !common.is_empty() || left.is_empty();
    CheckLine {
        advice: "this DAG was not restored from a backup of the same DAG. Check --nodes and \
                 --backup-settings, or create a new repository for it"
            .to_owned(),
        ..CheckLine::new("same-mailboxes", value, "at least one", passed)
    }
}

fn no_mailbox_left(left: &[&Saved]) -> CheckLine {
    let value = format!("{} only in the repository", words::mailboxes(left.len() as u64));
    CheckLine {
        skippable: true,
        advice: format!(
            "their mail would expire. Restore them with `dagctl mailbox restore ADDRESS \
             --from-backup` and these --backup-settings, or add --skip {NO_MAILBOX_LEFT}"
        ),
        ..CheckLine::new(NO_MAILBOX_LEFT, value, "none", left.is_empty())
    }
}

fn no_hold_left(left: &[Note]) -> CheckLine {
    let value = format!("{} whose hold may lapse", words::mailboxes(left.len() as u64));
    CheckLine {
        skippable: true,
        advice: format!(
            "restore or undelete each one, and put it on hold with `dagctl mailbox set-quota \
             ADDRESS --hold true`. If none needs a hold, add --skip {NO_HOLD_LEFT}"
        ),
        ..CheckLine::new(NO_HOLD_LEFT, value, "none", left.is_empty())
    }
}
