//! Postfix's last milter, in version 6 of Sendmail's protocol. It accepts a message once the spool has its shadow,
//! unless a user names an author whom they may not, or spam would be forwarded. It signs the users' messages.
//!
//! Postfix waits for a response only to the negotiation and to the end of a message. Whatever goes wrong with the
//! connection, it responds to the sender with 451.

use std::io;

use bytes::Bytes;
use daemon::queue_files::{self, SHADOW_FIELD};
use dag_api::limits::{ENVELOPE_BYTES_MAX, MESSAGE_BYTES_MAX, is_queue_entry};
use dag_client::Spool;
use dag_client::v1::{Shadow, ShadowEnvelope, ShadowRecipient};

use super::store::{NotStored, Queued, Store, Unavailable};
use super::wire::{Frame, REQUEST_BYTES_MAX, Wire, invalid};
use super::{authors, forwards};
use crate::connection::Stream;

const VERSION: u32 = 6;
/// It adds a header field, and chooses its macros.
const ACTIONS: u32 = 1 << 0 | 1 << 8;
/// CONNECT, HELO, the end of the header, and unknown commands.
const OMITTED_EVENTS: u32 = 1 << 0 | 1 << 1 | 1 << 6 | 1 << 8;
/// Header fields, MAIL, RCPT, DATA, and parts of the body.
const UNANSWERED_EVENTS: u32 = 1 << 7 | 1 << 14 | 1 << 15 | 1 << 16 | 1 << 19;
/// The value of a header field keeps the space before it.
const LEADING_SPACE: u32 = 1 << 20;
const OPTIONS: u32 = OMITTED_EVENTS | UNANSWERED_EVENTS | LEADING_SPACE;
/// The macros that come with DATA: the queue ID, the host name, and the user who has logged in.
const DATA_STAGE: u32 = 4;
const DATA_MACROS: &[u8] = b"i j {auth_authen}\0";

/// The parameters of MAIL and RCPT that still apply when a message is queued again.
const KEPT_PARAMETERS: [&str; 7] = ["BODY", "SMTPUTF8", "XVERP", "RET", "ENVID", "NOTIFY", "ORCPT"];
const TOO_LARGE: &[u8] = b"552 5.3.4 The message is too large for the mail store\0";
const SPAM: &str = "554 5.7.1 The message looks like spam, and cannot be forwarded";
const UNAVAILABLE: &[u8] = b"451 4.3.0 The message cannot be stored safely now; try again later\0";

/// One message, from MAIL to its end.
#[derive(Default)]
struct Message {
    envelope: ShadowEnvelope,
    envelope_bytes: usize,
    /// Present from DATA on.
    shadow_id: Option<Bytes>,
    host: String,
    /// Empty unless the sender has logged in.
    user: String,
    /// Where the header's last field starts, which is the shadow's. Present from the body on.
    last_field_at: Option<usize>,
    content: Spool,
    bytes: u64,
    failure: Option<NotStored>,
}

pub async fn serve(wire: &mut Wire<impl Stream>, store: &impl Store) -> io::Result<()> {
    let mut current: Option<Message> = None;
    while let Some(request) = wire.request(packet).await? {
        let data = &request[1..];
        match (request[0], &mut current) {
            (b'O', _) => wire.respond(negotiate(data)?).await?,
            (b'M', _) => current = Some(Message::new(data)),
            (b'R', Some(message)) if message.shadow_id.is_none() => message.add_recipient(data),
            (b'D', Some(message)) if message.shadow_id.is_none() => message.define(data),
            (b'D', _) => {}
            (b'T', Some(message)) if message.shadow_id.is_none() => message.begin().await?,
            (b'L', Some(message))
                if message.shadow_id.is_some() && message.last_field_at.is_none() =>
            {
                message.add_field(data).await;
            }
            (b'B', Some(message)) if message.shadow_id.is_some() => message.add_body(data).await,
            (b'E', Some(message)) if message.shadow_id.is_some() => {
                message.add_body(data).await;
                let response = current.take().unwrap_or_default().finish(store).await;
                wire.respond(response).await?;
            }
            (b'A' | b'K', _) => current = None,
            (b'Q', _) => break,
            _ => return Err(invalid("the milter command is unknown or out of sequence")),
        }
    }
    Ok(())
}

fn negotiate(data: &[u8]) -> io::Result<Vec<u8>> {
    let offered = data.as_chunks().0.iter().map(|it| u32::from_be_bytes(*it));
    match Vec::from_iter(offered)[..] {
        [version, actions, options]
            if version >= VERSION
                && actions & ACTIONS == ACTIONS
                && options & OPTIONS == OPTIONS =>
        {
            let numbers = [VERSION, ACTIONS, OPTIONS, DATA_STAGE].map(u32::to_be_bytes);
            Ok(response(b'O', &[numbers.as_flattened(), DATA_MACROS].concat()))
        }
        _ => Err(invalid("the milter needs protocol=6")),
    }
}

impl Message {
    fn new(data: &[u8]) -> Self {
        let (sender, parameters) = address_and_parameters(data);
        Self {
            envelope: ShadowEnvelope { sender, parameters, ..Default::default() },
            ..Self::default()
        }
    }

    fn add_recipient(&mut self, data: &[u8]) {
        self.envelope_bytes += data.len();
        if self.envelope_bytes > ENVELOPE_BYTES_MAX {
            self.failure = Some(NotStored::TooLarge);
            return;
        }
        let (address, parameters) = address_and_parameters(data);
        self.envelope.recipients.push(ShadowRecipient {
            address,
            parameters,
            ..Default::default()
        });
    }

    /// Takes macros: the command to which they belong, and then names and values.
    fn define(&mut self, data: &[u8]) {
        let mut texts = texts(data.strip_prefix(b"T").unwrap_or_default());
        while let Some((name, value)) = texts.next().zip(texts.next()) {
            match name.trim_matches(['{', '}']) {
                "i" => self.envelope.delivery_id = value,
                "j" => self.host = value,
                "auth_authen" => self.user = value,
                _ => {}
            }
        }
    }

    /// Postfix shows milters no `Received` field of its own, so the shadow gets one in its place.
    async fn begin(&mut self) -> io::Result<()> {
        let entry = &self.envelope.delivery_id;
        if !is_queue_entry(entry) || self.envelope.recipients.is_empty() {
            return Err(invalid("the message has no queue ID or no recipient"));
        }
        let now = jiff::Timestamp::now().strftime("%a, %d %b %Y %H:%M:%S +0000");
        let received = format!("Received: by {} (Postfix)\r\n\tid {entry}; {now}\r\n", self.host);
        self.shadow_id = Some(queue_files::new_id());
        self.write(received.as_bytes()).await;
        Ok(())
    }

    async fn add_field(&mut self, data: &[u8]) {
        let mut parts = data.split(|byte| *byte == 0);
        self.write(parts.next().unwrap_or_default()).await;
        self.write(b":").await;
        for line in parts.next().unwrap_or_default().split(|byte| *byte == b'\n') {
            self.write(line).await;
            self.write(b"\r\n").await;
        }
    }

    async fn add_body(&mut self, data: &[u8]) {
        if self.last_field_at.is_none() {
            self.last_field_at = Some(self.bytes as usize);
            self.write(format!("{SHADOW_FIELD}:{}\r\n\r\n", self.field_value()).as_bytes()).await;
        }
        self.write(data).await;
    }

    fn field_value(&self) -> String {
        let shadow_id = queue_files::id_text(self.shadow_id.as_deref().unwrap_or_default());
        format!(" {} {shadow_id}", self.envelope.delivery_id)
    }

    async fn write(&mut self, bytes: &[u8]) {
        self.bytes += bytes.len() as u64;
        if self.bytes > MESSAGE_BYTES_MAX {
            self.failure = Some(NotStored::TooLarge);
        }
        if self.failure.is_none() {
            self.failure = self.content.write(bytes).await.map_err(unwritable).err();
        }
    }

    async fn finish(self, store: &impl Store) -> Vec<u8> {
        let field = format!("{SHADOW_FIELD}\0{}\0", self.field_value());
        let mut responses = Vec::new();
        let stored = async {
            self.failure.map_or(Ok(()), Err)?;
            let mut content = self.content.finish().await.map_err(unwritable)?;
            let is_from_user = !self.user.is_empty();
            let rejection = rejection(&self.user, &self.envelope, &content, store).await;
            if let Some(reply) = rejection.map_err(|_| NotStored::Unavailable)? {
                return Ok(Some(reply));
            }
            // The shadow has the signature too, because a server that takes the queue over does not sign.
            let signature = signature(&self.user, &content, store).await;
            if let Some(signature) = signature.map_err(|_| NotStored::Unavailable)? {
                let (header, rest) = content.split_at(self.last_field_at.unwrap_or_default());
                content = [header, signature.as_bytes(), rest].concat().into();
                let field = signature.trim_end().replacen(':', "\0", 1).replace('\r', "") + "\0";
                responses = response(b'h', field.as_bytes());
            }
            let shadow = Shadow {
                shadow_id: self.shadow_id.unwrap_or_default(),
                entry: self.envelope.delivery_id.clone(),
                envelope: Some(self.envelope),
                ..Shadow::default()
            };
            store.shadow(Queued { shadow, content, is_from_user }).await.map(|()| None)
        };
        let (result, responses) = match stored.await {
            Ok(Some(reply)) => return response(b'y', format!("{reply}\0").as_bytes()),
            Ok(None) => (
                "accepted",
                [responses, response(b'h', field.as_bytes()), response(b'c', b"")].concat(),
            ),
            Err(NotStored::TooLarge) => ("rejected", response(b'y', TOO_LARGE)),
            Err(NotStored::Unavailable) => ("unavailable", response(b'y', UNAVAILABLE)),
        };
        store.count("shadow", result);
        responses
    }
}

async fn signature(
    user: &str,
    content: &Bytes,
    store: &impl Store,
) -> Result<Option<String>, Unavailable> {
    match authors::to_sign_for(user, content, store).await? {
        Some(author) => store.signature(&author, content.clone()).await,
        None => Ok(None),
    }
}

/// The reply to a message that must not be accepted.
async fn rejection(
    user: &str,
    envelope: &ShadowEnvelope,
    content: &[u8],
    store: &impl Store,
) -> Result<Option<String>, Unavailable> {
    if !user.is_empty()
        && let Some(why) = authors::objection(user, content, store).await?
    {
        store.count("author", "rejected");
        // Postfix reads a percent sign as an escape.
        let why = why.replace(|it: char| !(' '..='~').contains(&it), "?").replace('%', "%%");
        return Ok(Some(format!("553 5.7.1 {why}")));
    }
    if store.is_spam(content) && forwards::lead_outside(&envelope.recipients, store).await? {
        store.count("spam", "rejected");
        return Ok(Some(SPAM.into()));
    }
    Ok(None)
}

fn address_and_parameters(data: &[u8]) -> (String, Vec<String>) {
    let mut texts = texts(data);
    let path = texts.next().unwrap_or_default();
    let address = path.strip_prefix('<').and_then(|it| it.strip_suffix('>')).unwrap_or(&path);
    let is_kept = |parameter: &String| {
        let name = parameter.split('=').next().unwrap_or_default();
        KEPT_PARAMETERS.iter().any(|it| it.eq_ignore_ascii_case(name))
    };
    (address.to_owned(), texts.filter(is_kept).collect())
}

/// The strings of a packet, each of which ends with a zero. None can end a line.
fn texts(data: &[u8]) -> impl Iterator<Item = String> {
    data.split(|byte| *byte == 0)
        .map(|text| String::from_utf8_lossy(text).replace(['\r', '\n'], " "))
}

fn unwritable(error: io::Error) -> NotStored {
    tracing::error!(%error, "cannot spool a large message in TMPDIR");
    NotStored::Unavailable
}

fn response(code: u8, data: &[u8]) -> Vec<u8> {
    [&(data.len() as u32 + 1).to_be_bytes()[..], &[code], data].concat()
}

/// A length of four bytes, and so many bytes, of which the first is the command.
pub fn packet(input: &[u8]) -> io::Result<Option<Frame>> {
    let Some(length) = input.first_chunk().map(|it| u32::from_be_bytes(*it) as usize) else {
        return Ok(None);
    };
    if length == 0 || length > REQUEST_BYTES_MAX - 4 {
        return Err(invalid("expected a milter packet of at most 128 KiB"));
    }
    let end = 4 + length;
    Ok((end <= input.len()).then_some(Frame { content: 4..end, end }))
}
