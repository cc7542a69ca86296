//! The public status page, and the notes on it. [`service_health::incident`] has the rules.
//!
//! Every service keeps all notes, and accepts new ones without any node. A console with `[status_page]` also
//! *publishes*: it opens incidents from its own probes, and writes the page into a directory.
//!
//! | module | what it does |
//! | --- | --- |
//! | [`book`], [`exchange`] | the notes in memory and on disk; their way to other consoles |
//! | [`request`], [`desk`], [`api`] | a person's request; the console's page Notices; the same for `dagctl notice` |
//! | [`publisher`], [`standing`], [`days`] | the task that publishes; the public state; the 90 days |
//! | [`html`], [`feed`], [`statuspage`], [`words`] | the pages, Atom and JSON; their wording |
//! | [`directory`], [`export`], [`alarm`] | writing the files; copying them elsewhere; reporting that either fails |

mod alarm;
pub mod api;
mod days;
pub mod desk;
pub mod exchange;
mod export;
mod feed;
#[cfg(test)]
mod fuzz_test;
mod html;
#[cfg(test)]
pub mod pages_test;
mod publisher;
mod request;
mod standing;
mod statuspage;
mod words;

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use service_health::incident::{Incident, Level, Periods, START_MAX_MS};
use service_health::probe::Component;
use tokio::sync::{Notify, watch};

pub use crate::settings::status_page::Settings;
pub use crate::state::status_page::directory::Directory;
pub use html::{LOOKUP_SLOT, Shell};

use crate::console::Console;
use crate::groups::Groups;
use crate::lock;
use crate::state::status_page::book::Book;
use crate::watch::now_ms;
use standing::Audience;

/// The method of the API whose roles, `operator` and `support`, may write notes.
pub const NOTES_OBEY: &str = "SearchMessageTrace";

pub struct StatusPage {
    /// Set if this console publishes.
    published: Option<(Settings, Directory)>,
    book: Book,
    recent: request::Recent,
    /// Wakes the publisher.
    changed: Notify,
    export_wanted: Notify,
    /// The notes up to this arrival are in the directory.
    written: watch::Sender<u64>,
    /// The notes up to this arrival are public: written and exported, here or else by another console.
    public: watch::Sender<u64>,
    /// Whether emergency access worked at the last publication.
    has_emergency_access: Mutex<bool>,
    troubles: Mutex<BTreeMap<Task, String>>,
}

/// Something that can keep notes from the public.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Task {
    Write,
    Export,
    /// Fetching notes from the console at this address.
    Fetch(String),
}

/// Starts to exchange notes, and to publish if the configuration says so.
pub fn start(console: &Arc<Console>) {
    if console.is_personal() {
        return;
    }
    for peer in console.settings.peers.clone() {
        console.spawn(move |console| exchange::pull(console, peer));
    }
    if console.status_page.published.is_some() {
        console.spawn(publisher::run);
        console.spawn(export::run);
    }
}

impl StatusPage {
    /// Reads the notes below the directory of the service with this name.
    pub fn open(
        name: &str,
        directory: Option<&Path>,
        settings: Option<&Settings>,
    ) -> anyhow::Result<Self> {
        Ok(Self {
            published: settings.map(|it| (it.clone(), Directory::new(it.directory.clone()))),
            book: Book::open(directory, settings.map(|_| name))?,
            recent: request::Recent::default(),
            changed: Notify::new(),
            export_wanted: Notify::new(),
            written: watch::Sender::new(0),
            public: watch::Sender::new(0),
            has_emergency_access: Mutex::new(false),
            troubles: Mutex::default(),
        })
    }

    /// The public directory, if this console publishes.
    pub fn directory(&self) -> Option<&Directory> {
        self.published.as_ref().map(|(_, directory)| directory)
    }

    /// Has the export hook run again, because the directory has changed.
    pub fn export_soon(&self) {
        self.export_wanted.notify_one();
    }

    /// The frame of a public page that is written now. `root` leads from it to the top of the directory.
    pub fn shell(&self, title: &str, root: &str) -> Shell {
        Shell::new(self.settings().map_or("Mail", |it| &it.name), title, root, Some(now_ms()))
    }

    /// The incidents and maintenances that overlap a period, oldest first. `resolved_ms` is also set for a
    /// maintenance whose window has passed.
    pub fn incidents(&self, from_ms: u64, to_ms: u64) -> Vec<Incident> {
        let now_ms = now_ms();
        let edition = self.book.edition();
        let overlaps = |it: &&Incident| {
            let ended_ms = it.ended_ms(now_ms).unwrap_or(u64::MAX);
            it.began_ms < to_ms && ended_ms >= from_ms.max(it.began_ms)
        };
        let mut found: Vec<Incident> = edition.shown.iter().filter(overlaps).cloned().collect();
        found.iter_mut().for_each(|it| it.resolved_ms = it.ended_ms(now_ms));
        found
    }

    /// The major outages that people have stated lately: a database, what it did not offer, and the seconds.
    pub fn stated_outages(
        &self,
        groups: &Groups,
        databases: &[String],
    ) -> Vec<(String, Component, Range<u64>)> {
        let now_ms = now_ms();
        let edition = self.book.edition();
        let is_recent =
            |it: &&Incident| it.ended_ms(now_ms).is_none_or(|end| end + START_MAX_MS > now_ms);
        let mut outages = Vec::new();
        for (period, scope) in
            edition.shown.iter().filter(is_recent).flat_map(|it| it.stated_outages(now_ms))
        {
            for database in databases {
                let is_meant = |name: &String| Audience::named(name).contains(groups, database);
                if scope.groups.is_empty() || scope.groups.iter().any(is_meant) {
                    let components =
                        Component::ALL.into_iter().filter(|it| scope.includes(*it, None));
                    let seconds = period.start / 1_000..period.end / 1_000;
                    outages.extend(components.map(|it| (database.clone(), it, seconds.clone())));
                }
            }
        }
        outages
    }

    /// The worst level that people's notes claim now.
    pub fn announced(&self) -> Level {
        let now_ms = now_ms();
        let edition = self.book.edition();
        edition.shown.iter().map(|it| it.claim(|_| true, now_ms)).fold(Level::Working, Level::max)
    }

    /// The address that explains emergency access, while that works.
    pub fn emergency_url(&self) -> Option<String> {
        self.settings()?.emergency_url.clone().filter(|_| *lock(&self.has_emergency_access))
    }

    fn settings(&self) -> Option<&Settings> {
        self.published.as_ref().map(|(settings, _)| settings)
    }

    fn periods(&self) -> Periods {
        self.settings().map(Settings::periods).unwrap_or_default()
    }

    /// Notes that the notes up to this arrival are public.
    fn confirm(&self, arrival: u64) {
        self.public.send_modify(|public| *public = arrival.max(*public));
    }

    /// Whether the notes up to this arrival become public within the limit.
    async fn becomes_public(&self, arrival: u64, limit: Duration) -> bool {
        let mut public = self.public.subscribe();
        tokio::time::timeout(limit, public.wait_for(|it| *it >= arrival)).await.is_ok()
    }

    /// Remembers the outcome of a task, and logs the start and the end of a series of failures.
    fn finished(&self, task: Task, failure: Option<String>) {
        let mut troubles = lock(&self.troubles);
        match failure {
            Some(error) => {
                if !troubles.contains_key(&task) {
                    tracing::warn!(?task, error, "notes may not reach the status page");
                }
                troubles.insert(task, error);
            }
            None => {
                if troubles.remove(&task).is_some() {
                    tracing::info!(?task, "notes reach the status page again");
                }
            }
        }
    }

    /// A sentence for each task that is failing.
    fn troubles(&self) -> Vec<String> {
        let sentence = |(task, error): (&Task, &String)| match task {
            Task::Write => format!("This console cannot write the status page: {error}."),
            Task::Export => format!("The export hook fails: {error}."),
            Task::Fetch(peer) => format!("Notes are not exchanged with {peer}: {error}."),
        };
        lock(&self.troubles).iter().map(sentence).collect()
    }
}
