//! LMTP (RFC 2033). After a message each accepted recipient gets one answer, in order, whatever has happened.

mod command;
mod dots;
mod transaction;

use std::io;
use std::time::Duration;

use bytes::Buf as _;
use dag_api::limits::MESSAGE_BYTES_MAX;

use crate::connection::Connection;
use crate::gateway::Gateway;
use command::Command;
use dots::Unstuffer;
use transaction::{TOO_LARGE, Transaction};

const LINE_BYTES_MAX: usize = 4_096;
const OK: &str = "250 2.0.0 OK";

struct Session<'a> {
    gateway: &'a Gateway,
    connection: &'a mut Connection,
    /// What the client called itself.
    client: Option<String>,
    /// Of the next transaction.
    queue_id: Option<String>,
    transaction: Option<Transaction<'a>>,
}

pub async fn serve(gateway: &Gateway, connection: &mut Connection) -> io::Result<()> {
    if !gateway.settings.lmtp.senders.contains(connection.peer) {
        tracing::warn!(
            peer = %connection.peer,
            "rejected a client that is not listed in lmtp.senders"
        );
        connection.line(format!("421 4.7.1 {} is not listed in lmtp.senders", connection.peer));
        return Ok(());
    }
    connection.line(format!("220 {} Holdfast LMTP", gateway.settings.hostname));
    connection.read_timeout = Duration::from_secs(300);
    let mut session =
        Session { gateway, connection, client: None, queue_id: None, transaction: None };
    let farewell = loop {
        let Some(line) = gateway
            .stopping
            .run_until_cancelled(session.connection.read_line(LINE_BYTES_MAX))
            .await
        else {
            break "421 4.3.2 the gateway is shutting down".to_owned();
        };
        match line.map(|line| command::parse(&line)) {
            Ok(Ok(Command::Quit)) => break "221 2.0.0 Bye".to_owned(),
            Ok(Ok(command)) => session.run(command).await?,
            Ok(Err(reply)) if reply.starts_with("421") => break reply.to_owned(),
            Ok(Err(reply)) => session.connection.line(reply),
            Err(error) => break format!("421 4.4.2 {error}"),
        }
    };
    connection.line(farewell);
    Ok(())
}

impl Session<'_> {
    async fn run(&mut self, command: Command) -> io::Result<()> {
        let reply = match (command, &mut self.transaction) {
            (Command::Lhlo(name), _) => {
                (self.client, self.queue_id, self.transaction) = (Some(name), None, None);
                &self.extensions()
            }
            (Command::Rset, _) => {
                (self.queue_id, self.transaction) = (None, None);
                OK
            }
            (Command::Noop | Command::Quit, _) => OK,
            (Command::StartTls, None) => return self.start_tls().await,
            (Command::Xforward { queue_id }, None) => {
                self.queue_id = queue_id.or(self.queue_id.take());
                OK
            }
            (Command::Mail { size, .. }, None) if size > MESSAGE_BYTES_MAX => TOO_LARGE,
            (Command::Mail { sender, .. }, None) => match &self.client {
                Some(name) => {
                    let origin = format!("{name} ([{}])", self.connection.peer);
                    self.transaction =
                        Some(Transaction::new(self.gateway, origin, sender, self.queue_id.take()));
                    "250 2.1.0 OK"
                }
                None => "503 5.5.1 send LHLO first",
            },
            (Command::Rcpt(address), Some(open)) if !open.has_begun() => {
                let reply = open.add_recipient(address).await;
                self.gateway.metrics.count_deferral(&reply);
                self.connection.line(reply);
                return Ok(());
            }
            (Command::Data, Some(open)) if open.has_recipients() && !open.has_begun() => {
                return self.data().await;
            }
            (Command::Bdat { size, is_last }, _) => return self.chunk(size, is_last).await,
            (Command::Data, Some(open)) if !open.has_begun() => {
                "503 5.5.1 no recipient was accepted"
            }
            (_, Some(_)) => "503 5.5.1 a transaction is already in progress",
            (_, None) => "503 5.5.1 send MAIL first",
        };
        self.connection.line(reply);
        Ok(())
    }

    fn extensions(&self) -> String {
        let tls = if self.gateway.certificate.is_some() && !self.connection.has_tls {
            "250-STARTTLS\r\n"
        } else {
            ""
        };
        format!(
            "250-{}\r\n{tls}250-PIPELINING\r\n250-ENHANCEDSTATUSCODES\r\n250-8BITMIME\r\n250-SMTPUTF8\r\n\
             250-CHUNKING\r\n250-XFORWARD IDENT\r\n250 SIZE {MESSAGE_BYTES_MAX}",
            self.gateway.settings.hostname
        )
    }

    async fn start_tls(&mut self) -> io::Result<()> {
        let Some(certificate) =
            self.gateway.certificate.as_ref().filter(|_| !self.connection.has_tls)
        else {
            self.connection.line("503 5.5.1 STARTTLS is not offered");
            return Ok(());
        };
        self.connection.line("220 2.0.0 go ahead");
        (self.client, self.queue_id) = (None, None);
        self.connection.start_tls(certificate).await
    }

    async fn data(&mut self) -> io::Result<()> {
        self.connection.line("354 go ahead");
        let (mut unstuffer, mut content) = (Unstuffer::default(), Vec::new());
        while let Some(transaction) = &mut self.transaction {
            let (taken, is_over) = unstuffer.take(&self.connection.input, &mut content);
            self.connection.input.advance(taken);
            transaction.write(&content).await;
            content.clear();
            if is_over { self.finish().await } else { self.connection.fill(32 << 10).await? }
        }
        Ok(())
    }

    /// RFC 3030: its bytes are read even where it is refused.
    async fn chunk(&mut self, mut size: u64, is_last: bool) -> io::Result<()> {
        let mut transaction = self.transaction.as_mut().filter(|open| open.has_recipients());
        while let Some(bytes) = self.connection.read_some(&mut size).await? {
            if let Some(transaction) = &mut transaction {
                transaction.write(&bytes).await;
            }
        }
        match transaction {
            None => {
                self.transaction = None;
                self.connection.line("503 5.5.1 no recipient was accepted");
            }
            Some(_) if is_last => self.finish().await,
            Some(_) => self.connection.line(OK),
        }
        Ok(())
    }

    async fn finish(&mut self) {
        let Some(transaction) = self.transaction.take() else { return };
        for reply in transaction.deliver().await {
            self.gateway.metrics.count_deferral(&reply);
            self.gateway.metrics.recipients.count(match &reply[..1] {
                "2" => "stored",
                "4" => "deferred",
                _ => "refused",
            });
            self.connection.line(reply);
        }
    }
}
