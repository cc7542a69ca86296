//! "Is my account affected?" The console that publishes the status page saves what the answers need, so they
//! survive the nodes, and `holdfast-console --public` gives them without any key.
//!
//! | module | what it does |
//! | --- | --- |
//! | [`census`] | which databases hold each domain; renewed from the nodes |
//! | [`conditions`] | which databases work; renewed from the probes |
//! | [`answer`] | the answer from both, in words |
//! | [`links`], [`desk`] | private pages for one customer; issuing and revoking them |

mod answer;
mod census;
mod conditions;
pub mod desk;
mod file;
#[cfg(test)]
mod fuzz_test;
mod links;

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

pub use answer::Wording;
pub use census::Census;
pub use conditions::Conditions;

use crate::console::Console;
use crate::watch::now_ms;

const TICK: Duration = Duration::from_secs(1);
/// Unchanged conditions and link pages get a new date this often.
const REDATE: Duration = Duration::from_secs(60);
/// The longest pause after a failure, and the shortest between two counts that probes ask for.
const RETRY: Duration = Duration::from_secs(10);

/// Starts to count mailboxes for the probes. A console that publishes the status page also keeps the files and the
/// link pages current.
pub fn start(console: &Arc<Console>) {
    let publishes = console.status_page.directory().is_some();
    if publishes || console.settings.probes.is_some() {
        console.spawn(follow_directory);
    }
    if publishes {
        console.spawn(follow_probes);
    }
}

/// Where the census and the conditions are saved.
fn directory(console: &Console) -> anyhow::Result<&Path> {
    let settings = &console.settings;
    let directory = settings.lookup.directory.as_deref().or(settings.directory.as_deref());
    directory.context("this console has no directory")
}

async fn follow_directory(console: Arc<Console>) {
    let refresh = console.settings.lookup.refresh.0;
    let mut trouble = Trouble::new("cannot renew which databases hold the customers' mailboxes");
    loop {
        let renewed = async {
            let taken = Census::take(&console, refresh).await;
            console.probes.set_mailboxes(taken.as_ref().ok().map(|(_, counts)| counts.clone()));
            let (census, _) = taken?;
            if console.status_page.directory().is_none() {
                return Ok(());
            }
            let saver = console.clone();
            spawn_blocking(move || census.save(directory(&saver)?)).await??;
            links::follow_moves(&console).await
        };
        let is_renewed = trouble.note(renewed.await);
        sleep(refresh.min(RETRY)).await;
        if is_renewed {
            let _ = timeout(refresh.saturating_sub(RETRY), console.probes.count_wanted()).await;
        }
    }
}

async fn follow_probes(console: Arc<Console>) {
    let mut trouble = Trouble::new("cannot save the answers for customers");
    let mut saved: Option<(Conditions, Instant)> = None;
    loop {
        let conditions = Conditions::of(&console, now_ms());
        let is_current = saved.as_ref().is_some_and(|(saved, since)| {
            conditions == Conditions { at_ms: conditions.at_ms, ..saved.clone() }
                && since.elapsed() < REDATE
        });
        if !is_current {
            let saver = console.clone();
            let written = conditions.clone();
            let save = move || {
                let saved = directory(&saver).and_then(|directory| written.save(directory));
                saved.and(links::write_pages(&saver))
            };
            let result = spawn_blocking(save).await.unwrap_or_else(|error| Err(error.into()));
            saved = trouble.note(result).then(|| (conditions, Instant::now()));
        }
        sleep(if saved.is_some() { TICK } else { RETRY }).await;
    }
}

/// Logs the start and the end of a series of failures.
struct Trouble {
    what: &'static str,
    is_failing: bool,
}

impl Trouble {
    fn new(what: &'static str) -> Self {
        Self { what, is_failing: false }
    }

    /// Returns whether it is a success.
    fn note(&mut self, result: anyhow::Result<()>) -> bool {
        match &result {
            Err(error) if !self.is_failing => {
                tracing::warn!(error = format!("{error:#}"), "{}", self.what);
            }
            Ok(()) if self.is_failing => tracing::info!("no longer true: {}", self.what),
            _ => {}
        }
        self.is_failing = result.is_err();
        result.is_ok()
    }
}
