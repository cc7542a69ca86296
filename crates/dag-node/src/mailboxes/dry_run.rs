//! Evaluates commands with the state machines that would apply them, and discards their effects.
//!
//! A plan runs the handler of the real call with a [`DryRun`] in place of the log. It therefore makes every check of
//! the handler and of the state machine, and cannot drift apart from them.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use dag_api::admin::v1::TryCommandsRequest;
use dag_api::{Problem, Reason};
use dag_types::{DatabaseId, LogId, NodeId, Write};
use replication::Overlay;
use storage::state::StateRead;
use tokio::time::Instant;

use crate::cluster::proposals::Answer;
use crate::mailboxes::MailboxNode;
use crate::request::admission::Kind;
use crate::request::status;
use crate::store::machine::machine;

/// The commands of one plan. Each sees the effects of those before it.
#[derive(Default)]
pub struct DryRun {
    databases: Mutex<BTreeMap<DatabaseId, Evaluation>>,
}

/// What a plan has done to one database so far.
#[derive(Default, Clone)]
struct Evaluation {
    commands: Vec<Bytes>,
    /// The number of commands that `writes` covers. The others were evaluated on another node.
    covered: usize,
    writes: Vec<Write>,
}

impl DryRun {
    /// Takes the place of [`MailboxNode::propose`] for a database that is active on this node.
    pub async fn propose(
        &self,
        node: &Arc<MailboxNode>,
        database: DatabaseId,
        command: Bytes,
        deadline: Instant,
    ) -> Result<Answer, Problem> {
        let mut evaluation = self.lock().get(&database).cloned().unwrap_or_default();
        evaluation.commands.push(command);
        let (evaluation, answer) = evaluate(node, database, evaluation, deadline).await?;
        self.lock().insert(database, evaluation);
        Ok(answer)
    }

    /// The same for a database that is active on another node. Returns the command's reply.
    pub(crate) async fn propose_at(
        &self,
        node: &MailboxNode,
        (database, active): (DatabaseId, NodeId),
        command: Bytes,
        deadline: Instant,
    ) -> Result<Bytes, Problem> {
        let mut commands = self.lock().entry(database).or_default().commands.clone();
        commands.push(command.clone());
        let mut request =
            tonic::Request::new(TryCommandsRequest { database_id: database.0, commands });
        request.set_timeout(deadline.saturating_duration_since(Instant::now()));
        let answer = node.admin_client(active)?.try_commands(request).await;
        let answer = answer.map_err(|status| unanswered(active, &status).database(database))?;
        self.lock().entry(database).or_default().commands.push(command);
        Ok(answer.into_inner().reply)
    }

    /// The state of a database that is active on this node, with the effects of the plan so far.
    pub fn view<'a>(&self, database: DatabaseId, below: &'a dyn StateRead) -> Overlay<'a> {
        overlay(below, self.lock().get(&database).map_or(&[], |so_far| &so_far.writes))
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<DatabaseId, Evaluation>> {
        self.databases.lock().expect("no holder of this lock panics")
    }
}

/// Serves `TryCommands`. Returns the reply of the last command.
pub async fn try_commands(
    node: &Arc<MailboxNode>,
    request: TryCommandsRequest,
    deadline: Instant,
) -> Result<Bytes, Problem> {
    let (database, commands) = (DatabaseId(request.database_id), request.commands);
    let last = commands.last().cloned().unwrap_or_default();
    let _permit = node.admit(database, Kind::of_encoded(database, &last), last.len() as u64)?;
    let evaluation = Evaluation { commands, ..Evaluation::default() };
    evaluate(node, database, evaluation, deadline).await.map(|(_, answer)| answer.reply)
}

/// Applies the commands that are not covered yet to a linearizable view.
async fn evaluate(
    node: &Arc<MailboxNode>,
    database: DatabaseId,
    mut evaluation: Evaluation,
    deadline: Instant,
) -> Result<(Evaluation, Answer), Problem> {
    let reading = node.read(database, deadline).await?;
    let (view, token, (_, term)) =
        (reading.view.clone(), reading.token, node.group(database)?.role());
    let apply = move || {
        let machine = machine(database, &Arc::default());
        let (mut state, mut reply) = (overlay(&*view, &evaluation.writes), Bytes::new());
        for (number, command) in (1..).zip(&evaluation.commands).skip(evaluation.covered) {
            let at = LogId { term, index: token.log_index + number };
            let effect = machine.apply(&state, at, command)?;
            effect.writes.into_iter().for_each(|write| state.write(write));
            reply = effect.reply;
        }
        (evaluation.covered, evaluation.writes) = (evaluation.commands.len(), state.into_writes());
        Ok::<_, replication::MachineFault>((evaluation, Answer { reply, token }))
    };
    let applied = node.blocking(apply).await.ok_or_else(status::shutting_down)?;
    reading.still()?;
    applied.map_err(|fault| {
        let text = format!("the change cannot be evaluated: {fault}");
        Problem::new(Reason::Internal, text).database(database)
    })
}

fn overlay<'a>(below: &'a dyn StateRead, writes: &[Write]) -> Overlay<'a> {
    let mut overlay = Overlay::new(below, 1);
    writes.iter().for_each(|write| overlay.write(write.clone()));
    overlay
}

/// A dry run that got no response has no outcome to be in doubt about.
fn unanswered(node: NodeId, status: &tonic::Status) -> Problem {
    Problem::from_status(status).unwrap_or_else(|| {
        let text = format!("node {node} did not respond: {}", status.message());
        Problem::new(Reason::NotActiveCopy, text)
    })
}
