//! Reads what changed in one database. A capture runs on its own, so a slow database holds up no other.

mod ahead;
mod reader;
mod spool;

use std::collections::{BTreeMap, HashSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use backup_rules::{Capture, Entrance, Method, Round};
use dag_types::{DatabaseId, MailboxId};
use mailbox::Digest;
use mailbox::backup::{BodyReference, Counters};
use mailbox::keys::BodyDigest;

pub use self::ahead::Ahead;
use self::reader::Reader;
use self::spool::Spool;
use crate::context::Context;
use crate::mirror::Snapshot;
use crate::source::bodies::Bodies;
use crate::source::pages::Rows;
use crate::source::{self, Opened, Preference, View};

/// New bodies up to this size go into the segment itself. More go ahead in objects of their own.
const INLINE_BYTES: u64 = 4 << 20;

/// What a capture starts from.
pub struct Task {
    pub context: Arc<Context>,
    pub round: Arc<Round>,
    pub database: DatabaseId,
    /// The mirror's rows at the start of the round.
    pub mirror: Snapshot,
    pub scratch: PathBuf,
    /// After this time, the mailboxes that still have to be compared are left to the next capture.
    pub budget: Duration,
    /// Set if a part of the mirror is due to be checked against another copy.
    pub check: Option<Check>,
}

/// How far the periodic comparison with another copy has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Check {
    From(MailboxId),
    Finished,
}

/// The state of a mailbox in the view.
pub struct Taken {
    pub digest: Digest,
    pub messages: u64,
    pub size_bytes: u64,
    /// Set if the mirror had no rows of it.
    pub entrance: Option<Entrance>,
    /// Its counters, if its rows go only into the mirror.
    pub counters: Counters,
}

/// The result of a capture.
pub struct Captured {
    pub capture: Capture,
    /// It stays open for bases, because it has every body that the taken rows reference.
    pub view: Arc<dyn View>,
    pub taken: BTreeMap<MailboxId, Taken>,
    /// The changed rows.
    pub rows: Spool,
    /// The bodies that each mailbox has gained. They are in `inline`, have gone ahead, or are gaps.
    pub gained: Vec<(MailboxId, BodyReference)>,
    /// Those of them that are damaged in the DAG, and are left out.
    pub gaps: HashSet<BodyDigest>,
    /// Bodies by their hashes.
    pub inline: Spool,
    /// Whether mailboxes were left to the next capture.
    pub has_backlog: bool,
    pub check: Option<Check>,
    /// Why some mailboxes could not be taken.
    pub trouble: Option<String>,
}

impl Task {
    /// Bodies that go ahead are recorded in `ahead` even if the capture fails, so that the next one reuses them.
    pub async fn run(&self, ahead: &mut Ahead) -> anyhow::Result<Captured> {
        let (source, round, database) = (&*self.context.source, &*self.round, self.database);
        let since = round.ledger().databases.get(&database).map(|progress| &progress.cursor);
        let since = since.filter(|cursor| !cursor.is_empty());
        let preference = if self.check.is_some() { Preference::Other } else { Preference::Usual };
        let Opened { view, changes } =
            source::open(source, round.directory().dag, database, since, preference).await?;
        let journal = since.cloned().zip(changes);
        let method = if journal.is_some() { Method::Journal } else { Method::Comparison };
        let mut reader = Reader::new(self, &view, method)?;
        match journal {
            Some((since, first)) => reader.follow(Rows::changed(&*view, since, first)).await?,
            None => reader.compare_digests().await?,
        }
        let mut captured = reader.finish().await?;
        self.fetch_bodies(&mut captured, ahead).await?;
        for (mailbox, taken) in &captured.taken {
            captured.capture.take(*mailbox, taken.digest);
        }
        Ok(captured)
    }

    async fn fetch_bodies(&self, captured: &mut Captured, ahead: &mut Ahead) -> anyhow::Result<()> {
        let (wanted, bytes) = still_wanted(&captured.gained, ahead);
        let view = Some(captured.view.clone());
        let mut bodies = Bodies::new(&*self.context.source, self.database, view, wanted);
        let mut missing = HashSet::new();
        if bytes > INLINE_BYTES {
            ahead.upload(&self.context, &mut bodies, &mut missing).await?;
        }
        while let Some((hash, body)) = bodies.next().await? {
            match body {
                Some(body) => captured.inline.push(&hash, Some(&body))?,
                None => missing.extend([hash]),
            }
        }
        captured.gaps = missing.extract_if(|hash| bodies.is_damaged(hash)).collect();
        for (mailbox, _) in
            captured.gained.iter().filter(|(_, body)| missing.contains(&body.digest))
        {
            captured.taken.remove(mailbox);
            captured.trouble = Some(format!(
                "mailbox {mailbox} keeps its previous state, because no copy has one of its new \
                 message bodies intact; if this persists, run `dagctl db verify`"
            ));
        }
        Ok(())
    }
}

/// The bodies that have not gone ahead, each once, and their size.
fn still_wanted(gained: &[(MailboxId, BodyReference)], ahead: &Ahead) -> (Vec<BodyDigest>, u64) {
    let (mut seen, mut wanted, mut bytes) = (HashSet::new(), Vec::new(), 0);
    for (_, body) in gained {
        if ahead.location(&body.digest).is_none() && seen.insert(&body.digest) {
            wanted.push(body.digest);
            bytes += body.size;
        }
    }
    (wanted, bytes)
}
