//! Reports the changes of the DAG's settings that only an old copy of the control group has. They are not merged.

use active_manager::control::lost_settings::{self, LostSetting};
use active_manager::control::{ControlState, LinkKind};
use dag_types::{DagVersion, DatabaseId, MailboxId};
use directory::report::{ChangeKind, UnmergedChange};

use super::progress::{MergeError, report};
use crate::mailboxes::anywhere::Anywhere;
use crate::store::machine::View;

/// Returns whether there are any. The copy is read in `folder`, beside it.
pub(super) async fn report_lost(
    anywhere: &Anywhere,
    state: &ControlState,
    folder: &str,
) -> Result<bool, MergeError> {
    let node = anywhere.node();
    // A site that the control group has outlasted could not change anything.
    let is_fenced = state.lineage.last().is_none_or(|link| link.kind() == LinkKind::ActivateFenced);
    let within = node.store.place(DatabaseId::CONTROL, "").folder;
    let copies = node.store.copies_in(DatabaseId::CONTROL, &within).unwrap_or_default();
    let old = copies.into_iter().rfind(|copy| copy.generation != state.control_generation());
    let Some(old) = old.filter(|_| !is_fenced && state.dag.version() >= DagVersion::PROPERTIES)
    else {
        return Ok(false);
    };
    let (current, folder) = (node.group(DatabaseId::CONTROL)?.view(), within.join(folder));
    let found = match node.store.read_closed(&old, &folder).await {
        Ok(rows) => lost_settings::find(&View(&*rows), &View(&*current)).map_err(MergeError::from),
        Err(fault) => Err(MergeError::Unreadable(fault.to_string())),
    };
    drop(node.store.disk.remove_dir_all(&folder));
    let changes: Vec<UnmergedChange> = found?.into_iter().map(entry).collect();
    report(anywhere, &changes).await?;
    Ok(!changes.is_empty())
}

fn entry(setting: LostSetting) -> UnmergedChange {
    let (kind, text, number) = match setting {
        LostSetting::Value { option, value } => (ChangeKind::DagSetting, option.into(), value),
        LostSetting::Hook(hook) => {
            (ChangeKind::DagHook, format!("{} {}", hook.event, hook.program), hook.timeout_ms)
        }
    };
    UnmergedChange { text, number, ..UnmergedChange::new(MailboxId::NIL, kind) }
}
