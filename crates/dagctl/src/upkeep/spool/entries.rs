//! Reads the entries of Postfix's queue for the spool.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io::{self, BufReader, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use dag_api::limits::{ENVELOPE_BYTES_MAX, is_queue_entry};
use dag_client::v1::{ShadowEnvelope, ShadowRecipient};
use prost::Message as _;

use super::identity::shadow_id;
use super::narrowing::Reading;
use super::queue_file::QueueFile;
use crate::upkeep::programs::run_for_bytes;
use crate::upkeep::queue::Queued;

/// The cause of a deferral is cut to this length, and further if there are many recipients.
const DEFERRAL_BYTES_MAX: usize = 400;
/// The kernel dates files by a clock that advances in ticks.
const FILE_CLOCK_LAG: Duration = Duration::from_millis(20);
/// Postfix marks a complete queue file as executable.
const FINISHED_MODE: u32 = 0o100;

/// What Postfix has under one queue ID.
#[derive(Default)]
pub struct Entry {
    pub id: String,
    /// Its file. Unlike `postqueue`, the directories also show a message that is still being received.
    pub path: Option<PathBuf>,
    /// Postfix has given it up as unreadable.
    pub is_corrupt: bool,
    /// What `postqueue` has listed.
    pub listed: Option<Queued>,
}

/// What a shadow needs of an entry.
pub struct Message {
    pub shadow_id: Bytes,
    pub envelope: ShadowEnvelope,
    pub content: Bytes,
}

impl Entry {
    /// None if the entry has left the queue, or has moved within it.
    fn envelope(&self, queue: &Path) -> io::Result<Option<QueueFile>> {
        let Some(opened) =
            self.path.as_ref().map(|it| if_found(File::open(it))).transpose()?.flatten()
        else {
            return Ok(None);
        };
        let mut file = QueueFile::read(BufReader::new(opened))?;
        // Postfix writes that log before it finishes a recipient, so it is read afterwards.
        if !file.finished.is_empty() {
            file.keep_unreported(&read_log(&queue.join("bounce"), &self.id)?.unwrap_or_default());
        }
        Ok(Some(file))
    }

    /// Whether Postfix has not written its file to the end. Such a file is never sent, and `postsuper` leaves it alone.
    pub fn is_unfinished(&self) -> bool {
        let metadata = self.path.as_ref().and_then(|it| it.metadata().ok());
        metadata.is_some_and(|it| it.mode() & FINISHED_MODE == 0)
    }

    /// Deletes its file.
    pub fn discard(&self) -> io::Result<()> {
        self.path.iter().try_for_each(|it| if_found(fs::remove_file(it)).map(drop))
    }

    /// Whether its file is no longer where it was found.
    pub fn has_left(&self) -> bool {
        self.path.as_ref().is_some_and(|it| !it.exists())
    }

    /// Whether Postfix has accepted it for delivery. Mail in `maildrop` has not passed the milters yet.
    pub fn is_accepted(&self) -> bool {
        let is_mail = |it: &Queued| it.queue_name != "maildrop" && !it.recipients.is_empty();
        is_queue_entry(&self.id) && self.listed.as_ref().is_some_and(is_mail)
    }

    /// A time from which its file has stayed as it is.
    fn unchanged_since(&self) -> Option<SystemTime> {
        // The modification time is that of the next attempt.
        let metadata = self.path.as_ref()?.metadata().ok()?;
        let changed = Duration::new(metadata.ctime() as u64, metadata.ctime_nsec() as u32);
        Some(SystemTime::UNIX_EPOCH + changed + FILE_CLOCK_LAG)
    }

    /// Its envelope as the queue has it now. Mail that has yet to pass a filter keeps the recipients of its sender.
    pub fn reading(&self, queue: &Path, old: &ShadowEnvelope) -> Option<Reading> {
        let file = self.envelope(queue).ok()?.filter(|it| !it.awaits_filter)?;
        // Postfix may just have turned the bounce log of an active message into an entry.
        let may_have_bounced =
            !file.finished.is_empty() && self.path.as_ref()?.starts_with(queue.join("active"));
        let time = if may_have_bounced { SystemTime::now() } else { self.unchanged_since()? };
        Some(Reading { time, envelope: envelope(old, file, self.listed.as_ref()?) })
    }

    /// An envelope with this entry's hold and deferrals. None if a shadow cannot have it.
    pub fn updated(&self, old: &ShadowEnvelope) -> Option<ShadowEnvelope> {
        let queued = self.listed.as_ref()?;
        let recipients = with_deferrals(old.recipients.clone(), old, queued);
        let new = ShadowEnvelope { recipients, held: queued.is_held(), ..old.clone() };
        (!new.recipients.is_empty() && new.encoded_len() <= ENVELOPE_BYTES_MAX).then_some(new)
    }

    /// None if the entry has left, or is no mail.
    pub async fn message(&self, queue: &Path) -> anyhow::Result<Option<Message>> {
        let Some(queued) = &self.listed else { return Ok(None) };
        let id = self.id.as_str();
        let is_mail = |it: &QueueFile| !it.is_probe && !it.recipients.is_empty();
        let Some(file) = self.envelope(queue)?.filter(is_mail) else { return Ok(None) };
        let content = match run_for_bytes(&["postcat", "-qhb", id]).await {
            Err(failure) if failure.why.iter().any(|it| it.contains("No such file")) => {
                return Ok(None);
            }
            content => content?,
        };
        let shadow_id = shadow_id(id, &file.origin, &content);
        let announced = file.origin.announced_id.clone().filter(|it| is_queue_entry(it));
        let template = ShadowEnvelope {
            delivery_id: announced.unwrap_or_else(|| id.into()),
            parameters: Vec::from_iter((!content.is_ascii()).then(|| "BODY=8BITMIME".into())),
            ..ShadowEnvelope::default()
        };
        let envelope = envelope(&template, file, queued);
        let content = mail_mime::to_crlf(&content).to_vec().into();
        Ok(Some(Message { shadow_id, envelope, content }))
    }
}

fn if_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// Reads an entry's log. `hash_queue_names` may have put it below directories that are named by hexadecimal digits.
fn read_log(directory: &Path, id: &str) -> io::Result<Option<Vec<u8>>> {
    if let Some(log) = if_found(fs::read(directory.join(id)))? {
        return Ok(Some(log));
    }
    let hashed = (0..16).map(|digit| directory.join(format!("{digit:X}")));
    hashed.filter(|it| it.is_dir()).find_map(|it| read_log(&it, id).transpose()).transpose()
}

/// The listing only adds the causes of deferrals. A recipient keeps its first, so that a retry changes nothing.
fn with_deferrals(
    mut recipients: Vec<ShadowRecipient>,
    old: &ShadowEnvelope,
    queued: &Queued,
) -> Vec<ShadowRecipient> {
    let listed = queued.recipients.iter().map(|it| (&*it.address, &*it.delay_reason));
    let earlier = old.recipients.iter().map(|it| (&*it.address, &*it.deferral));
    let causes: HashMap<&str, &str> = listed.chain(earlier).filter(|it| !it.1.is_empty()).collect();
    let deferral_bytes = DEFERRAL_BYTES_MAX.min(ENVELOPE_BYTES_MAX / 2 / recipients.len().max(1));
    for ShadowRecipient { address, deferral, .. } in &mut recipients {
        let cause = causes.get(&**address).copied().unwrap_or_default();
        *deferral = cause[..cause.floor_char_boundary(deferral_bytes)].into();
    }
    recipients
}

fn envelope(old: &ShadowEnvelope, file: QueueFile, queued: &Queued) -> ShadowEnvelope {
    let mut recipients = with_deferrals(file.recipients, old, queued);
    recipients.sort_by(|one, other| one.address.cmp(&other.address));
    recipients.dedup_by(|one, other| one.address == other.address);
    let kept = old.parameters.iter().filter(|it| !it.to_ascii_uppercase().starts_with("XVERP"));
    ShadowEnvelope {
        delivery_id: old.delivery_id.clone(),
        sender: file.sender,
        parameters: kept.cloned().chain(file.verp).collect(),
        recipients,
        expanded: !file.awaits_filter,
        held: queued.is_held(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn narrowed(old: &ShadowEnvelope, cause: &str) -> ShadowEnvelope {
        let listed = ["ann@x", "NEXTRCPT NOT UPDATED"]
            .map(|address| serde_json::json!({"address": address, "delay_reason": cause}));
        let line = serde_json::json!({"queue_name": "hold", "queue_id": "Q", "arrival_time": 1, "recipients": listed});
        let recipient =
            |address: &str| ShadowRecipient { address: address.into(), ..Default::default() };
        let file = QueueFile {
            recipients: ["bob@z", "ann@x"].map(recipient).into(),
            ..Default::default()
        };
        envelope(old, file, &Queued::parse(&line.to_string()).unwrap())
    }

    #[test]
    fn a_reading_is_dated_after_the_last_change_and_omits_unfiltered_mail() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("Q");
        let line =
            r#"{"queue_name": "hold", "queue_id": "Q", "arrival_time": 1, "recipients": []}"#;
        let entry =
            Entry { path: Some(path.clone()), listed: Queued::parse(line), ..Entry::default() };
        let old = ShadowEnvelope { held: false, ..narrowed(&ShadowEnvelope::default(), "") };
        let before = SystemTime::now();
        std::fs::write(&path, "D\x05ann@xR\x05bob@zE\0").unwrap();
        let reading = entry.reading(directory.path(), &old).unwrap();
        assert!(reading.time > before && reading.envelope.recipients.len() == 1);

        std::fs::write(&path, "L\x02f:D\x05ann@xR\x05bob@zE\0").unwrap();
        assert!(entry.reading(directory.path(), &old).is_none());
        assert_eq!(entry.updated(&old), Some(ShadowEnvelope { held: true, ..old }));
    }

    #[test]
    fn a_bounce_log_is_found_in_a_subdirectory() {
        let queue = tempfile::tempdir().unwrap();
        fs::create_dir_all(queue.path().join("bounce/A")).unwrap();
        let path = queue.path().join("Q");
        fs::write(&path, "D\x05ann@xE\0").unwrap();
        let entry = Entry { id: "Q".into(), path: Some(path), ..Entry::default() };
        let waiting = || entry.envelope(queue.path()).unwrap().unwrap().recipients.len();
        assert_eq!(waiting(), 0);
        fs::write(queue.path().join("bounce/A/Q"), "offset=0\n").unwrap();
        assert_eq!(waiting(), 1);
    }

    #[test]
    fn an_envelope_has_the_recipients_of_the_file_and_their_first_deferrals() {
        let new = narrowed(&ShadowEnvelope::default(), "busy");
        assert!(new.expanded && new.held);
        let summary = new.recipients.iter().map(|it| (&*it.address, &*it.deferral));
        assert_eq!(Vec::from_iter(summary), [("ann@x", "busy"), ("bob@z", "")]);
        assert_eq!(narrowed(&new, "still busy"), new);
    }
}
