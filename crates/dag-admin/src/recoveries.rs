//! What the plan of a recovery says about the sources that lose less. The nodes rank them.

use active_manager::sources::Source;
use dag_api::admin::v1::{GetStatusResponse, Recovery};

/// One sentence for each source of a database that loses less than the chosen one, or may. `until_ms` is the time up
/// to which the chosen one is complete, if it need not be the best of its kind.
pub fn better(
    status: &GetStatusResponse,
    database: &str,
    chosen: Source,
    until_ms: Option<u64>,
) -> Vec<String> {
    let Some(found) = status.databases.iter().find(|it| it.name.eq_ignore_ascii_case(database))
    else {
        return Vec::new();
    };
    let ranked = &found.recoveries;
    let place = ranked.iter().position(|it| it.source == chosen.name());
    let own = place.map(|at| &ranked[at]);
    if own.is_some_and(|own| own.lossless) {
        return Vec::new();
    }
    let until_ms = until_ms.or(own.map(|own| own.complete_until_ms)).unwrap_or(0);
    let is_better = |(at, it): &(usize, &Recovery)| match it.complete_until_ms.min(until_ms) {
        0 => place.is_none_or(|place| *at < place),
        _ => it.complete_until_ms > until_ms,
    };
    let sentence = |(_, it): (usize, &Recovery)| {
        let run = if it.command.is_empty() { String::new() } else { format!(": `{}`", it.command) };
        format!("To lose less of {}, {}{run}", found.name, it.description)
    };
    ranked.iter().enumerate().filter(is_better).map(sentence).collect()
}

/// The same for the backup.
pub fn better_than_backup(status: &GetStatusResponse, database: &str) -> Vec<String> {
    better(status, database, Source::Backup, None)
}

/// Whether the status still lists a source of a database whose loss only its plan can tell.
pub fn is_unmeasured(status: &GetStatusResponse, database: &str) -> bool {
    let found = status.databases.iter().filter(|it| it.name.eq_ignore_ascii_case(database));
    found.flat_map(|it| &it.recoveries).any(|it| it.unmeasured)
}

/// The sentences of [`better`] as lines to append to a plan.
pub fn lines(better: &[String]) -> String {
    better.iter().map(|it| format!("\n{it}")).collect()
}

#[cfg(test)]
mod tests {
    use dag_api::admin::v1::Database;

    use super::*;

    #[test]
    fn a_plan_names_exactly_the_sources_that_rank_above_its_own() {
        let ranked = [("nodes", 0), ("backup", 900), ("salvage", 0), ("snapshot", 500)];
        let recoveries = ranked.map(|(source, complete_until_ms)| Recovery {
            source: source.into(),
            description: source.into(),
            complete_until_ms,
            ..Recovery::default()
        });
        let database =
            Database { name: "DB1".into(), recoveries: recoveries.into(), ..Database::default() };
        let status = GetStatusResponse { databases: vec![database], ..Default::default() };
        let named = |chosen, until_ms| {
            better(&status, "db1", chosen, until_ms).join(" ").replace("To lose less of DB1, ", "")
        };
        assert_eq!(named(Source::Backup, None), "nodes");
        assert_eq!(named(Source::Snapshot, Some(500)), "nodes backup salvage");
        assert_eq!(named(Source::Snapshot, Some(100)), "nodes backup salvage snapshot");
    }
}
