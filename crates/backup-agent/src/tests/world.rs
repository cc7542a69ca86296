//! A DAG, a repository and the agent's directory, and what a restore would find.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::ensure;
use backup::{Config, Key, MailboxRef, Repository, Settings, timestamp};
use backup_target::Memory;
use mailbox::backup::body_of;
use tempfile::TempDir;

use super::dag::{DB1, DB2, Dag, id};
use crate::agent;
use crate::context::{Context, millis};
use crate::health::Health;
use crate::mirror::{Claim, Mirror, Saved};
use crate::resume::resume;
use crate::rounds::Rounds;

pub const DAY: Duration = Duration::from_secs(86_400);
const START_MS: u64 = 1_800_000_000_000;

pub struct World {
    pub dag: Dag,
    pub target: Memory,
    pub settings: Settings,
    /// The agent's clock.
    pub now_ms: Arc<AtomicU64>,
    pub key: Key,
    directory: TempDir,
}

/// An agent that has opened its mirror.
pub struct Started {
    pub context: Arc<Context>,
    pub mirror: Mirror,
    pub saved: Saved,
}

impl Started {
    /// Brings the mirror to the latest point, as the agent does before its first round.
    pub async fn rounds(&self) -> anyhow::Result<Rounds<'_>> {
        let saved = resume(&self.context, &self.mirror, &self.saved).await?;
        Ok(Rounds::new(self.context.clone(), &self.mirror, saved))
    }
}

impl World {
    /// Ann has two messages in DB1, and Bob one in DB2. The target has no locks.
    pub async fn new() -> anyhow::Result<Self> {
        Self::with_lock(Duration::ZERO).await
    }

    pub async fn with_lock(lock: Duration) -> anyhow::Result<Self> {
        let (locked, lock_seconds) = (!lock.is_zero(), lock.as_secs());
        let (key, target) =
            (Key::generate(), if locked { Memory::locking(lock) } else { Memory::new() });
        target.set_clock(timestamp(START_MS));
        let config = Config { locked, lock_seconds, ..Config::new(timestamp(START_MS)) };
        Repository::create(Arc::new(target.clone()), key.clone(), config).await?;
        let dag = Dag::new(1);
        dag.create("ann", DB1);
        dag.create("bob", DB2);
        for (name, body) in [("ann", "first"), ("ann", "second"), ("bob", "for bob")] {
            dag.deliver(name, body);
        }
        let settings = Settings::new(backup_target::Settings::directory("unused"), "unused".into());
        let now_ms = Arc::new(AtomicU64::new(START_MS));
        Ok(Self { dag, target, settings, now_ms, key, directory: tempfile::tempdir()? })
    }

    /// Lets time pass on both clocks.
    pub fn wait(&self, time: Duration) {
        self.now_ms.fetch_add(millis(time), Ordering::SeqCst);
        self.target.advance(time);
    }

    pub fn now(&self) -> u64 {
        self.now_ms.load(Ordering::SeqCst)
    }

    pub fn mirror(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// The repository as a new reader finds it.
    pub async fn repository(&self) -> anyhow::Result<Repository> {
        Ok(self.settings.open_at(Arc::new(self.target.clone()), self.key.clone(), None).await?)
    }

    pub async fn start(&self, mirror: &Path) -> anyhow::Result<Started> {
        let (repository, now_ms) = (self.repository().await?, self.now_ms.clone());
        let clock = Arc::new(move || now_ms.load(Ordering::SeqCst));
        self.dag.state().agent_clock = self.now_ms.clone();
        let source = Arc::new(self.dag.clone());
        let context =
            Context::new(self.settings.clone(), source, &repository, Arc::default(), clock);
        let (mirror, saved) = Mirror::open(Claim::new(mirror)?, &repository.config().id)?;
        Ok(Started { context: Arc::new(context), mirror, saved })
    }

    /// A second later, runs the agent once. Returns its counters.
    pub async fn once(&self) -> anyhow::Result<Arc<Health>> {
        self.once_with(&self.mirror("mirror")).await
    }

    pub async fn once_with(&self, mirror: &Path) -> anyhow::Result<Arc<Health>> {
        self.wait(Duration::from_secs(1));
        let Started { context, mirror, saved } = self.start(mirror).await?;
        agent::once(context.clone(), &mirror, saved).await?;
        Ok(context.health.clone())
    }

    /// Runs the agent once, which must fail with these words.
    pub async fn fails(&self, words: &str) -> anyhow::Result<()> {
        let text = self.once().await.map(drop).map_err(|error| format!("{error:#}"));
        ensure!(
            text.as_ref().is_err_and(|text| text.contains(words)),
            "{text:?} instead of {words}"
        );
        Ok(())
    }

    /// The bodies of a mailbox at a time, or at the latest point, in the order of their delivery.
    pub async fn restored(
        &self,
        mailbox: MailboxRef,
        at_ms: Option<u64>,
    ) -> anyhow::Result<Vec<String>> {
        let repository = self.repository().await?;
        let point = repository.point_at(at_ms.map(timestamp)).await?;
        let (saved, mut bodies) = (repository.mailbox(&point, mailbox).await?, Vec::new());
        for (key, value) in saved.rows() {
            if let Some(body) = body_of(key, value)? {
                bodies.push(String::from_utf8(
                    repository.body(&saved.bodies, &body.digest).await?.into(),
                )?);
            }
        }
        Ok(bodies)
    }

    /// The latest point must have exactly the DAG's rows of this mailbox, with these bodies.
    pub async fn expect(&self, name: &str, bodies: &[&str]) -> anyhow::Result<()> {
        let repository = self.repository().await?;
        let saved = repository.mailbox(&repository.point_at(None).await?, id(name)).await?;
        ensure!(*saved.rows() == self.dag.rows(name), "{name} has other rows than in the DAG");
        let found = self.restored(id(name).into(), None).await?;
        ensure!(found == bodies, "{name} has {found:.40?}");
        Ok(())
    }

    pub fn names(&self, prefix: &str) -> Vec<String> {
        self.target.names().into_iter().filter(|name| name.starts_with(prefix)).collect()
    }
}
