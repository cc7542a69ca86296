//! What a node does while the DAG, or a client, is older than [`DagVersion::SERVING`].
//!
//! Below that version a node replays, votes and replicates, but serves no mail and proposes nothing, until the control
//! leader has raised the version.

use std::sync::Arc;
use std::time::Duration;

use dag_api::{Problem, Reason};
use dag_types::{DagVersion, ReadableVersions};

use super::ClusterNode;
use crate::request::status;

const WARNING_INTERVAL: Duration = Duration::from_secs(10);
const RAISE_COMMAND: &str = "dagctl dag version --raise";

impl ClusterNode {
    /// The versions that this node reports. An older DAG is offered nothing beyond [`DagVersion::SERVING`], because a
    /// leader raises the version only if all nodes report the same newest one.
    pub(crate) fn offered_versions(&self) -> ReadableVersions {
        let is_too_old = self.control().is_some_and(|it| it.dag.version() < DagVersion::SERVING);
        let newest = if is_too_old { DagVersion::SERVING } else { ReadableVersions::OURS.newest };
        ReadableVersions { newest, ..ReadableVersions::OURS }
    }

    /// Fails unless the DAG is known to have a version at which this release serves. Another node may serve anyway.
    pub fn check_serving_version(&self) -> Result<(), Problem> {
        let version = self.control().ok_or_else(status::starting)?.dag.version();
        if version >= DagVersion::SERVING {
            return Ok(());
        }
        let text = format!(
            "the DAG has version {version}, and this node serves mail only from version {}; run \
             `{RAISE_COMMAND}`",
            DagVersion::SERVING
        );
        let problem = Problem::new(Reason::NotActiveCopy, text).check("dag-version");
        Err(problem.next(RAISE_COMMAND).retry_after(status::SOON))
    }

    /// Fails for good if the DAG's version is below the one that a feature needs.
    pub fn check_dag_version(&self, needed: DagVersion, feature: &str) -> Result<(), Problem> {
        let version = self.control().ok_or_else(status::starting)?.dag.version();
        if version >= needed {
            return Ok(());
        }
        let text = format!("{feature} needs DAG version {needed}, and the DAG has {version}");
        Err(Problem::new(Reason::CheckFailed, text).check("dag-version").next(RAISE_COMMAND))
    }
}

/// Rejects the report of a gateway or backup agent that is older than every DAG that serves.
pub fn check_client(program: &str, newest_dag_version: u32) -> Result<(), Problem> {
    if DagVersion::of(newest_dag_version) >= DagVersion::SERVING {
        return Ok(());
    }
    let text = format!(
        "this {program} is older than release 0.4, and does not know all of the DAG's rules and \
         data; install the nodes' release on its machine"
    );
    Err(Problem::new(Reason::CheckFailed, text).check("newer-clients"))
}

/// Logs why a DAG of an older version is not served, until the node is stopped.
pub async fn warn_while_too_old(node: Arc<ClusterNode>) {
    while node.pause(WARNING_INTERVAL).await {
        if node.control().is_some()
            && let Err(problem) = node.check_serving_version()
        {
            tracing::warn!(problem = problem.message, "this node serves no mail");
        }
    }
}
