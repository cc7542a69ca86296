//! What became of messages: the trace of one database.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;

use dag_api::mailbox::v1 as api;
use dag_api::{BadMessage, Problem};
use dag_node::request::text::{PageToken, email_id, folder_id, page_size};
use dag_node::store::machine::{ReadFault, View};
use dag_types::{DatabaseId, MailboxId, Millis};
use mailbox::keys::BodyDigest;
use mailbox::query::{self, TraceFilter, TracePosition, Traced, Whereabouts};
use mailbox::records::{FilterAction, TraceKind, TracePlace};
use tokio::time::Instant;

use super::deliver::millis;
use super::filter::api_note;
use super::list::uid_set;
use super::{MailboxServer, Seen, check_is_mailbox_database};

const DAY_MS: u64 = 24 * 60 * 60 * 1_000;
/// Each is compared with every recipient of a page.
const DOMAINS_MAX: usize = 100;

/// A position in the trace as a page token has it.
struct Position(TracePosition);

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.0.stamp_ms, self.0.log_index)?;
        match self.0.log_part {
            0 => Ok(()),
            part => write!(f, ".{part}"),
        }
    }
}

impl FromStr for Position {
    type Err = ();
    fn from_str(text: &str) -> Result<Self, ()> {
        let (stamp, index) = text.split_once('.').ok_or(())?;
        let (index, part) = index.split_once('.').unwrap_or((index, "0"));
        let log_part = part.parse().map_err(|_| ())?;
        let number = |text: &str| text.parse().map_err(|_| ());
        Ok(Self(TracePosition { stamp_ms: number(stamp)?, log_index: number(index)?, log_part }))
    }
}

impl MailboxServer {
    pub(super) async fn trace(
        &self,
        request: api::SearchMessageTraceRequest,
        deadline: Instant,
    ) -> Result<api::SearchMessageTraceResponse, Problem> {
        let database = DatabaseId(request.database_id);
        check_is_mailbox_database(database)?;
        if request.recipient_domains.len() > DOMAINS_MAX {
            let what = format!("recipient_domains has more than {DOMAINS_MAX} entries");
            return Err(Problem::new(dag_api::Reason::InvalidRequest, what));
        }
        let filter = filter(&request)?;
        let page = PageToken::of_query(&["trace", &database.to_string(), &format!("{filter:?}")]);
        let after = page.read::<Position>(&request.page_token)?.map(|Position(at)| at);
        let count_only = request.count_only;
        let size = if count_only { usize::MAX } else { page_size(request.page_size) };
        let (place, options) = (super::Place::whole(database), request.read.as_ref());
        let damaged: BTreeSet<BodyDigest> =
            self.node.bad_bodies.verdicts(database).into_keys().collect();
        let read =
            self.read_on(&self.pools.searches, place, options, deadline, move |view, _, _| {
                let (found, next) = query::search_trace(&view, &filter, after, size)?;
                if count_only {
                    return Ok((Vec::new(), counts(&found), next));
                }
                let mut events = Vec::new();
                for traced in &found {
                    for place in &traced.record.places {
                        let mut event = event(traced, place);
                        if !filter.deliveries_only {
                            add_present_state(view, place, &damaged, &mut event)?;
                        }
                        events.push(event);
                    }
                }
                Ok((events, Vec::new(), next))
            });
        let Seen { value: (mut events, counts, next), token, staleness } = read.await?;
        for event in events.iter_mut().filter(|it| it.kind() == api::TraceEventKind::Rights) {
            let words = event.detail.split(' ');
            let words = words.map(|word| self.address_of(word).unwrap_or_else(|| word.to_owned()));
            event.detail = Vec::from_iter(words).join(" ");
        }
        Ok(api::SearchMessageTraceResponse {
            events,
            counts,
            next_page_token: page.write(next.map(Position)),
            token,
            staleness,
        })
    }

    /// Rights name a user by the ID of the mailbox.
    fn address_of(&self, identifier: &str) -> Option<String> {
        let directory = self.node.group(DatabaseId::DIRECTORY).ok()?.view();
        let record = directory::query::by_id(&View(&*directory), identifier.parse().ok()?);
        Some(record.ok()??.address)
    }
}

fn filter(request: &api::SearchMessageTraceRequest) -> Result<TraceFilter, BadMessage> {
    let mailbox = match request.mailbox_id.as_str() {
        "" => None,
        id => Some(dag_api::convert::mailbox_id(id)?),
    };
    Ok(TraceFilter {
        message_id: request.message_id.clone(),
        delivery_id: request.delivery_id.clone(),
        sender: request.envelope_from.clone(),
        recipient: request.recipient.clone(),
        domains: request.recipient_domains.clone(),
        deliveries_only: request.deliveries_only,
        mailbox,
        since_ms: millis(request.since.as_ref())?,
        before_ms: millis(request.before.as_ref())?,
    })
}

fn counts(found: &[Traced]) -> Vec<api::TraceCount> {
    let mut counts = BTreeMap::new();
    for traced in found {
        let day = traced.at.0 - traced.at.0 % DAY_MS;
        for place in &traced.record.places {
            *counts.entry((day, kind(traced.record.kind(), place), reason(place))).or_insert(0) +=
                1;
        }
    }
    let counts = counts.into_iter().map(|((day, kind, reason), events)| api::TraceCount {
        day: Some(dag_api::convert::timestamp(Millis(day))),
        kind: kind.into(),
        reason: reason.to_owned(),
        events,
    });
    counts.collect()
}

/// Empty unless the recipient was rejected.
fn reason(place: &TracePlace) -> &'static str {
    match place.reason() {
        mailbox::Reason::Unspecified => "",
        reason => reason.name(),
    }
}

/// Adds what the folders are called now, where the message is, and whether it can be read.
fn add_present_state(
    view: View<'_>,
    place: &TracePlace,
    damaged: &BTreeSet<BodyDigest>,
    event: &mut api::TraceEvent,
) -> Result<(), ReadFault> {
    let Some(mailbox) = MailboxId::from_slice(&place.mailbox_id) else { return Ok(()) };
    let to_mailbox = MailboxId::from_slice(&place.to_mailbox_id).unwrap_or(mailbox);
    event.folder_path = query::folder_path(&view, mailbox, place.folder)?.unwrap_or_default();
    event.to_folder_path =
        query::folder_path(&view, to_mailbox, place.to_folder)?.unwrap_or_default();
    if place.email == 0 {
        return Ok(());
    }
    let state = match query::whereabouts(&view, mailbox, place.email)? {
        Whereabouts::Stored(folders) => {
            event.present_folders = folders;
            api::MessageState::Stored
        }
        Whereabouts::Recoverable => api::MessageState::Recoverable,
        Whereabouts::Outbox => api::MessageState::Outbox,
        Whereabouts::Removed => api::MessageState::Removed,
        Whereabouts::MailboxGone => api::MessageState::MailboxGone,
    };
    event.set_state(state);
    if !damaged.is_empty()
        && matches!(state, api::MessageState::Stored | api::MessageState::Recoverable)
    {
        let email = query::get_email(&view, mailbox, place.email)?;
        event.damaged = email.is_some_and(|email| damaged.contains(&email.digest));
    }
    Ok(())
}

fn event(traced: &Traced, place: &TracePlace) -> api::TraceEvent {
    let record = &traced.record;
    let mailbox = MailboxId::from_slice(&place.mailbox_id);
    let to_mailbox = MailboxId::from_slice(&place.to_mailbox_id);
    let id = |mailbox: Option<MailboxId>| mailbox.map(|id| id.to_string()).unwrap_or_default();
    let folder = |folder: u32| if folder == 0 { String::new() } else { folder_id(folder) };
    let email = mailbox.filter(|_| place.email > 0);
    api::TraceEvent {
        kind: kind(record.kind(), place).into(),
        time: Some(dag_api::convert::timestamp(traced.at)),
        log_index: traced.log_index,
        log_part: traced.log_part,
        mailbox_id: id(mailbox),
        folder_id: folder(place.folder),
        uids: Some(uid_set(&place.uids)),
        email_id: email.map(|mailbox| email_id(mailbox, place.email)).unwrap_or_default(),
        message_id: record.message_id.clone(),
        delivery_id: mailbox::delivery_id::as_given(&record.delivery_id).to_owned(),
        envelope_from: record.sender.clone(),
        recipient: place.address.clone(),
        size: record.size,
        reason: reason(place).to_owned(),
        to_mailbox_id: id(to_mailbox),
        to_folder_id: folder(place.to_folder),
        to_uids: Some(uid_set(&place.to_uids)),
        notes: place.notes.iter().map(api_note).collect(),
        detail: place.detail.clone(),
        ..api::TraceEvent::default()
    }
}

fn kind(kind: TraceKind, place: &TracePlace) -> api::TraceEventKind {
    let only = |action| {
        place.uids.is_empty()
            && place.reason == 0
            && place.notes.iter().any(|it| it.action() == action)
    };
    match kind {
        TraceKind::Unspecified => api::TraceEventKind::Unspecified,
        TraceKind::Deliver if place.duplicate => api::TraceEventKind::Duplicate,
        TraceKind::Deliver if only(FilterAction::Redirect) => api::TraceEventKind::Redirect,
        TraceKind::Deliver if only(FilterAction::Discard) => api::TraceEventKind::Discard,
        TraceKind::Deliver if place.uids.is_empty() => api::TraceEventKind::Fail,
        TraceKind::Deliver => api::TraceEventKind::Deliver,
        TraceKind::Append => api::TraceEventKind::Append,
        TraceKind::Expunge => api::TraceEventKind::Expunge,
        TraceKind::Move => api::TraceEventKind::Move,
        TraceKind::Restore => api::TraceEventKind::Restore,
        TraceKind::Send => api::TraceEventKind::Send,
        TraceKind::Script => api::TraceEventKind::Script,
        TraceKind::Queued => api::TraceEventKind::Queued,
        TraceKind::Deferred => api::TraceEventKind::Deferred,
        TraceKind::Held => api::TraceEventKind::Held,
        TraceKind::TakenOver => api::TraceEventKind::TakenOver,
        TraceKind::Dequeued => api::TraceEventKind::Dequeued,
        TraceKind::Rights => api::TraceEventKind::Rights,
    }
}
