//! Rejects a request that is meant for another DAG.

use dag_api::{Problem, Reason};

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
}
