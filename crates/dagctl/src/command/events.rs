//! `dagctl events`: who did what; any single node answers.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context as _;
use dag_admin::view::events::{self, EventLine};
use dag_api::admin::v1::ListEventsRequest;
use files::Access;

use crate::admin::{Admin, Client};
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::output::{Form, table, warn};
use crate::wording::readable;

/// How often it is looked for new events.
const LOOK: Duration = Duration::from_millis(500);
/// New events of one look: more than can happen in between.
const AT_ONCE: u32 = 10_000;

/// Which events.
#[derive(Debug, Clone, clap::Args)]
pub struct EventsArgs {
    /// Number of recent events to show
    #[arg(long, value_name = "COUNT", default_value_t = 50)]
    last: u32,
    /// Keep printing new events, one per line, until interrupted
    #[arg(short, long)]
    follow: bool,
    /// Show only events caused by this caller
    #[arg(long, value_name = "NAME")]
    who: Option<String>,
    /// Print all events since the last run with this cursor file, one per line. Intended for log
    /// collectors
    #[arg(long, value_name = "FILE", conflicts_with = "last")]
    cursor: Option<PathBuf>,
}

/// Shows the audit, the newest last.
pub async fn run(args: &EventsArgs, admin: &Admin, form: Form) -> Result {
    let cursor = args.cursor.as_deref().map(read_cursor).transpose()?;
    let mut request = ListEventsRequest {
        last: if cursor.is_some() { AT_ONCE } else { args.last },
        after_index: cursor.unwrap_or(0),
        who: args.who.clone().unwrap_or_default(),
    };
    let (mut lines, log_end) = read(&request, admin).await?;
    if request.after_index > log_end {
        warn(&format!(
            "The cursor is at {}, but this node's log ends at {log_end}: the node is behind, or \
             the cursor belongs to another DAG or a lost site. Remove the file to start from the \
             oldest event.",
            request.after_index
        ));
    }
    if !args.follow && cursor.is_none() {
        return form.print(&lines, |lines| show(lines));
    }
    request.last = AT_ONCE;
    loop {
        for line in &lines {
            // The cursor must not move over what nobody has read.
            if !form.print_line(line, |line| one(line).join("  "))? {
                return Ok(());
            }
        }
        if let Some(newest) = lines.last() {
            request.after_index = newest.index;
            args.cursor.iter().try_for_each(|file| write_cursor(file, newest.index))?;
        }
        if !args.follow {
            return Ok(());
        }
        tokio::time::sleep(LOOK).await;
        // A node that does not answer now may later; what was missed meanwhile is shown then.
        lines = read(&request, admin).await.map(|(lines, _)| lines).unwrap_or_else(|failure| {
            form.fail(&failure);
            Vec::new()
        });
    }
}

/// The events, and the entry up to which the node has the control log.
async fn read(request: &ListEventsRequest, admin: &Admin) -> Result<(Vec<EventLine>, u64)> {
    let answer = admin.ask("Cannot read the events.", request, Client::list_events).await?;
    if answer.incomplete && request.after_index > 0 && !answer.events.is_empty() {
        warn(&format!(
            "Some events after {} may be missing: the nodes keep the last 10,000.",
            request.after_index
        ));
    }
    let log_end = answer.age.map_or(u64::MAX, |age| age.control_log_index);
    Ok((answer.events.iter().map(events::line).collect(), log_end))
}

/// The index of the last event that was shown; 0 where there is no such file yet.
fn read_cursor(file: &Path) -> Result<u64> {
    let text = match files::read_text(file) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(0),
        text => text.with_context(|| format!("Cannot read {}.", file.display()))?,
    };
    text.trim().parse().map_err(|_| {
        Failure::new(Exit::Usage, format!("{} is not a cursor file.", file.display()))
            .why("it does not contain an event index")
            .next("specify a file that does not exist yet to start from the oldest event")
    })
}

fn write_cursor(file: &Path, index: u64) -> Result {
    let written = files::replace(file, format!("{index}\n").as_bytes(), Access::mode(0o644));
    Ok(written.with_context(|| format!("Cannot write {}.", file.display()))?)
}

fn show(lines: &[EventLine]) -> String {
    table(["TIME", "WHO", "FROM", "ACTION", "OBJECT", "", "REASON"], lines.iter().map(one))
}

fn one(line: &EventLine) -> [String; 7] {
    let with = |text: String, before: &str, more: &str| match more.is_empty() {
        true => text,
        false => format!("{text}{before}{more}"),
    };
    [
        line.time.clone().unwrap_or_default(),
        with(line.who_named.clone(), " as ", &line.role),
        line.from.clone(),
        readable(&line.action),
        with(line.object_named.clone(), ": ", &readable(&line.change)),
        line.outcome().to_owned(),
        line.reason.clone(),
    ]
}
