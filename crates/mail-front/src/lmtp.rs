//! LMTP (RFC 2033). After a message each accepted recipient gets one answer, in order, whatever has happened.

mod command;
mod dots;
mod reply;
mod transaction;

use std::io;
use std::time::Duration;

use bytes::Buf as _;
use dag_api::limits::MESSAGE_BYTES_MAX;

use crate::connection::Connection;
use crate::delivery::Envelope;
use crate::gateway::Gateway;
use crate::log_limit::LogLimit;
use crate::settings::Service;
use command::Command;
use dots::Unstuffer;
use reply::Reply;
use transaction::Transaction;

const LINE_BYTES_MAX: usize = 4_096;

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
    if !connection.is_admitted && !gateway.settings.lmtp.senders.contains(connection.peer) {
        static WARNINGS: LogLimit = LogLimit::new();
        // A load balancer has its own address only in its health checks.
        let balancers = &gateway.settings.proxy_protocol;
        if !(balancers.listeners.contains(&Service::Lmtp)
            && balancers.from.contains(connection.peer))
            && WARNINGS.allows()
        {
            tracing::warn!(
                peer = %connection.peer,
                "rejected a client that is not listed in lmtp.senders; further ones are not logged for a minute"
            );
        }
        let why = format!("{} is not listed in lmtp.senders", connection.peer);
        connection.line(Reply::new(421, (7, 1), why));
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
            break Reply::fixed(421, (3, 2), "the gateway is shutting down");
        };
        match line.map(|line| command::parse(&line)) {
            Ok(Ok(Command::Quit)) => break Reply::fixed(221, (0, 0), "Bye"),
            Ok(Ok(command)) => session.run(command).await?,
            Ok(Err(reply)) if reply.ends_session() => break reply,
            Ok(Err(reply)) => session.connection.line(reply),
            Err(error) => break Reply::new(421, (4, 2), error),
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
                self.connection.line(self.extensions());
                return Ok(());
            }
            (Command::Rset, _) => {
                (self.queue_id, self.transaction) = (None, None);
                Reply::OK
            }
            (Command::Noop | Command::Quit, _) => Reply::OK,
            (Command::StartTls, None) => return self.start_tls().await,
            (Command::Xforward { queue_id }, None) => {
                self.queue_id = queue_id.or(self.queue_id.take());
                Reply::OK
            }
            (Command::Mail { size, .. }, None) if size > MESSAGE_BYTES_MAX => Reply::TOO_LARGE,
            (Command::Mail { sender, .. }, None) => match &self.client {
                Some(name) => {
                    let envelope = Envelope {
                        client: name.clone(),
                        peer: self.connection.peer,
                        sender,
                        queue_id: self.queue_id.take(),
                        recipients: Vec::new(),
                    };
                    self.transaction = Some(Transaction::new(self.gateway, envelope));
                    Reply::fixed(250, (1, 0), "OK")
                }
                None => Reply::out_of_sequence("send LHLO first"),
            },
            (Command::Rcpt(address), Some(open)) if !open.has_begun() => {
                open.add_recipient(&address).await
            }
            (Command::Data, Some(open)) if open.has_recipients() && !open.has_begun() => {
                return self.data().await;
            }
            (Command::Bdat { size, is_last }, _) => return self.chunk(size, is_last).await,
            (Command::Data, Some(open)) if !open.has_begun() => {
                Reply::out_of_sequence("no recipient was accepted")
            }
            (_, Some(_)) => Reply::out_of_sequence("a transaction is already in progress"),
            (_, None) => Reply::out_of_sequence("send MAIL first"),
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
            self.connection.line(Reply::out_of_sequence("STARTTLS is not offered"));
            return Ok(());
        };
        self.connection.line(Reply::fixed(220, (0, 0), "go ahead"));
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
                self.connection.line(Reply::out_of_sequence("no recipient was accepted"));
            }
            Some(_) if is_last => self.finish().await,
            Some(_) => self.connection.line(Reply::OK),
        }
        Ok(())
    }

    async fn finish(&mut self) {
        let Some(transaction) = self.transaction.take() else { return };
        for reply in transaction.deliver().await {
            self.connection.line(reply);
        }
    }
}
