//! The log of a service: one line per event on standard error, with the time in RFC 3339 and UTC.

use std::fmt;
use std::io::{IsTerminal as _, stderr};
use std::sync::OnceLock;

use anyhow::{Context as _, anyhow, bail};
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

/// The preset directives and the filter of the installed log.
static FILTER: OnceLock<(&str, reload::Handle<EnvFilter, Registry>)> = OnceLock::new();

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

/// Fails if no log can be installed with this filter.
pub fn validate(filter: &str) -> anyhow::Result<()> {
    parse("", filter).map(drop)
}

/// Describes a filter that has no level. It would show nothing, because its words are taken for names of modules.
fn unknown_level(filter: &str) -> Option<String> {
    let shows = |word: &str| word.contains('=') || word.parse::<LevelFilter>().is_ok();
    let has_level = filter.split(',').map(str::trim).any(shows);
    (!has_level).then(|| format!("log_level: {filter:?} is not a valid level; {FORMS}"))
}

fn parse(preset: &str, filter: &str) -> anyhow::Result<EnvFilter> {
    EnvFilter::try_new(format!("{preset}{filter}"))
        .map_err(|error| anyhow!("log_level: {filter:?} is not a valid filter ({error}); {FORMS}"))
}

/// Installs a log of text lines.
pub fn install(filter: &str) -> anyhow::Result<()> {
    install_with("", filter, LogFormat::Text, None)
}

/// Installs a log in this format. `preset` has directives that the filter may override, each followed by a comma.
/// Every line ends with the number of the node, if there is one.
pub fn install_with(
    preset: &'static str,
    filter: &str,
    format: LogFormat,
    node: Option<u64>,
) -> anyhow::Result<()> {
    // Releases have started with an unknown level, so it is not an error.
    let problem = unknown_level(filter);
    let fallback = if problem.is_some() { "info," } else { "" };
    let (filter, handle) = reload::Layer::new(parse(&format!("{preset}{fallback}"), filter)?);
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
    FILTER.get_or_init(|| (preset, handle));
    if let Some(problem) = problem {
        tracing::warn!("{problem}; using info instead");
    }
    Ok(())
}

/// Drops all further lines.
pub(crate) fn end() {
    if let Some((_, handle)) = FILTER.get() {
        drop(handle.reload(EnvFilter::new("off")));
    }
}

/// Replaces the filter, and returns whether the new one differs. An unknown level changes nothing.
pub fn change(filter: &str) -> anyhow::Result<bool> {
    if let Some(problem) = unknown_level(filter) {
        bail!(problem);
    }
    let (preset, handle) = FILTER.get().context("the log is not installed")?;
    let filter = parse(preset, filter)?;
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_task_that_ends_with_the_service_reports_no_error() {
        struct Task(std::sync::mpsc::Sender<bool>);
        impl Drop for Task {
            fn drop(&mut self) {
                self.0.send(tracing::enabled!(tracing::Level::ERROR)).unwrap();
            }
        }
        install("info").unwrap();
        let (sender, would_log) = std::sync::mpsc::channel();
        let service = async {
            drop(Task(sender.clone()));
            let task = Task(sender);
            tokio::spawn(async move { (std::future::pending::<()>().await, task) });
            Ok(())
        };
        crate::block_on(Some(1), service).unwrap();
        assert_eq!(Vec::from_iter(would_log), [true, false]);
    }

    #[test]
    fn only_a_level_that_shows_nothing_is_unknown() {
        for level in ["info", "WARN", "3", "", "info,replication=debug", "verbose"] {
            assert!(validate(level).is_ok(), "{level}");
            assert_eq!(unknown_level(level).is_some(), level == "verbose", "{level}");
        }
    }
}
