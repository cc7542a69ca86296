//! The journal: what a node says happened on it, one JSON object per line, for the checkers.
//!
//! Its fields are documented in `docs/internals/journal.md`. A line is written when the thing happened and
//! before anybody else can see an effect of it; an acknowledgement right before the answer leaves.
//! The file is appended to without fsync: a crash may lose its end, and no checker needs a line
//! that follows the last answer a client saw.
//!
//! Lines go through one buffer in memory that is written out whole: the rare events at once,
//! acknowledgements (which come by thousands per second) when the buffer is full, and the rest by
//! [`FileJournal::flush`], which the node calls every few milliseconds.
//!
//! The file never takes more than it may: when it has half of that, it becomes `NAME.old` in place of the
//! one before, and a new one is begun.

use std::fs::{File, OpenOptions};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use dag_node::journal::{BootOf, Event, Journal};
use dag_types::{Boot, Lineage, NodeId};
use serde::Serialize;

use crate::clock;

/// Bytes that are held back before they are written out.
const BUFFER: usize = 64 << 10;

/// Writes the journal of this start of this node. Without a file it does nothing.
#[derive(Debug)]
pub struct FileJournal {
    node: NodeId,
    boot: Boot,
    open: Option<Mutex<Open>>,
    broken: AtomicBool,
}

#[derive(Debug)]
struct Open {
    path: PathBuf,
    file: File,
    /// Bytes in the file.
    length: u64,
    /// Bytes of it and of the one before together.
    limit: u64,
    buffer: Vec<u8>,
    lineage: Option<String>,
}

#[derive(Serialize)]
struct Line<'a> {
    at: u64,
    node: u64,
    boot: BootOf,
    #[serde(skip_serializing_if = "Option::is_none")]
    lineage: Option<&'a str>,
    #[serde(flatten)]
    event: &'a Event<'a>,
}

impl FileJournal {
    /// Appends to the journal in this file, or keeps none. `limit`: bytes on the disk.
    pub fn open(
        path: Option<&Path>,
        limit: u64,
        node: NodeId,
        boot: Boot,
    ) -> std::io::Result<Self> {
        let open = path.map(|path| Open::new(path, limit)).transpose()?;
        Ok(Self { node, boot, open: open.map(Mutex::new), broken: AtomicBool::new(false) })
    }

    /// Writes out what was held back.
    pub fn flush(&self) {
        if let Some(open) = &self.open {
            self.write_out(&mut open.lock().expect(UNPOISONED));
        }
    }

    /// A journal that cannot be written makes a run invalid, never a node unavailable.
    fn write_out(&self, open: &mut Open) {
        if open.buffer.is_empty() {
            return;
        }
        if let Err(error) = open.write_out()
            && !self.broken.swap(true, Ordering::Relaxed)
        {
            tracing::error!(
                %error,
                "cannot write the journal; it will be incomplete from this point"
            );
        }
        open.buffer.clear();
    }
}

impl Journal for FileJournal {
    fn is_kept(&self) -> bool {
        self.open.is_some()
    }

    fn set_lineage(&self, lineage: Lineage) {
        if let Some(open) = &self.open {
            open.lock().expect(UNPOISONED).lineage = Some(lineage.to_string());
        }
    }

    /// Writes a line. What is rare is written out at once.
    fn write(&self, event: &Event<'_>) {
        let Some(open) = &self.open else { return };
        let mut open = open.lock().expect(UNPOISONED);
        let open = &mut *open;
        let line = Line {
            at: clock::boottime_ns(),
            node: self.node.0,
            boot: BootOf { counter: self.boot.counter, id: self.boot.id },
            lineage: open.lineage.as_deref(),
            event,
        };
        serde_json::to_writer(&mut open.buffer, &line).expect("a line has only texts and numbers");
        open.buffer.push(b'\n');
        let frequent = matches!(event, Event::Acknowledged(_));
        if !frequent || open.buffer.len() >= BUFFER {
            self.write_out(open);
        }
    }
}

impl Open {
    fn new(path: &Path, limit: u64) -> std::io::Result<Self> {
        let file = OpenOptions::new().create(true).append(true).open(path)?;
        let length = file.metadata()?.len();
        let buffer = Vec::with_capacity(BUFFER);
        Ok(Self { path: path.into(), file, length, limit, buffer, lineage: None })
    }

    fn write_out(&mut self) -> std::io::Result<()> {
        if self.length > 0 && self.length + self.buffer.len() as u64 > self.limit / 2 {
            self.begin_anew()?;
        }
        self.file.write_all(&self.buffer)?;
        self.length += self.buffer.len() as u64;
        Ok(())
    }

    /// A file that had no limit when it was written, and is longer than this one, goes at once.
    fn begin_anew(&mut self) -> std::io::Result<()> {
        let mut old = self.path.clone().into_os_string();
        old.push(".old");
        match self.length > self.limit / 2 {
            true => std::fs::remove_file(&self.path)?,
            false => std::fs::rename(&self.path, &old)?,
        }
        self.file = OpenOptions::new().create(true).append(true).open(&self.path)?;
        self.length = 0;
        Ok(())
    }
}

const UNPOISONED: &str = "no holder of this lock panics";

#[cfg(test)]
mod tests {
    use dag_node::journal::{Acknowledged, CopyOf, GateLease, Role, StepState};
    use dag_types::{ActivationId, DatabaseId, Generation, ReplicaId, StoreId};

    use super::*;

    const LIMIT: u64 = 1 << 30;

    const LEASE: GateLease =
        GateLease { grant: 1, granter: 1, term: 9, sent: 5, ttl: 10, until: 15 };

    fn step(state: StepState) -> Event<'static> {
        Event::Step { operation: 4, kind: "transfer", step: 1, term: 9, state }
    }

    fn events() -> Vec<Event<'static>> {
        let copy = CopyOf::new(DatabaseId(16), Generation(1), ReplicaId(7));
        let path = Path::new("/copies/16");
        let store = || StoreId([1; 16]).to_string();
        vec![
            Event::Started { store: store() },
            Event::ReplicaBorn { copy, store: store(), path, why: "create" },
            Event::ReplicaOpened { copy, store: store(), path },
            Event::Role { copy, term: 3, role: Role::Leader },
            Event::Voted { copy, term: 3, voted_for: 7 },
            Event::Mounted { copy, term: 3, index: 4 },
            Event::Acknowledged(Acknowledged {
                copy,
                term: 3,
                index: 5,
                chain: "00".repeat(16),
                durable: 5,
                applied: 5,
                request: "r1",
                deadline: 9,
                checked: Some(8),
            }),
            Event::GrantCommitted {
                grant: 1,
                to_node: 3,
                to_boot: BootOf { counter: 2, id: u64::MAX },
                term: 9,
            },
            Event::GateOpened(LEASE),
            Event::GateExtended(LEASE),
            Event::GateClosed { why: "the lease ended" },
            Event::Dismounted { copy, why: "it does not lead any more" },
            Event::ReplicaFailed { copy, why: "crc" },
            Event::ReplicaClosed { copy, path },
            Event::ReplicaRemoved { copy, why: "replaced" },
            step(StepState::Begun),
            step(StepState::Done),
            step(StepState::Failed),
            step(StepState::Refused),
            Event::Stopped,
        ]
    }

    #[test]
    fn the_checkers_read_every_line() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("journal.jsonl");
        let boot = Boot { counter: 2, id: u64::MAX };
        let journal = FileJournal::open(Some(&path), LIMIT, NodeId(3), boot).unwrap();
        journal.set_lineage(Lineage { epoch: 1, activation: ActivationId([9; 16]) });
        let events = events();
        events.iter().for_each(|event| journal.write(event));
        journal.flush();
        let text = std::fs::read_to_string(&path).unwrap();
        assert_eq!(text.lines().count(), events.len());
        for line in text.lines() {
            let entry: history::journal::Entry = serde_json::from_str(line).expect(line);
            assert_eq!((entry.node, entry.boot.id), (3, u64::MAX));
            assert!(entry.lineage.is_some());
        }
    }

    /// The page is what whoever writes a checker goes by.
    #[test]
    fn the_page_has_a_row_for_every_event_and_names_its_fields() {
        let page = include_str!("../../../docs/internals/journal.md");
        for event in events() {
            let line = serde_json::to_value(&event).expect("texts and numbers");
            let fields = line.as_object().expect("an object");
            let name = fields["event"].as_str().expect("a name");
            assert!(page.contains(&format!("\n| `{name}` |")), "no row for {name}");
            for field in fields.keys() {
                assert!(page.contains(&format!("`{field}`")), "{field} of {name} is not explained");
            }
        }
    }

    #[test]
    fn acknowledgements_wait_for_the_next_rare_line_or_a_flush() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("journal.jsonl");
        let journal = FileJournal::open(Some(&path), LIMIT, NodeId(1), Boot::default()).unwrap();
        let size = || std::fs::metadata(&path).unwrap().len();
        let acknowledged = &events()[6];
        journal.write(acknowledged);
        assert_eq!(size(), 0);
        journal.flush();
        let one = size();
        assert!(one > 0);
        journal.write(acknowledged);
        journal.write(&Event::Stopped);
        assert!(size() > 2 * one);
    }

    #[test]
    fn it_never_takes_more_of_the_disk_than_it_may() {
        const SMALL: u64 = 10_000;
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("journal.jsonl");
        // As a version without a limit left it.
        std::fs::write(&path, vec![b'x'; 5 * SMALL as usize]).unwrap();
        let journal = FileJournal::open(Some(&path), SMALL, NodeId(1), Boot::default()).unwrap();
        let on_disk = || -> u64 {
            let files = std::fs::read_dir(folder.path()).unwrap();
            files.map(|file| file.unwrap().metadata().unwrap().len()).sum()
        };
        let mut most = 0;
        for _ in 0..500 {
            journal.write(&Event::Stopped);
            assert!(on_disk() <= SMALL, "{}", on_disk());
            most = most.max(on_disk());
        }
        assert!(most > SMALL / 2, "the part before stays as well");
        assert!(folder.path().join("journal.jsonl.old").exists());
        let last = std::fs::read_to_string(&path).unwrap();
        assert!(last.lines().all(|line| line.contains("stopped")), "lines are whole");
    }

    #[test]
    fn without_a_file_nothing_is_kept() {
        let journal = FileJournal::open(None, LIMIT, NodeId(1), Boot::default()).unwrap();
        journal.write(&Event::Stopped);
        assert!(!journal.is_kept());
    }
}
