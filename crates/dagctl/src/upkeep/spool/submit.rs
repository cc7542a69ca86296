//! Hands a shadow to this machine's Postfix, through a private SMTP service.

use std::io::{self, ErrorKind};
use std::path::Path;
use std::time::Duration;

use dag_api::limits::is_queue_entry;
use dag_client::v1::ShadowEnvelope;
use tokio::io::{AsyncBufRead, AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::UnixStream;

use super::setup::{CLIENT_NAME, EXPANDED, HOLDING_CLIENT_NAME, RECEIVED, UNCHECKED};

const TIME_LIMIT: Duration = Duration::from_secs(120);

/// Returns the ID of the new queue entry. The sender has had its 250, so a message that this server's checks reject
/// skips them and is put on hold.
pub async fn submit(queue: &Path, envelope: &ShadowEnvelope, content: &[u8]) -> io::Result<String> {
    let service = if envelope.expanded { EXPANDED } else { RECEIVED };
    match attempt(&queue.join("private").join(service), envelope, content).await {
        Err(error) if error.kind() == ErrorKind::PermissionDenied && !envelope.expanded => {
            tracing::warn!(id = envelope.delivery_id, %error, "putting a rejected message on hold");
            let held = ShadowEnvelope { held: true, ..envelope.clone() };
            attempt(&queue.join("private").join(UNCHECKED), &held, content).await
        }
        result => result,
    }
}

pub fn is_postfix_stopped(error: &io::Error) -> bool {
    error.kind() == ErrorKind::ConnectionRefused
}

/// If Postfix rejects any recipient, it queues nothing.
async fn attempt(service: &Path, envelope: &ShadowEnvelope, content: &[u8]) -> io::Result<String> {
    let name = if envelope.held { HOLDING_CLIENT_NAME } else { CLIENT_NAME };
    let commands = commands(envelope);
    let exchange = async {
        let (reader, mut writer) = UnixStream::connect(service).await?.into_split();
        let mut reader = BufReader::new(reader);
        replies(&mut reader, 1).await?;
        writer.write_all(format!("EHLO {name}\r\n").as_bytes()).await?;
        replies(&mut reader, 1).await?;
        let text = commands.join("\r\n") + "\r\n";
        tokio::try_join!(writer.write_all(text.as_bytes()), replies(&mut reader, commands.len()))?;
        writer.write_all(format!("BDAT {} LAST\r\n", content.len()).as_bytes()).await?;
        writer.write_all(content).await?;
        let reply = replies(&mut reader, 1).await?;
        // The message is queued, whatever becomes of this.
        drop(writer.write_all(b"QUIT\r\n").await);
        let entry =
            reply.rsplit_once("queued as ").map(|it| it.1.trim()).filter(|it| is_queue_entry(it));
        entry
            .map(str::to_owned)
            .ok_or_else(|| io::Error::other(format!("Postfix names no queue ID in: {reply}")))
    };
    tokio::time::timeout(TIME_LIMIT, exchange).await?
}

fn commands(envelope: &ShadowEnvelope) -> Vec<String> {
    let command = |verb, address: &str, parameters: &[String]| {
        parameters.iter().fold(format!("{verb}:<{address}>"), |line, it| line + " " + it)
    };
    let mut mail = command("MAIL FROM", &envelope.sender, &envelope.parameters);
    let is_ascii =
        envelope.sender.is_ascii() && envelope.recipients.iter().all(|it| it.address.is_ascii());
    if !is_ascii && !envelope.parameters.iter().any(|it| it.eq_ignore_ascii_case("SMTPUTF8")) {
        mail += " SMTPUTF8";
    }
    let recipients =
        envelope.recipients.iter().map(|it| command("RCPT TO", &it.address, &it.parameters));
    [format!("XFORWARD IDENT={}", envelope.delivery_id), mail]
        .into_iter()
        .chain(recipients)
        .collect()
}

/// Reads this many replies, all of which must be positive. Returns the last line.
async fn replies(reader: &mut (impl AsyncBufRead + Unpin), mut count: usize) -> io::Result<String> {
    let mut line = Vec::new();
    while count > 0 {
        line.clear();
        if reader.read_until(b'\n', &mut line).await? == 0 {
            return Err(io::Error::other("Postfix closed the connection"));
        }
        if !line.starts_with(b"2") {
            let kind = if line[0] == b'5' { ErrorKind::PermissionDenied } else { ErrorKind::Other };
            let text = format!("Postfix responded: {}", String::from_utf8_lossy(&line).trim());
            return Err(io::Error::new(kind, text));
        }
        count -= usize::from(line.get(3) != Some(&b'-'));
    }
    Ok(String::from_utf8_lossy(&line).into_owned())
}
