//! Hands one message to a mail server that relays for this machine (RFC 5321).

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use dag_client::v1::{Outgoing, OutgoingKind};
use mail_mime::compose::with_ascii_domain;
use mail_mime::fields;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::Verdict;
use crate::connection::{Connection, OUTPUT_BYTES, printable};
use crate::stuffing::Stuffer;

const GREETING_TIME: Duration = Duration::from_secs(20);
/// It includes the server's filters.
const MESSAGE_TIME: Duration = Duration::from_secs(300);
const LINE_BYTES: usize = 4 << 10;

/// Succeeds if the server would start a transaction.
pub async fn reach(server: SocketAddr, hostname: &str) -> anyhow::Result<()> {
    quit(open(server, hostname).await?.0).await;
    Ok(())
}

/// An error is temporary.
pub async fn send(
    (server, hostname): (SocketAddr, &str),
    outgoing: &Outgoing,
    content: &[u8],
) -> anyhow::Result<Verdict> {
    let Outgoing { envelope_from: from, envelope_to: to, origin, .. } = outgoing;
    if [from, to, origin].iter().any(|it| it.contains(char::is_control)) {
        return Ok(Verdict::Refused("an address contains a control character".into()));
    }
    let [from, to, origin] = [from, to, origin].map(|it| with_ascii_domain(it));
    let (mut connection, extensions) = open(server, hostname).await?;
    let eight_bits = if extensions.contains("8BITMIME") { " BODY=8BITMIME" } else { "" };
    // A redirected header stays as it came, because many servers would reject the message with SMTPUTF8.
    let is_ascii = from.is_ascii()
        && to.is_ascii()
        && (outgoing.kind() == OutgoingKind::Redirect
            || fields::all(content).all(|it| it.0.is_ascii()));
    let unicode = if is_ascii { "" } else { " SMTPUTF8" };
    let transaction = async {
        for command in [
            format!("MAIL FROM:<{from}>{eight_bits}{unicode}"),
            format!("RCPT TO:<{to}>"),
            "DATA".into(),
        ] {
            connection.line(command);
            if let refused @ Verdict::Refused(_) = verdict(&mut connection).await? {
                return Ok(refused);
            }
        }
        if outgoing.kind() == OutgoingKind::Redirect {
            let origin = if origin.is_empty() { &from } else { &origin };
            connection.line(format_args!("{}: {origin}", mail_sieve::REDIRECTED_FROM));
            // Every bounce quotes the header.
            connection.line(format_args!(
                "X-Holdfast-If-Returned: If this redirected message is returned as undeliverable,\r\n \
                 the mail provider of {origin} can restore the original for a limited\r\n \
                 time. `dagctl mail recoverable` lists it, unless a folder still has it."
            ));
        }
        // The final delivery adds its own (RFC 5321 4.4).
        let skipped: usize =
            fields::all(content).take_while(|it| it.is("Return-Path")).map(|it| it.0.len()).sum();
        let (mut stuffer, mut content) =
            (Stuffer::new(), mail_mime::to_crlf(&content[skipped..]).to_vec());
        // Some servers would take a bare CR and a dot for the end, and the rest for commands.
        Vec::from_iter(memchr::memmem::find_iter(&content, b"\r."))
            .into_iter()
            .for_each(|at| content[at] = b' ');
        for piece in content.chunks(OUTPUT_BYTES) {
            stuffer.write(piece, &mut connection.output);
            connection.flush().await?;
        }
        stuffer.finish(&mut connection.output);
        verdict(&mut connection).await
    };
    let result = timeout(MESSAGE_TIME, transaction).await.context("the mail server is too slow")?;
    quit(connection).await;
    result
}

/// Also returns the response to EHLO.
async fn open(server: SocketAddr, hostname: &str) -> anyhow::Result<(Connection, String)> {
    let greet = async {
        let mut connection = Connection::new(TcpStream::connect(server).await?, server.ip());
        connection.read_timeout = MESSAGE_TIME;
        let greeting = response(&mut connection).await?;
        ensure!(greeting.starts_with('2'), "{greeting}");
        connection.line(format_args!("EHLO {hostname}"));
        let extensions = response(&mut connection).await?;
        ensure!(extensions.starts_with('2'), "{extensions}");
        Ok((connection, extensions))
    };
    let greeted = timeout(GREETING_TIME, greet).await.unwrap_or_else(|late| Err(late.into()));
    greeted.with_context(|| format!("the mail server at {server}"))
}

async fn quit(mut connection: Connection) {
    connection.line("QUIT");
    connection.close().await;
}

async fn verdict(connection: &mut Connection) -> anyhow::Result<Verdict> {
    let response = response(connection).await?;
    match response.as_bytes().first() {
        Some(b'2' | b'3') => Ok(Verdict::Accepted),
        Some(b'5') => Ok(Verdict::Refused(response)),
        _ => bail!("the mail server says: {response}"),
    }
}

/// Its lines, joined.
async fn response(connection: &mut Connection) -> anyhow::Result<String> {
    let mut lines = Vec::new();
    while lines.len() < 100 {
        let line = connection.read_line(LINE_BYTES).await?;
        lines.push(printable(String::from_utf8_lossy(&line)));
        if line.get(3) != Some(&b'-') {
            return Ok(lines.join(" "));
        }
    }
    bail!("the mail server's response does not end")
}
