//! Hands a shadow to this machine's Postfix, through a private SMTP service.

use std::io::{self, ErrorKind};
use std::path::Path;
use std::time::Duration;

use daemon::queue_files::id_text;
use dag_api::limits::is_queue_entry;
use dag_client::v1::ShadowEnvelope;
use tokio::io::{AsyncBufRead, AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::UnixStream;

use super::setup::{CLIENT_NAME, EXPANDED, HOLDING_CLIENT_NAME, RECEIVED, UNCHECKED};

const TIME_LIMIT: Duration = Duration::from_secs(120);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    /// If Postfix rejects anything, it queues nothing.
    Exact,
    /// The message is put on hold, and each command that Postfix rejects is replaced with its next alternative.
    Rescue,
}

/// Returns the ID of the new queue entry. The sender has had its 250, so a message that this server rejects is put on
/// hold instead.
pub async fn submit(
    queue: &Path,
    shadow_id: &[u8],
    envelope: &ShadowEnvelope,
    content: &[u8],
) -> io::Result<String> {
    match attempt(queue, shadow_id, envelope, content, Mode::Exact).await {
        Err(error) if is_rejection(&error) => {
            let entry = attempt(queue, shadow_id, envelope, content, Mode::Rescue).await?;
            tracing::warn!(id = envelope.delivery_id, %error, "put a rejected message on hold");
            Ok(entry)
        }
        result => result,
    }
}

fn is_rejection(error: &io::Error) -> bool {
    error.kind() == ErrorKind::PermissionDenied
}

pub fn is_postfix_stopped(error: &io::Error) -> bool {
    error.kind() == ErrorKind::ConnectionRefused
}

async fn attempt(
    queue: &Path,
    shadow_id: &[u8],
    envelope: &ShadowEnvelope,
    content: &[u8],
    mode: Mode,
) -> io::Result<String> {
    let service = match mode {
        _ if envelope.expanded => EXPANDED,
        Mode::Exact => RECEIVED,
        Mode::Rescue => UNCHECKED,
    };
    let service = queue.join("private").join(service);
    let name =
        if envelope.held || mode == Mode::Rescue { HOLDING_CLIENT_NAME } else { CLIENT_NAME };
    let commands = commands(envelope);
    let exchange = async {
        let (reader, mut writer) = UnixStream::connect(service).await?.into_split();
        let mut reader = BufReader::new(reader);
        replies(&mut reader, 1).await?;
        writer.write_all(format!("EHLO {}.{name}\r\n", id_text(shadow_id)).as_bytes()).await?;
        replies(&mut reader, 1).await?;
        if mode == Mode::Exact {
            let text: String = commands.iter().map(|alternatives| &*alternatives[0]).collect();
            tokio::try_join!(
                writer.write_all(text.as_bytes()),
                replies(&mut reader, commands.len())
            )?;
        } else {
            for alternatives in &commands {
                for (position, line) in alternatives.iter().enumerate() {
                    writer.write_all(line.as_bytes()).await?;
                    match replies(&mut reader, 1).await {
                        Ok(_) => break,
                        Err(error) if is_rejection(&error) && position + 1 < alternatives.len() => {
                        }
                        Err(error) => return Err(error),
                    }
                }
            }
        }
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

/// Each command, followed by its alternatives. The `sendmail` command accepts addresses that SMTP rejects, and that no
/// mail or bounce could reach.
fn commands(envelope: &ShadowEnvelope) -> Vec<Vec<String>> {
    let command = |verb, address: &str, parameters: &[String]| {
        parameters.iter().fold(format!("{verb}:<{address}>"), |line, it| line + " " + it) + "\r\n"
    };
    let mut parameters = envelope.parameters.clone();
    let is_ascii =
        envelope.sender.is_ascii() && envelope.recipients.iter().all(|it| it.address.is_ascii());
    if !is_ascii && !parameters.iter().any(|it| it.eq_ignore_ascii_case("SMTPUTF8")) {
        parameters.push("SMTPUTF8".into());
    }
    let mut mail = vec![command("MAIL FROM", &envelope.sender, &parameters)];
    parameters.retain(|it| ["SMTPUTF8", "BODY=8BITMIME"].contains(&&*it.to_ascii_uppercase()));
    mail.extend([&*envelope.sender, ""].map(|it| command("MAIL FROM", it, &parameters)));
    let recipients = envelope.recipients.iter().map(|it| {
        let exact = command("RCPT TO", &it.address, &it.parameters);
        vec![exact, command("RCPT TO", &it.address, &[]), command("RCPT TO", "postmaster", &[])]
    });
    let identity = vec![format!("XFORWARD IDENT={}\r\n", envelope.delivery_id)];
    [identity, mail].into_iter().chain(recipients).collect()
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
