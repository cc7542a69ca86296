//! The flag that marks a DAG while it is restored from a backup.

use dag_types::StateView;
use dag_types::change::{Change, read};

use super::{Ruling, Verdict};
use crate::control::command::SetRestoring;
use crate::control::record::{DAG, DagRecord};
use crate::control::response::{NoDag, Rejection};

pub(super) fn set<V: StateView>(change: &mut Change<'_, V>, order: &SetRestoring) -> Ruling<V> {
    let Some(dag) = read::<V, DagRecord>(change.before(), DAG, "the DAG's record")? else {
        return Err(Rejection::NoDag(NoDag {}).into());
    };
    let restoring = order.restoring;
    let directory_complete = restoring && order.directory_complete;
    if (dag.restoring, dag.directory_complete) == (restoring, directory_complete) {
        return Ok(Verdict::was_so());
    }
    change.put(DAG, &DagRecord { restoring, directory_complete, ..dag });
    Ok(Verdict::changed())
}

#[cfg(test)]
mod tests {
    use crate::control::command::SetRestoring;
    use crate::control::{CreateDatabase, Order};
    use crate::scene::Scene;

    #[test]
    fn the_directory_counts_as_complete_only_during_a_restore() {
        let mut scene = Scene::new("A1 A2 A3", &[]);
        for (asked, expected) in [
            ((true, false), (true, false)),
            ((true, true), (true, true)),
            ((true, true), (true, true)),
            ((false, true), (false, false)),
        ] {
            let (restoring, directory_complete) = asked;
            scene.run(Order::SetRestoring(SetRestoring { restoring, directory_complete }));
            let dag = &scene.control.dag;
            assert_eq!((dag.restoring, dag.directory_complete), expected);
        }
    }

    #[test]
    fn a_holding_database_accepts_no_ordinary_mailboxes() {
        let mut scene = Scene::new("A1 A2 A3", &["DB1"]);
        let (request_id, name) = ("r".into(), "holding".into());
        let order = CreateDatabase { request_id, name, holding: true, ..Default::default() };
        scene.run(Order::CreateDatabase(order));
        assert!(scene.database("DB1").accepts_mailboxes());
        let holding = scene.database("holding");
        assert!(holding.is_mailbox_database() && !holding.accepts_mailboxes());
    }
}
