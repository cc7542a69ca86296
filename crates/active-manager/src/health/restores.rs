//! A restore from a backup that is running, or was left unfinished.

use alloc::format;
use alloc::string::String;

use super::{Code, Finding};
use crate::control::ControlState;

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
