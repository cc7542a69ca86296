//! `dagctl mail trace`: what became of a message.
//!
//! The active copy of each database is asked. If it cannot answer, the most advanced copy that responds is read
//! instead, and the answer is marked as possibly stale.

use std::cmp::Reverse;
use std::time::Duration;

use dag_api::Reason;
use dag_api::admin::v1::{CopyStatus, GetStatusResponse, NodeStatus};
use dag_api::mailbox::v1::{
    MessageState, ReadConsistency, ReadOptions, SearchMessageTraceRequest, TraceEvent,
    TraceEventKind, UidSet,
};
use dag_client::{Client, Place, Timestamp};
use dag_types::DatabaseId;
use futures::{StreamExt as _, stream};
use serde::Serialize;

use crate::admin::Admin;
use crate::command::mailbox::{database_in, name_in};
use crate::connect::{cannot, connect_to};
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::names::Names;
use crate::output::{Form, table, warn};

/// How long an active copy may take for a page before another copy is read.
const ACTIVE: Duration = Duration::from_secs(3);
/// Databases that are searched at the same time.
const CONCURRENT: usize = 16;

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
    /// Recipient address
    #[arg(long, value_name = "ADDRESS")]
    to: Option<String>,
    /// Show all events for messages in the mailbox with this address
    #[arg(long, value_name = "ADDRESS")]
    mailbox: Option<String>,
    /// Search only this far back, for example 90m or 2d. A number without a unit means hours
    #[arg(long, value_name = "TIME", value_parser = units::duration::hours)]
    hours: Option<Duration>,
    /// Search only this database [default: the database of --mailbox or --to, otherwise all]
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
}

/// The nodes that a search can ask.
struct Search<'a> {
    admin: &'a Admin,
    status: &'a GetStatusResponse,
    client: Client,
    /// For each call. Several in a row have to fit into the command's timeout.
    patience: Duration,
}

/// The events of one database.
struct Found {
    events: Vec<TraceEvent>,
    /// The node whose copy was read because the active one did not answer.
    stale_on: Option<u64>,
}

/// Shows the events, oldest first.
pub async fn run(args: &TraceArgs, admin: &Admin, form: Form) -> Result {
    let mut request = SearchMessageTraceRequest {
        message_id: without_brackets(args.message_id.as_deref()),
        delivery_id: args.delivery_id.clone().unwrap_or_default(),
        envelope_from: args.from.clone().unwrap_or_default(),
        recipient: args.to.clone().unwrap_or_default(),
        since: args.hours.map(ago),
        page_size: 1_000,
        ..SearchMessageTraceRequest::default()
    };
    let status = &admin.get_status().await?;
    let search = &Search::new(admin, status)?;
    let databases = search.databases(args, &mut request).await?;
    let request = &request;
    let read = |database| async move { (database, search.read(database, request).await) };
    let all: Vec<_> = stream::iter(databases).map(read).buffered(CONCURRENT).collect().await;
    let (mut lines, mut stale, mut unread) = (Vec::new(), Vec::new(), Vec::new());
    let searched = all.len();
    for (database, found) in all {
        let name = name_in(status, database);
        match found {
            Ok(Found { events, stale_on }) => {
                lines.extend(events.iter().map(|event| line(database, event, stale_on.is_some())));
                stale.extend(stale_on.map(|at| format!("{name}@{}", Names::of(status).name(at))));
            }
            Err(failure) => unread.push((name, failure)),
        }
    }
    lines.sort_by_cached_key(order);
    if unread.len() < searched {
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
    let names: Vec<&str> = unread.iter().map(|(name, _)| name.as_str()).collect();
    let what = format!("Cannot read the trace of {}.", names.join(", "));
    unread.into_iter().next().map_or(Ok(()), |(_, failure)| Err(Failure { what, ..failure }))
}

impl<'a> Search<'a> {
    fn new(admin: &'a Admin, status: &'a GetStatusResponse) -> Result<Self> {
        let mut nodes: Vec<&NodeStatus> = status.nodes.iter().collect();
        nodes.sort_by_key(|node| (!node.reachable, node.witness));
        let endpoints = nodes.iter().map(|node| admin.way().url(&node.api_address)).collect();
        let patience = ACTIVE.min(admin.patience() / 4);
        Ok(Self { admin, status, client: connect_to(endpoints, patience, admin)?, patience })
    }

    /// Where to look.
    async fn databases(
        &self,
        args: &TraceArgs,
        request: &mut SearchMessageTraceRequest,
    ) -> Result<Vec<DatabaseId>> {
        if let Some(address) = &args.mailbox {
            let place = self.locate(address).await?;
            request.mailbox_id = place.mailbox.to_string();
            return Ok(vec![place.database]);
        }
        if let Some(name) = &args.db {
            return Ok(vec![database_in(self.status, name)?]);
        }
        // A stale directory may name the wrong database, so without an active one all are searched.
        if let Some(address) = args.to.as_ref().filter(|_| self.is_mounted(DatabaseId::DIRECTORY))
            && let Ok(place) = self.client.locate(address.as_str()).await
        {
            return Ok(vec![place.database]);
        }
        let ids = self.status.databases.iter().map(|database| DatabaseId(database.database_id));
        let ids: Vec<_> = ids.filter(|id| *id >= DatabaseId::FIRST_MAILBOX_DATABASE).collect();
        if ids.is_empty() {
            return Err(Failure::new(Exit::Failed, "There is no database to search.")
                .next("dagctl db create DB1"));
        }
        Ok(ids)
    }

    /// By the directory's active copy, or else by any copy of it.
    async fn locate(&self, address: &str) -> Result<Place> {
        let cannot = || cannot(format!("find mailbox {address}"));
        if self.is_mounted(DatabaseId::DIRECTORY) {
            match self.client.locate(address).await.map_err(cannot()) {
                Err(failure) if failure.gave_up => {}
                located => return located,
            }
        }
        self.client.locate_anywhere(address).await.map_err(cannot())
    }

    fn is_mounted(&self, database: DatabaseId) -> bool {
        let mut copies = self.status.copies.iter().filter(|copy| copy.database_id == database.0);
        copies.any(|copy| copy.status() == CopyStatus::Mounted)
    }

    async fn read(
        &self,
        database: DatabaseId,
        request: &SearchMessageTraceRequest,
    ) -> Result<Found> {
        if self.is_mounted(database) {
            match pages(&self.client, database, request.clone()).await {
                Err(failure) if failure.gave_up => {}
                read => return read.map(|events| Found { events, stale_on: None }),
            }
        }
        let read = ReadOptions { consistency: ReadConsistency::Stale.into(), min_token: None };
        let request = SearchMessageTraceRequest { read: Some(read), ..request.clone() };
        let mut failure = Failure::new(Exit::Failed, "").why("no copy of it responds");
        failure.reason = Some(Reason::NotActiveCopy.as_str());
        for (node, address) in self.copies(database) {
            let client =
                connect_to(vec![self.admin.way().url(address)], self.patience, self.admin)?;
            match pages(&client, database, request.clone()).await {
                Ok(events) => return Ok(Found { events, stale_on: Some(node) }),
                Err(unanswered) if unanswered.gave_up => {}
                Err(rejected) => return Err(rejected),
            }
        }
        Err(failure.next("dagctl status"))
    }

    /// The reachable nodes with a copy and their client addresses, the most advanced copy first.
    fn copies(&self, database: DatabaseId) -> Vec<(u64, &'a String)> {
        let copies = self.status.copies.iter().filter(|copy| copy.database_id == database.0);
        let mut copies: Vec<_> = copies.collect();
        copies.sort_by_key(|copy| Reverse((copy.generation, copy.applied_index)));
        let address = |id: u64| {
            let mut nodes = self.status.nodes.iter().filter(|node| node.reachable);
            let node = nodes.find(|it| it.node.as_ref().is_some_and(|it| it.node_id == id))?;
            Some((id, &node.api_address))
        };
        copies.into_iter().filter_map(|copy| address(copy.node_id)).collect()
    }
}

async fn pages(
    client: &Client,
    database: DatabaseId,
    mut request: SearchMessageTraceRequest,
) -> Result<Vec<TraceEvent>> {
    let mut events = Vec::new();
    loop {
        let page = client.trace(database, request.clone()).await;
        let page = page.map_err(cannot("read the trace"))?;
        events.extend(page.events);
        if page.next_page_token.is_empty() {
            return Ok(events);
        }
        request.page_token = page.next_page_token;
    }
}

fn without_brackets(id: Option<&str>) -> String {
    id.unwrap_or_default().trim().trim_start_matches('<').trim_end_matches('>').to_owned()
}

fn ago(span: Duration) -> Timestamp {
    let now = jiff::Timestamp::now().as_second();
    let seconds = now.saturating_sub_unsigned(span.as_secs()).max(0);
    Timestamp { seconds, nanos: 0 }
}

fn line(database: DatabaseId, event: &TraceEvent, possibly_stale: bool) -> Line {
    let time = event.time.as_ref();
    let time = time.and_then(|at| jiff::Timestamp::new(at.seconds, at.nanos).ok());
    let to = match event.kind() {
        TraceEventKind::Move => format!("{} {}", event.to_folder_id, uids(event.to_uids.as_ref())),
        _ => String::new(),
    };
    Line {
        time: time.map(|time| time.to_string()),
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
        possibly_stale,
    }
}

/// By the moment, not by its text, which omits trailing zeros.
fn order(line: &Line) -> (Option<jiff::Timestamp>, u64, u32) {
    (line.time.as_ref().and_then(|time| time.parse().ok()), line.log_index, line.log_part)
}

fn name(kind: TraceEventKind) -> &'static str {
    match kind {
        TraceEventKind::Unspecified => "?",
        TraceEventKind::Deliver => "DELIVER",
        TraceEventKind::Duplicate => "DUPLICATE",
        TraceEventKind::Fail => "FAIL",
        TraceEventKind::Append => "APPEND",
        TraceEventKind::Expunge => "EXPUNGE",
        TraceEventKind::Move => "MOVE",
        TraceEventKind::Restore => "RESTORE",
    }
}

/// As IMAP writes a set.
fn uids(set: Option<&UidSet>) -> String {
    let ranges = set.map(|set| set.ranges.as_slice()).unwrap_or_default();
    let text = ranges.iter().map(|range| match range.first == range.last {
        true => range.first.to_string(),
        false => format!("{}:{}", range.first, range.last),
    });
    text.collect::<Vec<_>>().join(",")
}

fn show(lines: &[Line]) -> String {
    let rows = lines.iter().map(|line| {
        let folder = if line.folder_path.is_empty() { &line.folder } else { &line.folder_path };
        let place = format!("{folder} {}", line.uids).trim().to_owned();
        let more = match line.to.split_once(' ') {
            _ if !line.reason.is_empty() => line.reason.clone(),
            Some((_, uids)) if !line.to_folder_path.is_empty() => {
                format!("{} {uids}", line.to_folder_path)
            }
            _ => line.to.clone(),
        };
        let now = match line.state {
            Some("STORED") => format!("in {}", line.present_folders.join(", ")),
            Some("MAILBOX_GONE") => "mailbox deleted or moved".to_owned(),
            state => state.unwrap_or_default().to_lowercase(),
        };
        [
            line.time.clone().unwrap_or_default(),
            line.event.clone(),
            line.recipient.clone(),
            place,
            more,
            now,
            line.delivery_id.clone(),
            line.message_id.clone(),
        ]
    });
    table(
        ["TIME", "EVENT", "RECIPIENT", "FOLDER, UID", "", "NOW", "DELIVERY ID", "MESSAGE ID"],
        rows,
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use dag_api::mailbox::v1::UidRange;

    #[test]
    fn sets_read_as_imap_writes_them() {
        let range = |first, last| UidRange { first, last };
        let set = UidSet { ranges: vec![range(1, 3), range(7, 7)] };
        assert_eq!(uids(Some(&set)), "1:3,7");
        assert_eq!(uids(None), "");
    }

    #[test]
    fn a_message_id_is_taken_with_and_without_brackets() {
        assert_eq!(without_brackets(Some(" <a@b> ")), "a@b");
        assert_eq!(without_brackets(Some("a@b")), "a@b");
        assert_eq!(without_brackets(None), "");
    }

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
