//! A node's own settings: who it is, where it listens, where its files are, what it may use.
//!
//! Two kinds of settings have two homes. What belongs to one node stands in its TOML file and is
//! read once at start: this module. What belongs to the DAG (sites, nodes, databases, policies,
//! timeouts) is replicated in the control group and changed by `dagctl`; it never stands here, so
//! that two nodes cannot disagree about it.
//!
//! Unknown keys are refused, and [`Settings::problems`] names everything that is wrong at once.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use active_manager::access::Name;
use anyhow::{Context as _, ensure};
use daemon::log::LogFormat;
pub use dag_node::settings::{Budget, Erasure, Listen, Scrubbing, Size, Span};
use dag_node::settings::{DriftSettings, Indexing, NodeSettings};
use dag_types::NodeId;
use serde::Deserialize;

use crate::capacity::Capacity;
use crate::tls::Tls;
use crate::tls::files::TlsSettings;
use crate::tls::web::{WebSettings, WebTls};

/// The settings of one node. All since 0.1.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Settings {
    /// The node's number in the DAG; 1 and above, unique, never given to another machine.
    pub node_id: u64,
    /// The node's name in the DAG, as `dag.toml` and `dagctl` write it.
    pub name: String,
    /// The folder that holds everything of this node. One process at a time owns it.
    pub root: PathBuf,
    /// Where the node listens.
    pub listen: Listen,
    /// What it may use.
    #[serde(default)]
    pub budget: Budget,
    /// How it reads its copies through.
    #[serde(default)]
    pub scrub: Scrubbing,
    /// How soon removed mail leaves its files.
    #[serde(default)]
    pub erasure: Erasure,
    /// What it keeps to answer searches and listings.
    #[serde(default)]
    pub index: Indexing,
    /// How it looks for differences between machines.
    #[serde(default)]
    pub drift: DriftSettings,
    /// Whether it compresses the messages of the databases that are active here.
    #[serde(default = "default_compression")]
    pub compression: bool,
    /// `error`, `warn`, `info`, `debug`, `trace`, or a filter like `info,replication=debug`.
    /// Read again on SIGHUP.
    #[serde(default = "default_log_level")]
    pub log_level: String,
    /// `text`, or `json` for one object per line.
    #[serde(default)]
    pub log_format: LogFormat,
    /// A call of a front end that takes longer gets a line in the log, one a second at most; `0s`: none does.
    #[serde(default = "default_slow_call")]
    pub slow_call: Span,
    /// Where the journal is written, which only checkers of whole clusters read; a relative path starts at
    /// `root`. Left out: no journal.
    #[serde(default)]
    pub journal: Option<PathBuf>,
    /// What the journal may take on the disk, with the part of it that was begun before. At least 1 MiB.
    #[serde(default = "default_journal_limit")]
    pub journal_limit: Size,
    /// The folder of executables that the DAG's hooks may name. Left out: this node runs none.
    #[serde(default)]
    pub hooks: Option<PathBuf>,
    /// Certificates; left out: no TLS.
    #[serde(default)]
    pub tls: Option<TlsSettings>,
    /// The certificate of `listen.web`; left out: it has none.
    #[serde(default)]
    pub web: Option<WebSettings>,
    /// Allows addresses other than loopback without TLS. Every status shows it.
    #[serde(default)]
    pub insecure: bool,
    /// Threads of the runtime; 0 is one thread for everything, the fastest on small machines.
    #[serde(default)]
    pub worker_threads: usize,
    /// The longest time that one attempt of a request may take; a longer or missing deadline is
    /// shortened to it. 50 ms to 30 s.
    #[serde(default = "default_attempt")]
    pub attempt: Span,
    /// Where they were read.
    #[serde(skip)]
    pub file: PathBuf,
}

fn default_compression() -> bool {
    true
}

fn default_log_level() -> String {
    "info".into()
}

fn default_slow_call() -> Span {
    Span(Duration::from_secs(1))
}

fn default_journal_limit() -> Size {
    Size::mib(256)
}

fn default_attempt() -> Span {
    Span(Duration::from_secs(2))
}

impl Settings {
    /// Reads and checks a settings file.
    pub fn load(path: &Path) -> anyhow::Result<Self> {
        let in_file = || path.display().to_string();
        let text = files::read_text(path).with_context(in_file)?;
        let settings = files::parse_toml(&text).with_context(in_file)?;
        let mut settings = Self { file: path.into(), ..settings };
        settings.fit(Capacity::detect(), &files::parse_toml(&text)?);
        let mut problems = settings.problems();
        problems.extend(settings.open_tls().err().unwrap_or_default());
        ensure!(problems.is_empty(), "{}:\n  {}", in_file(), problems.join("\n  "));
        Ok(settings)
    }

    /// Gives the keys that `file` does not have the values that suit the machine.
    fn fit(&mut self, capacity: Capacity, file: &toml::Table) {
        if !file.contains_key("worker_threads") {
            self.worker_threads = capacity.worker_threads();
        }
        let budget = file.get("budget");
        capacity.fit(&mut self.budget, |key| budget.is_some_and(|it| it.get(key).is_some()));
    }

    /// This node's number.
    pub fn node(&self) -> NodeId {
        NodeId(self.node_id)
    }

    /// Reads the certificates of both kinds. The error has everything that is wrong.
    pub fn open_tls(&self) -> Result<(Option<Arc<Tls>>, Option<Arc<WebTls>>), Vec<String>> {
        let tls = Tls::open(self.tls.as_ref(), &self.listen, &self.root);
        let web = WebTls::open(self.web.as_ref(), &self.root);
        match (tls, web) {
            (Ok(tls), Ok(web)) => Ok((tls, web)),
            (tls, web) => Err([tls.err(), web.err()].into_iter().flatten().flatten().collect()),
        }
    }

    /// What the node itself is told of it.
    pub fn for_node(&self, commit: &'static str) -> NodeSettings {
        NodeSettings {
            node: self.node(),
            name: self.name.clone(),
            listen: self.listen.clone(),
            budget: self.budget.clone(),
            scrub: self.scrub.clone(),
            erasure: self.erasure.clone(),
            index: self.index,
            drift: self.drift.clone(),
            compression: self.compression,
            hooks: self.hooks.clone(),
            attempt: self.attempt.0,
            slow_call: self.slow_call.0,
            commit,
        }
    }

    /// The operator that `tls.operator` names.
    pub fn operator(&self) -> Option<Name> {
        self.tls.as_ref()?.operator().ok()?
    }

    /// Where the journal is written.
    pub fn journal_path(&self) -> Option<PathBuf> {
        self.journal.as_ref().map(|path| self.root.join(path))
    }

    /// Everything that is wrong with the values, each with what to do. Empty where all is well.
    pub fn problems(&self) -> Vec<String> {
        let mut problems = Vec::new();
        let mut check = |fine: bool, problem: &dyn Fn() -> String| {
            if !fine {
                problems.push(problem());
            }
        };
        check(self.node_id > 0, &|| "node_id: must be at least 1".into());
        check(is_name(&self.name), &|| {
            format!(
                "name: {:?} must consist of 1 to 63 letters, digits, '-', '_' or '.'",
                self.name
            )
        });
        check(self.root.is_absolute(), &|| {
            format!("root: {} is a relative path; use an absolute path", self.root.display())
        });
        let attempt = Duration::from_millis(50)..=Duration::from_secs(30);
        check(attempt.contains(&self.attempt.0), &|| {
            format!("attempt: {} is out of range; use 50ms to 30s", self.attempt)
        });
        check(self.worker_threads <= 256, &|| "worker_threads: must be at most 256".into());
        self.listen.check(self.insecure || self.tls.is_some(), &mut check);
        self.listen.check_web(self.insecure || self.web.is_some(), &mut check);
        check(self.web.is_none() || self.listen.web.is_some(), &|| {
            "web: a certificate is configured, but listen.web is not set; set listen.web or \
             remove the [web] section"
                .into()
        });
        check(self.journal_limit >= Size::mib(1), &|| {
            format!("journal_limit: {} is below the minimum of 1MiB", self.journal_limit)
        });
        self.budget.check(&mut check);
        check(self.erasure.deadline.0 >= Duration::from_secs(10), &|| {
            format!("erasure.deadline: {} is below the minimum of 10s", self.erasure.deadline)
        });
        check(self.scrub.every.0 >= Duration::from_secs(1), &|| {
            format!("scrub.every: {} is below the minimum of 1s", self.scrub.every)
        });
        check(self.scrub.compare.0 >= Duration::from_secs(1), &|| {
            format!("scrub.compare: {} is below the minimum of 1s", self.scrub.compare)
        });
        problems.extend(daemon::log::validate(&self.log_level).err().map(|it| it.to_string()));
        problems.extend(self.tls.as_ref().and_then(|tls| tls.operator().err()));
        let DriftSettings { interval, packages, system_root, .. } = &self.drift;
        problems.extend(daemon::inventory::problems(interval.0, packages, system_root));
        problems
    }
}

/// Names of nodes, sites and databases: they stand in file names, metrics and commands.
fn is_name(name: &str) -> bool {
    let legal = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
    (1..=63).contains(&name.len()) && name.chars().all(legal)
}

#[cfg(test)]
#[path = "settings_test.rs"]
mod tests;
