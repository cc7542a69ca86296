//! The public notes, and how far they have been published.
//!
//! | module | what it does |
//! | --- | --- |
//! | [`book`] | the notes in memory and on disk |
//! | [`directory`] | writes the public files |

pub mod book;
pub mod directory;

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::path::Path;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use serde::Deserialize;
use service_health::incident::{Incident, Level, Note, Periods, START_MAX_MS};
use service_health::probe::Component;
use tokio::sync::{Notify, watch};

use crate::groups::{Audience, Groups};
use crate::lock;
use crate::settings::status_page::Settings;
use crate::watch::now_ms;
use book::Book;
use directory::Directory;

/// A request for a note, with the fields as they were typed. An empty one is unset.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Request {
    /// An ID, or `new`. Unset means the only open incident, or else a new one.
    pub incident: String,
    /// The ID of the note that is corrected.
    pub corrects: String,
    pub text: String,
    pub title: String,
    pub stage: String,
    pub impact: String,
    /// Separated by commas.
    pub services: String,
    /// Separated by line feeds.
    pub groups: String,
    pub next_update: String,
    /// When the incident began: an age or a time.
    pub since: String,
    /// The start and the length of a maintenance.
    pub start: String,
    pub duration: String,
    pub allow_names: bool,
}

pub struct StatusPage {
    /// Set if this console publishes.
    pub published: Option<(Settings, Directory)>,
    pub book: Book,
    /// The requests that were stored lately, with their authors and notes.
    pub recent: Mutex<VecDeque<(Instant, Request, Note)>>,
    /// Wakes the publisher.
    pub changed: Notify,
    pub export_wanted: Notify,
    /// The notes up to this arrival are in the directory.
    pub written: watch::Sender<u64>,
    /// The notes up to this arrival are public: written and exported, here or else by another console.
    pub public: watch::Sender<u64>,
    /// Whether emergency access worked at the last publication.
    pub has_emergency_access: Mutex<bool>,
    pub troubles: Mutex<BTreeMap<Task, String>>,
}

/// Something that can keep notes from the public.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Task {
    Write,
    Export,
    /// Fetching notes from the console at this address.
    Fetch(String),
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
            recent: Mutex::default(),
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

    pub fn settings(&self) -> Option<&Settings> {
        self.published.as_ref().map(|(settings, _)| settings)
    }

    pub fn periods(&self) -> Periods {
        self.settings().map(Settings::periods).unwrap_or_default()
    }

    /// Notes that the notes up to this arrival are public.
    pub fn confirm(&self, arrival: u64) {
        self.public.send_modify(|public| *public = arrival.max(*public));
    }

    /// Whether the notes up to this arrival become public within the limit.
    pub async fn becomes_public(&self, arrival: u64, limit: Duration) -> bool {
        let mut public = self.public.subscribe();
        tokio::time::timeout(limit, public.wait_for(|it| *it >= arrival)).await.is_ok()
    }

    /// Remembers the outcome of a task, and logs the start and the end of a series of failures.
    pub fn finished(&self, task: Task, failure: Option<String>) {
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
    pub fn troubles(&self) -> Vec<String> {
        let sentence = |(task, error): (&Task, &String)| match task {
            Task::Write => format!("This console cannot write the status page: {error}."),
            Task::Export => format!("The export hook fails: {error}."),
            Task::Fetch(peer) => format!("Notes are not exchanged with {peer}: {error}."),
        };
        lock(&self.troubles).iter().map(sentence).collect()
    }
}
