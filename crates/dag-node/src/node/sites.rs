//! The sites, for people: which count, what a loss left missing, and what came back.

use active_manager::control::{
    Conflicts, ControlState, KeptCopy, LossRecord, MergeRecord, SiteRecord, voters,
};
use active_manager::tolerance;
use dag_api::admin::v1 as api;
use dag_types::{DatabaseId, MailboxId, NodeId};
use directory::query;

use crate::cluster::Member;
use crate::cluster::reports::STALE;
use crate::node::Node;
use crate::store::machine::View;

impl Node {
    pub(super) fn show_sites(
        &self,
        member: &Member,
        state: &ControlState,
        status: &mut api::GetStatusResponse,
    ) {
        let voters = state.database(DatabaseId::CONTROL).map(voters).unwrap_or_default();
        let times = member.lease_times();
        let is_current = !state.pairings.is_empty() && self.hears_control_majority(state);
        let site = |site: &SiteRecord| {
            let votes = voters.iter().filter(|node| state.site_of(**node) == site.name).count();
            let holds_control_majority = 2 * votes >= voters.len();
            let wait = if holds_control_majority { times.promise() } else { times.takeover_wait() };
            let paired = state.databases.iter().filter(|database| {
                let mut sites = database.replicas.iter().map(|copy| state.site_of(copy.node()));
                is_current && state.is_paired(database.id()) && sites.any(|it| it == site.name)
            });
            api::SiteStatus {
                paired_database_ids: paired.map(|database| database.database).collect(),
                name: site.name.clone(),
                started: site.started,
                primary: site.name == state.dag.primary_site,
                holds_control_majority,
                takeover_ms: wait.0 + 2 * times.control_election_max.0,
            }
        };
        status.sites = state.sites.iter().map(site).collect();
        for database in &state.databases {
            status
                .open_losses
                .extend(show_losses(&database.name, &state.open_losses(database.id())));
            if !state.awaits_merge() {
                let own = state.losses.iter().filter(|loss| loss.database == database.id().0);
                let own: Vec<LossRecord> = own.copied().collect();
                status.closed_losses.extend(show_losses(&database.name, &own));
            }
        }
        for past in &state.past_losses {
            if past.is_of_spool {
                status.removed_spools.extend(show_losses("", &[past.loss]));
            }
            let Some(database) = state.database(DatabaseId(past.loss.database)) else { continue };
            let shown = show_losses(&database.name, &[past.loss]).remove(0);
            status.past_losses.push(api::OpenLoss { incomplete: past.is_incomplete, ..shown });
        }
        status.merges = state.merges.iter().map(|merge| self.show_merge(state, merge)).collect();
    }

    /// Without that, another site may have recorded unheard that a database runs alone.
    fn hears_control_majority(&self, state: &ControlState) -> bool {
        let tolerance = tolerance::of_control(state, &self.cluster_reports(STALE));
        let control = self.group(DatabaseId::CONTROL).map(|group| group.status());
        tolerance.is_some_and(|it| it.can_lose.is_some())
            && control.is_ok_and(|it| u128::from(it.leader_silent.0) < STALE.as_millis() / 2)
    }

    fn show_merge(&self, state: &ControlState, merge: &MergeRecord) -> api::MergeStatus {
        let result = merge.result.clone().unwrap_or_default();
        let directory = self.group(DatabaseId::DIRECTORY).ok().map(|group| group.view());
        let conflicts = |known: &Conflicts| {
            let id = MailboxId::from_slice(&known.mailbox).unwrap_or_default();
            let record = directory.as_ref().and_then(|it| query::by_id(&View(&**it), id).ok()?);
            let address = record.map(|record| record.address).unwrap_or_default();
            api::MergeConflicts { mailbox_id: id.to_string(), address, changes: known.changes }
        };
        let kept = |copy: KeptCopy| api::KeptOldCopy {
            database_name: state
                .database(DatabaseId(copy.database))
                .map_or_else(|| copy.database.to_string(), |it| it.name.clone()),
            missing_messages: copy.missing,
        };
        let unreadable = result.unreadable.iter().filter(|text| KeptCopy::of_note(text).is_none());
        let pending = state.pending_merge(NodeId(merge.node)).is_some();
        api::MergeStatus {
            node_id: merge.node,
            pending,
            abandoned: !pending && merge.result.is_none(),
            messages: result.messages,
            changes: result.changes,
            conflicts: result.conflicts.iter().map(conflicts).collect(),
            unlisted_mailboxes: result.unlisted,
            unreadable: unreadable.cloned().collect(),
            interrupted: result.was_interrupted,
            has_report: result.has_report,
            kept_copies: result.kept_copies().map(kept).collect(),
            released: result.is_released,
        }
    }
}

/// What is missing of a database.
pub fn show_losses(name: &str, losses: &[LossRecord]) -> Vec<api::OpenLoss> {
    let shown = |loss: &LossRecord| api::OpenLoss {
        database_name: name.to_owned(),
        after_ms: loss.after_ms,
        until_ms: loss.until_ms,
        incomplete: false,
    };
    losses.iter().map(shown).collect()
}
