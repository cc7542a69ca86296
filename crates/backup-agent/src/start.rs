//! From the configuration file to a running agent.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use backup::{Key, Repository, Settings};
use backup_target::Target;
use daemon::{Misconfigured, Signals};
use rustix::fs::Access;
use tokio::net::TcpListener;

use crate::context::Context;
use crate::health::{Health, Job};
use crate::mirror::{Claim, Mirror};
use crate::source::nodes::Nodes;
use crate::{agent, web};

/// The settings, with the files that they refer to.
pub struct Configuration {
    settings: Settings,
    key: Key,
    target: Arc<dyn Target>,
    nodes: Nodes,
    health: Arc<Health>,
}

impl Configuration {
    /// Reads files and starts the log, and contacts nothing.
    pub fn read(path: &Path) -> anyhow::Result<Self> {
        let settings = Settings::read(path)?;
        daemon::log::install(&settings.log_level)?;
        let tls_key = settings.tls.iter().map(|it| &it.key);
        daemon::warn_about_exposed_keys(tls_key.chain([&settings.key]));
        Ok(Self {
            key: Key::read(&settings.key)?,
            target: settings.repository.open()?,
            nodes: Nodes::new(
                daemon::members::Members::open(Some(&settings.mirror), &settings.nodes),
                settings.tls.clone(),
            )?,
            health: Arc::default(),
            settings,
        })
    }

    /// Changes nothing, and does not contact the nodes.
    pub async fn check(self) -> anyhow::Result<()> {
        let mirror = std::path::absolute(&self.settings.mirror)?;
        let existing = mirror.ancestors().find(|path| path.exists()).unwrap_or(&mirror);
        let may_write = rustix::fs::access(existing, Access::WRITE_OK | Access::EXEC_OK).is_ok();
        // The service manager creates the default directory.
        let is_provided = existing != mirror && mirror == Path::new("/var/lib/holdfast-backup");
        ensure!(
            existing.is_dir() && (may_write || is_provided),
            "{} is not a directory that the agent may write to (setting `mirror`)",
            existing.display()
        );
        let context = self.context(&self.open_repository().await?);
        context.checked_now_ms().await.map(drop)
    }

    pub async fn once(self) -> anyhow::Result<()> {
        let claim = Claim::new(&self.settings.mirror).context(Misconfigured)?;
        let work = async {
            let context = self.context(&self.open_repository().await?);
            let (mirror, saved) = Mirror::open(claim, &context.repository.config().id)?;
            let result = agent::once(context.clone(), &mirror, saved).await;
            result.inspect_err(|error| mirror.discard_after(error))?;
            let gauges = context.health.gauges().clone();
            println!(
                "Restore point {} in {} has all mail that was acknowledged before {}. Mailboxes: {}.",
                gauges.point.unwrap_or(0),
                context.repository.location(),
                backup::timestamp(gauges.complete_until_ms.unwrap_or(0)),
                gauges.mailboxes.unwrap_or(0),
            );
            Ok(())
        };
        match until_stopped(work).await? {
            Some(()) => Ok(()),
            None => bail!("interrupted; run it again to resume"),
        }
    }

    /// Whether [`Self::expire`] is all that the agent does.
    pub fn is_retired(&self) -> bool {
        self.settings.retired
    }

    /// Needs no mirror, and serves no metrics.
    pub async fn expire(self, is_once: bool) -> anyhow::Result<()> {
        let work = async {
            let context = self.context(&self.open_repository().await?);
            agent::expire_retired(context.clone(), is_once).await?;
            let (repository, keep) = (&context.repository, self.settings.keep);
            let end = repository.latest().and_then(|point| point.time.checked_add(keep).ok());
            println!(
                "{} is retired. Objects left: {}.{}",
                repository.location(),
                repository.totals().0,
                end.map_or_else(String::new, |end| format!(
                    " Its last point is retained until {end:.0}."
                )),
            );
            Ok(())
        };
        let is_finished = until_stopped(work).await?.is_some();
        ensure!(is_finished || !is_once, "interrupted; run it again to resume");
        Ok(())
    }

    pub async fn serve(self) -> anyhow::Result<()> {
        let claim = Claim::new(&self.settings.mirror).context(Misconfigured)?;
        if let Some(address) = self.settings.metrics {
            let listener = TcpListener::bind(address).await;
            let listener = listener
                .with_context(|| format!("cannot listen on {address} (setting `metrics`)"))?;
            tokio::spawn(web::serve(self.health.clone(), listener));
        }
        let work = async {
            // The agent is ready before this succeeds: the repository may be unreachable for days, and the metrics
            // must show that meanwhile.
            let repository = loop {
                match self.open_repository().await {
                    Err(error) if !error.is::<Misconfigured>() => {
                        self.health.note(Job::Round, "", &Err::<(), _>(error));
                    }
                    result => break result?,
                }
                tokio::time::sleep(self.settings.interval.min(agent::RETRY)).await;
            };
            let (mirror, saved) = Mirror::open(claim, &repository.config().id)?;
            tracing::info!(
                repository = repository.location(),
                point = saved.number(),
                "the agent has started"
            );
            let result = agent::serve(self.context(&repository), &mirror, saved).await;
            result.inspect_err(|error| mirror.discard_after(error))
        };
        until_stopped(work).await.map(drop)
    }

    async fn open_repository(&self) -> anyhow::Result<Repository> {
        let opened = async {
            let repository =
                self.settings.open_at(self.target.clone(), self.key.clone(), None).await?;
            // A repository without `config` opens, but only for reading.
            repository.refresh().await.map(|()| repository)
        };
        opened.await.map_err(|error| {
            match error.is_configuration() || matches!(error, backup::Error::NewerFormat(_)) {
                true => anyhow::Error::new(error).context(Misconfigured),
                false => error.into(),
            }
        })
    }

    fn context(&self, repository: &Repository) -> Arc<Context> {
        let (config, needed) = (repository.config(), self.settings.lock_period().as_secs());
        if config.locked && config.lock_seconds < needed {
            tracing::warn!(
                "the last lock test found a lock of {} hours, but `cycle` and `keep` need {} hours, \
                 so the oldest retained objects can be deleted; raise the bucket's default \
                 retention, and run `dagctl backup test-lock`",
                config.lock_seconds / 3_600,
                needed / 3_600,
            );
        }
        let (settings, source) = (self.settings.clone(), Arc::new(self.nodes.clone()));
        Arc::new(Context::new(
            settings,
            source,
            repository,
            self.health.clone(),
            Arc::new(crate::system_now_ms),
        ))
    }
}

/// Returns nothing if a signal came first. The work may be dropped anywhere, because it must survive a kill anyway.
async fn until_stopped<T>(
    work: impl Future<Output = anyhow::Result<T>>,
) -> anyhow::Result<Option<T>> {
    // SIGHUP has nothing to reload, because certificates and credentials are read again when they are needed.
    let stopped = Signals::listen()?.serve(Duration::MAX, async |_| {});
    tokio::select! {
        biased;
        () = stopped => Ok(None),
        result = work => result.map(Some),
    }
}
