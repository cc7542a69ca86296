//! Deletes the objects whose locks have ended and that no retained point, hold or restore needs.

use std::collections::HashMap;
use std::sync::atomic::Ordering;

use anyhow::{Context as _, bail, ensure};
use backup::{Kind, Needs, Object, ObjectName};
use backup_rules::{may_delete, oldest_retained};
use backup_target::ErrorKind;

use super::locks::locked_until_ms;
use crate::calendar;
use crate::context::{Context, millis};
use crate::lock;

/// After this many objects, a pass makes sure that no hold or restore has been recorded since it started.
const OBJECTS_PER_CHECK: usize = 200;

#[derive(Default)]
pub struct Expiry {
    /// When the locks of objects that are no longer needed end, so that each is asked for once.
    locked_until_ms: HashMap<ObjectName, u64>,
}

impl Expiry {
    /// In any doubt, it fails and deletes nothing. `can_announce`: further segments are being written.
    pub async fn run(&mut self, context: &Context, can_announce: bool) -> anyhow::Result<()> {
        let repository = &context.repository;
        repository.refresh().await?;
        let now_ms = calendar::horizon_ms(context).await?;
        // Both are read before the listing is, so whatever starts later needs only what is retained anyway.
        let (in_use, ahead_from) =
            (context.oldest_in_use(), context.ahead_from.load(Ordering::SeqCst));
        // No round has learned from the segments what is damaged, and which marks there were.
        if context.latest().is_none() {
            repository.recall_findings().await?;
        }
        let mut needs = Vec::new();
        if !has_ended(context, now_ms).await? {
            let Some(retained) = needs_of_points(context, now_ms, in_use).await? else {
                return Ok(());
            };
            needs.push(retained);
        }
        let bounds = needs.first().map(Needs::bounds);
        let marks = count_marks(context);
        let of_marks = needs_of_marks(context, now_ms).await?;
        // Behind held points, expiry leaves a gap. A segment announces it first, or a longer `keep` would make it a loss.
        if let Some(bounds) = bounds.filter(|_| can_announce && !of_marks.is_empty()) {
            repository.note_expiry(bounds);
            let announced = lock(&context.damage).recorded.expiry.point;
            let first = announced.max(repository.oldest().map_or(0, |point| point.number));
            if first < bounds.point {
                needs.push(repository.needs(first..=u64::MAX, None).await?);
            }
        }
        needs.extend(of_marks);

        let is_needed = |name: &ObjectName| {
            needs.iter().any(|needs| needs.contains(name))
                || matches!(name.kind, Kind::Mark { .. })
                || matches!(name.kind, Kind::Bodies { number } if number >= ahead_from)
        };
        let is_due = |name: &ObjectName| {
            may_delete(is_needed(name), self.locked_until_ms.get(name).copied(), now_ms)
        };
        for objects in repository.objects(is_due).chunks(OBJECTS_PER_CHECK) {
            repository.refresh().await?;
            if count_marks(context) != marks {
                break;
            }
            repository.note_expiry(bounds.unwrap_or_default());
            for object in objects {
                self.delete(context, object, now_ms).await?;
            }
        }
        Ok(())
    }

    async fn delete(
        &mut self,
        context: &Context,
        object: &Object,
        now_ms: u64,
    ) -> anyhow::Result<()> {
        let until_ms = locked_until_ms(context, object).await?;
        if !may_delete(false, until_ms, now_ms) {
            self.locked_until_ms.extend(until_ms.map(|until_ms| (object.name, until_ms)));
            return Ok(());
        }
        self.locked_until_ms.remove(&object.name);
        match context.repository.delete(object.name).await {
            // A later version of it is still locked.
            Err(backup::Error::Target(error)) if error.kind == ErrorKind::Locked => {}
            result => {
                result?;
                context.health.deleted_objects.inc();
            }
        }
        Ok(())
    }
}

/// Whether the repository is retired and its last point has expired too. That needs another backup in its place.
async fn has_ended(context: &Context, now_ms: u64) -> anyhow::Result<bool> {
    let (repository, settings) = (&context.repository, &context.settings);
    let end_ms =
        repository.latest().map_or(0, |it| backup::millis(it.time) + millis(settings.keep));
    if !settings.retired || now_ms < end_ms {
        return Ok(false);
    }
    let backups = context.source.overview().await?.complete_backups;
    // A copy has the same ID.
    let own = (repository.config().id.clone(), repository.location().to_owned());
    ensure!(
        backups.iter().any(|backup| *backup != own),
        "the last restore point has expired, but is kept until `dagctl status` shows another backup \
         that is up to date and protects every mailbox"
    );
    Ok(true)
}

/// What the retained points need. Nothing if there is no point.
async fn needs_of_points(
    context: &Context,
    now_ms: u64,
    in_use: u64,
) -> anyhow::Result<Option<Needs>> {
    let repository = &context.repository;
    let readable = repository.oldest().map_or(0, |point| point.number);
    let points = repository.points().into_iter().filter(|point| point.number >= readable);
    let points = points.map(|point| (point.number, backup::millis(point.time)));
    let Some(oldest) = oldest_retained(points, now_ms, millis(context.settings.keep), in_use)
    else {
        return Ok(None);
    };
    // No pass has looked for damage yet, and with a damaged base the points need older objects.
    if context.latest().is_none() {
        let latest = repository.point_at(None).await?;
        let entries = latest.mailboxes.values().filter(|it| !repository.is_erased(it.mailbox.id));
        repository.survey(latest.number, &Vec::from_iter(entries.copied()), None).await?;
    }
    let retained = repository.needs(oldest..=u64::MAX, None).await;
    // After `keep` was raised, what is left of earlier points stays, but what they lack is no loss.
    let (first, expected) = match repository.oldest_whole().filter(|it| it.number > oldest) {
        Some(whole) => (whole.number, repository.needs(whole.number..=u64::MAX, None).await.ok()),
        None => (oldest, retained.as_ref().ok().cloned()),
    };
    lock(&context.damage).set_retained(first, expected);
    retained.map(Some).context("the oldest retained point cannot be read")
}

/// How many marks are listed, and how many there should be.
fn count_marks(context: &Context) -> (usize, u64) {
    let listed = context.repository.objects(|name| matches!(name.kind, Kind::Mark { .. }));
    (listed.len(), context.repository.last_mark())
}

/// What the holds and the unfinished restores need. A directory has no locks, so only this keeps it.
async fn needs_of_marks(context: &Context, now_ms: u64) -> anyhow::Result<Vec<Needs>> {
    let repository = &context.repository;
    let marks = repository.marks().await?;
    repository.set_holds(&marks, backup::timestamp(now_ms));
    if let Some(doubt) = repository.doubt_about(&marks) {
        bail!(
            "nothing is deleted while a hold may be unknown. {doubt} To resume, see `lost_marks`"
        );
    }
    let mut needs = Vec::new();
    for hold in marks.holds.iter().filter(|hold| backup::millis(hold.until) >= now_ms) {
        let held = repository.needs(hold.first..=hold.last, Some(hold.mailbox)).await;
        needs.push(
            held.with_context(|| format!("the hold of mailbox {} cannot be read", hold.mailbox))?,
        );
    }
    for restore in marks.unfinished_restores() {
        let source = repository.needs(restore.point..=restore.point, None).await;
        needs.push(source.context("the point of an unfinished restore cannot be read")?);
    }
    Ok(needs)
}
