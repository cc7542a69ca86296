//! Comparing the content of all copies at one entry of the log.
//!
//! The active copy writes a mark; every copy notes the digest of its own content where it applies
//! the mark. So copies are compared at the same position, while clients go on.

use std::time::Duration;

use dag_api::admin::v1 as api;
use dag_api::{Problem, Reason};
use dag_types::{DatabaseId, LogId, NodeId};
use replication::{Group, KEEP_STATE};
use tokio::time::Instant;

use crate::copies::CopyNode;
use crate::request::status;

const WAIT: Duration = Duration::from_secs(10);
const WAIT_MAX: Duration = Duration::from_secs(120);
const LOOK: Duration = Duration::from_millis(50);
const PATIENCE: Duration = Duration::from_secs(1);

impl CopyNode {
    /// Compares all copies of a database that is active here.
    pub async fn verify(
        &self,
        request: api::VerifyDatabaseRequest,
        deadline: Instant,
    ) -> Result<api::VerifyDatabaseResponse, Problem> {
        let control = self.control();
        let name = &request.database_name;
        let Some(record) = control.as_ref().and_then(|state| state.database_named(name)).cloned()
        else {
            return Err(self.without_name(name, deadline).await);
        };
        let database = record.id();
        if database == DatabaseId::CONTROL {
            let text = "the control group cannot be verified with a digest mark";
            return Err(Problem::new(Reason::InvalidRequest, text).check("database_name"));
        }
        let wait = match request.wait_ms {
            0 => WAIT,
            millis => Duration::from_millis(millis.into()).min(WAIT_MAX),
        };
        let end = Instant::now() + wait;
        let group = self.group(database)?;
        let number = self.random() as u64;
        let number = if request.deep { number | KEEP_STATE } else { number & !1 };
        let marked = group.mark_digest(number, end).await;
        let marked = marked.map_err(|error| {
            let mut problem = status::propose(&error, database, self.hint(database));
            problem.facts.active_endpoint = self.admin_endpoint(problem.facts.active_node);
            problem
        })?;
        let index = marked.at.index;
        let meant = |node: &NodeId| request.nodes.is_empty() || request.nodes.contains(&node.0);
        let nodes = record.replicas.iter().map(|replica| replica.node()).filter(meant);
        let asking = nodes
            .map(|node| self.digest_on(node, (database, index), end, request.skip_unreachable));
        let copies: Vec<api::CopyDigest> = futures::future::join_all(asking).await;
        let equal = copies.iter().all(|copy| {
            copy.state() == api::DigestState::Known && copy.digest[..] == marked.digest
        });
        Ok(api::VerifyDatabaseResponse {
            database_id: database.0,
            mark_index: index,
            copies,
            equal,
            token: Some(self.token(&group, index).into()),
        })
    }

    /// What each copy of a database that is active here holds at a new mark, the active one first; none
    /// where it is not active any more.
    pub async fn digests(&self, database: DatabaseId) -> Option<Vec<api::CopyDigest>> {
        let request = api::VerifyDatabaseRequest {
            database_name: self.database(database)?.name,
            wait_ms: WAIT_MAX.as_millis() as u32,
            ..api::VerifyDatabaseRequest::default()
        };
        let mut copies = self.verify(request, Instant::now() + WAIT_MAX).await.ok()?.copies;
        copies.sort_by_key(|copy| copy.node_id != self.id().0);
        Some(copies)
    }

    /// Operators go to the listener for operators.
    fn admin_endpoint(&self, node: Option<NodeId>) -> Option<String> {
        self.endpoint(node?, DatabaseId::CONTROL)
    }

    /// Asks a node until its copy has reached the mark, or time is over.
    async fn digest_on(
        &self,
        node: NodeId,
        (database, mark_index): (DatabaseId, u64),
        end: Instant,
        skip_unreachable: bool,
    ) -> api::CopyDigest {
        let request = api::GetCopyDigestRequest { database_id: database.0, mark_index };
        loop {
            let answer = if node == self.id() {
                self.copy_digest(&request).ok().and_then(|answer| answer.digest)
            } else {
                self.ask_digest(node, request).await
            };
            let is_lost = answer.is_none()
                && node != self.id()
                && !self.is_starting()
                && self.reports.of(node).is_none_or(|report| !report.is_fresh());
            let digest = answer.unwrap_or_else(|| api::CopyDigest {
                node_id: node.0,
                state: api::DigestState::Unreachable.into(),
                message: format!("node {node} does not respond"),
                ..api::CopyDigest::default()
            });
            let passing = [api::DigestState::Pending, api::DigestState::Unreachable];
            let is_final = !passing.contains(&digest.state()) || (is_lost && skip_unreachable);
            if is_final || Instant::now() + LOOK >= end {
                return digest;
            }
            tokio::time::sleep(LOOK).await;
        }
    }

    async fn ask_digest(
        &self,
        node: NodeId,
        request: api::GetCopyDigestRequest,
    ) -> Option<api::CopyDigest> {
        let mut client = self.admin_client(node).ok()?;
        let asking = tokio::time::timeout(PATIENCE, client.get_copy_digest(request));
        match asking.await.ok()? {
            Ok(response) => response.into_inner().digest,
            // The node responds, so its copy may still be opened in time.
            Err(refusal) => Problem::from_status(&refusal).map(|problem| api::CopyDigest {
                node_id: node.0,
                state: api::DigestState::Unreachable.into(),
                message: format!("its copy is not running: {}", problem.reason),
                ..api::CopyDigest::default()
            }),
        }
    }

    /// What this node's copy held at a mark.
    pub fn copy_digest(
        &self,
        request: &api::GetCopyDigestRequest,
    ) -> Result<api::GetCopyDigestResponse, Problem> {
        let database = DatabaseId(request.database_id);
        let failed = self.failed.of(database);
        let mut digest = api::CopyDigest {
            node_id: self.id().0,
            lineage: Some(self.lineage().into()),
            ..api::CopyDigest::default()
        };
        if let Some(reason) = failed {
            digest.state = api::DigestState::Failed.into();
            digest.message = reason;
        } else {
            let group = self.group(database)?;
            self.note_digest(&group, request.mark_index, &mut digest)?;
        }
        Ok(api::GetCopyDigestResponse { digest: Some(digest) })
    }

    fn note_digest(
        &self,
        group: &Group,
        mark_index: u64,
        digest: &mut api::CopyDigest,
    ) -> Result<(), Problem> {
        let database = group.spec().database;
        digest.replica_id = group.replica().0;
        let applied = group.status().applied.map_or(0, |at: LogId| at.index);
        digest.applied_index = applied;
        let marks = group.digest_marks().map_err(|fault| {
            Problem::new(Reason::RecordCorrupt, fault.to_string()).database(database)
        })?;
        let mark = marks.iter().find(|mark| mark.at.index == mark_index);
        digest.state = match mark {
            Some(_) => api::DigestState::Known,
            None if applied < mark_index => api::DigestState::Pending,
            None => api::DigestState::Forgotten,
        }
        .into();
        if let Some(mark) = mark {
            digest.digest = mark.digest.to_vec().into();
            let copy = self.store.copy(database);
            let chain = copy.and_then(|copy| copy.log().chain_at(mark_index));
            digest.chain = chain.map(|chain| chain.0.to_vec().into()).unwrap_or_default();
        }
        Ok(())
    }
}
