//! `dagctl notice`: notes on the public status page. It speaks only to a console, so it needs no node.

use std::io::Read as _;
use std::time::Duration;

use dag_admin::console::{Incident, Listing, Note, Receipt};
use dag_admin::deadline::Deadline;
use serde_json::{Value, json};

use super::console::call::{Caller, ConsoleAt};
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::output::Form;
use crate::target::TargetArgs;

/// More than the longest note, and less than the console reads.
const INPUT_BYTES_MAX: u64 = 10_000;

/// Which console is asked, and for what.
#[derive(Debug, clap::Args)]
pub struct NoticeArgs {
    #[command(flatten)]
    at: ConsoleAt,
    #[command(subcommand)]
    command: Notice,
}

#[derive(Debug, clap::Subcommand)]
enum Notice {
    /// List the open incidents and planned maintenance, with their notes
    List {
        /// Also list those that have ended
        #[arg(long)]
        all: bool,
    },
    /// Publish a note on the open incident, or open an incident if there is none
    Post {
        #[command(flatten)]
        wording: Wording,
        /// ID of the incident or maintenance [default: the only open incident]
        #[arg(long, value_name = "ID")]
        incident: Option<String>,
        /// Open another incident even if one is open
        #[arg(long, conflicts_with = "incident")]
        new: bool,
        /// New stage of the incident [default: unchanged]
        #[arg(long, ignore_case = true, value_parser = ["investigating", "identified", "monitoring"])]
        stage: Option<String>,
        /// Show the services as at least this bad, whatever the probes measure. `working` leaves it to the
        /// probes [default: unchanged, or degraded for a new incident]
        #[arg(long, ignore_case = true, value_parser = ["working", "degraded", "partial-outage", "major-outage"])]
        impact: Option<String>,
        /// When the incident began: an age such as 20m, or a time such as "2026-12-24 09:30". With
        /// major-outage, unmeasured time since then counts as an interruption for good
        #[arg(long, value_name = "TIME")]
        since: Option<String>,
        #[command(flatten)]
        reach: Reach,
        /// Promise the next update within this time, for example 1h [default: 30m]
        #[arg(long, value_name = "TIME", value_parser = span)]
        next_update: Option<Duration>,
    },
    /// Resolve an incident, or complete or cancel a maintenance
    Resolve {
        #[command(flatten)]
        wording: Wording,
        /// ID of the incident or maintenance [default: the only open incident]
        #[arg(long, value_name = "ID")]
        incident: Option<String>,
    },
    /// Announce or reschedule a maintenance
    Maintenance {
        #[command(flatten)]
        wording: Wording,
        /// Start, for example now, "2026-12-24 22:00" (UTC) or 2026-12-24T23:00+01:00
        #[arg(long, value_name = "WHEN")]
        start: String,
        /// Planned length, for example 90m
        #[arg(long, value_name = "TIME", value_parser = span)]
        duration: Duration,
        /// ID of the maintenance to reschedule
        #[arg(long, value_name = "ID")]
        incident: Option<String>,
        #[command(flatten)]
        reach: Reach,
    },
    /// Replace the public text of an earlier note
    Correct {
        /// ID of the note, as `dagctl notice list` shows it
        note: String,
        #[command(flatten)]
        wording: Wording,
    },
}

#[derive(Debug, clap::Args)]
struct Wording {
    /// Plain text for the public, or - to read it from standard input
    text: String,
    /// Public title of the incident or maintenance [default: unchanged, or a neutral one]
    #[arg(long, value_name = "TEXT")]
    title: Option<String>,
    /// Publish the note even if it contains an address, or the name of a node, site or database
    #[arg(long)]
    allow_names: bool,
    /// Show the note without publishing it. Exits with 10 if it would be accepted
    #[arg(long)]
    plan: bool,
}

#[derive(Debug, clap::Args)]
struct Reach {
    /// Affected service. Can be repeated [default: unchanged, or receiving and reading]
    #[arg(long = "service", value_name = "NAME", ignore_case = true, value_delimiter = ',', value_parser = ["receiving", "reading", "sending", "emergency"])]
    services: Vec<String>,
    /// Affected group from the console's `[groups]`. Can be repeated [default: unchanged, or all]
    #[arg(long = "group", value_name = "NAME")]
    groups: Vec<String>,
}

/// A bare number could mean minutes or seconds, so it is rejected.
fn span(text: &str) -> Result<Duration, units::ParseError> {
    text.parse().map(|units::duration::Span(duration)| duration)
}

pub async fn run(args: NoticeArgs, target: &TargetArgs, deadline: &Deadline, form: Form) -> Result {
    let caller = Caller::new(&args.at, target, deadline)?;
    let typed = |duration| units::duration::Span(duration).to_string();
    let (wording, reach, mut request) = match args.command {
        Notice::List { all } => return list(&caller, all, form).await,
        Notice::Post { wording, incident, new, stage, impact, since, reach, next_update } => {
            let incident = if new { Some("new".to_owned()) } else { incident };
            let next_update = next_update.map(typed);
            let request = json!({"incident": incident, "stage": stage, "impact": impact, "since": since, "next_update": next_update});
            (wording, Some(reach), request)
        }
        Notice::Resolve { wording, incident } => {
            (wording, None, json!({"incident": incident, "stage": "resolved"}))
        }
        Notice::Maintenance { wording, start, duration, incident, reach } => {
            let incident = incident.unwrap_or_else(|| "new".to_owned());
            (
                wording,
                Some(reach),
                json!({"incident": incident, "start": start, "duration": typed(duration)}),
            )
        }
        Notice::Correct { note, wording } => (wording, None, json!({"corrects": note})),
    };
    // The console takes an empty field as unset, which would turn a script's empty variable into another command.
    if ["incident", "corrects"]
        .iter()
        .any(|key| request[key].as_str().is_some_and(|it| it.trim().is_empty()))
    {
        return Err(Failure::new(Exit::Usage, "The ID is empty.").next("dagctl notice list --all"));
    }
    if let Some(Reach { services, groups }) = reach {
        request["services"] = services.join(",").into();
        request["groups"] = groups.join("\n").into();
    }
    request["text"] = text(wording.text).await?.into();
    request["title"] = wording.title.into();
    request["allow_names"] = wording.allow_names.into();
    if let Value::Object(fields) = &mut request {
        fields.retain(|_, value| !value.is_null());
    }
    publish(&caller, &request, wording.plan, form).await
}

async fn text(argument: String) -> Result<String> {
    if argument != "-" {
        return Ok(argument);
    }
    let read = || {
        let mut bytes = Vec::new();
        std::io::stdin().take(INPUT_BYTES_MAX + 1).read_to_end(&mut bytes).map(|_| bytes)
    };
    let bytes = tokio::task::spawn_blocking(read).await.map_err(anyhow::Error::from)??;
    let failure = Failure::new(Exit::Usage, "Cannot read the note from standard input.");
    if bytes.len() as u64 > INPUT_BYTES_MAX {
        return Err(failure.why("it is longer than the 2,000 characters of a note"));
    }
    String::from_utf8(bytes).map_err(|_| failure.why("it is not UTF-8"))
}

async fn publish(caller: &Caller<'_>, request: &Value, is_plan: bool, form: Form) -> Result {
    let what = format!("Cannot publish the note at {}.", caller.service);
    let path = if is_plan { "/api/notices/plan" } else { "/api/notices" };
    let receipt: Receipt = caller.post(what, path, request).await?;
    form.print(&receipt, |Receipt { note, .. }| {
        let id = if is_plan && note.id == note.incident { "New" } else { &note.incident };
        format!("{id}  {}\n{}", note.title, paragraph(note, !is_plan))
    })?;
    if !receipt.is_public && !is_plan {
        let failure =
            Failure::new(Exit::Unknown, "The note is stored, but not yet known to be public.");
        let failure = Failure { why: receipt.warnings, ..failure };
        return Err(failure
            .why("it is published as soon as a console with [status_page] can write and export it")
            .next("look at the status page, and at the log of the console that publishes it"));
    }
    receipt.warnings.iter().for_each(|warning| form.say(format!("Warning: {warning}")));
    if let Some(since) =
        request["since"].as_str().filter(|_| receipt.note.impact.starts_with("major"))
    {
        form.say(format!("With --since {since}, the unmeasured time since then counts as an interruption for good."));
    }
    if is_plan {
        return Err(Failure::new(
            Exit::WouldChange,
            "This was only a plan. Nothing was published.",
        ));
    }
    form.say("The note is public.");
    Ok(())
}

async fn list(caller: &Caller<'_>, all: bool, form: Form) -> Result {
    let what = format!("Cannot list the notices at {}.", caller.service);
    let listing: Listing = caller.get(what, format!("/api/notices?all={all}")).await?;
    listing.warnings.iter().for_each(|warning| form.say(format!("Warning: {warning}")));
    form.print(&listing, |listing| {
        let section = |incident: &Incident| {
            let state = match (&incident.ended, &incident.note_due) {
                (Some(end), _) => format!("ended {}", minute(end)),
                (_, Some(due)) if incident.is_overdue => {
                    format!("{}, a note is OVERDUE since {}", incident.stage, minute(due))
                }
                (_, Some(due)) => format!("{}, next note due by {}", incident.stage, minute(due)),
                _ => incident.stage.clone(),
            };
            let notes: String = incident.notes.iter().map(|note| paragraph(note, true)).collect();
            format!("{}  {} ({state})\n{notes}", incident.id, incident.title)
        };
        match &listing.incidents[..] {
            [] if all => "This console knows no incident or maintenance.".to_owned(),
            [] => "This console knows no open incident or planned maintenance.".to_owned(),
            incidents => incidents.iter().map(section).collect::<Vec<_>>().join("\n"),
        }
    })
}

/// Every line of the text is marked, so that it cannot pass for another note.
fn paragraph(note: &Note, has_id: bool) -> String {
    let mut facts = vec![minute(&note.time)];
    facts.push(note.corrects.as_ref().map_or(note.stage.clone(), |it| format!("corrects {it}")));
    facts.push(
        note.author
            .as_ref()
            .map_or("automatic".to_owned(), |it| format!("by {}", dag_admin::text::line(it))),
    );
    let window = note.start.as_ref().zip(note.end.as_ref());
    facts.extend(window.map(|(start, end)| format!("from {} to {}", minute(start), minute(end))));
    facts.extend(note.next_update.as_ref().map(|it| format!("next update by {}", minute(it))));
    let id = if has_id { &note.id } else { "" };
    let text: String = note.text.lines().map(|line| format!("    | {line}\n")).collect();
    format!("  {}: {}\n{text}", format!("Note {id}").trim_end(), facts.join(", "))
}

fn minute(time: &str) -> String {
    let shown = |it: jiff::Timestamp| it.strftime("%Y-%m-%d %H:%M UTC").to_string();
    time.parse().map_or_else(|_| time.to_owned(), shown)
}
