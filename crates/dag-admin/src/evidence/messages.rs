//! The deliveries in the trace of several databases.

use std::cell::Cell;
use std::collections::BTreeMap;

use dag_api::mailbox::v1::{SearchMessageTraceRequest, SearchMessageTraceResponse, TraceEventKind};
use dag_client::Timestamp;
use dag_types::DatabaseId;
use futures::{StreamExt as _, stream};

use super::period::DAY;
use super::report::{Counts, Day, Line, Messages, Outcome, Rejection};
use super::{Period, Time};
use crate::failure::{Failure, Result};
use crate::trace::{Search, first_page, page};

/// Each search keeps a core of its node busy, and mail comes first.
const CONCURRENT: usize = 2;

#[derive(Default)]
pub(super) struct Found {
    /// None if no database could be read.
    pub messages: Option<Messages>,
    pub stale: Vec<DatabaseId>,
    pub unread: Vec<(DatabaseId, Failure)>,
    pub has_too_many_lines: bool,
}

/// The nodes count by themselves, unless lines are wanted and there is still room for them. Fails only if the
/// nodes reject the caller.
pub(super) async fn count(
    search: &Search<'_>,
    databases: &[DatabaseId],
    filter: SearchMessageTraceRequest,
    period: Period,
    lines_max: Option<usize>,
) -> Result<Found> {
    let timestamp = |time: Time| Some(Timestamp { seconds: time.0.cast_signed(), nanos: 0 });
    let filter = &SearchMessageTraceRequest {
        since: timestamp(period.from),
        before: timestamp(period.until),
        deliveries_only: true,
        ..filter
    };
    let room = &Cell::new(lines_max);
    let read = |database: DatabaseId| async move {
        let reading = search.read(database, "Cannot read the trace.", async |copy| {
            let mut request = first_page(database, filter, copy);
            let mut tally = Tally::default();
            loop {
                request.count_only = room.get().is_none_or(|room| tally.lines.len() > room);
                let mut page = page(copy, &request).await?;
                request.page_token = std::mem::take(&mut page.next_page_token);
                tally.add_page(page, &request);
                if request.page_token.is_empty() {
                    return Ok(tally);
                }
            }
        });
        (database, reading.await)
    };
    let mut readings =
        stream::iter(databases.iter().copied()).map(read).buffer_unordered(CONCURRENT);
    let mut found = Found::default();
    let mut total = Tally::default();
    while let Some((database, reading)) = readings.next().await {
        match reading {
            Ok(reading) => {
                found.stale.extend(reading.stale_on.map(|_| database));
                room.set(room.get().and_then(|room| room.checked_sub(reading.value.lines.len())));
                total.add(reading.value, room.get().is_some());
            }
            Err(failure) if failure.is_about_caller() => return Err(failure),
            Err(failure) => found.unread.push((database, failure)),
        }
    }
    let has_lines = room.get().is_some();
    found.has_too_many_lines = lines_max.is_some() && !has_lines;
    found.messages =
        (found.unread.len() < databases.len()).then(|| total.finish(period, has_lines));
    Ok(found)
}

#[derive(Default)]
struct Tally {
    /// By the start of the day, the outcome and the reason.
    counts: BTreeMap<(u64, Outcome, String), u64>,
    lines: Vec<Line>,
}

impl Tally {
    fn add_page(&mut self, page: SearchMessageTraceResponse, request: &SearchMessageTraceRequest) {
        for count in page.counts {
            if let Some(outcome) = outcome(count.kind(), &count.reason) {
                self.count(seconds(count.day), outcome, count.reason, count.events);
            }
        }
        for event in page.events {
            let Some(outcome) = outcome(event.kind(), &event.reason) else { continue };
            self.count(seconds(event.time), outcome, event.reason.clone(), 1);
            if !request.count_only {
                self.lines.push(Line {
                    time: Time(seconds(event.time)),
                    order: (event.time.map_or(0, |time| time.nanos), request.database_id),
                    outcome,
                    reason: Some(event.reason).filter(|reason| !reason.is_empty()),
                    recipient: event.recipient,
                    sender: event.envelope_from,
                    message_id: event.message_id,
                    queue_id: event.delivery_id,
                    size: event.size,
                });
            }
        }
    }

    fn count(&mut self, time: u64, outcome: Outcome, reason: String, events: u64) {
        *self.counts.entry((time - time % DAY, outcome, reason)).or_default() += events;
    }

    fn add(&mut self, other: Self, keeps_lines: bool) {
        for ((day, outcome, reason), events) in other.counts {
            self.count(day, outcome, reason, events);
        }
        if keeps_lines {
            self.lines.extend(other.lines);
        }
    }

    fn finish(mut self, period: Period, has_lines: bool) -> Messages {
        let mut total = Counts::default();
        let mut days = BTreeMap::<u64, Counts>::new();
        let mut reasons = BTreeMap::<String, u64>::new();
        for ((day, outcome, reason), events) in self.counts {
            total.add(outcome, events);
            days.entry(day).or_default().add(outcome, events);
            if outcome == Outcome::Rejected {
                *reasons.entry(reason).or_default() += events;
            }
        }
        self.lines.sort_by_key(|line| (line.time, line.order));
        let rejection =
            |(code, count): (String, u64)| Rejection { text: explanation(&code), code, count };
        Messages {
            period,
            total,
            rejections: reasons.into_iter().map(rejection).collect(),
            days: days.into_iter().map(|(day, counts)| Day { day: Time(day), counts }).collect(),
            lines: has_lines.then_some(self.lines),
        }
    }
}

fn seconds(time: Option<Timestamp>) -> u64 {
    time.map_or(0, |time| time.seconds.max(0).unsigned_abs())
}

fn outcome(kind: TraceEventKind, reason: &str) -> Option<Outcome> {
    match (kind, reason) {
        // The mailbox has accepted it, whatever its owner's filter then did.
        (TraceEventKind::Deliver | TraceEventKind::Discard | TraceEventKind::Redirect, _) => {
            Some(Outcome::Stored)
        }
        (TraceEventKind::Duplicate, _) => Some(Outcome::Repeated),
        // The gateway responds to these by looking the mailbox up again. The sender does not see them.
        (TraceEventKind::Fail, "MAILBOX_MOVING" | "MAILBOX_NOT_FOUND" | "ADDRESS_NOT_HERE") => {
            Some(Outcome::Rerouted)
        }
        (TraceEventKind::Fail, _) => Some(Outcome::Rejected),
        _ => None,
    }
}

fn explanation(reason: &str) -> &'static str {
    match reason {
        "OVER_QUOTA" => "The mailbox was full.",
        "FILTER_REJECTED" => "A filter of the mailbox rejected it.",
        "OUTBOX_FULL" => "Too much mail was waiting to be redirected, so it was deferred.",
        "MAILBOX_DELETED" => "The mailbox had been deleted.",
        "LIMIT_EXCEEDED" => "The message or the folder exceeded a limit.",
        "DELIVERY_ID_REUSED" => "Another message had arrived with the same queue ID.",
        _ => "The mail store did not accept the message.",
    }
}

#[cfg(test)]
mod tests {
    use dag_api::mailbox::v1::{TraceCount, TraceEvent};

    use super::*;

    #[test]
    fn counts_and_single_events_are_added_up_by_outcome() {
        let event = |kind: TraceEventKind, recipient: &str, reason: &str| TraceEvent {
            kind: kind.into(),
            recipient: recipient.into(),
            reason: reason.into(),
            ..TraceEvent::default()
        };
        let events = vec![
            event(TraceEventKind::Deliver, "ann@Example.org", ""),
            event(TraceEventKind::Fail, "ann@example.org", "MAILBOX_MOVING"),
            event(TraceEventKind::Fail, "ann@example.org", "OVER_QUOTA"),
            event(TraceEventKind::Expunge, "", ""),
        ];
        let day = Some(Timestamp { seconds: DAY.cast_signed(), nanos: 0 });
        let kind = TraceEventKind::Deliver.into();
        let counts = vec![TraceCount { day, kind, reason: String::new(), events: 5 }];
        let request = SearchMessageTraceRequest::default();
        let mut tally = Tally::default();
        tally.add_page(
            SearchMessageTraceResponse { events, counts, ..Default::default() },
            &request,
        );
        let messages = tally.finish(Period::between(0, 2 * DAY), true);
        assert_eq!(messages.total, Counts { stored: 6, repeated: 0, rejected: 1, rerouted: 1 });
        assert_eq!((messages.days.len(), messages.rejections.len()), (2, 1));
        assert_eq!(messages.lines.unwrap().len(), 3);
    }
}
