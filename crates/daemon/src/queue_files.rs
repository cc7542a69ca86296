//! What a gateway and the upkeep service keep in Postfix's queue directory, so that it shares the fate of the queue.
//!
//! | file | content |
//! | --- | --- |
//! | `queue-id` | The queue's ID in the spool. While it exists, the gateway accepts no mail without a shadow. |
//! | `marks/SHADOW.ENTRY` | Nothing. This queue has had the shadow's entry, so a missing entry is a finished one. |
//! | `boot-id` | The boot in which the gateway started. It stays behind if the machine stops uncleanly. |
//!
//! Nothing but the ID is synced. A lost mark only makes the server queue a message again.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use dag_api::limits::is_queue_entry;
use files::Access;
use uuid::Uuid;

/// The milter ends the header with this field, whose value is the queue ID and the shadow's ID.
pub const SHADOW_FIELD: &str = "X-Holdfast-Shadow";
const QUEUE_ID: &str = "queue-id";
const MARKS: &str = "marks";
const BOOT_ID: &str = "boot-id";
const KERNEL_BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";
/// A container can lose its power without its kernel, but not without its `/run`. The gateway's unit has this directory.
const CONTAINER_BOOT_ID: &str = "/run/holdfast-front/boot-id";

/// The directory of the gateway's sockets.
#[derive(Debug, Clone)]
pub struct QueueFiles(pub PathBuf);

/// A random ID for a shadow.
pub fn new_id() -> Bytes {
    Bytes::copy_from_slice(Uuid::new_v4().as_bytes())
}

/// An ID as it is written in files and header fields.
pub fn id_text(id: &[u8]) -> String {
    Uuid::from_slice(id).unwrap_or_default().simple().to_string()
}

/// Whether a `Received` field is that of Postfix's `pickup`, which queues what `sendmail` and `postsuper -r` hand it.
pub fn is_from_pickup(received: &str) -> bool {
    received.trim_start().starts_with("by ") && received.contains(", from userid ")
}

pub fn parse_id(text: &str) -> Option<Bytes> {
    Uuid::try_parse(text).ok().map(|id| Bytes::copy_from_slice(id.as_bytes()))
}

impl QueueFiles {
    /// The ID of the queue, if it has one.
    pub fn queue_id(&self) -> io::Result<Option<Bytes>> {
        let Some(text) = read(&self.0.join(QUEUE_ID))? else { return Ok(None) };
        let id = text.split(' ').next().and_then(parse_id);
        id.map(Some).ok_or_else(|| io::Error::other(format!("{QUEUE_ID} has no ID")))
    }

    /// Gives the queue an ID, unless it has one. A queue that was copied from another machine gets a new one.
    pub fn ensure_queue_id(&self) -> io::Result<Bytes> {
        let path = self.0.join(QUEUE_ID);
        let machine = read(Path::new("/etc/machine-id"))?.unwrap_or_default();
        let owner = format!(
            "{} {}\n",
            machine.trim(),
            rustix::system::uname().nodename().to_string_lossy()
        );
        let text = read(&path)?.unwrap_or_default();
        if let Some(id) =
            text.split_once(' ').filter(|it| it.1 == owner).and_then(|it| parse_id(it.0))
        {
            return Ok(id);
        }
        let id = new_id();
        files::replace(&path, format!("{} {owner}", id_text(&id)).as_bytes(), Access::mode(0o644))?;
        Ok(id)
    }

    /// Is called when the gateway starts. After an unclean stop the queue may have lost entries, so the marks go.
    pub fn open(&self) -> io::Result<()> {
        let marks = self.0.join(MARKS);
        if marks.exists() && !self.are_marks_valid()? {
            fs::remove_dir_all(&marks)?;
        }
        fs::create_dir_all(marks)?;
        let container = Path::new(CONTAINER_BOOT_ID);
        if !container.exists() {
            // Without the directory, the kernel's ID has to do.
            drop(fs::write(container, id_text(&new_id())));
        }
        files::replace(&self.0.join(BOOT_ID), boot_id()?.as_bytes(), Access::mode(0o644))
    }

    /// Is called when the gateway stops cleanly, so that the marks outlast a reboot.
    pub fn close(&self) -> io::Result<()> {
        fs::remove_file(self.0.join(BOOT_ID))
    }

    /// False until a gateway has started for the first time, and again after an unclean stop of the machine.
    pub fn are_marks_valid(&self) -> io::Result<bool> {
        let current = boot_id()?;
        Ok(self.0.join(MARKS).exists()
            && read(&self.0.join(BOOT_ID))?.is_none_or(|it| it == current))
    }

    /// Records that this queue has a shadow's entry.
    pub fn mark(&self, shadow: &[u8], entry: &str) -> io::Result<()> {
        match File::create_new(self.mark_path(shadow, entry)?) {
            Err(error) if error.kind() != ErrorKind::AlreadyExists => Err(error),
            _ => Ok(()),
        }
    }

    pub fn unmark(&self, shadow: &[u8], entry: &str) -> io::Result<()> {
        match fs::remove_file(self.mark_path(shadow, entry)?) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }

    /// The age of a mark, if that is known.
    pub fn mark_age(&self, shadow: &[u8], entry: &str) -> Option<Duration> {
        self.mark_path(shadow, entry).ok()?.metadata().ok()?.modified().ok()?.elapsed().ok()
    }

    /// Each marked shadow, with its entry.
    pub fn marks(&self) -> io::Result<impl Iterator<Item = io::Result<(Bytes, String)>>> {
        let parse = |file: fs::DirEntry| {
            let name = file.file_name();
            let (shadow, entry) = name.to_str()?.split_once('.')?;
            is_queue_entry(entry).then_some((parse_id(shadow)?, entry.to_owned()))
        };
        Ok(fs::read_dir(self.0.join(MARKS))?.filter_map(move |it| it.map(parse).transpose()))
    }

    fn mark_path(&self, shadow: &[u8], entry: &str) -> io::Result<PathBuf> {
        if !is_queue_entry(entry) {
            return Err(io::Error::other("a queue ID must consist of letters and digits"));
        }
        Ok(self.0.join(MARKS).join(format!("{}.{entry}", id_text(shadow))))
    }
}

fn boot_id() -> io::Result<String> {
    let container = fs::read_to_string(CONTAINER_BOOT_ID).unwrap_or_default();
    Ok(fs::read_to_string(KERNEL_BOOT_ID)? + &container)
}

fn read(path: &Path) -> io::Result<Option<String>> {
    match fs::read_to_string(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        text => text.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marks_outlast_a_clean_reboot_and_a_crash_of_the_gateway_but_no_power_cut() {
        let directory = tempfile::tempdir().unwrap();
        let files = QueueFiles(directory.path().into());
        assert!(!files.are_marks_valid().unwrap());
        files.open().unwrap();
        files.mark(&new_id(), "4Q").unwrap();
        files.open().unwrap();
        files.close().unwrap();
        files.open().unwrap();
        assert_eq!(Vec::from_iter(files.marks().unwrap().map(|it| it.unwrap().1)), ["4Q"]);

        fs::write(directory.path().join(BOOT_ID), "an earlier boot").unwrap();
        assert!(!files.are_marks_valid().unwrap());
        files.open().unwrap();
        assert!(files.are_marks_valid().unwrap() && files.marks().unwrap().next().is_none());
        assert!(files.mark(&new_id(), "../4Q").is_err());
    }

    #[test]
    fn a_queue_keeps_its_id_unless_it_comes_from_another_machine() {
        let directory = tempfile::tempdir().unwrap();
        let files = QueueFiles(directory.path().into());
        assert_eq!(files.queue_id().unwrap(), None);
        let id = files.ensure_queue_id().unwrap();
        assert_eq!(files.ensure_queue_id().unwrap(), id);
        assert_eq!(files.queue_id().unwrap().as_ref(), Some(&id));

        fs::write(directory.path().join(QUEUE_ID), format!("{} another machine\n", id_text(&id)))
            .unwrap();
        assert_ne!(files.ensure_queue_id().unwrap(), id);
    }
}
