//! Finds the changes of the DAG's settings and roles that only an old copy of the control group has.

use active_manager::control::access::GrantRecord;
use active_manager::control::lost_settings::{self, LostChanges, LostSetting};
use active_manager::control::{ControlState, LinkKind};
use dag_api::{Problem, Reason};
use dag_types::{DagVersion, DatabaseId, MailboxId};
use directory::report::{ChangeKind, UnmergedChange};
use seeding::SeedFault;

use super::progress::damaged_entry;
use crate::mailboxes::MailboxNode;
use crate::store::closed::passes;
use crate::store::machine::View;

/// The file in the data directory that has a generation of the control group. An operator has dismissed the changes of
/// the copies before it.
const DISMISSED: &str = "dismissed";

/// Notes that the old copies of the control group have no more to report, if an operator has said so.
pub(super) fn note_dismissal(node: &MailboxNode, state: &ControlState) {
    let result =
        state.merges.iter().find(|it| it.node == node.id().0).and_then(|it| it.result.as_ref());
    let generation = state.control_generation().0;
    if result.is_some_and(|it| it.is_released)
        && dismissed(node) < generation
        && let Err(error) = node.store.write_record(DISMISSED, &generation)
    {
        tracing::warn!(%error, "failed to record that the unmerged changes were dismissed");
    }
}

fn dismissed(node: &MailboxNode) -> u32 {
    node.store.read_record(DISMISSED).ok().flatten().unwrap_or(0)
}

/// Returns their entries for the report, or one that tells that they are unknown, and the access that the merge
/// withdraws. The copy is read in `folder`, beside it.
pub(super) async fn lost(
    node: &MailboxNode,
    state: &ControlState,
    folder: &str,
) -> Result<(Vec<UnmergedChange>, Vec<GrantRecord>), Problem> {
    // A site that the control group has outlasted could not change anything.
    let is_fenced = state.lineage.last().is_none_or(|link| link.kind() == LinkKind::ActivateFenced);
    if is_fenced {
        return Ok(Default::default());
    }
    let passing = |why: String| Problem::new(Reason::Overloaded, why);
    let within = node.store.place(DatabaseId::CONTROL, "").folder;
    let copies = node.store.copies_in(DatabaseId::CONTROL, &within);
    let mut copies = copies.map_err(|fault| passing(fault.to_string()))?.into_iter();
    let (current, folder) = (node.group(DatabaseId::CONTROL)?.view(), within.join(folder));
    let (old, rows) = loop {
        let old = copies.rfind(|copy| copy.generation != state.control_generation());
        let Some(copy) = old.filter(|copy| copy.generation.0 >= dismissed(node)) else {
            return Ok(Default::default());
        };
        match node.store.read_closed(&copy, &folder).await {
            Err(SeedFault::Blank) => drop(node.store.disk.remove_dir_all(&folder)),
            rows => break (copy, rows),
        }
    };
    let found = match rows {
        Ok(rows) => {
            lost_settings::find(&View(&*rows), &View(&*current)).map_err(|it| it.to_string())
        }
        Err(fault) if passes(&fault) => return Err(passing(fault.to_string())),
        Err(fault) => Err(fault.to_string()),
    };
    drop(node.store.disk.remove_dir_all(&folder));
    Ok(match found {
        Ok(LostChanges { settings, withdrawn }) => {
            let may_withdraw = state.dag.version() >= DagVersion::MERGED_REVOCATIONS;
            let withdrawn = if may_withdraw { withdrawn } else { Vec::new() };
            (settings.into_iter().map(entry).collect(), withdrawn)
        }
        Err(why) => {
            tracing::warn!(why, "cannot compare the DAG's settings with those of the lost site");
            (vec![damaged_entry(node, state, &old)], Vec::new())
        }
    })
}

fn entry(setting: LostSetting) -> UnmergedChange {
    let (kind, text, number) = match setting {
        LostSetting::Value { option, value } => (ChangeKind::DagSetting, option.into(), value),
        LostSetting::Hook(hook) => {
            (ChangeKind::DagHook, format!("{} {}", hook.event, hook.program), hook.timeout_ms)
        }
        LostSetting::Grant(name, roles) => (ChangeKind::DagGrant, name, roles.0.into()),
        LostSetting::Revocation(name, roles) => (ChangeKind::DagRevocation, name, roles.0.into()),
        LostSetting::Block(name, is_blocked) => (ChangeKind::DagBlock, name, is_blocked.into()),
    };
    UnmergedChange { text, number, ..UnmergedChange::new(MailboxId::NIL, kind) }
}
