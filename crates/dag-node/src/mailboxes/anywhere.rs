//! Commands for databases that may be active on another node.

use std::sync::Arc;
use std::time::Duration;

use active_manager::both_sites;
use active_manager::check::refusal;
use active_manager::control::Rejection;
use bytes::Bytes;
use dag_api::admin::v1::ProposeCommandRequest;
use dag_api::{Problem, Reason, Retry};
use dag_types::{DatabaseId, MailboxId};
use mailbox::command::{CreateMailbox, StageChunk};
use mailbox::records::MailboxSettings;
use mailbox::{Operation, Outcome, Response};
use prost::Message as _;
use replication::Needs;
use tokio::time::Instant;

use crate::cluster::proposals;
use crate::cluster::reports::STALE;
use crate::mailboxes::MailboxNode;
use crate::mailboxes::dry_run::DryRun;
use crate::request::admission::Kind;
use crate::request::lanes::{LARGE_BYTES, TRANSFER_TIME};
use crate::request::named::check_mailbox_database;
use crate::request::{deadline, status};

/// Between two questions to nodes that do not know who is active.
const PAUSE: Duration = Duration::from_millis(50);
/// How long one node may work on a command.
const ATTEMPT: Duration = Duration::from_secs(5);

/// Proposes commands wherever their databases are active.
#[derive(Clone)]
pub struct Anywhere {
    node: Arc<MailboxNode>,
    /// Set for a plan, whose commands go here instead of into a log.
    dry_run: Option<Arc<DryRun>>,
    /// See [`Needs::two_sites`].
    two_sites: bool,
}

/// What a command answered, and its entry.
struct Answer {
    reply: Bytes,
    log_index: u64,
}

impl Anywhere {
    /// For commands of this node.
    pub fn new(node: &Arc<MailboxNode>) -> Self {
        Self { node: node.clone(), dry_run: None, two_sites: false }
    }

    /// For the commands of a new plan, which are evaluated and never proposed.
    pub fn with_dry_run(&self) -> Self {
        Self { dry_run: Some(Arc::default()), ..self.clone() }
    }

    /// For a change that a merge could not bring together: it is rejected while the sites are apart, and its commands
    /// are acknowledged only from both.
    pub fn in_both_sites(&self, subject: &str) -> Result<Self, Problem> {
        let (state, reports) = (self.node.control_state()?, self.node.cluster_reports(STALE));
        match refusal(&[both_sites::are_together(&state, &reports)], subject) {
            Some(check) => Err(status::control(&Rejection::Check(check))),
            None => Ok(self.awaiting_both_sites()),
        }
    }

    pub(super) fn awaiting_both_sites(&self) -> Self {
        Self { two_sites: !dag_types::Mutant::ChangesWhileApart.planted(), ..self.clone() }
    }

    pub(super) fn node(&self) -> &Arc<MailboxNode> {
        &self.node
    }

    /// Where the commands go if this is a plan.
    pub fn dry_run(&self) -> Option<&DryRun> {
        self.dry_run.as_deref()
    }

    /// Changes a mailbox database. Gives the entry's index too. A refusal is an outcome like others.
    pub async fn mailbox(
        &self,
        database: DatabaseId,
        operation: Operation,
        deadline: Instant,
    ) -> Result<(Outcome, u64), Problem> {
        check_mailbox_database(database)?;
        // All attempts are one request.
        let request_id = self.node.new_id();
        let command = self.node.mailbox_command(database, &request_id, operation).await;
        self.repeat(database, &self.node.by_current_rules(command), deadline).await
    }

    /// The same for a complete command, which may have been proposed before.
    pub(super) async fn repeat(
        &self,
        database: DatabaseId,
        command: &mailbox::Command,
        deadline: Instant,
    ) -> Result<(Outcome, u64), Problem> {
        let answer = self.propose(database, command.encode_to_bytes(), deadline).await?;
        let response = Response::decode_from(answer.reply).ok();
        let outcome = response.and_then(|response| response.outcome);
        let outcome = outcome.ok_or_else(|| unreadable(database))?;
        Ok((outcome, answer.log_index))
    }

    /// The same, but a rejection is an error.
    pub async fn change(
        &self,
        database: DatabaseId,
        operation: Operation,
        deadline: Instant,
    ) -> Result<(Outcome, u64), Problem> {
        match self.mailbox(database, operation, deadline).await? {
            (Outcome::Rejected(rejection), _) => Err(status::mailbox(&rejection, database)),
            changed => Ok(changed),
        }
    }

    /// Stores the chunks of one body again on every copy, in the place of the rows that the database has.
    pub async fn put_body_back(
        &self,
        database: DatabaseId,
        chunks: &[StageChunk],
    ) -> Result<(), Problem> {
        for chunk in chunks {
            let chunk = StageChunk { replaces: true, ..chunk.clone() };
            let deadline = Instant::now() + ATTEMPT + 2 * TRANSFER_TIME;
            self.change(database, chunk.into(), deadline).await?;
        }
        Ok(())
    }

    /// Changes the directory. A refusal is a problem.
    pub async fn directory(
        &self,
        order: directory::Order,
        deadline: Instant,
    ) -> Result<directory::Outcome, Problem> {
        self.ask_directory(order, deadline).await?.map_err(|reason| status::directory(&reason))
    }

    /// The same, where a refusal is an answer.
    pub async fn ask_directory(
        &self,
        order: directory::Order,
        deadline: Instant,
    ) -> Result<Result<directory::Outcome, directory::Rejection>, Problem> {
        let database = DatabaseId::DIRECTORY;
        let command = self.node.directory_command(order);
        let answer = self.propose(database, command.encode_to_vec().into(), deadline).await?;
        let response = directory::Response::decode(answer.reply).ok();
        let answer = response.and_then(|response| match response.outcome? {
            directory::Outcome::Rejected(rejected) => rejected.reason.map(Err),
            outcome => Some(Ok(outcome)),
        });
        answer.ok_or_else(|| unreadable(database))
    }

    /// The command that replaces a lost mailbox with an empty one. It has the DAG's defaults, as a new mailbox does.
    pub fn recreation(
        &self,
        id: MailboxId,
        addresses: Vec<String>,
        is_held: bool,
    ) -> CreateMailbox {
        let defaults =
            self.node.control().map(|it| (it.settings.retention_ms, it.settings.quota_bytes));
        let (retention_ms, quota_bytes) = defaults.unwrap_or_default();
        let settings = MailboxSettings {
            retention_ms,
            quota_bytes,
            litigation_hold: is_held,
            ..Default::default()
        };
        let settings = Some(settings).filter(|it| *it != MailboxSettings::default());
        // Clients still know the EMAILIDs and mod-sequences of the lost one.
        let jump = self.node.random() as u32 | 1;
        CreateMailbox { settings, jump, ..CreateMailbox::new(id, addresses) }
    }

    /// Waits until this node's copy of the directory has all that was acknowledged before.
    pub async fn level_directory(&self, deadline: Instant) -> Result<(), Problem> {
        let database = DatabaseId::DIRECTORY;
        // There is no such mailbox: nothing changes, and the entry is the youngest.
        let order = directory::Order::Forget(directory::Forget::default());
        let command = self.node.directory_command(order);
        let marked = self.propose(database, command.encode_to_vec().into(), deadline).await?;
        let group = self.node.group(database)?;
        while group.status().applied.is_none_or(|at| at.index < marked.log_index) {
            if Instant::now() + PAUSE >= deadline {
                let text = "this node's copy of the directory is behind; try again in a moment";
                return Err(Problem::new(Reason::DeadlineExceeded, text).database(database));
            }
            tokio::time::sleep(PAUSE / 5).await;
        }
        Ok(())
    }

    /// Every command given here may be carried out twice, so one whose outcome is unknown is repeated.
    async fn propose(
        &self,
        database: DatabaseId,
        command: Bytes,
        deadline: Instant,
    ) -> Result<Answer, Problem> {
        self.node.check_serving_version()?;
        loop {
            match self.attempt(database, command.clone(), deadline).await {
                Ok(answer) => return Ok(answer),
                Err(problem) => {
                    let again = matches!(
                        problem.reason.retry(),
                        Retry::Elsewhere | Retry::Later | Retry::SameId
                    );
                    // Only an operator can make room, so the caller has to learn of it.
                    let is_full = problem.reason == Reason::DiskLow;
                    if !again || is_full || Instant::now() + PAUSE >= deadline {
                        return Err(problem);
                    }
                }
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    async fn attempt(
        &self,
        database: DatabaseId,
        command: Bytes,
        deadline: Instant,
    ) -> Result<Answer, Problem> {
        let (node, by) = (&self.node, deadline.min(Instant::now() + ATTEMPT));
        let active = node.active_node(database).filter(|active| *active != node.id());
        let Some(active) = active else {
            let kind = Kind::of_encoded(database, &command);
            let _permit = node.admit(database, kind, command.len() as u64)?;
            let answer = match self.dry_run() {
                Some(dry_run) => dry_run.propose(node, database, command, by).await?,
                None => node.propose_bulk(database, command, self.two_sites, by).await?,
            };
            return Ok(Answer { reply: answer.reply, log_index: answer.token.log_index });
        };
        if let Some(dry_run) = self.dry_run() {
            let reply = dry_run.propose_at(node, (database, active), command, by).await?;
            return Ok(Answer { reply, log_index: 0 });
        }
        let by = if command.len() > LARGE_BYTES { by + 2 * TRANSFER_TIME } else { by };
        let request =
            ProposeCommandRequest { database_id: database.0, command, two_sites: self.two_sites };
        let mut request = tonic::Request::new(request);
        request.set_timeout(by.saturating_duration_since(Instant::now()));
        match node.admin_client(active)?.propose_command(request).await {
            Ok(answer) => {
                let answer = answer.into_inner();
                Ok(Answer { reply: answer.reply, log_index: answer.log_index })
            }
            Err(status) => Err(Problem::from_status(&status).unwrap_or_else(|| {
                let text = format!("node {active} did not respond: {}", status.message());
                Problem::new(Reason::OutcomeUnknown, text).database(database)
            })),
        }
    }
}

fn unreadable(database: DatabaseId) -> Problem {
    let text = "the request was executed, but its response cannot be read";
    Problem::new(Reason::Internal, text).database(database)
}

impl MailboxNode {
    /// Proposes a command of the DAG's own work, such as a mailbox move. A large one gets the time of a transfer
    /// instead of the deadline, because a retry would only send it again.
    pub async fn propose_bulk(
        &self,
        database: DatabaseId,
        command: Bytes,
        two_sites: bool,
        deadline: Instant,
    ) -> Result<proposals::Answer, Problem> {
        let mut needs = Needs { two_sites, two_disks: false };
        if database != DatabaseId::DIRECTORY
            && let Ok(decoded) = mailbox::Command::decode_from(command.clone())
        {
            self.check_holds_for(database, decoded.operation.as_ref())?;
            needs.two_disks = decoded.adds_mail();
        }
        let bytes = command.len();
        let command = replication::Command::from(command).needing(needs);
        let Some(group) = self.group(database).ok().filter(|_| bytes > LARGE_BYTES) else {
            return self.propose(database, "", command, deadline).await;
        };
        deadline::check(deadline)?;
        let passage = self.lanes.enter(&group, bytes).await?;
        let end = Instant::now() + TRANSFER_TIME;
        self.propose_through(Some(passage), database, "", command, end).await
    }
}
