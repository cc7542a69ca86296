//! Reads the entries of Postfix's queue for the spool.

use std::collections::{HashMap, HashSet};
use std::path::Path;
use std::{fs, io};

use bytes::Bytes;
use dag_api::limits::{ENVELOPE_BYTES_MAX, is_queue_entry};
use dag_client::v1::{ShadowEnvelope, ShadowRecipient};
use prost::Message as _;

use crate::failure::Result;
use crate::upkeep::programs::{run, run_for_bytes};
use crate::upkeep::queue::Queued;

const QUEUES: [&str; 5] = ["maildrop", "incoming", "active", "deferred", "hold"];
/// The cause of a deferral is cut to this length, and further if there are many recipients.
const DEFERRAL_BYTES_MAX: usize = 400;

/// The names of the queue's files. Unlike `postqueue`, this includes the messages that are still being received.
pub struct Files {
    pub queued: HashSet<String>,
    /// Postfix has given these up as unreadable.
    pub corrupt: HashSet<String>,
}

impl Files {
    /// Reads the directories twice, because a file that moves between two of them can be missed once.
    pub fn read(queue: &Path) -> io::Result<Self> {
        let mut files = Self { queued: HashSet::new(), corrupt: HashSet::new() };
        for name in QUEUES.iter().chain(&QUEUES) {
            collect(&queue.join(name), &mut files.queued)?;
        }
        collect(&queue.join("corrupt"), &mut files.corrupt)?;
        Ok(files)
    }
}

fn collect(directory: &Path, names: &mut HashSet<String>) -> io::Result<()> {
    for file in fs::read_dir(directory)? {
        let file = file?;
        if file.file_type()?.is_dir() {
            collect(&file.path(), names)?;
        } else {
            names.extend(file.file_name().into_string());
        }
    }
    Ok(())
}

/// The envelope as the queue has it now. None if the listing does not show it exactly, because it writes `?` for a byte
/// that it cannot print.
pub fn narrowed(old: &ShadowEnvelope, queued: &Queued) -> Option<ShadowEnvelope> {
    let new = envelope(old, queued);
    let known: HashSet<&String> =
        old.recipients.iter().map(|it| &it.address).chain([&old.sender]).collect();
    let is_exact = new
        .recipients
        .iter()
        .map(|it| &it.address)
        .chain([&new.sender])
        .all(|it| known.contains(it) || !it.contains(['?', char::REPLACEMENT_CHARACTER]));
    (is_exact && !new.recipients.is_empty() && new.encoded_len() <= ENVELOPE_BYTES_MAX)
        .then_some(new)
}

/// A recipient keeps its parameters and its first deferral, so that a retry changes nothing.
fn envelope(old: &ShadowEnvelope, queued: &Queued) -> ShadowEnvelope {
    let known: HashMap<&str, &ShadowRecipient> =
        old.recipients.iter().map(|it| (&*it.address, it)).collect();
    let deferral_bytes =
        DEFERRAL_BYTES_MAX.min(ENVELOPE_BYTES_MAX / 2 / queued.recipients.len().max(1));
    let mut recipients = Vec::new();
    for listed in &queued.recipients {
        let mut recipient = known.get(&*listed.address).map(|it| (*it).clone()).unwrap_or_default();
        recipient.address.clone_from(&listed.address);
        if recipient.deferral.is_empty() {
            let reason = &listed.delay_reason;
            recipient.deferral = reason[..reason.floor_char_boundary(deferral_bytes)].into();
        }
        recipients.push(recipient);
    }
    recipients.sort_by(|one, other| one.address.cmp(&other.address));
    recipients.dedup_by(|one, other| one.address == other.address);
    ShadowEnvelope {
        delivery_id: old.delivery_id.clone(),
        // The listing has a name in the place of an empty sender.
        sender: if queued.sender.contains('@') { queued.sender.clone() } else { String::new() },
        parameters: old.parameters.clone(),
        recipients,
        expanded: true,
        held: queued.is_held(),
    }
}

/// The envelope and the content of a message that has passed no milter, such as a bounce. None if it has left the queue.
pub async fn read(queued: &Queued) -> Result<Option<(ShadowEnvelope, Bytes)>> {
    let id = queued.queue_id.as_str();
    let both = async {
        Result::<_>::Ok((
            run(&["postcat", "-qe", id]).await?,
            run_for_bytes(&["postcat", "-qhb", id]).await?,
        ))
    };
    let (records, content) = match both.await {
        Err(failure) if failure.why.iter().any(|it| it.contains("No such file")) => {
            return Ok(None);
        }
        both => both?,
    };
    let announced =
        records.lines().find_map(|line| line.strip_prefix("named_attribute: log_ident="));
    let template = ShadowEnvelope {
        delivery_id: announced.filter(|it| is_queue_entry(it)).unwrap_or(id).into(),
        parameters: Vec::from_iter((!content.is_ascii()).then(|| "BODY=8BITMIME".into())),
        ..ShadowEnvelope::default()
    };
    Ok(Some((envelope(&template, queued), mail_mime::to_crlf(&content).to_vec().into())))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::upkeep::queue::Queue;

    fn listed(sender: &str, recipients: &[(&str, &str)]) -> Queued {
        let recipients = recipients.iter().map(
            |(address, reason)| serde_json::json!({"address": address, "delay_reason": reason}),
        );
        let line = serde_json::json!({
            "queue_name": "hold", "queue_id": "Q", "arrival_time": 1, "sender": sender, "recipients": Vec::from_iter(recipients),
        });
        Queue::parse(&line.to_string()).0.remove(0)
    }

    #[test]
    fn an_envelope_follows_the_listing_unless_that_is_inexact() {
        let ann = ShadowRecipient {
            address: "ann@x".into(),
            parameters: vec!["NOTIFY=NEVER".into()],
            ..Default::default()
        };
        let old =
            ShadowEnvelope { sender: "zoe@y".into(), recipients: vec![ann], ..Default::default() };
        let new = narrowed(&old, &listed("srs@x", &[("bob@z", ""), ("ann@x", "busy")])).unwrap();
        assert!(new.expanded && new.held && new.sender == "srs@x");
        let summary =
            new.recipients.iter().map(|it| (&*it.address, it.parameters.len(), &*it.deferral));
        assert_eq!(Vec::from_iter(summary), [("ann@x", 1, "busy"), ("bob@z", 0, "")]);
        assert_eq!(
            narrowed(&new, &listed("srs@x", &[("ann@x", ""), ("bob@z", "")])).as_ref(),
            Some(&new)
        );

        assert_eq!(narrowed(&old, &listed("MAILER-DAEMON", &[("ann@x", "")])).unwrap().sender, "");
        assert_eq!(narrowed(&old, &listed("zoe@y", &[("j?rg@x", "")])), None);
        assert_eq!(narrowed(&old, &listed("zoe@y", &[])), None);
    }
}
