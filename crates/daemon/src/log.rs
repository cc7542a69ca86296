//! The log of a service: one line per event on standard error, with the time in RFC 3339 and UTC.

use std::fmt;
use std::io::{IsTerminal as _, stderr};
use std::sync::OnceLock;

use anyhow::{Context as _, anyhow};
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

use crate::journal;

const FORMS: &str =
    "use error, warn, info, debug or trace, or a filter such as info,replication=debug";

/// The filter of the installed log.
static FILTER: OnceLock<reload::Handle<EnvFilter, Registry>> = OnceLock::new();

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

/// What keeps a filter from showing anything: a word that is no level is taken for the name of a part.
pub fn problem(filter: &str) -> Option<String> {
    let shows = |word: &str| word.contains('=') || word.parse::<LevelFilter>().is_ok();
    if !filter.split(',').map(str::trim).any(shows) {
        return Some(format!("log_level: {filter:?} is not a valid level; {FORMS}"));
    }
    parse(filter).err().map(|error| error.to_string())
}

fn parse(filter: &str) -> anyhow::Result<EnvFilter> {
    EnvFilter::try_new(filter)
        .map_err(|error| anyhow!("log_level: {filter:?} is not a valid filter ({error}); {FORMS}"))
}

/// Installs a log of text lines.
pub fn install(filter: &str) -> anyhow::Result<()> {
    install_with(filter, LogFormat::Text, None)?;
    // Releases have accepted such a filter, so it is not an error. The log itself would not show the warning.
    if let Some(problem) = problem(filter) {
        eprintln!("warning: {problem}");
    }
    Ok(())
}

/// Installs a log in this format. Every line ends with the number of the node, if there is one.
pub fn install_with(filter: &str, format: LogFormat, node: Option<u64>) -> anyhow::Result<()> {
    let (filter, handle) = reload::Layer::new(parse(filter)?);
    let is_journal = journal::logs_to_journal();
    let has_colours = format == LogFormat::Text && stderr().is_terminal();
    let frame = Frame { format, node, is_journal };
    let line =
        tracing_subscriber::fmt::format().with_timer(UtcTime::rfc_3339()).with_ansi(has_colours);
    let lines = tracing_subscriber::fmt::layer().with_ansi(has_colours).with_writer(stderr);
    let lines = match format {
        LogFormat::Text if is_journal => {
            lines.event_format(Line(frame, line.without_time())).boxed()
        }
        LogFormat::Text => lines.event_format(Line(frame, line)).boxed(),
        LogFormat::Json => {
            lines.json().event_format(Line(frame, line.json().flatten_event(true))).boxed()
        }
    };
    tracing_subscriber::registry().with(filter).with(lines).try_init()?;
    FILTER.get_or_init(|| handle);
    Ok(())
}

/// Replaces the filter, and returns whether the new one differs.
pub fn change(filter: &str) -> anyhow::Result<bool> {
    let (handle, filter) = (FILTER.get().context("the log is not installed")?, parse(filter)?);
    let differs = handle.with_current(ToString::to_string)? != filter.to_string();
    handle.reload(filter)?;
    Ok(differs)
}

/// What is added before and after each event.
struct Frame {
    format: LogFormat,
    node: Option<u64>,
    is_journal: bool,
}

/// An event in the format `F`, on one line and in its frame.
struct Line<F>(Frame, F);

impl<S, N, F> FormatEvent<S, N> for Line<F>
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
        let (Self(frame, inner), mut line) = (self, String::new());
        inner.format_event(context, Writer::new(&mut line), event)?;
        // The error of another library may have several lines.
        let line = line.trim_end().replace('\n', " ");
        if frame.is_journal {
            writer.write_str(journal::prefix(*event.metadata().level()))?;
        }
        match (frame.node, frame.format) {
            (None, _) => writeln!(writer, "{line}"),
            (Some(node), LogFormat::Text) => writeln!(writer, "{line} node={node}"),
            (Some(node), LogFormat::Json) => {
                let open = line.strip_suffix('}').unwrap_or(&line);
                writeln!(writer, "{open},\"node\":{node}}}")
            }
        }
    }
}
