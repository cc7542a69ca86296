//! A message while it arrives, behind the trace fields of its final delivery (RFC 5321 4.4).

use std::fmt::Write as _;

use bytes::Bytes;
use dag_api::limits::MESSAGE_BYTES_MAX;
use dag_client::Spool;

use super::error::{Error, Refusal, Result};
use super::recipient::Recipient;

/// What the delivering server said about a message.
pub struct Envelope {
    /// The name that the server gave itself.
    pub client: String,
    pub peer: std::net::IpAddr,
    /// Empty for a bounce.
    pub sender: String,
    /// The server's queue id, if it announced one.
    pub queue_id: Option<String>,
    pub recipients: Vec<Recipient>,
}

pub struct Message {
    /// The error applies to every recipient.
    spool: Result<Spool>,
    bytes: u64,
    /// The leading bytes that may differ between retries. The store identifies a retry by the others.
    pub(super) varying_bytes: usize,
    /// All that the gateway has added.
    pub(super) added_bytes: usize,
}

impl Message {
    pub async fn begin(envelope: &Envelope, hostname: &str) -> Self {
        let varying = trace_fields(envelope, hostname);
        let fixed = sender_comment(&envelope.sender);
        let mut message = Self {
            spool: Ok(Spool::default()),
            bytes: 0,
            varying_bytes: varying.len(),
            added_bytes: varying.len() + fixed.len(),
        };
        message.write((varying + &fixed).as_bytes()).await;
        message
    }

    pub async fn write(&mut self, bytes: &[u8]) {
        self.bytes += bytes.len() as u64;
        if self.bytes > MESSAGE_BYTES_MAX {
            self.spool = Err(Error::Refused(Refusal::TooLarge));
        } else if let Ok(spool) = &mut self.spool
            && let Err(error) = spool.write(bytes).await
        {
            self.spool = Err(spool_full(error));
        }
    }

    pub(super) async fn finish(self) -> Result<Bytes> {
        self.spool?.finish().await.map_err(spool_full)
    }
}

/// Several recipients share one body, and none is to learn of the others: only a single one is named.
fn trace_fields(envelope: &Envelope, hostname: &str) -> String {
    let Envelope { client, peer, sender, .. } = envelope;
    let to = match &envelope.recipients[..] {
        [only] => format!("Delivered-To: {}\r\n", only.as_given),
        _ => String::new(),
    };
    let now = jiff::Timestamp::now().strftime("%a, %d %b %Y %H:%M:%S +0000");
    format!(
        "Return-Path: <{sender}>\r\n{to}Received: from {client} ([{peer}])\r\n\tby {hostname} with LMTP; {now}"
    )
}

/// The end of `Received`, on the line of its date. It follows the varying bytes, so a retry is recognised only with the same sender.
fn sender_comment(sender: &str) -> String {
    let mut comment = String::from(" (envelope-from <");
    for character in sender.chars() {
        // These would end the comment, or mislead readers that look for the date behind the last semicolon.
        if "()\\;%".contains(character) {
            write!(comment, "%{:02X}", character as u8).expect("a string takes all");
        } else {
            comment.push(character);
        }
    }
    comment + ">)\r\n"
}

fn spool_full(error: std::io::Error) -> Error {
    tracing::error!(%error, "cannot spool a large message in TMPDIR");
    Error::SpoolFull
}

#[cfg(test)]
mod tests {
    #[test]
    fn no_sender_leaves_its_comment() {
        let comment = super::sender_comment(r#""a);\%"@b"#);
        assert_eq!(comment, " (envelope-from <\"a%29%3B%5C%25\"@b>)\r\n");
    }
}
