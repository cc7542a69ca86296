//! What a recovery has left open: an unfinished restore, a directory that may be incomplete, and a merge's conflicts.

use alloc::format;
use alloc::string::String;

use super::{Code, Finding};
use crate::control::ControlState;
use crate::control::deferral::Deferral;

pub(super) fn finding(state: &ControlState) -> Option<Finding> {
    let holding = state.databases.iter().find(|record| record.holding);
    let mut message = String::from(match (state.dag.restoring, holding) {
        (true, _) => {
            "the DAG is being restored from a backup, and defers mail to unknown addresses"
        }
        (false, Some(_)) => "mailboxes are being restored from a backup",
        (false, None) => return None,
    });
    if let Some(holding) = holding {
        message += &format!("; those in {} receive mail but cannot be read yet", holding.name);
    }
    let database = holding.map(|record| record.id());
    Some(Finding { code: Code::RestoreUnfinished, node: None, database, message })
}

/// [`finding`] covers the deferral during a restore.
pub(super) fn deferral(state: &ControlState, now_ms: u64) -> Option<Finding> {
    let deferral = state.deferral(now_ms)?;
    let hours = (deferral.until_ms()? - now_ms).div_ceil(3_600_000);
    let end = match deferral {
        Deferral::Unmerged(_) => "until the directory's old copies are merged, or ",
        _ => "",
    };
    let message = format!("mail for unknown addresses is deferred {end}for up to {hours} h");
    Some(Finding { code: Code::AddressesDeferred, node: None, database: None, message })
}

pub(super) fn merge(state: &ControlState) -> Option<Finding> {
    let mut results = state.merges.iter().filter_map(|merge| merge.result.as_ref());
    let is_open = results.any(|it| it.awaits_release());
    is_open.then(|| Finding {
        code: Code::MergeUnresolved,
        node: None,
        database: None,
        message: "a merge has left changes or old copies that have not been released".into(),
    })
}
