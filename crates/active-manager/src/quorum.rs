//! Whether the control group can have a leader, for plans that are made without one.

use alloc::format;
use alloc::vec::Vec;

use dag_types::{DatabaseId, NodeId};

use crate::check::Check;
use crate::control::{ControlState, NodeRecord, voters};
use crate::reform::names;
use crate::report::Reports;

/// The failed check `control-majority` if at most half of the control voters are reachable. Its advice is the command
/// that recovers without them.
pub fn lost_majority(state: &ControlState, reports: &Reports) -> Option<Check> {
    let voters = voters(state.database(DatabaseId::CONTROL)?);
    let live = voters.iter().filter(|node| reports.reaches(**node)).count();
    if 2 * live > voters.len() {
        return None;
    }
    let nodes = state.nodes.iter().map(NodeRecord::id);
    let silent: Vec<NodeId> = nodes.filter(|node| !reports.reaches(*node)).collect();
    let silent = names(state, &silent);
    let command = crate::recovery::command(state, reports);
    let then = command.map(|it| format!("; if they are lost, run `{it}`")).unwrap_or_default();
    let value = format!("{live} of {} control voters reachable", voters.len());
    let check = Check::new("control-majority", false, value, format!("{}", voters.len() / 2 + 1));
    Some(check.advice(format!("restore {silent}{then}")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scene::Scene;

    #[test]
    fn a_lost_majority_names_the_command_that_recovers_without_it() {
        let advice = |lost: &[u64]| {
            let mut scene = Scene::new("A1 A2 B3 B4 C5w", &["DB1"]);
            lost.iter().for_each(|node| scene.lose(*node));
            lost_majority(&scene.control, &scene.reports).map(|check| check.advice)
        };
        assert_eq!(advice(&[1, 2]), None);
        assert!(advice(&[1, 2, 5]).unwrap().contains("`dagctl recover --lost A,n5 --plan`"));
        assert!(advice(&[2, 3, 5]).unwrap().contains("`dagctl recover --lost "));
    }
}
