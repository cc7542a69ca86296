//! `bench read`: listing, sorting and searching real mail over IMAP, in turn with Dovecot.
//!
//! The parts are independent, and one that fails does not stop the others. docs/internals/benchmark-methods.md
//! describes their methods.

mod answer;
mod costs;
pub mod index;
mod mail;
mod rows;
mod session;
mod stores;
mod timing;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};

use crate::report::{Line, Report};
use crate::scale::Ratio;
use mail::Corpus;
use rows::{Row, Terms};
use stores::{LARGE, SMALL, Stores};
use timing::{Cache, Reader};

/// What is measured, and at which size.
#[derive(Debug, clap::Args)]
pub struct Options {
    /// The parts to measure
    #[arg(value_enum, default_values = [
        "warm", "cold", "xapian", "xapian-cold", "growth", "disk", "distance", "deliveries", "memory",
    ])]
    parts: Vec<Part>,
    /// Directory of real messages, one per file. They are repeated as often as needed
    #[arg(long, value_name = "DIRECTORY")]
    corpus: PathBuf,
    /// Messages in the large mailbox
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u32).range(500..))]
    messages: u32,
    /// Messages in the small mailbox, which Xapian indexes [default: a tenth of --messages]
    #[arg(long, value_parser = clap::value_parser!(u32).range(50..))]
    small: Option<u32>,
    /// Keep the loaded stores in this directory, and reuse those that are already there
    #[arg(long, value_name = "DIRECTORY")]
    keep: Option<PathBuf>,
    /// Only these commands, separated by commas [default: all]
    #[arg(long, value_delimiter = ',', value_parser = rows::KEYS)]
    only: Vec<String>,
    /// Rounds of each measurement. A command gets no further round after 30 seconds
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u16).range(1..))]
    rounds: u16,
    #[command(flatten)]
    terms: Terms,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Part {
    /// The commands in the large mailbox, beside Dovecot without a full-text index
    Warm,
    /// The same with an empty page cache
    Cold,
    /// The commands in the small mailbox, beside Dovecot with fts-xapian
    Xapian,
    /// The same with an empty page cache
    XapianCold,
    /// A search for a rare word in both mailboxes
    Growth,
    /// The sizes of the index and of one copy
    Disk,
    /// Commands with 35 ms between the voters
    Distance,
    /// Deliveries with and without the word index
    Deliveries,
    /// The memory of 100 databases with and without the word index
    Memory,
}

struct Run<'a> {
    folder: &'a Path,
    /// The directory of `stores`.
    kept: &'a Path,
    options: &'a Options,
    corpus: Corpus,
    report: &'a mut Report,
    /// Started by the first part that needs them.
    stores: Option<Stores>,
}

/// Measures the chosen parts. Fails at the end if any of them failed.
pub async fn run(folder: &Path, options: &Options, report: &mut Report) -> anyhow::Result<()> {
    let (folder, corpus) = (&folder.canonicalize()?, Corpus::read(&options.corpus)?);
    let temporary = tempfile::Builder::new().prefix("read-").tempdir_in(folder)?;
    let kept = options.keep.as_deref().unwrap_or(temporary.path());
    let mut run = Run { folder, kept, options, corpus, report, stores: None };
    let mut failures = Vec::new();
    // The first part also loads the stores.
    let deadline = Duration::from_secs(900 + u64::from(run.small() + options.messages / 10));
    for &part in &options.parts {
        let begin = Instant::now();
        let outcome = tokio::time::timeout(deadline, run.measure(part)).await;
        match outcome.context("it did not finish in time").flatten() {
            Ok(()) => eprintln!("{part:?}: done in {:.0} s", begin.elapsed().as_secs_f64()),
            Err(error) => {
                eprintln!("{part:?}: failed: {error:#}");
                failures.push(format!("{part:?}: {error:#}"));
            }
        }
    }
    run.close_stores()?;
    ensure!(failures.is_empty(), "some parts failed:\n{}", failures.join("\n"));
    Ok(())
}

impl Run<'_> {
    fn small(&self) -> u32 {
        self.options.small.unwrap_or(self.options.messages / 10)
    }

    fn rounds(&self) -> usize {
        self.options.rounds.into()
    }

    fn add(&mut self, ratio: Ratio) -> anyhow::Result<()> {
        eprintln!("{}", ratio.row());
        self.report.add(Line::Ratio(ratio))
    }

    async fn stores(&mut self) -> anyhow::Result<&mut Stores> {
        let stores = match self.stores.take() {
            Some(stores) => stores,
            None => {
                let counts = [self.options.messages, self.small()];
                Stores::open(self.folder, self.kept, &self.corpus, counts).await?
            }
        };
        Ok(self.stores.insert(stores))
    }

    fn close_stores(&mut self) -> anyhow::Result<()> {
        self.stores.take().map_or(Ok(()), |mut stores| stores.stop_nodes())
    }

    async fn measure(&mut self, part: Part) -> anyhow::Result<()> {
        let (folder, small, rounds) = (self.folder, self.small(), self.rounds());
        let terms = &self.options.terms;
        if matches!(part, Part::Distance | Part::Deliveries | Part::Memory) {
            // These make their own clusters, which should have the machine to themselves.
            self.close_stores()?;
        }
        let ratios = match part {
            Part::Warm => return self.commands(false, Cache::Warm).await,
            Part::Cold => return self.commands(false, Cache::Cold).await,
            Part::Xapian => return self.commands(true, Cache::Warm).await,
            Part::XapianCold => return self.commands(true, Cache::Cold).await,
            Part::Growth => vec![self.growth().await?],
            Part::Disk => self.disk().await?,
            Part::Distance => costs::distance(folder, &self.corpus, small, rounds).await?,
            Part::Deliveries => costs::deliveries(folder, &self.corpus, 2 * small, rounds).await?,
            Part::Memory => costs::memory(folder, &self.corpus, 3 * small, terms).await?,
        };
        ratios.into_iter().try_for_each(|ratio| self.add(ratio))
    }

    async fn commands(&mut self, xapian: bool, cache: Cache) -> anyhow::Result<()> {
        let (options, rounds) = (self.options, self.rounds());
        let (user, messages) =
            if xapian { (SMALL, self.small()) } else { (LARGE, options.messages) };
        self.stores().await?;
        let stores = self.stores.as_ref().context("the stores are open")?;
        let dovecot = stores.dovecot(&self.corpus, user, messages, xapian).await?;
        let readers = [stores.imap(), dovecot.imap].map(|address| Reader { address, user });
        let (files, mut failures) = (stores.folder().to_owned(), Vec::new());
        let is_chosen =
            |row: &Row| options.only.is_empty() || options.only.contains(&row.key.into());
        for row in rows::all(messages, &options.terms).into_iter().filter(is_chosen) {
            let peer = if xapian { "Dovecot with Xapian" } else { "Dovecot" };
            let name = format!("{}, {messages} messages, {cache}: Holdfast / {peer}", row.name);
            let measured = async {
                let (times, [ours, theirs]) =
                    timing::in_turn(&row, readers, cache, &files, rounds).await?;
                let mut ratio = Ratio::of_rounds(&name, "ms", times)?;
                let target = if xapian { row.xapian_target } else { row.target };
                if let (Some((required, aim)), Cache::Warm) = (target, cache) {
                    ratio = ratio.target(required, aim);
                }
                let comparison = row.expected.check(&ours, &theirs, xapian);
                eprintln!("{}: {}", row.key, comparison.context(ratio.row())?);
                anyhow::Ok(ratio)
            };
            match measured.await {
                Ok(ratio) => self.add(ratio)?,
                Err(error) => failures.push(format!("{}: {error:#}", row.key)),
            }
        }
        ensure!(failures.is_empty(), "{}", failures.join("\n"));
        Ok(())
    }

    async fn growth(&mut self) -> anyhow::Result<Ratio> {
        let (large, small, rounds) = (self.options.messages, self.small(), self.rounds());
        let row = rows::rare_word(&self.options.terms);
        let stores = self.stores().await?;
        let readers = [LARGE, SMALL].map(|user| Reader { address: stores.imap(), user });
        let (times, [many, few]) =
            timing::in_turn(&row, readers, Cache::Warm, stores.folder(), rounds).await?;
        ensure!(!few.is_empty(), "no message has the rare word; choose another with --rare");
        ensure!(many.starts_with(&few), "the small mailbox has other matches than the large one");
        let name = format!("{}: {large} / {small} messages", row.name);
        let ratio = Ratio::of_rounds(&name, "ms", times)?;
        Ok(if large == 10 * small { ratio.target(10.0, 3.0) } else { ratio })
    }

    async fn disk(&mut self) -> anyhow::Result<Vec<Ratio>> {
        let messages = self.options.messages;
        self.stores().await?;
        let stores = self.stores.take().context("the stores are open")?;
        stores.sizes(&self.corpus, messages).await
    }
}
