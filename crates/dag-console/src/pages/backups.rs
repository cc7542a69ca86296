//! The age and the drills of each backup repository.

use active_manager::health::backup_age_limit_ms;
use dag_api::admin::v1::BackupStatus;

use super::dag::Dag;
use crate::layout::{Icon, Mark};
use crate::web::UserText;
use crate::words;

pub struct Backup {
    pub location: UserText,
    pub state: Mark,
    pub drill: Mark,
    /// Everything else that is known, as terms and their values.
    pub facts: Vec<(&'static str, UserText)>,
}

pub fn of(dag: &Dag) -> Vec<Backup> {
    dag.status.backups.iter().map(|it| backup(dag, it)).collect()
}

fn backup(dag: &Dag, backup: &BackupStatus) -> Backup {
    let progress = backup.progress.clone().unwrap_or_default();
    let name =
        if progress.location.is_empty() { &backup.repository_id } else { &progress.location };
    let is_behind = backup.age_ms > Some(backup_age_limit_ms(progress.interval_ms));
    // Only the nodes know whether mailboxes have been unprotected for too long.
    let is_incomplete =
        progress.unprotected_mailboxes > 0 && dag.status.has_warning("BACKUP_INCOMPLETE");
    let age = backup.age_ms.map(|age| words::span(age.saturating_add(dag.snapshot.lag_ms())));
    let is_damaged = progress.damaged_objects > 0 || backup.awaits_repair;
    let state = match age {
        None => Icon::WARN.with("No restore point"),
        Some(age) if is_damaged => Icon::STOP.with(format!("Corrupt, {age} old")),
        Some(age) if is_behind => Icon::WARN.with(format!("Behind, {age} old")),
        Some(age) if is_incomplete => Icon::WARN.with(format!("Incomplete, {age} old")),
        Some(age) => Icon::OK.with(format!("{age} old")),
    };
    let drill = match &backup.drill {
        None => Icon::WARN.with("Never drilled"),
        Some(it) if it.passed => Icon::OK.with(format!("Passed {}", dag.ago(backup.drill_age_ms))),
        Some(_) => Icon::STOP.with(format!("Failed {}", dag.ago(backup.drill_age_ms))),
    };
    let mut facts = Vec::new();
    if progress.complete_until_ms > 0 {
        facts
            .push(("Complete until", format!("{} UTC", words::moment(progress.complete_until_ms))));
    }
    facts.push((
        "Agent's last report",
        backup.report_age_ms.map_or("none".into(), |it| dag.ago(it)),
    ));
    if backup.progress.is_some() {
        let protected = progress.mailboxes.saturating_sub(progress.unprotected_mailboxes);
        let (protected, all) = (words::count(protected), words::count(progress.mailboxes));
        let is_known = progress.unprotected_mailboxes > 0 || !backup.awaits_repair;
        let protected = if is_known { format!("{protected} of {all}") } else { "unknown".into() };
        facts.push(("Restorable mailboxes", protected));
        facts.push(("Locked against deletion", if progress.locked { "yes" } else { "no" }.into()));
    }
    if progress.verified_ms > 0 {
        facts.push(("Last read in full", format!("{} UTC", words::moment(progress.verified_ms))));
    }
    if progress.damaged_objects > 0 {
        facts.push(("Missing or corrupt objects", words::count(progress.damaged_objects)));
    }
    facts.push(("Last round failed", progress.failure.clone()));
    if let Some(drill) = &backup.drill {
        let messages = words::counted(drill.messages, "message", "messages");
        let mailboxes = words::counted(drill.mailboxes, "mailbox", "mailboxes");
        facts.push(("The drill compared", format!("{messages} in {mailboxes}")));
        facts.push(("Why the drill failed", drill.failure.clone()));
    }
    let facts = facts.into_iter().filter(|(_, value)| !value.is_empty());
    Backup {
        location: UserText::new(name),
        state: dag.dated(state),
        drill: dag.dated(drill),
        facts: facts.map(|(term, value)| (term, UserText::new(value))).collect(),
    }
}
