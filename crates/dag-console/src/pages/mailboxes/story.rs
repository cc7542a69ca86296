//! Joins the events of a trace into the history of each message.
//!
//! Only the arrival of a message carries its ids. Moves and deletions name a folder and UIDs, so a message is
//! followed from place to place.

use std::collections::{BTreeMap, HashMap};

use dag_api::mailbox::v1::{TraceEvent, TraceEventKind, UidSet};

/// One message, or a change to messages whose arrival is not among the events.
#[derive(Debug, Clone, PartialEq)]
pub struct Story {
    pub first: TraceEvent,
    pub later: Vec<TraceEvent>,
}

/// `events` are those of one database, oldest first. So are the stories.
pub fn stories(events: &[TraceEvent]) -> Vec<Story> {
    let mut stories: Vec<Story> = Vec::new();
    let mut places: HashMap<(&str, &str), BTreeMap<u32, usize>> = HashMap::new();
    let mut by_email: HashMap<&str, usize> = HashMap::new();
    for event in events {
        let here = places.entry((&event.mailbox_id, &event.folder_id)).or_default();
        let count = count(event.uids.as_ref());
        if matches!(event.kind(), TraceEventKind::Move | TraceEventKind::Expunge) {
            let taken = take(here, event.uids.as_ref());
            if (taken.len() as u64) < count {
                stories.push(Story { first: event.clone(), later: Vec::new() });
            }
            let mailbox = Some(&event.to_mailbox_id).filter(|id| !id.is_empty());
            let there = (mailbox.unwrap_or(&event.mailbox_id).as_str(), &*event.to_folder_id);
            for (position, story) in taken {
                stories[story].later.push(event.clone());
                let uid = nth(event.to_uids.as_ref(), position);
                places.entry(there).or_default().extend(uid.map(|uid| (uid, story)));
            }
            continue;
        }
        let is_again = matches!(
            event.kind(),
            TraceEventKind::Duplicate | TraceEventKind::Restore | TraceEventKind::Send
        );
        let story = match by_email.get(&*event.email_id).copied().filter(|_| is_again) {
            Some(story) => {
                stories[story].later.push(event.clone());
                story
            }
            None => {
                stories.push(Story { first: event.clone(), later: Vec::new() });
                stories.len() - 1
            }
        };
        if !event.email_id.is_empty() {
            by_email.insert(&event.email_id, story);
        }
        // A repeated delivery reports the place of the first, which the message may have left.
        if count == 1 && event.kind() != TraceEventKind::Duplicate {
            here.extend(nth(event.uids.as_ref(), 0).map(|uid| (uid, story)));
        }
    }
    stories
}

/// How many messages a set has.
pub fn count(set: Option<&UidSet>) -> u64 {
    ranges(set).map(|(first, last)| u64::from(last - first) + 1).sum()
}

fn ranges(set: Option<&UidSet>) -> impl Iterator<Item = (u32, u32)> {
    let ranges = set.into_iter().flat_map(|set| &set.ranges);
    ranges.map(|range| (range.first, range.last)).filter(|(first, last)| first <= last)
}

fn nth(set: Option<&UidSet>, position: u64) -> Option<u32> {
    ranges(set).flat_map(|(first, last)| first..=last).nth(usize::try_from(position).ok()?)
}

/// Removes the messages of a set from a folder. Gives each one's position in the set, and its story.
fn take(folder: &mut BTreeMap<u32, usize>, set: Option<&UidSet>) -> Vec<(u64, usize)> {
    let (mut taken, mut before) = (Vec::new(), 0);
    for (first, last) in ranges(set) {
        let inside = folder.extract_if(first..=last, |_, _| true);
        taken.extend(inside.map(|(uid, story)| (before + u64::from(uid - first), story)));
        before += u64::from(last - first) + 1;
    }
    taken
}

#[cfg(test)]
mod tests {
    use dag_api::mailbox::v1::TraceEventKind::{Deliver, Duplicate, Expunge, Fail, Move, Restore};

    use super::*;

    fn event(kind: TraceEventKind, email: &str, folder: &str, uids: (u32, u32)) -> TraceEvent {
        TraceEvent {
            kind: kind.into(),
            email_id: email.into(),
            mailbox_id: "ann".into(),
            folder_id: folder.into(),
            uids: Some(UidSet::range(uids.0, uids.1)),
            ..TraceEvent::default()
        }
    }

    fn kinds(events: &[TraceEvent]) -> Vec<Vec<TraceEventKind>> {
        let kinds = |story: &Story| {
            std::iter::once(&story.first).chain(&story.later).map(TraceEvent::kind).collect()
        };
        stories(events).iter().map(kinds).collect()
    }

    #[test]
    fn a_message_is_followed_through_moves_a_deletion_and_a_restore() {
        let moved = TraceEvent {
            to_folder_id: "junk".into(),
            to_uids: Some(UidSet::range(7, 8)),
            ..event(Move, "", "inbox", (1, 2))
        };
        let events = [
            event(Deliver, "a", "inbox", (1, 1)),
            event(Deliver, "b", "inbox", (2, 2)),
            moved,
            event(Duplicate, "a", "inbox", (1, 1)),
            event(Expunge, "", "junk", (8, 8)),
            event(Restore, "b", "junk", (9, 9)),
            event(Expunge, "", "junk", (9, 9)),
        ];
        let wanted =
            [vec![Deliver, Move, Duplicate], vec![Deliver, Move, Expunge, Restore, Expunge]];
        assert_eq!(kinds(&events), wanted);
    }

    #[test]
    fn a_change_to_other_messages_is_neither_lost_nor_misattributed() {
        let elsewhere =
            TraceEvent { mailbox_id: "bob".into(), ..event(Expunge, "", "inbox", (5, 5)) };
        let events = [
            event(Deliver, "a", "inbox", (5, 5)),
            elsewhere,
            TraceEvent { uids: None, ..event(Fail, "", "", (0, 0)) },
            event(Expunge, "", "inbox", (1, u32::MAX)),
        ];
        let wanted = [vec![Deliver, Expunge], vec![Expunge], vec![Fail], vec![Expunge]];
        assert_eq!(kinds(&events), wanted);
    }
}
