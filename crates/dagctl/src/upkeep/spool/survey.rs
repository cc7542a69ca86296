//! Pairs the entries of Postfix's queue with their shadows, in memory that does not grow with the queue.
//!
//! Two sorts replace a table of the whole queue. The first finds the mark of each shadow, which names its entry. The
//! second brings together all that is known about each entry.

use std::ffi::OsString;
use std::iter::Peekable;
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::path::Path;
use std::sync::Arc;
use std::{fs, io};

use dag_client::v1::Shadow;
use external_sort::{Sorted, Sorter};
use prost::{Enumeration, Message};

use super::entries::Entry;
use super::queue_file::text;
use crate::upkeep::queue::Queued;

const QUEUES: [&str; 5] = ["maildrop", "incoming", "active", "deferred", "hold"];
/// The memory of each sort. A queue of a few hundred messages needs no temporary file.
const SORT_BYTES: usize = 256 << 10;

/// One observation about the shadow or the entry that its key names.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Message)]
struct Fact {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
    #[prost(enumeration = "Kind", tag = "2")]
    kind: i32,
    #[prost(bytes = "vec", tag = "3")]
    data: Vec<u8>,
}

/// What a fact's data is. The facts of one key are read in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Enumeration)]
enum Kind {
    /// The path of a queued entry.
    File = 0,
    /// The path of a corrupt entry.
    Corrupt = 1,
    /// An entry's line in the listing.
    Listed = 2,
    /// The entry of a marked shadow, or the shadow of a marked entry.
    Mark = 3,
    /// A [`Known`] that has an envelope.
    Shadow = 4,
    /// A [`Known`] that another server has taken over.
    Ceded = 5,
}

/// A shadow with its mark.
#[derive(Clone, PartialEq, Message)]
pub struct Known {
    #[prost(message, required, tag = "1")]
    pub shadow: Shadow,
    /// The entry that it has, or last had, in this queue. It takes precedence over the shadow's own.
    #[prost(string, optional, tag = "2")]
    pub mark: Option<String>,
}

pub enum Pair {
    /// A shadow, and what Postfix has under its entry's ID.
    Shadow(Box<Known>, Arc<Entry>),
    /// An entry for which no shadow was listed.
    Unshadowed { entry: Arc<Entry>, is_marked: bool },
    /// A mark whose shadow was not listed.
    Mark { shadow_id: Vec<u8>, entry: String },
}

struct Facts(Sorter<Fact>);

impl Default for Facts {
    fn default() -> Self {
        Self(Sorter::new(SORT_BYTES, std::env::temp_dir()))
    }
}

impl Facts {
    fn add(&mut self, key: &[u8], kind: Kind, data: impl Into<Vec<u8>>) -> io::Result<()> {
        self.0.push(Fact { key: key.into(), kind: kind.into(), data: data.into() })
    }

    /// Adds the files below a directory, and returns their number.
    fn add_files(&mut self, directory: &Path, kind: Kind) -> io::Result<usize> {
        let mut count = 0;
        for file in fs::read_dir(directory)? {
            let file = file?;
            if file.file_type()?.is_dir() {
                count += self.add_files(&file.path(), kind)?;
            } else {
                self.add(file.file_name().as_bytes(), kind, file.path().as_os_str().as_bytes())?;
                count += 1;
            }
        }
        Ok(count)
    }
}

/// Collects the shadows, files, listed messages and marks of one round.
#[derive(Default)]
pub struct Survey {
    by_shadow: Facts,
    by_entry: Facts,
}

impl Survey {
    pub fn add_shadow(&mut self, shadow: &Shadow) -> io::Result<()> {
        let kind = if shadow.envelope.is_some() { Kind::Shadow } else { Kind::Ceded };
        self.by_shadow.add(&shadow.shadow_id, kind, shadow.encode_to_vec())
    }

    /// Reads the directories twice, because a file that moves between two of them can be missed once. Returns how
    /// often it has seen a queued file.
    pub fn add_files(&mut self, queue: &Path) -> io::Result<usize> {
        let mut count = 0;
        for name in QUEUES.iter().chain(&QUEUES) {
            count += self.by_entry.add_files(&queue.join(name), Kind::File)?;
        }
        self.by_entry.add_files(&queue.join("corrupt"), Kind::Corrupt)?;
        Ok(count)
    }

    pub fn add_listed(&mut self, line: &str) -> io::Result<()> {
        let Some(queued) = Queued::parse(line) else { return Ok(()) };
        self.by_entry.add(queued.queue_id.as_bytes(), Kind::Listed, line)
    }

    pub fn add_mark(&mut self, shadow_id: &[u8], entry: &str) -> io::Result<()> {
        self.by_shadow.add(shadow_id, Kind::Mark, entry)
    }

    pub fn pairs(mut self) -> io::Result<Pairs> {
        let mut facts = self.by_shadow.0.sorted()?.peekable();
        let mut mark = None;
        while let Some(fact) = facts.next().transpose()? {
            if fact.kind() != Kind::Mark {
                let known = Known { shadow: Shadow::decode(&*fact.data)?, mark: mark.take() };
                let entry = known.mark.as_ref().unwrap_or(&known.shadow.entry);
                self.by_entry.add(entry.as_bytes(), fact.kind(), known.encode_to_vec())?;
            } else if continues(&mut facts, &fact.key) {
                mark = Some(text(&fact.data));
            } else {
                mark = None;
                self.by_entry.add(&fact.data, Kind::Mark, fact.key)?;
            }
        }
        Ok(Pairs { facts: self.by_entry.0.sorted()?, next: None, group: None })
    }
}

fn continues(facts: &mut Peekable<Sorted<Fact>>, key: &[u8]) -> bool {
    facts.peek().is_some_and(|next| next.as_ref().is_ok_and(|it| it.key == key))
}

/// The result of a survey, in the order of the entries' IDs. A clone reads it again.
#[derive(Clone)]
pub struct Pairs {
    facts: Sorted<Fact>,
    /// A fact that was read ahead.
    next: Option<Fact>,
    group: Option<Group>,
}

/// The entry whose marks and shadows are being read. All shadows without an entry are one group.
#[derive(Clone)]
struct Group {
    key: Vec<u8>,
    entry: Arc<Entry>,
    is_marked: bool,
    has_shadow: bool,
}

impl Pairs {
    fn next_if(&mut self, is_wanted: impl Fn(&Fact) -> bool) -> io::Result<Option<Fact>> {
        if self.next.is_none() {
            self.next = self.facts.next().transpose()?;
        }
        Ok(self.next.take_if(|it| is_wanted(it)))
    }

    fn start_group(&mut self) -> io::Result<Option<Group>> {
        self.next = self.next_if(|_| true)?;
        let Some(key) = self.next.as_ref().map(|it| it.key.clone()) else { return Ok(None) };
        let mut entry = Entry { id: text(&key), ..Entry::default() };
        while let Some(fact) = self.next_if(|it| it.key == key && it.kind < Kind::Mark.into())? {
            match fact.kind() {
                Kind::File => entry.path = Some(OsString::from_vec(fact.data).into()),
                Kind::Corrupt => entry.is_corrupt = true,
                _ => entry.listed = Queued::parse(&text(&fact.data)),
            }
        }
        Ok(Some(Group { key, entry: entry.into(), is_marked: false, has_shadow: false }))
    }

    fn next_pair(&mut self) -> io::Result<Option<Pair>> {
        loop {
            let Some(mut group) = self.group.take() else {
                self.group = self.start_group()?;
                if self.group.is_none() {
                    return Ok(None);
                }
                continue;
            };
            let pair = match self.next_if(|it| it.key == group.key)? {
                Some(fact) if fact.kind() == Kind::Mark => {
                    group.is_marked = true;
                    Pair::Mark { shadow_id: fact.data, entry: group.entry.id.clone() }
                }
                Some(fact) => {
                    group.has_shadow = true;
                    Pair::Shadow(Known::decode(&*fact.data)?.into(), group.entry.clone())
                }
                None if group.has_shadow => continue,
                None => {
                    let Group { entry, is_marked, .. } = group;
                    return Ok(Some(Pair::Unshadowed { entry, is_marked }));
                }
            };
            self.group = Some(group);
            return Ok(Some(pair));
        }
    }
}

impl Iterator for Pairs {
    type Item = io::Result<Pair>;

    fn next(&mut self) -> Option<Self::Item> {
        self.next_pair().transpose()
    }
}

/// The shadows that have to be submitted.
#[derive(Default)]
pub struct Backlog(Facts);

impl Backlog {
    pub fn add(&mut self, known: &Known) -> io::Result<()> {
        self.0.add(&known.shadow.stored_ms.to_be_bytes(), Kind::Shadow, known.encode_to_vec())
    }

    pub fn oldest_first(self) -> io::Result<impl Iterator<Item = io::Result<Known>>> {
        Ok(self.0.0.sorted()?.map(|fact| Ok(Known::decode(&*fact?.data)?)))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use dag_client::v1::ShadowEnvelope;

    use super::*;

    fn shadow(number: u32, entry: &str) -> Shadow {
        Shadow {
            shadow_id: format!("S{number}").into(),
            entry: entry.into(),
            envelope: Some(ShadowEnvelope { sender: "x".repeat(300), ..Default::default() }),
            stored_ms: u64::from(number),
            ..Shadow::default()
        }
    }

    fn describe(pair: Pair) -> String {
        let state = |it: &Entry| (it.path.is_some(), it.is_corrupt, it.listed.is_some());
        match pair {
            Pair::Shadow(known, entry) => {
                let id = text(&known.shadow.shadow_id);
                format!("{id} in {}: {:?}, {}", entry.id, state(&entry), known.mark.is_some())
            }
            Pair::Unshadowed { entry, is_marked } => {
                format!("{}: {:?}, {is_marked}", entry.id, state(&entry))
            }
            Pair::Mark { shadow_id, entry } => format!("mark {}.{entry}", text(&shadow_id)),
        }
    }

    #[test]
    fn every_shadow_meets_its_entry_in_a_queue_that_exceeds_the_memory() -> io::Result<()> {
        let queue = tempfile::tempdir()?;
        for name in QUEUES.iter().chain(&["corrupt", "deferred/A"]) {
            fs::create_dir(queue.path().join(name))?;
        }
        let mut survey = Survey::default();
        let mut expected = BTreeSet::new();
        for number in 0..4_000 {
            let id = format!("Q{number}");
            let shadow_id = format!("S{number}");
            let [has_shadow, is_marked, is_stale, is_queued, is_corrupt, is_listed] =
                std::array::from_fn(|bit| number >> bit & 1 == 1);
            for (directory, exists) in [("deferred/A", is_queued), ("corrupt", is_corrupt)] {
                if exists {
                    fs::write(queue.path().join(directory).join(&id), "")?;
                }
            }
            if is_listed {
                let line = serde_json::json!({"queue_name": "deferred", "queue_id": id, "arrival_time": 1, "recipients": []});
                survey.add_listed(&line.to_string())?;
            }
            if is_marked {
                survey.add_mark(shadow_id.as_bytes(), &id)?;
            }
            if has_shadow {
                survey.add_shadow(&shadow(number, if is_stale { "" } else { &id }))?;
            }
            let state = (is_queued, is_corrupt, is_listed);
            if has_shadow && (is_marked || !is_stale) {
                expected.insert(format!("{shadow_id} in {id}: {state:?}, {is_marked}"));
                continue;
            }
            if has_shadow {
                expected.insert(format!("{shadow_id} in : (false, false, false), false"));
            } else if is_marked {
                expected.insert(format!("mark {shadow_id}.{id}"));
            }
            if is_marked || is_queued || is_corrupt || is_listed {
                expected.insert(format!("{id}: {state:?}, {is_marked}"));
            }
        }
        survey.add_files(queue.path())?;
        let pairs = survey.pairs()?;
        for reading in [pairs.clone(), pairs] {
            let mut found = Vec::from_iter(reading.map(|it| describe(it.unwrap())));
            found.sort();
            assert!(found.iter().eq(&expected));
        }
        Ok(())
    }

    #[test]
    fn the_oldest_message_is_submitted_first() -> io::Result<()> {
        let mut backlog = Backlog::default();
        for number in (0..2_000).map(|it| it * 7 % 2_000) {
            backlog.add(&Known { shadow: shadow(number, ""), mark: None })?;
        }
        assert!(backlog.oldest_first()?.map(|it| it.unwrap().shadow.stored_ms).eq(0..2_000));
        Ok(())
    }
}
