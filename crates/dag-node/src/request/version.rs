//! Refusing a request because it is for another DAG, or because the DAG's version is too old.
//!
//! The latter refusal is final, so clients do not try another node. A node that is empty, starting or cut off may know an
//! older version than the DAG has, or none at all, and must send the client elsewhere instead.

use active_manager::eligibility;
use dag_api::{Problem, Reason};
use dag_types::DagVersion;

use super::status;
use crate::node::Node;

impl Node {
    /// Fails unless this node belongs to the DAG with this id.
    pub fn check_own_dag(&self, named: &[u8]) -> Result<(), Problem> {
        let own = self.member()?.formation.dag();
        if *named == own.0 {
            return Ok(());
        }
        Err(Problem::new(Reason::WrongDag, format!("this node belongs to the DAG {own}")))
    }

    /// Fails unless the DAG is known to have at least this version.
    pub fn check_dag_version(&self, needed: DagVersion) -> Result<(), Problem> {
        let opening = self.member()?.gate.opening();
        let control = self.control();
        let found = control.as_ref().map_or(DagVersion::FIRST, |state| state.dag.version());
        if found >= needed {
            return Ok(());
        }
        if opening.is_some_and(|it| eligibility::knows_opening(control.as_deref(), self.id(), it)) {
            return Err(status::older_nodes(found, needed));
        }
        let text = "this node does not know the DAG's current version yet; use another node";
        Err(Problem::new(Reason::NotActiveCopy, text).retry_after(status::SOON))
    }
}
