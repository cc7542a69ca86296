//! Reads the entries of Postfix's queue for the spool.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, BufReader, ErrorKind};
use std::path::PathBuf;

use bytes::Bytes;
use daemon::queue_files::{SHADOW_FIELD, is_from_pickup, parse_id};
use dag_api::limits::{ENVELOPE_BYTES_MAX, is_queue_entry};
use dag_client::v1::{ShadowEnvelope, ShadowRecipient};
use mail_mime::fields;
use prost::Message as _;

use super::queue_file::QueueFile;
use crate::upkeep::programs::run_for_bytes;
use crate::upkeep::queue::Queued;

/// The cause of a deferral is cut to this length, and further if there are many recipients.
const DEFERRAL_BYTES_MAX: usize = 400;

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

impl Entry {
    /// None if the entry has left the queue, or has moved within it.
    fn envelope(&self) -> io::Result<Option<QueueFile>> {
        match self.path.as_ref().map(File::open).transpose() {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            file => file?.map(|it| QueueFile::read(BufReader::new(it))).transpose(),
        }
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

    /// A shadow's envelope as the queue has it now. None if the old one has to do.
    pub fn narrowed(&self, old: &ShadowEnvelope) -> Option<ShadowEnvelope> {
        let queued = self.listed.as_ref()?;
        let new = envelope(old, self.envelope().ok()??, queued);
        (!new.recipients.is_empty() && new.encoded_len() <= ENVELOPE_BYTES_MAX).then_some(new)
    }

    /// The envelope and the content of a message that has passed no milter, such as a bounce. None if it needs no
    /// shadow now.
    pub async fn message(&self) -> anyhow::Result<Option<(ShadowEnvelope, Bytes)>> {
        let Some(queued) = &self.listed else { return Ok(None) };
        let id = self.id.as_str();
        let is_mail = |it: &QueueFile| !it.is_probe && !it.recipients.is_empty();
        let Some(mut file) = self.envelope()?.filter(is_mail) else { return Ok(None) };
        let content = match run_for_bytes(&["postcat", "-qhb", id]).await {
            Err(failure) if failure.why.iter().any(|it| it.contains("No such file")) => {
                return Ok(None);
            }
            content => content?,
        };
        let announced = file.announced_id.take().filter(|it| is_queue_entry(it));
        let template = ShadowEnvelope {
            delivery_id: announced.unwrap_or_else(|| id.into()),
            parameters: Vec::from_iter((!content.is_ascii()).then(|| "BODY=8BITMIME".into())),
            ..ShadowEnvelope::default()
        };
        let envelope = envelope(&template, file, queued);
        Ok(Some((envelope, mail_mime::to_crlf(&content).to_vec().into())))
    }
}

/// The shadow that a requeued message had under its former queue ID. A content filter's output is a different message,
/// although it has the same field. The shadow's ID is random, so a sender cannot name another message's.
pub fn former_shadow(content: &[u8]) -> Option<Bytes> {
    let received = fields::first(content, "Received")?.text();
    let field = fields::all(content).filter(|it| it.is(SHADOW_FIELD)).last()?.text();
    let (_, shadow_id) = field.trim().split_once(' ')?;
    parse_id(shadow_id).filter(|_| is_from_pickup(&received))
}

/// The listing only adds the causes of deferrals. A recipient keeps its first, so that a retry changes nothing.
fn envelope(old: &ShadowEnvelope, file: QueueFile, queued: &Queued) -> ShadowEnvelope {
    let listed = queued.recipients.iter().map(|it| (&*it.address, &*it.delay_reason));
    let earlier = old.recipients.iter().map(|it| (&*it.address, &*it.deferral));
    let causes: HashMap<&str, &str> = listed.chain(earlier).filter(|it| !it.1.is_empty()).collect();
    let mut recipients = file.recipients;
    let deferral_bytes = DEFERRAL_BYTES_MAX.min(ENVELOPE_BYTES_MAX / 2 / recipients.len().max(1));
    for ShadowRecipient { address, deferral, .. } in &mut recipients {
        let cause = causes.get(&**address).copied().unwrap_or_default();
        *deferral = cause[..cause.floor_char_boundary(deferral_bytes)].into();
    }
    recipients.sort_by(|one, other| one.address.cmp(&other.address));
    recipients.dedup_by(|one, other| one.address == other.address);
    let kept = old.parameters.iter().filter(|it| !it.to_ascii_uppercase().starts_with("XVERP"));
    ShadowEnvelope {
        delivery_id: old.delivery_id.clone(),
        sender: file.sender,
        parameters: kept.cloned().chain(file.verp).collect(),
        recipients,
        expanded: true,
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
    fn only_a_requeued_message_has_a_former_shadow() {
        let field = |digit: &str| format!("X-Holdfast-Shadow: 4Q {}\r\n", digit.repeat(32));
        let find = |received| {
            let content = format!("Received: {received}\r\n{}{}\r\n", field("2"), field("1"));
            former_shadow(content.as_bytes())
        };
        let pickup = "by mx (Postfix, from userid 101)\r\n\tid 5Q; date";
        assert_eq!(find(pickup), Some(vec![0x11; 16].into()));
        assert_eq!(find("from filter (x, from userid 1) by mx id 5Q; date"), None);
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
