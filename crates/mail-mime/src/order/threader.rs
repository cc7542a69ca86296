//! THREAD (RFC 5256 3, 4). Nothing here is recursive, because a thread can be as deep as its folder is large.

use std::fmt::Write as _;

use dag_api::mailbox::v1::ThreadAlgorithm;

use super::collation::{sent_date, subject};
use super::forest::{Forest, Message};
use super::references::{Links, TooComplex, linking_ids};

/// Of the subjects and ids of all messages.
const KEY_BYTES_MAX: usize = 256 << 20;

/// What a message is threaded by.
pub struct ThreadKeys<'k> {
    /// See [`sent_date`].
    pub date: i64,
    /// The base subject.
    pub subject: &'k [u8],
    /// Whether the subject marks a reply or a forward.
    pub is_reply: bool,
    /// See [`linking_ids`]. ORDEREDSUBJECT does not need them.
    pub ids: &'k [u8],
}

/// Collects messages in any order.
#[derive(Clone, Default)]
pub struct Threader {
    keys: Vec<u8>,
    entries: Vec<Entry>,
}

#[derive(Clone)]
struct Entry {
    uid: u32,
    date: i64,
    is_reply: bool,
    /// Where the subject starts in the keys, where the ids start, and where they end.
    borders: [usize; 3],
}

/// Trees in depth-first order: each entry is followed by the subtrees of its children.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Threads {
    /// 0 stands for a missing message.
    pub uids: Vec<u32>,
    /// The number of children of each entry.
    pub children: Vec<u32>,
}

impl Threader {
    /// Adds a message.
    pub fn add(&mut self, uid: u32, keys: &ThreadKeys<'_>) -> Result<(), TooComplex> {
        let (start, middle) = (self.keys.len(), self.keys.len() + keys.subject.len());
        self.keys.extend_from_slice(keys.subject);
        self.keys.extend_from_slice(keys.ids);
        let borders = [start, middle, self.keys.len()];
        self.entries.push(Entry { uid, date: keys.date, is_reply: keys.is_reply, borders });
        if self.keys.len() > KEY_BYTES_MAX { Err(TooComplex) } else { Ok(()) }
    }

    /// Adds a message by its header.
    pub fn add_header(&mut self, uid: u32, arrival: i64, header: &[u8]) -> Result<(), TooComplex> {
        let (date, subject) = (sent_date(arrival, header), subject(header));
        let (base, ids) = (subject.base.as_bytes(), &linking_ids(header));
        self.add(uid, &ThreadKeys { date, subject: base, is_reply: subject.is_reply, ids })
    }

    /// The memory that the keys take.
    pub fn key_bytes(&self) -> usize {
        self.keys.len()
    }

    /// Builds the threads.
    pub fn finish(mut self, algorithm: ThreadAlgorithm) -> Result<Threads, TooComplex> {
        self.entries.sort_unstable_by_key(|entry| entry.uid);
        let message = |&Entry { uid, date, is_reply, borders }: &Entry| Message {
            uid,
            date,
            subject: &self.keys[borders[0]..borders[1]],
            is_reply,
        };
        let messages: Vec<Message<'_>> = self.entries.iter().map(message).collect();
        let forest = if algorithm == ThreadAlgorithm::References {
            let mut links = Links::with_capacity(messages.len());
            for Entry { borders, .. } in &self.entries {
                links.add(&self.keys[borders[1]..borders[2]])?;
            }
            Forest::by_references(&messages, links.parents())
        } else {
            Forest::by_subject(&messages)
        };
        let (uids, children) = forest.flatten();
        Ok(Threads { uids, children })
    }
}

impl Threads {
    /// The `thread-list`s of the response, with each message named by `shown` of its UID.
    pub fn write(&self, shown: impl Fn(u32) -> u32) -> String {
        // For each open list, the number of its sublists that have not ended.
        let (mut text, mut open, mut is_in_chain) = (String::new(), Vec::new(), false);
        for (&uid, &children) in self.uids.iter().zip(&self.children) {
            if !is_in_chain {
                text.push('(');
            }
            if uid != 0 {
                write!(text, "{}", shown(uid)).expect("writing to a string does not fail");
                text.extend((children > 0).then_some(' '));
            }
            is_in_chain = uid != 0 && children == 1;
            if children == 0 {
                text.push(')');
                while open.pop_if(|left: &mut u32| *left == 1).is_some() {
                    text.push(')');
                }
                open.last_mut().into_iter().for_each(|left| *left -= 1);
            } else if !is_in_chain {
                open.push(children);
            }
        }
        text
    }
}

#[cfg(test)]
#[path = "threader_test.rs"]
mod tests;
