//! Starts the probes that are due, and publishes the conclusions.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use dag_api::admin::v1::{Database, GetStatusResponse};
use dag_types::DatabaseId;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use prometheus_client::metrics::counter::Counter;
use service_health::availability::{Record, Recorder};
use service_health::probe::{
    Attempt, Components, DatabaseReport, Monitor, Report, Subject, Target, Task,
};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};

use super::metrics::Metrics;
use super::trip::Prober;
use super::{evidence, findings, isolation};
use crate::console::Console;
use crate::lock;
use crate::settings::probes::Settings;
use crate::state::probes::secrets::{Passwords, Secrets};
use crate::state::probes::{Outage, budget};
use crate::watch::{Snapshot, now_ms};

const TICK: Duration = Duration::from_millis(500);
/// Milliseconds between two reports, and between two computations of the budgets.
const REPORT_EVERY: u64 = 900;
const BUDGETS_EVERY: u64 = 4_900;
/// How often the password files are compared with the passwords in use, and TLS sessions are discarded.
const PASSWORDS_EVERY: Duration = Duration::from_secs(5);
/// How often the CAs are read again.
const AUTHORITIES_LAST: Duration = Duration::from_secs(600);
/// The longest time between two saves of the record.
const SAVE_EVERY_MAX: Duration = Duration::from_secs(30);

/// The conclusions, and when they were last published.
struct Observer<'a> {
    console: &'a Console,
    prober: &'a Prober<'a>,
    monitor: Monitor,
    recorder: Recorder,
    /// The snapshot from which the databases were taken, and whether it was live.
    turn: u64,
    was_live: bool,
    report_due: u64,
    budgets_due: u64,
    /// They are applied after every write, which may turn the recent past into unmeasured time again.
    outages: Vec<Outage>,
}

pub async fn run(console: Arc<Console>, settings: Settings) {
    let metrics = Metrics::register(&mut lock(&console.registry));
    tokio::spawn(save(console.clone(), settings.interval.0, metrics.write_failures.clone()));
    tokio::spawn(renew_secrets(console.clone()));
    let prober = Prober {
        settings: &settings,
        metrics: &metrics,
        successes: &console.probes.successes,
        origin: Instant::now(),
        greeted: Cell::new(0),
        is_password_right: Cell::new(false),
    };
    let mut observer = Observer {
        console: &console,
        prober: &prober,
        monitor: Monitor::new(settings.options(), 0),
        recorder: Recorder::new(0, now_ms()),
        turn: 0,
        was_live: false,
        report_due: 0,
        budgets_due: 0,
        outages: Vec::new(),
    };
    let mut running = FuturesUnordered::new();
    let mut ticks = interval(TICK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let finished = tokio::select! {
            Some(finished) = running.next() => Some(finished),
            _ = ticks.tick() => None,
        };
        observer.advance();
        match finished {
            Some((task, attempts)) => observer.finish(&task, attempts),
            None => observer.publish(),
        }
        let Some(secrets) = lock(&console.probes.secrets).clone() else { return };
        running
            .extend(observer.monitor.due().into_iter().map(|it| prober.run(it, secrets.clone())));
    }
}

impl Observer<'_> {
    fn advance(&mut self) {
        let now = self.prober.now();
        let snapshot = self.console.watch.current();
        if snapshot.is_live() {
            self.monitor.hear(now.saturating_sub(snapshot.age().as_millis() as u64));
        }
        self.monitor.hear(self.prober.greeted.get());
        self.monitor.advance(now);
        self.recorder.set_clocks(now, now_ms());
        if self.turn != snapshot.turn {
            self.follow(&snapshot);
        }
    }

    /// Takes the databases from the nodes, or from their last known state.
    fn follow(&mut self, snapshot: &Snapshot) {
        self.turn = snapshot.turn;
        let Some(status) = snapshot.best() else { return };
        let third_site = self.prober.settings.third_site;
        self.monitor.set_isolated(isolation::is_isolated(status, &snapshot.responders, third_site));
        let age = isolation::gateway_report_age(&self.console.watch.lint());
        let age = age.filter(|_| snapshot.is_live()).map(|age| age.as_millis() as u64);
        self.monitor.set_gateway_report(age.map(|age| self.prober.now().saturating_sub(age)));
        let counts = lock(&self.console.probes.mailboxes).clone();
        let mut record = self.console.probes.record();
        let targets = targets(status, counts.as_ref(), &record);
        let now = self.recorder.unix(self.prober.now());
        let names: BTreeSet<&str> = targets.iter().map(|it| it.name.as_str()).collect();
        let known: BTreeSet<String> = record.databases().map(str::to_owned).collect();
        for target in targets.iter().filter(|it| !it.is_canary) {
            let is_new = self.was_live && !known.contains(&target.name);
            let created = if is_new { now } else { record.life(&target.name).start };
            record.describe(&target.name, target.mailboxes, created..u64::MAX);
        }
        for gone in known.iter().filter(|it| snapshot.is_live() && !names.contains(it.as_str())) {
            let life = record.life(gone);
            let mailboxes = record.mailboxes(gone);
            record.describe(gone, mailboxes, life.start..life.end.min(now));
        }
        if self.was_live && !snapshot.is_live() {
            self.monitor.doubt_all();
        }
        self.was_live = snapshot.is_live();
        self.monitor.set_targets(targets);
    }

    fn finish(&mut self, task: &Task, attempts: Components<Option<Attempt>>) {
        for (component, attempt) in attempts.iter() {
            if let (Subject::Database(_), Some(via), Some(attempt)) =
                (task.subject, task.via[component], attempt)
            {
                let entrance = &self.prober.settings.endpoints[via].entrance.name;
                self.prober.metrics.count(entrance, component, &attempt.outcome);
            }
        }
        self.monitor.finish(task, attempts);
    }

    fn publish(&mut self) {
        let now = self.prober.now();
        if now < self.report_due {
            return;
        }
        self.report_due = now + REPORT_EVERY;
        let Console { probes, signals, settings, .. } = self.console;
        let report = Arc::new(self.monitor.report(|time| self.recorder.unix(time)));
        let is_recorded = self.recorder.write(&mut probes.record(), now, self.monitor.stretches());
        if now >= self.budgets_due {
            self.outages = evidence::outages(self.console, report.at);
        }
        probes.confirm(&self.outages, report.at);
        lock(&probes.troubles).is_clock_behind = !is_recorded;
        let before = probes.report();
        log_changes(&before, &report);
        if needs_count(&before, &report) {
            probes.count_wanted.notify_one();
        }
        findings::send_report(signals, &report);
        self.prober.metrics.show_report(&report);
        if now >= self.budgets_due {
            self.budgets_due = now + BUDGETS_EVERY;
            // Mailbox counts change without a new turn.
            self.turn = 0;
            let objective = self.prober.settings.objective();
            let promised = self.prober.settings.promised();
            let budgets =
                budget::all(&probes.record(), &settings.groups, &promised, objective, report.at);
            findings::send_budgets(signals, &budgets, objective);
            self.prober.metrics.show_budgets(&budgets);
            *lock(&probes.budgets) = Arc::new(budgets);
        }
        *lock(&probes.report) = report;
    }
}

/// A node counts only the mailboxes of its own copies, so `counts` are the directory's.
fn targets(
    status: &GetStatusResponse,
    counts: Option<&BTreeMap<u64, u64>>,
    record: &Record,
) -> Vec<Target> {
    let target = |database: &Database| {
        let node = status.nodes.iter().find(|it| it.reachable && it.id() == database.active_node);
        let mailboxes = match counts {
            Some(counts) => counts.get(&database.database_id).copied().unwrap_or(0),
            None => record.mailboxes(&database.name).max(database.mailboxes).max(1),
        };
        Target {
            id: database.database_id,
            name: database.name.clone(),
            node: node.map(|it| it.name().to_owned()),
            mailboxes,
            is_canary: database.canary,
        }
    };
    let has_users =
        |it: &&Database| it.database_id >= DatabaseId::FIRST_MAILBOX_DATABASE.0 && !it.holding;
    status.databases.iter().filter(has_users).map(target).collect()
}

fn needs_count(before: &Report, after: &Report) -> bool {
    let fails = |it: &DatabaseReport| it.states.0.iter().any(|state| state.is_failing());
    let is_news = |it: &DatabaseReport| {
        before.database(&it.name).is_none_or(|known| fails(it) && !fails(known))
    };
    after.databases.iter().any(is_news)
}

fn log_changes(before: &Report, after: &Report) {
    if after.is_cut_off && !before.is_cut_off {
        tracing::warn!("this console may be cut off; failures count as unmeasured");
    }
    // Faults are ordered by their place.
    let has =
        |report: &Report, place| report.faults.binary_search_by(|it| it.place.cmp(place)).is_ok();
    for fault in after.faults.iter().filter(|it| !has(before, &it.place)) {
        let (_, finding) = findings::describe(after, fault);
        tracing::warn!(finding, cause = fault.cause, "probes fail");
    }
    for fault in before.faults.iter().filter(|it| !has(after, &it.place)) {
        let (place, _) = findings::describe(before, fault);
        tracing::info!(place, "probes no longer show a fault there");
    }
}

async fn save(console: Arc<Console>, interval: Duration, failures: Counter) {
    loop {
        sleep(interval.min(SAVE_EVERY_MAX)).await;
        let console = console.clone();
        if !spawn_blocking(move || console.probes.save()).await.unwrap_or(false) {
            failures.inc();
        }
    }
}

/// Files that cannot be used leave the previous passwords and CAs in use.
async fn renew_secrets(console: Arc<Console>) {
    let mut was_failing = false;
    loop {
        sleep(PASSWORDS_EVERY).await;
        let console = console.clone();
        let renewed = spawn_blocking(move || {
            let current = lock(&console.probes.secrets).clone();
            let Some((current, settings)) = current.zip(console.settings.probes.as_ref()) else {
                return Ok(());
            };
            *lock(&console.probes.secrets) = Some(Arc::new(current.without_sessions()));
            if current.loaded.elapsed() > AUTHORITIES_LAST
                || current.passwords != Passwords::load(settings)?
            {
                let secrets = Secrets::load(&console.settings)?;
                *lock(&console.probes.secrets) = secrets.map(Arc::new);
            }
            anyhow::Ok(())
        });
        let failure = renewed.await.map_err(anyhow::Error::from).flatten().err();
        if let Some(error) = failure.as_ref().filter(|_| !was_failing) {
            tracing::warn!(
                error = format!("{error:#}"),
                "probes keep their previous passwords and CAs"
            );
        }
        was_failing = failure.is_some();
    }
}
