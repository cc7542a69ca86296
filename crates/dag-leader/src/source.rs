//! Has the source of a reform, a restore or a salvage read on its node; see [`dag_node::copies::examination`].

use std::time::Duration;

use active_manager::check::Check;
use active_manager::control::DatabaseRecord;
use dag_api::admin::v1 as api;
use dag_api::admin::v1::examine_source_response::Result as Finding;
use dag_api::{Problem, Reason};
use dag_types::NodeId;

use super::Leader;
use super::operation::StepError;
use super::orders::{from_peer, timed};

const CHECK: &str = "source-verified";
/// The check of a step that is only waiting for the source to be read.
pub(super) const BEING_READ: &str = "source-being-read";
const PATIENCE: Duration = Duration::from_secs(3);

/// What is known about a source.
pub(super) enum Examined {
    /// So many bytes have been read.
    Pending(u64),
    Usable(api::SourceReport),
    Unusable(String),
    /// Its node did not say.
    Unanswered(String),
}

impl Examined {
    /// `advice` is for a source that cannot be used.
    pub(super) fn check(&self, advice: &str) -> Check {
        let again = "run the command again";
        let (passed, value, advice) = match self {
            Self::Usable(_) => (true, "it is readable".into(), ""),
            Self::Pending(bytes) => {
                (false, format!("it is being read ({} MiB so far)", bytes >> 20), again)
            }
            Self::Unanswered(why) => (false, why.clone(), again),
            Self::Unusable(why) => (false, why.clone(), advice),
        };
        Check::new(CHECK, passed, value, "a readable source").advice(advice)
    }

    /// The failed check while the failed copies of a database are being read, or the result is not `reported` yet.
    pub(super) fn unfinished(&self, database: &DatabaseRecord, reported: bool) -> Option<Check> {
        let progress = match self {
            Self::Pending(bytes) => format!("{} MiB so far", bytes >> 20),
            Self::Unanswered(why) => why.clone(),
            Self::Usable(_) if !reported => "the result is on its way".into(),
            Self::Usable(_) | Self::Unusable(_) => return None,
        };
        let value = format!("the failed copies of {} are being read: {progress}", database.name);
        Some(Check::new(BEING_READ, false, value, "their result").advice("run the command again"))
    }

    /// Lets a step go on only with a source that is usable.
    pub(super) fn require(&self, advice: &str) -> Result<(), StepError> {
        let (check, why) = match self {
            Self::Usable(_) => return Ok(()),
            Self::Pending(_) => (BEING_READ, "the source is being read"),
            // It may answer in a moment.
            Self::Unanswered(why) => ("survivor", why.as_str()),
            Self::Unusable(why) => (CHECK, why.as_str()),
        };
        let text = format!("{CHECK}: {why}; nothing was given up; {advice}");
        Err(StepError::Failed(Problem::new(Reason::CheckFailed, text).check(check)))
    }

    /// Adds what was found to a plan.
    pub(super) fn show(self, response: &mut api::ReformDatabaseResponse) {
        match self {
            Self::Pending(bytes) => response.examined_bytes = Some(bytes),
            Self::Usable(report) => response.source = Some(report),
            Self::Unusable(_) | Self::Unanswered(_) => {}
        }
    }
}

/// Whether the database needs a source at all. A plan for one that serves reads nothing.
pub(super) fn is_needed(checks: &[Check]) -> bool {
    let decisive =
        ["not-mounted", "majority-lost", "no-copy-left", "snapshot-node", "newer-program"];
    checks.iter().all(|check| check.passed || !decisive.contains(&check.name))
}

impl Leader {
    pub(super) async fn examine(
        &self,
        node: NodeId,
        request: api::ExamineSourceRequest,
    ) -> Examined {
        let asking = async {
            if node == self.node.id() {
                return Ok(self.node.examine_source(request).await);
            }
            let request = timed(request, PATIENCE);
            from_peer(node, self.node.admin_client(node)?.examine_source(request).await)
        };
        match asking.await.map(|answer| (answer.result, answer.examined_bytes)) {
            Ok((None, bytes)) => Examined::Pending(bytes),
            Ok((Some(Finding::Report(report)), _)) => Examined::Usable(report),
            Ok((Some(Finding::Failure(why)), _)) => Examined::Unusable(why),
            Err(problem) => Examined::Unanswered(problem.message),
        }
    }
}
