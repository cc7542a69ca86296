//! Sums up the latest point for the metrics, and reports it to the DAG.

use std::collections::BTreeMap;

use backup::{FailedMailbox, Findings, timestamp};
use backup_rules::{Directory, is_awaited};
use bytes::Bytes;
use dag_api::admin::v1::{BackupFindings, BackupProgress, ReportBackupRequest};
use dag_types::{DagId, DatabaseId, MailboxId, ReadableVersions};

use crate::context::{Context, Point, millis};
use crate::health::Job;
use crate::lock;
use crate::upkeep::look_again;

/// Updates the gauges together, so that a time is never shown with an older count of unprotected mailboxes.
pub fn assess(context: &Context, point: &Point, names: &BTreeMap<DatabaseId, String>) {
    let (repository, saved) = (&context.repository, &point.saved);
    // Until the first round, nothing is known about the directory, and every saved mailbox counts.
    let unknown = Directory::default();
    let directory = point.round.as_ref().map_or(&unknown, |round| round.directory());
    let (serial, verified) = {
        let damage = lock(&context.damage);
        (damage.serial_at(saved.number()), damage.recorded.verified)
    };
    let missing_bodies = {
        let mut gaps = lock(&context.gaps);
        gaps.retain(saved.number(), |slot| {
            saved.has_rows(slot) && !repository.is_erased(slot.mailbox)
        });
        repository.set_incomplete(gaps.mailboxes(|_| true));
        gaps.count(|_| true)
    };
    let protection = repository.protection(saved.number());
    // A mailbox that is not saved yet has the time until which it had no mail. One that is unusable counts as 0.
    let mut restorable: BTreeMap<u64, u64> = BTreeMap::new();
    // The loss of a site can undo the purge of a mailbox, but not its erasure here.
    let revived =
        directory.mailboxes.iter().filter(|(id, it)| it.is_live && repository.is_erased(**id));
    let revived = revived.count() as u64;
    let (mut mailboxes, mut unprotected, mut needs_repair) = (revived, revived, false);
    let slots = saved.ledger.mailboxes.iter();
    for (slot, known) in slots.filter(|(slot, _)| !repository.is_erased(slot.mailbox)) {
        let entry = saved.entries.get(slot).filter(|_| saved.has_rows(*slot));
        if entry.is_some() || is_awaited(directory, *slot) {
            mailboxes += 1;
            let is_usable = entry.is_some_and(|it| protection.has_objects(it));
            needs_repair |= !is_usable && entry.is_some_and(|it| protection.is_damaged(it));
            unprotected += u64::from(!entry.is_some_and(|it| protection.covers(it)));
            if let Some(listing) = directory.listing(*slot).filter(|it| it.is_live) {
                let counts = is_usable || !saved.has_rows(*slot);
                let own_ms = if counts { saved.ledger.complete_until_ms(known) } else { 0 };
                let until_ms = restorable.entry(listing.database.0);
                let until_ms = until_ms.or_insert(saved.ledger.directory_until_ms);
                *until_ms = own_ms.min(*until_ms);
            }
        }
    }
    restorable.retain(|_, until_ms| *until_ms > 0);
    let until_ms = |(database, name): (&DatabaseId, &String)| {
        Some((name.clone(), saved.ledger.databases.get(database)?.complete_until_ms))
    };
    let complete_until_ms = saved.ledger.all_complete_until_ms(directory);
    let mut gauges = context.health.gauges();
    gauges.missing_bodies = Some(missing_bodies);
    gauges.complete_until_ms = Some(complete_until_ms).filter(|time| *time > 0);
    gauges.databases = names.iter().filter_map(until_ms).collect();
    gauges.restorable_until_ms = restorable;
    gauges.point = Some(saved.number());
    (gauges.mailboxes, gauges.unprotected) = (Some(mailboxes), Some(unprotected));
    gauges.needs_repair = needs_repair;
    gauges.repaired_serial = if needs_repair { 0 } else { serial };
    gauges.last_verification_ms = point.round.is_some().then(|| verified.map_or(0, backup::millis));
    gauges.last_comparison_ms = saved.compared_ms.values().min().copied();
}

/// Tells the DAG how far the backup is, and learns what drills and verifications have found.
pub async fn report(context: &Context, dag: DagId) -> anyhow::Result<()> {
    let (repository, gauges) = (&context.repository, context.health.gauges().clone());
    let failures = context.health.failures(|job| job != Job::Report);
    let progress = BackupProgress {
        location: repository.location().to_owned(),
        complete_until_ms: gauges.complete_until_ms.unwrap_or(0),
        interval_ms: millis(context.settings.interval),
        mailboxes: gauges.mailboxes.unwrap_or(0),
        unprotected_mailboxes: gauges.unprotected.unwrap_or(0),
        locked: gauges.is_locked == Some(true) && gauges.locked_until_ms != Some(0),
        damaged_objects: gauges.damaged.unwrap_or(0),
        failure: failures.into_iter().next().unwrap_or_default(),
        newest_dag_version: ReadableVersions::OURS.newest.0,
        databases_until_ms: gauges.restorable_until_ms.into_iter().collect(),
        repaired_serial: gauges.repaired_serial,
        verified_ms: gauges.last_verification_ms.unwrap_or(0),
    };
    let request = ReportBackupRequest {
        dag_id: Bytes::copy_from_slice(&dag.0),
        repository_id: repository.config().id.clone(),
        progress: Some(progress),
        forwarded: false,
    };
    let response = context.source.report(request).await?;
    let adopted = lock(&context.damage).adopted;
    if let Some(findings) = response.findings.filter(|it| it.serial != adopted) {
        if !findings.objects.is_empty() || !findings.mailbox_ids.is_empty() {
            look_again(context).await?;
        }
        adopt(context, &findings);
    }
    let status = response.backup.unwrap_or_default();
    let has_passed = status.drill.is_some_and(|drill| drill.passed);
    context.health.gauges().last_drill_ms = Some(if has_passed { status.drill_time_ms } else { 0 });
    Ok(())
}

/// The DAG is not trusted with numbers that would demand new bases forever, or with a time in the future.
fn adopt(context: &Context, said: &BackupFindings) {
    let (repository, mut damage) = (&context.repository, lock(&context.damage));
    // A drill may have read a segment whose upload is not confirmed yet.
    let limit = repository.latest().map_or(0, |latest| latest.number) + 2;
    let ids = said.mailbox_ids.iter().filter_map(|id| MailboxId::from_slice(id));
    let base_from = said.base_from.min(limit);
    let findings = Findings {
        objects: said.objects.iter().filter_map(|name| name.parse().ok()).collect(),
        mailboxes: ids.map(|mailbox| FailedMailbox { mailbox, base_from }).collect(),
        all_bases_from: said.all_bases_from.min(limit),
        last_mark: 0,
        expiry: backup::ExpiryBounds::default(),
        verified: (said.verified_ms > 0).then(|| timestamp(said.verified_ms.min(context.now_ms()))),
    };
    for FailedMailbox { mailbox, .. } in &findings.mailboxes {
        tracing::error!(mailbox_id = %mailbox, "the mailbox has failed a drill, and is saved again");
    }
    repository.adopt_findings(&findings);
    damage.adopted = said.serial;
}
