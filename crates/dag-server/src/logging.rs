//! The log: one line per event on standard error, RFC 3339 in UTC, the facts as fields.
//!
//! Fields have the same names everywhere: `node db replica lineage term index op request_id peer`.
//! `node` is who writes: it stands in every line, so that the logs of several nodes can be read as
//! one, and no event names it; another node is a `peer`. Nothing of a message's content and no
//! address is logged at `info` or above: a log is copied to places where mail must not go.

use std::fmt;
use std::sync::OnceLock;

use daemon::JournalLines;
use dag_types::NodeId;
use serde::Deserialize;
use tracing::{Event, Subscriber};
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::UtcTime;
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{EnvFilter, Layer, Registry, reload};

/// How a line is written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// For people.
    #[default]
    Text,
    /// One JSON object, for programs that collect logs.
    Json,
}

/// Directives that stand before the settings' own: openraft tells of each step at `info`, and of
/// each attempt to reach a node that is down at `warn`.
const QUIET: &str = "openraft=error";

/// What decides which lines are written, once the log is installed.
static FILTER: OnceLock<reload::Handle<EnvFilter, Registry>> = OnceLock::new();
/// The level that has replaced the one of the start.
static CHANGED: std::sync::Mutex<Option<String>> = std::sync::Mutex::new(None);

/// What keeps a filter from showing anything: a word that is no level is taken for the name of a part.
pub fn problem(filter: &str) -> Option<String> {
    let mut words = filter.split(',').map(str::trim);
    let shows = |word: &str| word.contains('=') || word.parse::<LevelFilter>().is_ok();
    let wanted =
        "use error, warn, info, debug or trace, or a filter such as info,replication=debug";
    if !words.any(shows) {
        return Some(format!("log_level: {filter:?} is not a valid level; {wanted}"));
    }
    let error = EnvFilter::try_new(filter).err()?;
    Some(format!("log_level: {filter:?} is not a valid filter ({error}); {wanted}"))
}

/// `openraft=info` in the settings' own filter shows Raft's own steps.
fn filter(wanted: &str) -> Result<EnvFilter, String> {
    EnvFilter::try_new(format!("{QUIET},{wanted}"))
        .map_err(|error| format!("log_level: {wanted:?} is not a valid level or filter: {error}"))
}

/// Installs the log of a node.
pub fn install(node: NodeId, level: &str, format: LogFormat) -> Result<(), String> {
    let (filter, handle) = reload::Layer::new(filter(level)?);
    let line = tracing_subscriber::fmt::format().with_timer(UtcTime::rfc_3339()).with_ansi(false);
    let lines = tracing_subscriber::fmt::layer().with_ansi(false).with_writer(std::io::stderr);
    let lines = match format {
        LogFormat::Text if daemon::logs_to_journal() => {
            let line = line.without_time();
            lines.event_format(JournalLines(OfNode { node, line, end: text_end })).boxed()
        }
        LogFormat::Text => lines.event_format(OfNode { node, line, end: text_end }).boxed(),
        LogFormat::Json => {
            let line = line.json().flatten_event(true);
            let line = OfNode { node, line, end: json_end };
            if daemon::logs_to_journal() {
                lines.json().event_format(JournalLines(line)).boxed()
            } else {
                lines.json().event_format(line).boxed()
            }
        }
    };
    let log = tracing_subscriber::registry().with(filter).with(lines);
    log.try_init().map_err(|error| error.to_string())?;
    assert!(FILTER.set(handle).is_ok(), "a process installs its log once");
    Ok(())
}

/// Takes another level; gives whether it is another one.
pub fn change(level: &str) -> Result<bool, String> {
    let (Some(handle), filter) = (FILTER.get(), filter(level)?) else { return Ok(false) };
    let before = handle.with_current(ToString::to_string).unwrap_or_default();
    let changed = before != filter.to_string();
    handle.reload(filter).map_err(|error| error.to_string())?;
    *CHANGED.lock().expect("no panic while it is held") = Some(level.to_owned());
    Ok(changed)
}

/// The level that [`change`] has last been given.
pub fn changed_level() -> Option<String> {
    CHANGED.lock().expect("no panic while it is held").clone()
}

/// A line of the usual kind with the node behind it.
struct OfNode<F> {
    node: NodeId,
    line: F,
    end: fn(&str, NodeId) -> String,
}

fn text_end(line: &str, node: NodeId) -> String {
    format!("{line} node={node}")
}

fn json_end(line: &str, node: NodeId) -> String {
    let open = line.strip_suffix('}').unwrap_or(line);
    format!("{open},\"node\":{}}}", node.0)
}

impl<S, N, F> FormatEvent<S, N> for OfNode<F>
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
    F: FormatEvent<S, N>,
{
    fn format_event(
        &self,
        context: &FmtContext<'_, S, N>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let mut line = String::new();
        self.line.format_event(context, Writer::new(&mut line), event)?;
        // One event, one line, whatever somebody else's error says.
        let line = line.trim_end().replace('\n', " ");
        writeln!(writer, "{}", (self.end)(&line, self.node))
    }
}
