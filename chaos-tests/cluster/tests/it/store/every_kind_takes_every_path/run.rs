//! Applies stories to a cluster, checks the cells of a path, and collects every failure.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use cluster::mail::deliver_one;
use cluster::trial::client;
use cluster::{ask, wait, work};
use dag_client::v1::{DeliverCode, MoveMailboxRequest};
use mailbox::keys::Table;
use testkit::scratch::ScratchCluster;

use super::cells::Expectation;
use super::fixture::{Case, Fixture};
use super::kinds::{self, Kind, Story};
use super::stores::Rows;
use crate::store::clocks::libfaketime;
use crate::store::sent::{CALM, insist};

/// A database takes over some changes of the directory only when it has seen them twice, a minute apart.
const RECONCILIATION: Duration = Duration::from_secs(90);

/// A cluster, and the cells that have failed on it.
pub struct Run {
    pub cluster: ScratchCluster,
    pub fixture: Fixture,
    pub failures: Vec<String>,
    /// The only kind that gets cases.
    pub only: Option<Kind>,
}

impl Run {
    pub fn new(cluster: ScratchCluster) -> anyhow::Result<Self> {
        let fixture = Fixture { client: client(&cluster, CALM)?, called: Default::default() };
        Ok(Self { cluster, fixture, failures: Vec::new(), only: None })
    }

    /// Replaces the client, so that it remembers no mailbox.
    pub fn reconnect(&mut self) -> anyhow::Result<()> {
        self.fixture.client = client(&self.cluster, CALM)?;
        Ok(())
    }

    /// Records a failure, and lets the test continue.
    pub fn note<T>(&mut self, what: impl Display, result: anyhow::Result<T>) -> Option<T> {
        result.map_err(|error| self.failures.push(format!("{what}: {error:#}"))).ok()
    }

    pub fn finish(self, ending: anyhow::Result<()>) -> anyhow::Result<()> {
        let (count, list) = (self.failures.len(), self.failures.join("\n"));
        ending.with_context(|| format!("the test ended early, after {count} failures:\n{list}"))?;
        ensure!(count == 0, "{count} failures:\n{list}");
        Ok(())
    }

    /// Creates a mailbox for each kind and story, and applies the common steps.
    pub async fn cases(
        &self,
        name: &str,
        database: &str,
        stories: &'static [Story],
    ) -> anyhow::Result<Vec<Case>> {
        let database = work::database_id(&ask::status(&self.cluster)?, database)?;
        let mut cases = Vec::new();
        let is_wanted = |kind: Kind| self.only.is_none_or(|only| only == kind);
        for of in kinds::all().into_iter().filter(|it| is_wanted(it.kind)) {
            for story in stories {
                let address = format!("{name}.{:?}.{}@example.org", of.kind, story.name);
                let mut case = Case { of, story, address: address.to_lowercase(), id: "".into() };
                if case.is_possible() {
                    self.fixture.create(&mut case, database).await.context(address)?;
                    cases.push(case);
                }
            }
        }
        self.apply(&cases, |story| story.common).await.map(|()| cases)
    }

    pub async fn apply(&self, cases: &[Case], steps: fn(&Story) -> &[u8]) -> anyhow::Result<()> {
        for case in cases {
            for level in steps(case.story) {
                self.fixture.put(case, *level).await.context(case.address.clone())?;
            }
        }
        Ok(())
    }

    pub async fn purge(&self, cases: &[Case]) -> anyhow::Result<()> {
        for case in cases {
            self.fixture.purge(case).await.context(case.address.clone())?;
        }
        Ok(())
    }

    /// Begins to move a mailbox, or only looks. Returns whether it is still moving.
    pub async fn relocate(&self, case: &Case, to: u64, only_look: bool) -> anyhow::Result<bool> {
        let request = MoveMailboxRequest { mailbox: case.id.clone(), database_id: to, only_look };
        let moved = self.fixture.via("MoveMailbox").move_mailbox(request).await?;
        Ok(moved.database_id != to || moved.moving_to_database_id != 0)
    }

    /// Checks the cell of each case. `output` is what the path's command has printed.
    pub async fn check(
        &mut self,
        path: &str,
        cases: &[Case],
        output: &str,
        expect: impl Fn(&Case) -> Expectation,
    ) -> anyhow::Result<()> {
        self.reconnect()?;
        let begun = Instant::now();
        for case in cases {
            let (Expectation { value, named }, kind) = (expect(case), case.of.kind);
            let cell = format!("{path}, {kind:?} {}", case.story.name);
            let is_late = matches!(kind, Kind::Alias | Kind::Deletion | Kind::Hold)
                && ["snapshot", "merge"].contains(&path);
            let observed = loop {
                let observed = self.fixture.observe(case).await.and_then(|found| {
                    ensure!(found == value, "{found:?} instead of {value:?}");
                    Ok(())
                });
                if observed.is_ok() || !is_late || begun.elapsed() > RECONCILIATION {
                    break observed;
                }
                tokio::time::sleep(Duration::from_millis(500)).await;
            };
            self.note(&cell, observed);
            let is_named = |line: &str| named.iter().all(|text| line.contains(text));
            if !named.is_empty() && !output.lines().any(is_named) {
                self.failures.push(format!("{cell}: the output does not have {named:?}"));
            }
            let access = self.check_access(case, &value).await;
            self.note(&cell, access);
            // An export has no delivery IDs.
            if kind == Kind::Message && !value.is_empty() && !path.starts_with("import") {
                let client = &self.fixture.client;
                let again = deliver_one(client, &case.id, &case.address, case.mail(1)).await;
                if !again.is_ok_and(|it| it.result.code() == DeliverCode::Duplicate) {
                    self.failures.push(format!("{cell}: the delivery ID is forgotten"));
                }
            }
        }
        if cases.len() > 1 {
            eprintln!("{path}: {} cells; {} failures so far", cases.len(), self.failures.len());
        }
        Ok(())
    }

    /// A second user reads a message exactly if the expected value lets them.
    async fn check_access(&self, case: &Case, value: &str) -> anyhow::Result<()> {
        let may_read = match case.of.kind {
            Kind::Deletion if !value.is_empty() => return Ok(()),
            Kind::Right => value.contains('r'),
            kind => kind == Kind::Owner && !value.is_empty(),
        };
        let can_read = self.fixture.is_readable(case).await?;
        ensure!(may_read || !can_read, "a second user reads a message that was closed to them");
        ensure!(can_read || !may_read, "a second user has lost their access");
        Ok(())
    }

    /// Restarts all nodes with an environment.
    pub async fn restart_with(&mut self, variables: &[String]) -> anyhow::Result<()> {
        let nodes = self.cluster.names();
        self.cluster.kill_all(&nodes)?;
        for node in &nodes {
            let command = ["env"].into_iter().chain(variables.iter().map(String::as_str));
            self.cluster.start_through(node, command.map(Into::into).collect());
        }
        self.cluster.restart(&nodes).await
    }

    /// Gives all clocks an offset such as `+400d`, and accepts the new time.
    pub async fn set_clocks(&mut self, offset: &str) -> anyhow::Result<()> {
        let library = format!("LD_PRELOAD={}", libfaketime()?.display());
        let fixed = ["FAKETIME_DONT_FAKE_MONOTONIC=1", "NO_FAKE_STAT=1"].map(String::from);
        self.restart_with(&[&[library, format!("FAKETIME={offset}")], &fixed[..]].concat()).await?;
        ask::wait_for(&self.cluster, "a jump", CALM, |it| ask::has_warning(it, "CLOCKS_JUMPED"))?;
        insist(&self.cluster, "dag time --accept")?;
        ask::wait_for(&self.cluster, "the time is accepted", CALM, |it| {
            !["CLOCKS_JUMPED", "DATABASE_TIME_AHEAD"].iter().any(|code| ask::has_warning(it, code))
        })
        .map(drop)
    }

    /// Lets 400 days pass. Everything that is declared to expire must be gone then, apart from `spared`.
    pub async fn expire(&mut self, paths: &str, spared: &[Table]) -> anyhow::Result<()> {
        // With this deadline, a node sweeps every two seconds.
        self.cluster.set(&"erasure.deadline=90s".parse()?)?;
        self.set_clocks("+400d").await?;
        let (node, spared) = (self.cluster.names().remove(0), BTreeSet::from_iter(spared.to_vec()));
        let expired = wait::until_async(Duration::from_secs(30), async || {
            insist(&self.cluster, "db erase --apply --timeout 120")?;
            let mut rows = Rows::default();
            rows.add(&mut self.cluster, &node).await?;
            let left = &rows.expiring()? - &spared;
            wait::expect(left.is_empty(), || format!("rows of {left:?} do not expire"))
        });
        let expired = expired.await;
        self.note(format!("expiry after {paths}"), expired);
        Ok(())
    }
}
