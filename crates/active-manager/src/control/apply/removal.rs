//! A database is removed. That it is empty, and stays so, was seen to in its own log before.

use dag_types::change::Change;
use dag_types::{LogId, StateView};

use super::seed::{copy_object, nothing_runs};
use super::{Ruling, Verdict, read_state};
use crate::control::activation::{CopyPolicy, DATABASE_POLICIES};
use crate::control::command::{Command, RemoveDatabase};
use crate::control::merge::{LossRecord, PAST_LOSSES, PastLoss};
use crate::control::record::{DATABASES, NAMES, number_key, text_key};
use crate::control::response::FailedCheck;

/// What had its name and its place in the control log has neither any more; nodes put its copies into the
/// trash.
pub(super) fn remove<V: StateView>(
    change: &mut Change<'_, V>,
    at: LogId,
    command: &Command,
    order: &RemoveDatabase,
) -> Ruling<V> {
    let state = read_state(change)?;
    let found = state.databases.iter().find(|database| database.database == order.database);
    // A repetition finds it gone.
    let Some(database) = found.filter(|database| database.is_mailbox_database()) else {
        return Ok(Verdict::was_so());
    };
    if database.reforming != 0 {
        let name = database.name.as_str();
        let check = FailedCheck::new("nothing-runs", name, "it is formed anew", "no operation");
        return Err(check.into());
    }
    for copy in &database.replicas {
        nothing_runs(&state, copy_object(database.database, copy.node))?;
        change.delete(CopyPolicy::key(database.database, copy.node));
    }
    if database.spool {
        let loss = LossRecord {
            round: at.index,
            database: database.database,
            after_ms: database.created_at_ms,
            until_ms: command.at_ms,
        };
        let past = PastLoss { loss, is_incomplete: true, is_of_spool: true };
        change.put(number_key(PAST_LOSSES, loss.round), &past);
    }
    change.delete(number_key(DATABASES, database.database));
    change.delete(text_key(NAMES, &database.name.to_ascii_lowercase()));
    change.delete(number_key(DATABASE_POLICIES, database.database));
    Ok(Verdict::changed())
}

#[cfg(test)]
mod tests {
    use crate::control::command::{RemoveDatabase, SeedCopy};
    use crate::control::{CreateDatabase, Order};
    use crate::scene::Scene;

    #[test]
    fn a_removed_database_leaves_its_name_and_no_copy() {
        let mut scene = Scene::new("A1 A2 A3", &["DB1", "DB2"]);
        let database = scene.database("DB1").clone();
        let remove = || Order::RemoveDatabase(RemoveDatabase { database: database.database });
        scene.run(remove());
        scene.run(remove());
        assert!(scene.control.database(database.id()).is_none());
        assert!(scene.control.database_named("db1").is_none());
        assert!(scene.control.next_replica > database.replicas[0].replica);
        scene.run(Order::RemoveDatabase(RemoveDatabase { database: 0 }));
        assert!(scene.control.databases.len() > 2, "the control group and the directory stay");
    }

    #[test]
    fn a_removed_spool_stays_on_record_as_a_possible_loss() {
        let mut scene = Scene::new("A1 A2 A3", &["DB1"]);
        scene.run(Order::CreateDatabase(CreateDatabase {
            request_id: "r".into(),
            name: "spool".into(),
            spool: true,
            ..CreateDatabase::default()
        }));
        let spool = scene.database("spool");
        for database in [scene.database("DB1").database, spool.database] {
            scene.run(Order::RemoveDatabase(RemoveDatabase { database }));
        }
        let [past] = scene.control.past_losses[..] else { panic!("not one loss") };
        assert!(past.is_of_spool && past.loss.after_ms == spool.created_at_ms);
    }

    #[test]
    fn what_is_being_built_is_not_removed_under_it() {
        let mut scene = Scene::new("A1 A2 A3 A4", &["DB1"]);
        let database = scene.database("DB1").clone();
        let node = database.replicas[1].node;
        let seed = SeedCopy {
            request_id: "r".into(),
            database: database.database,
            node,
            ..SeedCopy::default()
        };
        scene.run(Order::SeedCopy(seed));
        scene.refused(Order::RemoveDatabase(RemoveDatabase { database: database.database }));
        assert!(scene.control.database(database.id()).is_some());
    }
}
