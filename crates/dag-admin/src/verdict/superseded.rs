//! A database whose mailboxes have been restored elsewhere serves nobody, so it is no outage. It is only left to remove.

use std::borrow::Cow;

use dag_api::admin::v1::{GetStatusResponse, ProbeOutage, Warning};

/// `best` without such databases, apart from one finding for each and the mail that is left to restore. A witness cannot
/// tell which they are, so every response counts.
pub(super) fn set_aside<'a>(
    best: &'a GetStatusResponse,
    responses: &[&GetStatusResponse],
) -> Cow<'a, GetStatusResponse> {
    let same = responses.iter().filter(|it| it.dag_id == best.dag_id && it.lineage == best.lineage);
    let mut status = Cow::Borrowed(best);
    for database in same.flat_map(|it| &it.databases).filter(|it| it.superseded) {
        let id = database.database_id;
        let is_lost = |it: &&Warning| it.database_id == id && it.code == "DATABASE_MAJORITY_LOST";
        let Some(lost) = status.warnings.iter().find(is_lost).cloned() else { continue };
        let status = status.to_mut();
        status.databases.retain(|it| it.database_id != id);
        status.copies.retain(|it| it.database_id != id);
        status.witness_logs.retain(|it| it.database_id != id);
        status.interruptions.retain(|it| it.database_id != id);
        status.probe_outage = status.probe_outage.take().and_then(|it| without(it, id));
        status.warnings.retain(|it| it.database_id != id || it.code == "MAIL_TO_RESTORE");
        let message = format!("{} is empty and left to remove; {}", database.name, lost.advice);
        status.warnings.push(Warning { code: "DATABASE_NOT_MOUNTED".into(), message, ..lost });
    }
    status
}

/// What is left of an outage without one of its databases.
fn without(mut outage: ProbeOutage, database: u64) -> Option<ProbeOutage> {
    let ProbeOutage { database_ids, receiving_ids, reading_ids, sending_ids, .. } = &mut outage;
    for ids in [database_ids, receiving_ids, reading_ids, sending_ids] {
        ids.retain(|id| *id != database);
    }
    (!outage.database_ids.is_empty()).then_some(outage)
}
