//! Finds the DAG's settings and grants that only a lost branch of the control log has changed.
//!
//! The two branches keep no common state, so a difference alone does not tell which of them has made it. The audit
//! does: a setting counts if a row that only the old copy has names it.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use dag_types::change::Fault;
use dag_types::{Roles, StateView};

use super::access::{self, AccessChange, GrantRecord};
use super::activation::{Hook, Settings};
use super::audit::SET_SETTINGS;
use super::record::AuditRow;
use super::state::{ControlState, audit};

/// More than the audit keeps.
const ROWS_MAX: usize = 100_000;

/// A setting as the lost branch has it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LostSetting {
    /// One that `dagctl dag set` changes.
    Value {
        /// Its option there, without the dashes.
        option: &'static str,
        /// A time is in milliseconds, and a truth value is 0 or 1.
        value: u64,
    },
    /// A hook that it has added or changed, or with a timeout of 0 one that it has removed.
    Hook(Hook),
    /// Roles that it has granted to a name.
    Grant(String, Roles),
    /// Roles that it has revoked from a name.
    Revocation(String, Roles),
    /// A name that it has blocked, or with false one that it has unblocked.
    Block(String, bool),
}

/// What only the lost branch has changed.
#[derive(Debug, Default)]
pub struct LostChanges {
    pub settings: Vec<LostSetting>,
    /// The revocations and blocks among them that a merge applies, with one record for each name.
    pub withdrawn: Vec<GrantRecord>,
}

/// Compares an old copy of the control group with the current one.
pub fn find<V: StateView>(old: &V, current: &V) -> Result<LostChanges, Fault<V::Error>> {
    let (Some(lost), Some(now)) = (ControlState::read(old)?, ControlState::read(current)?) else {
        return Ok(LostChanges::default());
    };
    let (mut rows, known) = (audit(old, 0, ROWS_MAX)?, audit(current, 0, ROWS_MAX)?);
    let decided = names_decided_since(&rows, &known);
    let is_wanted = |row: &AuditRow| row.action == SET_SETTINGS || access::before(row).is_some();
    rows.retain(|row| row.accepted && is_wanted(row) && !known.contains(row));
    let mut found = differences(&lost.settings, &now.settings, &rows);
    found.extend(access_changes(&access::grants(old)?, &access::grants(current)?, &rows));
    let withdrawn = decided.map(|decided| withdrawn(&found, &decided)).unwrap_or_default();
    Ok(LostChanges { settings: found, withdrawn })
}

/// The names that the serving branch has granted a role or unblocked since the branches parted, or that an earlier merge
/// has spared. None if the audit no longer reaches back so far.
fn names_decided_since(old: &[AuditRow], current: &[AuditRow]) -> Option<BTreeSet<String>> {
    let common = old.iter().rev().find_map(|row| current.iter().rposition(|it| it == row))?;
    let widening = [AccessChange::Grant.verb(), AccessChange::Unblock.verb()];
    let is_decision = |row: &&AuditRow| !row.accepted || widening.contains(&&*row.action);
    Some(
        current[common + 1..]
            .iter()
            .filter(is_decision)
            .filter_map(access::before)
            .map(|it| it.name)
            .collect(),
    )
}

fn withdrawn(settings: &[LostSetting], decided: &BTreeSet<String>) -> Vec<GrantRecord> {
    let mut names = BTreeMap::<&String, (u32, bool)>::new();
    for setting in settings {
        match setting {
            LostSetting::Revocation(name, roles) => names.entry(name).or_default().0 = roles.0,
            LostSetting::Block(name, true) => names.entry(name).or_default().1 = true,
            _ => {}
        }
    }
    names.retain(|name, _| !decided.contains(*name));
    let record =
        |(name, (roles, blocked)): (&String, _)| GrantRecord { name: name.clone(), roles, blocked };
    names.into_iter().take(access::ENTRIES_MAX).map(record).collect()
}

/// The value that an option of `dagctl dag set` has.
pub fn value_of(settings: &Settings, option: &str) -> Option<u64> {
    values(settings).into_iter().find(|it| it.1 == option).map(|it| it.2)
}

/// The first row of each name tells what it had when the branches parted.
fn access_changes(
    lost: &[GrantRecord],
    now: &[GrantRecord],
    rows: &[AuditRow],
) -> Vec<LostSetting> {
    let (mut found, mut seen) = (Vec::new(), BTreeSet::new());
    for common in rows.iter().filter_map(access::before).filter(|it| seen.insert(it.name.clone())) {
        let [lost, now] = [lost, now]
            .map(|all| all.iter().find(|it| it.name == common.name).cloned().unwrap_or_default());
        let granted = Roles(lost.roles & !common.roles & !now.roles);
        let revoked = Roles(!lost.roles & common.roles & now.roles);
        let is_block_lost = lost.blocked != common.blocked && lost.blocked != now.blocked;
        let name = || common.name.clone();
        found.extend((!granted.is_empty()).then(|| LostSetting::Grant(name(), granted)));
        found.extend((!revoked.is_empty()).then(|| LostSetting::Revocation(name(), revoked)));
        found.extend(is_block_lost.then(|| LostSetting::Block(name(), lost.blocked)));
    }
    found
}

fn differences(lost: &Settings, now: &Settings, rows: &[AuditRow]) -> Vec<LostSetting> {
    let was_changed =
        |field: &str| rows.iter().any(|row| row.change.contains(&format!("{field}: ")));
    let pairs = values(lost).into_iter().zip(values(now));
    let changed = pairs.filter(|(lost, now)| lost != now && was_changed(lost.0));
    let mut found: Vec<_> =
        changed.map(|((_, option, value), _)| LostSetting::Value { option, value }).collect();
    if was_changed("hooks") {
        let is_kept = |it: &Hook| {
            lost.hooks.iter().any(|own| (&own.event, &own.program) == (&it.event, &it.program))
        };
        let added = lost.hooks.iter().filter(|hook| !now.hooks.contains(hook)).cloned();
        let removed = now.hooks.iter().filter(|hook| !is_kept(hook));
        found.extend(
            added
                .chain(removed.map(|it| Hook { timeout_ms: 0, ..it.clone() }))
                .map(LostSetting::Hook),
        );
    }
    found
}

/// Each setting with its name in the audit, its option and its value.
fn values(settings: &Settings) -> [(&'static str, &'static str, u64); 14] {
    let &Settings {
        move_block_ms,
        nag_after_ms,
        copy_queue_max,
        replay_queue_max,
        auto_balance,
        site_failover_ms,
        retention_ms,
        quota_bytes,
        expunge_junk_ms,
        expunge_trash_ms,
        asynchronous,
        hooks: _,
        snapshot_every_ms: _,
        snapshots_kept: _,
        rehearsal_check_ms: _,
    } = settings;
    [
        ("move_block_ms", "move-block", move_block_ms),
        ("nag_after_ms", "nag-after", nag_after_ms),
        ("copy_queue_max", "copy-queue-max", copy_queue_max),
        ("replay_queue_max", "replay-queue-max", replay_queue_max),
        ("auto_balance", "auto-balance", auto_balance.into()),
        ("snapshot_every_ms", "snapshot-every", settings.snapshot_every()),
        ("snapshots_kept", "snapshots-kept", settings.snapshot_keep().into()),
        ("site_failover_ms", "site-failover", site_failover_ms),
        ("retention_ms", "retention", retention_ms),
        ("rehearsal_check_ms", "rehearsal-check", settings.rehearsal_check()),
        ("expunge_junk_ms", "expunge-junk", expunge_junk_ms),
        ("expunge_trash_ms", "expunge-trash", expunge_trash_ms),
        ("quota_bytes", "quota", quota_bytes),
        ("asynchronous", "asynchronous", asynchronous.into()),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::describe::{self, Differences};

    #[test]
    fn only_what_the_lost_branch_has_changed_is_listed() {
        let hook = Hook { event: "gate-closed".into(), program: "pager".into(), timeout_ms: 9 };
        let common =
            Settings { expunge_trash_ms: 30, hooks: [hook.clone()].into(), ..Settings::DEFAULT };
        let lost = Settings { expunge_trash_ms: 0, hooks: Vec::new(), ..common.clone() };
        let now = Settings { copy_queue_max: 99, ..common.clone() };
        let mut change = Differences::default();
        describe::settings(&mut change, &common, &lost);
        let rows = [AuditRow { change: change.line(), ..AuditRow::default() }];
        let trash = LostSetting::Value { option: "expunge-trash", value: 0 };
        assert_eq!(
            differences(&lost, &now, &rows),
            [trash, LostSetting::Hook(Hook { timeout_ms: 0, ..hook })]
        );
        assert_eq!(differences(&lost, &now, &[]), []);
    }

    #[test]
    fn only_the_roles_that_the_lost_branch_has_changed_are_listed() {
        use dag_types::Role::{Mail, Support, Viewer};
        let grant = |name: &str, roles: &[_], blocked| GrantRecord {
            name: name.into(),
            roles: Roles::of(roles).0,
            blocked,
        };
        let row = |action: &str, name: &str, change: &str| AuditRow {
            action: action.into(),
            object: name.into(),
            change: change.into(),
            accepted: true,
            ..AuditRow::default()
        };
        let rows = [
            row("revoke", "bob", "mail, viewer -> mail"),
            row("grant", "bob", "mail -> support, mail"),
            row("block", "eve", "no role -> no role (blocked)"),
            row("unblock", "cat", "viewer (blocked) -> viewer"),
            row("grant", "dan", ""),
        ];
        let lost = [
            grant("bob", &[Mail, Support], false),
            grant("cat", &[Viewer], false),
            grant("eve", &[], true),
        ];
        // The serving branch has revoked a role of Bob, and has granted one to Dan.
        let now = [
            grant("bob", &[Viewer], false),
            grant("cat", &[Viewer], true),
            grant("dan", &[Viewer], false),
        ];
        let expected = [
            LostSetting::Grant("bob".into(), Support.into()),
            LostSetting::Revocation("bob".into(), Viewer.into()),
            LostSetting::Block("eve".into(), true),
            LostSetting::Block("cat".into(), false),
        ];
        assert_eq!(access_changes(&lost, &now, &rows), expected);
        let [bob, eve] = [grant("bob", &[Viewer], false), grant("eve", &[], true)];
        assert_eq!(withdrawn(&expected, &BTreeSet::new()), [bob.clone(), eve]);

        let current = [
            rows[0].clone(),
            row("revoke", "bob", "support, viewer -> viewer"),
            row("unblock", "eve", "no role (blocked) -> no role"),
        ];
        assert_eq!(withdrawn(&expected, &names_decided_since(&rows, &current).unwrap()), [bob]);
        assert_eq!(names_decided_since(&rows, &current[1..]), None);

        let spared = AuditRow { accepted: false, ..row("revoke", "ann", "operator -> operator") };
        let decided = names_decided_since(&rows, &[rows[0].clone(), spared]);
        assert_eq!(decided, Some(["ann".into()].into()));
    }
}
