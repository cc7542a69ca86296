//! The DAG's version is raised. It never goes back: what the newer version says may stand in any log by then.

use dag_types::change::{Change, read};
use dag_types::{DagVersion, LogId, StateView};

use super::operation::check_term;
use super::{Ruling, Verdict};
use crate::control::activation::{SETTINGS, Settings};
use crate::control::command::RaiseVersion;
use crate::control::record::{DAG, DagRecord, DueRetention};
use crate::control::response::{NoDag, Rejection};

pub(super) fn raise<V: StateView>(
    change: &mut Change<'_, V>,
    at: LogId,
    at_ms: u64,
    order: &RaiseVersion,
) -> Ruling<V> {
    check_term("the DAG's version", at, order.term)?;
    let Some(mut dag) = read::<V, DagRecord>(change.before(), DAG, "the DAG's record")? else {
        return Err(Rejection::NoDag(NoDag {}).into());
    };
    if dag.version() >= DagVersion::of(order.version) {
        return Ok(Verdict::was_so());
    }
    if dag.version() < DagVersion::RETENTION_FOR_ALL
        && DagVersion::of(order.version) >= DagVersion::RETENTION_FOR_ALL
    {
        let settings = read::<V, Settings>(change.before(), SETTINGS, "the settings")?;
        let period_ms = settings.map_or(0, |it| it.retention_ms);
        dag.due_retention =
            (period_ms > 0).then_some(DueRetention { created_before_ms: at_ms, period_ms });
    }
    change.put(DAG, &DagRecord { version: order.version, ..dag });
    Ok(Verdict::changed())
}

#[cfg(test)]
mod tests {
    use crate::control::command::RaiseVersion;
    use crate::control::{Order, Settings};
    use crate::scene::{Scene, TERM};

    #[test]
    fn the_version_is_raised_once_and_never_goes_back() {
        let mut scene = Scene::of_version(1, "A1 A2 A3", &["DB1"]);
        let raise = |version, term| Order::RaiseVersion(RaiseVersion { version, term });
        assert_eq!(scene.control.dag.version().0, 1);
        assert_eq!(scene.refused(raise(2, TERM - 1)), "control-term");
        scene.done(raise(2, TERM));
        scene.run(raise(1, TERM));
        scene.run(raise(2, TERM));
        assert_eq!(scene.control.dag.version().0, 2);
    }

    #[test]
    fn older_mailboxes_are_due_the_period_that_the_dag_has_at_the_raise() {
        for (at_raise, due) in [(0, None), (1_000, Some(1_000))] {
            let mut scene = Scene::of_version(4, "A1 A2 A3", &["DB1"]);
            let period =
                |retention_ms| Order::SetSettings(Settings { retention_ms, ..Settings::DEFAULT });
            scene.done(period(at_raise));
            scene.done(Order::RaiseVersion(RaiseVersion { version: 5, term: TERM }));
            scene.done(period(2_000));
            assert_eq!(scene.control.dag.due_retention.map(|it| it.period_ms), due);
        }
    }
}
