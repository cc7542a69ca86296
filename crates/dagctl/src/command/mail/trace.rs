//! `dagctl mail trace`: what became of a message.

use std::time::Duration;

use dag_admin::losses::{Loss, Merge};
use dag_admin::trace::{self, CONCURRENT, Reading, Search, name, uids, without_brackets};
use dag_api::admin::v1::{GetStatusResponse, ListMailboxesRequest};
use dag_api::mailbox::v1::{
    MailboxRef, MessageState, SearchMessageTraceRequest, TraceEvent, TraceEventKind,
};
use dag_client::Timestamp;
use dag_types::DatabaseId;
use futures::{StreamExt as _, stream};
use serde::Serialize;

use crate::admin::{Admin, Client};
use crate::command::mailbox::{database_in, name_in};
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::names::Names;
use crate::output::{Form, table, warn};

/// What is looked for; all that is given must be equal.
#[derive(Debug, clap::Args)]
pub struct TraceArgs {
    /// Message-ID header, with or without angle brackets
    #[arg(long, value_name = "ID")]
    message_id: Option<String>,
    /// Delivery ID that the mail transport assigned
    #[arg(long, value_name = "ID")]
    delivery_id: Option<String>,
    /// Envelope sender
    #[arg(long, value_name = "ADDRESS")]
    from: Option<String>,
    /// Recipient address. A mailbox's primary address includes its aliases
    #[arg(long, value_name = "ADDRESS")]
    to: Option<String>,
    /// Show all events for messages in the mailbox with this address
    #[arg(long, value_name = "ADDRESS")]
    mailbox: Option<String>,
    /// Search only this far back, for example 90m or 2d. A number without a unit means hours
    #[arg(long, value_name = "TIME", value_parser = units::duration::hours)]
    hours: Option<Duration>,
    /// Search only this database [default: the database of --mailbox, that of --to and the spool, otherwise all]
    #[arg(long, value_name = "DATABASE")]
    db: Option<String>,
}

/// An event's line.
#[derive(Debug, Serialize)]
struct Line {
    time: Option<String>,
    event: String,
    recipient: String,
    folder: String,
    uids: String,
    to: String,
    delivery_id: String,
    message_id: String,
    envelope_from: String,
    size: u64,
    reason: String,
    mailbox_id: String,
    database: u64,
    log_index: u64,
    log_part: u32,
    /// It was read from a copy that may be missing later events.
    possibly_stale: bool,
    /// Empty if the folder no longer exists.
    folder_path: String,
    to_folder_path: String,
    /// Where the message is now; null if the event concerns no single message.
    state: Option<&'static str>,
    present_folders: Vec<String>,
    /// Its content is known to be damaged on every copy that responds.
    damaged: bool,
    /// What scripts have done, in words.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    notes: Vec<String>,
    /// For queued mail: the server, and the cause of a deferral. For rights: whose, which, and by whom.
    #[serde(skip_serializing_if = "String::is_empty")]
    detail: String,
}

/// Shows the events, oldest first.
pub async fn run(args: &TraceArgs, admin: &Admin, form: Form) -> Result {
    let mut request = SearchMessageTraceRequest {
        message_id: without_brackets(args.message_id.as_deref().unwrap_or_default()),
        delivery_id: args.delivery_id.clone().unwrap_or_default(),
        envelope_from: args.from.clone().unwrap_or_default(),
        recipient: args.to.clone().unwrap_or_default(),
        since: args.hours.map(ago),
        ..SearchMessageTraceRequest::default()
    };
    let status = &admin.get_status().await?;
    let search = &Search::new(admin, status);
    let databases = databases(search, status, args, &mut request).await?;
    let (request, aliases) = (&request, &aliases(search, &request.recipient, admin).await);
    let read =
        |database| async move { (database, events(search, database, request, aliases).await) };
    let all: Vec<_> = stream::iter(databases).map(read).buffered(CONCURRENT).collect().await;
    let (mut lines, mut stale, mut unread) = (Vec::new(), Vec::new(), Vec::new());
    let names_searched: Vec<String> = all.iter().map(|(id, _)| name_in(status, *id)).collect();
    for (database, found) in all {
        let name = name_in(status, database);
        match found {
            Ok(Reading { value: events, stale_on }) => {
                lines.extend(events.iter().map(|event| line(database, event, stale_on.is_some())));
                stale.extend(stale_on.map(|at| format!("{name}@{}", Names::of(status).name(at))));
            }
            Err(failure) => unread.push((name, failure)),
        }
    }
    lines.sort_by_cached_key(order);
    if unread.len() < names_searched.len() {
        form.print(&lines, |lines| show(lines))?;
    }
    if !stale.is_empty() {
        // Also beside JSON, where an empty list has no line to carry the mark.
        warn(&format!(
            "POSSIBLY STALE: no active copy answered, so the trace was read from {}. Recent events \
             may be missing.",
            stale.join(", ")
        ));
    }
    let losses = Loss::of_trace(status, |name| names_searched.iter().any(|it| it == name));
    for loss in losses.iter().filter(|it| it.merge != Merge::Finished) {
        warn(&format!("warning: {} Its events are missing too.", loss.words()));
    }
    let names: Vec<&str> = unread.iter().map(|(name, _)| name.as_str()).collect();
    let what = format!("Cannot read the trace of {}.", names.join(", "));
    unread.into_iter().next().map_or(Ok(()), |(_, failure)| Err(Failure { what, ..failure }))
}

/// The mailbox whose primary address this is, and its other addresses.
async fn aliases(
    search: &Search<'_>,
    address: &str,
    admin: &Admin,
) -> Option<(MailboxRef, Vec<String>)> {
    search.active(DatabaseId::DIRECTORY).filter(|_| !address.is_empty())?;
    let place = search.locate(address).await.ok()?.value;
    let mut others = search.mailbox(&place).await.ok()?.value.0.addresses;
    others.retain(|other| !other.eq_ignore_ascii_case(address));
    let request =
        ListMailboxesRequest { mailbox_id: place.mailbox_id.clone(), ..Default::default() };
    let listed = admin.ask("Cannot list the mailbox.", &request, Client::list_mailboxes).await;
    let is_primary = listed.ok()?.mailboxes.first()?.address.eq_ignore_ascii_case(address);
    (is_primary && !others.is_empty()).then_some((place, others))
}

async fn events(
    search: &Search<'_>,
    database: DatabaseId,
    request: &SearchMessageTraceRequest,
    aliases: &Option<(MailboxRef, Vec<String>)>,
) -> Result<Reading<Vec<TraceEvent>>> {
    let mut found = search.events(database, request).await?;
    if let Some((place, addresses)) = aliases.as_ref().filter(|it| it.0.database_id == database.0) {
        let (recipient, mailbox_id) = (String::new(), place.mailbox_id.clone());
        let all = SearchMessageTraceRequest { recipient, mailbox_id, ..request.clone() };
        let all = search.events(database, &all).await?.value.into_iter();
        found.value.extend(all.filter(|it| addresses.contains(&it.recipient.to_ascii_lowercase())));
    }
    Ok(found)
}

/// Where to look.
async fn databases(
    search: &Search<'_>,
    status: &GetStatusResponse,
    args: &TraceArgs,
    request: &mut SearchMessageTraceRequest,
) -> Result<Vec<DatabaseId>> {
    if let Some(address) = &args.mailbox {
        let place = search.locate(address).await?.value;
        request.mailbox_id = place.mailbox_id;
        return Ok(vec![DatabaseId(place.database_id)]);
    }
    if let Some(name) = &args.db {
        return Ok(vec![database_in(status, name)?]);
    }
    // A stale directory may name the wrong database, so without an active one all are searched.
    if let Some(address) = &args.to
        && search.active(DatabaseId::DIRECTORY).is_some()
        && let Ok(Reading { value: place, stale_on: None }) = search.locate(address).await
    {
        let spool = status.databases.iter().filter(|it| it.spool).map(|it| it.database_id);
        return Ok([place.database_id].into_iter().chain(spool).map(DatabaseId).collect());
    }
    let all = search.databases();
    if all.is_empty() {
        return Err(Failure::new(Exit::Failed, "There is no database to search.")
            .next("dagctl db create DB1"));
    }
    Ok(all)
}

fn ago(span: Duration) -> Timestamp {
    let now = jiff::Timestamp::now().as_second();
    let seconds = now.saturating_sub_unsigned(span.as_secs()).max(0);
    Timestamp { seconds, nanos: 0 }
}

fn line(database: DatabaseId, event: &TraceEvent, possibly_stale: bool) -> Line {
    let to = match event.kind() {
        TraceEventKind::Move => format!("{} {}", event.to_folder_id, uids(event.to_uids.as_ref())),
        _ => String::new(),
    };
    Line {
        time: trace::time(event).map(|time| time.to_string()),
        event: name(event.kind()).to_owned(),
        recipient: event.recipient.clone(),
        folder: event.folder_id.clone(),
        uids: uids(event.uids.as_ref()),
        to,
        delivery_id: event.delivery_id.clone(),
        message_id: event.message_id.clone(),
        envelope_from: event.envelope_from.clone(),
        size: event.size,
        reason: event.reason.clone(),
        mailbox_id: event.mailbox_id.clone(),
        database: database.0,
        log_index: event.log_index,
        log_part: event.log_part,
        folder_path: event.folder_path.clone(),
        to_folder_path: event.to_folder_path.clone(),
        state: Some(event.state())
            .filter(|state| *state != MessageState::Unspecified)
            .map(|state| state.as_str_name().trim_start_matches("MESSAGE_STATE_")),
        present_folders: event.present_folders.clone(),
        damaged: event.damaged,
        notes: event.notes.iter().map(trace::describe).collect(),
        detail: event.detail.clone(),
        possibly_stale,
    }
}

/// By the moment, not by its text, which omits trailing zeros.
fn order(line: &Line) -> (Option<jiff::Timestamp>, u64, u32) {
    (line.time.as_ref().and_then(|time| time.parse().ok()), line.log_index, line.log_part)
}

fn show(lines: &[Line]) -> String {
    let rows = lines.iter().map(|line| {
        let folder = if line.folder_path.is_empty() { &line.folder } else { &line.folder_path };
        let place = format!("{folder} {}", line.uids).trim().to_owned();
        let more = match line.to.split_once(' ') {
            _ if !line.reason.is_empty() => line.reason.clone(),
            _ if !line.detail.is_empty() && line.event != "RIGHTS" => {
                line.detail.split(':').next().unwrap_or_default().into()
            }
            Some((_, uids)) if !line.to_folder_path.is_empty() => {
                format!("{} {uids}", line.to_folder_path)
            }
            _ => line.to.clone(),
        };
        let now = match line.state {
            Some("STORED") => format!("in {}", line.present_folders.join(", ")),
            Some("REMOVED") if !line.notes.is_empty() && line.uids.is_empty() => {
                "in no folder".into()
            }
            Some("MAILBOX_GONE") => "mailbox deleted or moved".to_owned(),
            state => state.unwrap_or_default().to_lowercase(),
        };
        let is_setting = ["SCRIPT", "RIGHTS"].contains(&&*line.event);
        let now = if line.damaged { format!("DAMAGED, {now}") } else { now };
        [
            line.time.clone().unwrap_or_default(),
            line.event.clone(),
            if is_setting { &line.mailbox_id } else { &line.recipient }.clone(),
            place,
            more,
            now,
            line.delivery_id.clone(),
            line.message_id.clone(),
        ]
    });
    let heads =
        ["TIME", "EVENT", "RECIPIENT", "FOLDER, UID", "", "NOW", "DELIVERY ID", "MESSAGE ID"];
    let with_notes = |(row, line): (&str, Option<&Line>)| {
        let detail = line.map(|it| &it.detail).filter(|it| it.contains(' '));
        let notes = line.iter().flat_map(|it| &it.notes).chain(detail);
        let notes = notes.map(|note| format!("\n    {}", dag_admin::text::line(note)));
        format!("{row}{}", String::from_iter(notes))
    };
    let lines = [None].into_iter().chain(lines.iter().map(Some));
    Vec::from_iter(table(heads, rows).lines().zip(lines).map(with_notes)).join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_within_one_second_are_in_order() {
        let at = |millis: i32| {
            let mut event = TraceEvent::default();
            event.time.get_or_insert_default().nanos = millis * 1_000_000;
            order(&line(DatabaseId(16), &event, false))
        };
        assert!([0, 500, 530, 531].map(at).is_sorted());
    }
}
