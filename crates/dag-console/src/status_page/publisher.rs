//! The task that opens and resolves incidents, and writes the public directory.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use service_health::incident::{Announcer, Id, Incident, Periods};
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use uuid::Uuid;

use super::alarm::Alarm;
use super::days::Days;
use super::standing::{Standing, measurement};
use super::{feed, html, statuspage, words};
use crate::console::Console;
use crate::lock;
use crate::settings::status_page::Settings;
use crate::state::signals::{Code, Finding};
use crate::state::status_page::Task;
use crate::state::status_page::directory::Directory;
use crate::watch::now_ms;

const TICK: Duration = Duration::from_secs(1);
/// An unchanged page gets a new date this often.
const REFRESH: Duration = Duration::from_secs(60);
/// Thirteen months.
const HISTORY_MS: u64 = 397 * 86_400_000;

/// Everything that the files say.
pub struct Publication<'a> {
    pub settings: &'a Settings,
    pub standing: &'a Standing,
    pub days: &'a Days,
    /// Those of the last thirteen months, newest first.
    pub incidents: Vec<&'a Incident>,
    pub now_ms: u64,
}

/// What is written about an incident that has ended: the number of its notes, and the time of the newest.
type Versions = BTreeMap<Id, (usize, u64)>;

impl<'a> Publication<'a> {
    pub fn new(
        settings: &'a Settings,
        standing: &'a Standing,
        days: &'a Days,
        incidents: &'a [Incident],
        now_ms: u64,
    ) -> Self {
        let is_kept =
            |it: &&Incident| it.ended_ms(now_ms).is_none_or(|end| end + HISTORY_MS > now_ms);
        let incidents = incidents.iter().rev().filter(is_kept).collect();
        Self { settings, standing, days, incidents, now_ms }
    }

    /// The address of an incident's own page.
    pub fn url_of(&self, incident: &Incident) -> String {
        format!("{}incidents/{}.html", self.settings.url, incident.id)
    }

    /// Writes what is urgent first, and a page only after the current incidents that it links to.
    pub fn write(&self, directory: &Directory, versions: &mut Versions) -> anyhow::Result<()> {
        let write = |name: &str, content: &str| directory.write(name, content.as_bytes());
        let write_incident = |incident: &Incident| {
            let page = html::incident(self, incident)?;
            anyhow::Ok(write(&format!("incidents/{}.html", incident.id), &page)?)
        };
        for (name, content) in html::ASSETS {
            write(name, content)?;
        }
        let (ended, current): (Vec<&Incident>, Vec<&Incident>) =
            self.incidents.iter().partition(|it| it.ended_ms(self.now_ms).is_some());
        current.iter().try_for_each(|it| write_incident(it))?;
        write("index.html", &html::index(self)?)?;
        for (name, document) in statuspage::documents(self) {
            write(&format!("api/v2/{name}.json"), &document.to_string())?;
        }
        write("feed.atom", &feed::render(self)?)?;

        let id_of = |name: String| name.strip_suffix(".html")?.parse::<Id>().ok();
        let present = directory.list("incidents")?.into_iter().filter_map(id_of);
        let mut present: BTreeMap<_, _> = present.map(|id| (id, versions.remove(&id))).collect();
        versions.clear();
        for incident in ended {
            let version = (incident.notes.len(), incident.updated_ms());
            if present.remove(&incident.id).flatten() != Some(version) {
                write_incident(incident)?;
            }
            versions.insert(incident.id, version);
        }
        write("history.html", &html::history(self)?)?;
        for expired in present.keys().filter(|id| current.iter().all(|it| it.id != **id)) {
            directory.remove(&format!("incidents/{expired}.html"))?;
        }
        Ok(())
    }
}

struct Publisher {
    console: Arc<Console>,
    announcer: Announcer,
    alarm: Alarm,
    days: Days,
    versions: Versions,
    /// The last arrival and the standing that are in the directory, and since when.
    written: Option<(u64, Standing, Instant)>,
    open_incidents: Gauge,
    write_failures: Counter,
}

pub(super) async fn run(console: Arc<Console>) {
    let mut publisher = Publisher::new(&console);
    loop {
        let turn = spawn_blocking(move || {
            publisher.turn();
            publisher
        });
        publisher = match turn.await {
            Ok(publisher) => publisher,
            // The page then marks itself as stale, and its alert fires.
            Err(error) => {
                return console.status_page.finished(Task::Write, Some(error.to_string()));
            }
        };
        let _ = timeout(TICK, console.status_page.changed.notified()).await;
    }
}

impl Publisher {
    fn new(console: &Arc<Console>) -> Self {
        let publisher = Self {
            console: console.clone(),
            announcer: Announcer::new(console.name.clone(), console.status_page.periods()),
            alarm: Alarm::default(),
            days: Days::default(),
            versions: Versions::new(),
            written: None,
            open_incidents: Gauge::default(),
            write_failures: Counter::default(),
        };
        let mut registry = lock(&console.registry);
        let help = "Unresolved incidents on the status page";
        registry.register("status_page_open_incidents", help, publisher.open_incidents.clone());
        let help = "Failed attempts to write the status page";
        registry.register("status_page_write_failures", help, publisher.write_failures.clone());
        publisher
    }

    fn turn(&mut self) {
        let console = self.console.clone();
        let page = &console.status_page;
        let Some((settings, directory)) = &page.published else { return };
        let groups = &console.settings.groups;
        let periods = settings.periods();
        let report = console.probes.report();
        let now_ms = now_ms();
        self.alarm.check(&console, settings);

        let edition = page.book.edition();
        let measured = measurement(&report, groups);
        let due = self.announcer.observe(
            &measured,
            &edition.shown,
            &edition.open_anywhere,
            new_id(),
            now_ms,
        );
        if let Some(note) = due {
            tracing::info!(incident = %note.incident, stage = note.stage.name(), "wrote an automatic note");
            page.book.accept(vec![note]);
        }
        let edition = page.book.edition();
        let overdue = edition.shown.iter().filter_map(|it| overdue(it, &periods, now_ms));
        console.signals.set(Code::NoticeOverdue, overdue.collect());
        self.open_incidents.set(edition.shown.iter().filter(|it| it.is_open()).count() as i64);

        let standing = Standing::new(&report, groups, &edition.shown, &periods, now_ms);
        *lock(&page.has_emergency_access) = standing.has_emergency_access;
        if self.written.as_ref().is_some_and(|(arrival, written, at)| {
            *arrival == edition.arrival && *written == standing && at.elapsed() < REFRESH - TICK
        }) {
            return;
        }
        // Notes that a full disk has left in memory get another chance.
        page.book.accept(Vec::new());
        self.days.expire(console.probes.corrections(), now_ms / 1_000);
        for part in &standing.parts {
            self.days.update(part, &console.probes.record(), groups, now_ms / 1_000);
        }
        let publication = Publication::new(settings, &standing, &self.days, &edition.shown, now_ms);
        let written = publication.write(directory, &mut self.versions);
        page.finished(Task::Write, written.as_ref().err().map(|error| format!("{error:#}")));
        self.written = written.is_ok().then(|| (edition.arrival, standing, Instant::now()));
        if written.is_ok() {
            page.written.send_replace(edition.arrival);
            page.export_soon();
        } else {
            self.write_failures.inc();
        }
    }
}

pub fn new_id() -> Id {
    Id::new(Uuid::new_v4().as_u64_pair().1)
}

fn overdue(incident: &Incident, periods: &Periods, now_ms: u64) -> Option<Finding> {
    let since_ms = incident.due_ms(periods).filter(|_| incident.is_overdue(periods, now_ms))?;
    let id = incident.id;
    let message = if incident.is_automatic() {
        let opened = words::moment(incident.notes[0].time_ms, now_ms);
        format!("nobody has written a public note on incident {id}, which opened at {opened}")
    } else {
        let due = words::moment(since_ms, now_ms);
        format!("the status page promised an update on incident {id} by {due}")
    };
    Some(Finding { subject: id.to_string(), message, since_ms, ..Finding::default() })
}
