//! Verifies what the repository has of one mailbox, and writes its base.

use std::collections::BTreeSet;

use anyhow::{Context as _, anyhow, bail, ensure};
use backup::{BaseWriter, Body, Error, FailedMailbox, Findings, MailboxEntry, Scanned};
use backup_rules::Slot;
use futures::StreamExt as _;
use futures::stream::BoxStream;
use mailbox::backup::body_of;
use mailbox::keys::BodyDigest;

use super::damage::sample;
use super::schedule::{Need, anchor};
use crate::context::{Context, Point};
use crate::health::Job;
use crate::lock;
use crate::source::bodies::Bodies;

/// The bodies that a verification reads.
const SAMPLE_BODIES: usize = 16;
/// The first base of a mailbox of this size may outlast its view.
const LONG_BYTES: u64 = 1 << 30;
/// The subject under which a failed verification is noted until a base follows it.
const VERIFIED: &str = "before a base";

/// Works on the latest point, so the mailbox may have changed or gone since it was found due.
pub async fn tend(context: &Context, slot: Slot, need: Need) -> anyhow::Result<()> {
    let Some(point) = context.latest().filter(|point| point.saved.has_rows(slot)) else {
        return Ok(());
    };
    let entry = point.saved.entries[&slot];
    if need == Need::Gaps && !can_fill_gap(context, &point, slot, &entry).await? {
        return Ok(());
    }
    // Whatever the old base is like, it must not prevent the new one.
    if !matches!(need, Need::Protection { .. }) {
        let number = point.saved.number();
        let gaps = lock(&context.gaps).of(slot, number);
        if let Err(error) = verify(context, number, &entry, &gaps).await {
            if error.is_damage() {
                let mailboxes = vec![FailedMailbox { mailbox: slot.mailbox, base_from: number }];
                context.repository.adopt_findings(&Findings { mailboxes, ..Findings::default() });
            }
            let error =
                anyhow!(error).context(format!("mailbox {} needs a new one", entry.mailbox));
            context.health.note(Job::Verification, VERIFIED, &Err::<(), _>(error));
        }
    }
    write(context, &point, slot, &entry).await?;
    context.health.note(Job::Verification, VERIFIED, &Ok(()));
    Ok(())
}

/// Whether the DAG or the repository has one of a mailbox's gaps by now. It fails while gaps are left and neither has.
async fn can_fill_gap(
    context: &Context,
    point: &Point,
    slot: Slot,
    entry: &MailboxEntry,
) -> anyhow::Result<bool> {
    let (known, mut gaps) = (lock(&context.gaps).of(slot, point.saved.number()), BTreeSet::new());
    for hash in known {
        gaps.extend(point.rows.references(slot, &hash)?.then_some(hash));
    }
    lock(&context.gaps).replace(slot, point.saved.number(), &gaps)?;
    if gaps.is_empty() {
        return Ok(false);
    }
    let mut bodies = from_dag(context, point, slot, entry, Vec::from_iter(gaps.clone()));
    while let Some((_, body)) = bodies.next().await? {
        if body.is_some() {
            return Ok(true);
        }
    }
    let mut saved = search_repository(context, entry, &gaps).await?;
    while let Some(body) = saved.next().await {
        if body.content.is_ok() {
            return Ok(true);
        }
    }
    bail!("{}", describe_gaps(gaps.len() as u64))
}

/// For an operator.
pub fn describe_gaps(count: u64) -> String {
    format!(
        "the backup lacks the content of {}, which the DAG has lost; everything else is saved; \
         `dagctl mail repair --plan` lists the damaged messages",
        dag_admin::words::messages(count)
    )
}

/// Rebuilds the rows, which must have the mirror's digest. Every body but the gaps must have a location, and some are
/// read.
async fn verify(
    context: &Context,
    point: u64,
    entry: &MailboxEntry,
    gaps: &BTreeSet<BodyDigest>,
) -> Result<(), Error> {
    let repository = &context.repository;
    let _not_listing = context.listing.read().await;
    let mut hashes: Vec<BodyDigest> = Vec::new();
    let collect = |scanned| match scanned {
        Scanned::Restart => hashes.clear(),
        Scanned::Rows(rows) => {
            hashes.extend(
                rows.iter().filter_map(|(key, value)| Some(body_of(key, value).ok()??.digest)),
            );
        }
    };
    let bodies = repository.scan_mailbox(point, entry, collect).await?;
    hashes.retain(|hash| !gaps.contains(hash));
    let wanted: Vec<BodyDigest> =
        sample(point, hashes.len()).take(SAMPLE_BODIES).map(|at| hashes[at]).collect();
    let mut read = repository.bodies(&bodies, wanted);
    while let Some(body) = read.next().await {
        body.content?;
    }
    let unknown = hashes.into_iter().find(|hash| bodies.location(hash).is_none());
    unknown.map_or(Ok(()), |hash| Err(Error::UnknownBody(hash)))
}

async fn write(
    context: &Context,
    point: &Point,
    slot: Slot,
    entry: &MailboxEntry,
) -> anyhow::Result<()> {
    let repository = &context.repository;
    context.checked_now_ms().await?;
    let mut writer =
        repository.base_writer(point.saved.segment.context("there is no point")?, entry)?;
    let mut rows = point.rows.rows(slot);
    loop {
        let page = rows.next_page()?;
        if page.is_empty() {
            break;
        }
        writer.add_rows(page)?;
        upload_ready(context, &mut writer).await?;
        tokio::task::yield_now().await;
    }
    let Unread { missing, why, damaged } =
        add_from_dag(context, point, slot, entry, &mut writer).await?;
    if !missing.is_empty() {
        let count = missing.len();
        add_from_repository(context, point, entry, missing, &mut writer).await.with_context(|| {
            format!("{count} of its message bodies are not available from the DAG ({why}) or the repository")
        })?;
    }
    let gaps = add_damaged(context, entry, &damaged, &mut writer).await?;
    let number = point.saved.number();
    // Whether or not the upload succeeds, every gap of the repository is in the list.
    lock(&context.gaps).add(number, gaps.iter().map(|hash| (slot, *hash)).collect())?;
    // The next segment may be on its way already.
    writer.set_gaps_counted_from(repository.latest().map_or(number, |it| it.number) + 2);
    let objects = writer.finish()?;
    let _not_listing = context.listing.read().await;
    context.upload_all(objects).await?;
    context.health.bases.inc();
    Ok(lock(&context.gaps).replace(slot, number, &gaps)?)
}

/// The bodies that the DAG did not give.
struct Unread {
    missing: Vec<BodyDigest>,
    why: String,
    /// The DAG has these, but cannot repair them.
    damaged: BTreeSet<BodyDigest>,
}

fn from_dag<'a>(
    context: &'a Context,
    point: &Point,
    slot: Slot,
    entry: &MailboxEntry,
    wanted: Vec<BodyDigest>,
) -> Bodies<'a> {
    let listing = point.round.as_ref().and_then(|round| round.directory().listing(slot));
    let database = listing.map_or(entry.database, |listing| listing.database);
    Bodies::new(&*context.source, database, point.views.get(&database).cloned(), wanted)
}

async fn add_from_dag(
    context: &Context,
    point: &Point,
    slot: Slot,
    entry: &MailboxEntry,
    writer: &mut BaseWriter,
) -> anyhow::Result<Unread> {
    let mut wanted = writer.missing_bodies();
    // Without an earlier base, a message that is deleted after the view has expired fails the whole attempt. Users
    // mostly delete recent messages, so these go first.
    if entry.size_bytes > LONG_BYTES && anchor(&context.repository, entry).is_none() {
        wanted.reverse();
    }
    let mut bodies = from_dag(context, point, slot, entry, wanted);
    let (mut missing, mut damaged) = (Vec::new(), BTreeSet::new());
    loop {
        match bodies.next().await {
            Ok(Some((hash, Some(body)))) => add_body(context, writer, &hash, &body).await?,
            Ok(Some((hash, None))) if bodies.is_damaged(&hash) => damaged.extend([hash]),
            Ok(Some((hash, None))) => missing.push(hash),
            Ok(None) => {
                return Ok(Unread {
                    missing,
                    why: "they were deleted meanwhile, or are corrupt".into(),
                    damaged,
                });
            }
            Err(error) => {
                missing.extend(bodies.into_rest());
                return Ok(Unread { missing, why: format!("{error:#}"), damaged });
            }
        }
    }
}

async fn add_from_repository(
    context: &Context,
    point: &Point,
    entry: &MailboxEntry,
    hashes: Vec<BodyDigest>,
    writer: &mut BaseWriter,
) -> anyhow::Result<()> {
    let repository = &context.repository;
    ensure!(anchor(repository, entry).is_some(), "it has no earlier base");
    let not_listing = context.listing.read().await;
    let saved = repository.scan_mailbox(point.saved.number(), entry, drop).await?;
    drop(not_listing);
    let mut bodies = repository.bodies(&saved, saved.in_stored_order(hashes));
    while let Some(body) = bodies.next().await {
        add_body(context, writer, &body.hash, &body.content?).await?;
    }
    Ok(())
}

/// Carries damaged bodies over from older objects, which expire after this base. Returns those that none has.
async fn add_damaged(
    context: &Context,
    entry: &MailboxEntry,
    damaged: &BTreeSet<BodyDigest>,
    writer: &mut BaseWriter,
) -> Result<BTreeSet<BodyDigest>, Error> {
    let mut gaps = BTreeSet::new();
    if damaged.is_empty() {
        return Ok(gaps);
    }
    let mut saved = search_repository(context, entry, damaged).await?;
    while let Some(Body { hash, content }) = saved.next().await {
        match content {
            Ok(body) => add_body(context, writer, &hash, &body).await?,
            Err(error) if error.is_damage() => {
                writer.add_gap(hash);
                gaps.insert(hash);
            }
            Err(error) => return Err(error),
        }
    }
    Ok(gaps)
}

async fn search_repository(
    context: &Context,
    entry: &MailboxEntry,
    hashes: &BTreeSet<BodyDigest>,
) -> Result<BoxStream<'static, Body>, Error> {
    let _not_listing = context.listing.read().await;
    let saved = context.repository.search_bodies(entry.mailbox, hashes).await?;
    Ok(context.repository.bodies(&saved, hashes.clone()))
}

async fn add_body(
    context: &Context,
    writer: &mut BaseWriter,
    hash: &BodyDigest,
    body: &[u8],
) -> Result<(), Error> {
    writer.add_body(hash, body)?;
    context.health.uploaded_bodies.inc();
    upload_ready(context, writer).await
}

async fn upload_ready(context: &Context, writer: &mut BaseWriter) -> Result<(), Error> {
    for part in writer.take_ready() {
        let _not_listing = context.listing.read().await;
        context.upload(&part).await?;
    }
    Ok(())
}
