//! One connection that is logged in, and the commands that list and read. Nothing is retried here.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::time::Duration;

use jiff::Timestamp;
use tokio::time::timeout;

use crate::files::Marks;
use crate::imap::connect::{CONNECT_MAX, Fingerprint, connect};
use crate::imap::connection::{Command, Connection};
use crate::imap::error::{Error, Refusal};
use crate::imap::folders::{Folder, Named, Namespaces};
use crate::imap::login::Login;
use crate::imap::response::{Response, Status, Value};
use crate::imap::server::Server;

/// What EXAMINE says about a folder.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct State {
    /// The number of messages.
    pub exists: u32,
    /// None if the server's UIDs do not last.
    pub uid_validity: Option<u32>,
    /// None if the server does not say.
    pub uid_next: Option<u32>,
    /// 0 if the server does not say.
    pub highest_modseq: u64,
}

impl State {
    /// Whether no message has arrived or left between the two. Flags may have changed.
    pub fn has_messages_of(&self, other: &Self) -> bool {
        *self == Self { highest_modseq: self.highest_modseq, ..*other }
    }
}

/// What a listing says about each message, besides its UID and flags.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Detail {
    /// Nothing. A server can answer this without opening a message.
    Flags,
    /// Its size.
    Size,
    /// Its size and its Message-ID.
    MessageId,
}

/// A mail as a list has it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Listed {
    /// Its UID.
    pub uid: u32,
    /// Flags and keywords.
    pub marks: Marks,
    /// Bytes, if the server told them.
    pub size: Option<u32>,
    /// The field of the header, if it was asked for.
    pub message_id: Option<String>,
}

/// A message as the server sent it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Message {
    /// Flags, keywords and the date of arrival.
    pub marks: Marks,
    /// The size that the server states.
    pub size: Option<u32>,
    /// None if it is larger than any mailbox accepts.
    pub content: Option<Vec<u8>>,
}

/// The answers to LIST, LSUB and NAMESPACE, as far as they have arrived.
#[derive(Default)]
pub(crate) struct Names {
    pub listed: Vec<Named>,
    /// None if the server has no subscriptions.
    pub subscribed: Option<Vec<Named>>,
    /// None until it is known which names are the user's own.
    pub namespaces: Option<Namespaces>,
}

pub(crate) struct Session {
    connection: Connection,
    /// The server has announced the command NAMESPACE.
    has_namespaces: bool,
    /// The server has announced folder rights, and quotas.
    pub has_rights: bool,
    pub has_quotas: bool,
    /// The name of the folder that is open, and its UIDVALIDITY.
    open: Option<(String, Option<u32>)>,
}

fn announces(text: &str, capability: &str) -> bool {
    let text = text.to_ascii_uppercase();
    text.starts_with("[CAPABILITY ") && text.split([' ', ']']).any(|word| word == capability)
}

fn examine(folder: &Folder) -> Command {
    Command::new("EXAMINE").string(&folder.wire_name).about(&folder.name)
}

fn garbled(start: &str) -> Error {
    Error::Unusable(format!("the IMAP server sent a response that cannot be read: {start}"))
}

impl Session {
    /// Logs in. `known`: the one certificate to be trusted.
    pub async fn open(
        server: &Server,
        known: Option<Fingerprint>,
        login: &Login,
        silence: Duration,
    ) -> Result<Self, Error> {
        let command = login.command().await?;
        let mut connection = Connection::new(connect(server, known, silence).await?, silence);
        let greeting = match timeout(CONNECT_MAX, connection.greeting()).await {
            Ok(Ok(Response::Status { status: Status::Ok, text, .. })) => text,
            Ok(Ok(Response::Status { status: Status::Bye, text, .. })) => {
                return Err(Error::Closed(Refusal::new(&text, false, "")));
            }
            Ok(Ok(_)) => return Err(Error::Unusable(format!("{server} offers no IMAP login"))),
            Ok(Err(Error::Silent(_))) | Err(_) => {
                let help = if server.tls { "" } else { "; if it uses TLS, specify imaps://" };
                return Err(Error::Silent(format!("{server} sent no greeting{help}")));
            }
            Ok(Err(error)) => return Err(error),
        };
        let welcome = connection.run(&command, drop).await.map_err(|error| match error {
            Error::Refused(why) => {
                Error::Login { server: server.to_string(), login: login.user.clone(), why }
            }
            other => other,
        })?;
        let [has_namespaces, has_rights, has_quotas] = ["NAMESPACE", "ACL", "QUOTA"]
            .map(|it| announces(&greeting, it) || announces(&welcome, it));
        Ok(Self { connection, has_namespaces, has_rights, has_quotas, open: None })
    }

    /// Asks for all folders. After an error, `names` has what was learnt, but may lack folders.
    pub async fn names(&mut self, names: &mut Names) -> Result<(), Error> {
        let commands = ["NAMESPACE", r#"LSUB "" "*""#, r#"LIST "" "*""#].map(Command::new);
        self.connection.send(&commands).await?;
        let (mut namespaces, mut unreadable) = (None, None);
        let mut answers = Vec::new();
        *names = Names { subscribed: Some(Vec::new()), ..Names::default() };
        for command in &commands {
            let answer = self.connection.complete(command, |response| match response {
                Response::Data(values) => match values.as_slice() {
                    [word, rest @ ..] if word.is("NAMESPACE") => namespaces = Namespaces::of(rest),
                    [word, rest @ ..] if word.is("LSUB") => {
                        names.subscribed.get_or_insert_default().extend(Named::of(rest));
                    }
                    [word, rest @ ..] if word.is("LIST") => match Named::of(rest) {
                        Some(named) => names.listed.push(named),
                        None => unreadable = Some("* LIST ...".to_owned()),
                    },
                    _ => {}
                },
                Response::Garbled(start) => unreadable = Some(start),
                _ => {}
            });
            match answer.await {
                answer @ (Ok(_) | Err(Error::Refused(_))) => answers.push(answer),
                Err(error) => return Err(error),
            }
            if answers[0].is_ok() {
                names.namespaces.clone_from(&namespaces);
            }
        }
        let [namespace, lsub, list]: [Result<String, Error>; 3] =
            answers.try_into().expect("one answer for each command");
        if names.namespaces.is_none() {
            match namespace {
                Err(error) if error.is_passing() => return Err(error),
                answer if self.offers_namespaces().await? => {
                    return Err(answer.err().unwrap_or_else(|| garbled("* NAMESPACE ...")));
                }
                _ => names.namespaces = Some(Namespaces::default()),
            }
        }
        match lsub {
            Err(error) if error.is_passing() => return Err(error),
            Err(_) => names.subscribed = None,
            Ok(_) => {}
        }
        list?;
        unreadable.map_or(Ok(()), |start| Err(garbled(&start)))
    }

    async fn offers_namespaces(&mut self) -> Result<bool, Error> {
        let mut offers = self.has_namespaces;
        let command = Command::new("CAPABILITY");
        let answer = self.connection.run(&command, |response| {
            if let Response::Data(words) = response {
                offers |= words.iter().any(|word| word.is("NAMESPACE"));
            }
        });
        match answer.await {
            Err(Error::Refused(why)) if why.is_unknown_command() => Ok(offers),
            answer => answer.map(|_| offers),
        }
    }

    /// The values of each response of a kind to a command about a folder.
    pub async fn ask(
        &mut self,
        (verb, kind): (&str, &str),
        folder: &Folder,
    ) -> Result<Vec<Vec<Value>>, Error> {
        let (command, mut all) = (Command::new(verb).string(&folder.wire_name), Vec::new());
        let mut unreadable = None;
        let answer = self.connection.run(&command, |response| match response {
            Response::Data(mut values) if values.len() > 1 && values[0].is(kind) => {
                all.push(values.split_off(2));
            }
            Response::Garbled(start) => unreadable = Some(start),
            _ => {}
        });
        answer.await?;
        unreadable.map_or(Ok(all), |start| Err(garbled(&start)))
    }

    /// Opens a folder for reading.
    pub async fn examine(&mut self, folder: &Folder) -> Result<State, Error> {
        self.connection.send(&[examine(folder)]).await?;
        self.examined(folder).await
    }

    /// Examines several folders in one round trip, and records the states that it gets.
    pub async fn examine_all(
        &mut self,
        folders: &[Folder],
        states: &mut [Option<State>],
    ) -> Result<(), Error> {
        let is_plain = |folder: &&Folder| examine(folder).is_one_line();
        let commands: Vec<Command> = folders.iter().filter(is_plain).map(examine).collect();
        self.connection.send(&commands).await?;
        for (folder, state) in folders.iter().zip(states).filter(|(folder, _)| is_plain(folder)) {
            match self.examined(folder).await {
                Ok(found) => *state = Some(found),
                Err(Error::Refused(_) | Error::Unusable(_)) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    async fn examined(&mut self, folder: &Folder) -> Result<State, Error> {
        self.open = None;
        let (mut exists, mut uid_validity, mut uid_next) = (None, None, None);
        let mut highest_modseq = 0;
        let command = examine(folder);
        let answer = self.connection.complete(&command, |response| match response {
            Response::Data(values) => match values.as_slice() {
                [count, word] if word.is("EXISTS") => exists = count.number(),
                _ => {}
            },
            Response::Status { status: Status::Ok, text, .. } => {
                uid_validity = number_in_code(&text, "UIDVALIDITY").or(uid_validity);
                uid_next = number_in_code(&text, "UIDNEXT").or(uid_next);
                highest_modseq = number_in_code(&text, "HIGHESTMODSEQ").unwrap_or(highest_modseq);
            }
            _ => {}
        });
        answer.await?;
        let unknown = || Error::Unusable("the IMAP server did not count its messages".to_owned());
        let exists = exists.ok_or_else(unknown)?;
        self.open = Some((folder.name.clone(), uid_validity));
        Ok(State { exists, uid_validity, uid_next, highest_modseq })
    }

    /// Makes sure that the folder is open, and that its UIDs still mean what they did.
    pub async fn enter(&mut self, folder: &Folder, state: State) -> Result<(), Error> {
        let wanted = Some((folder.name.clone(), state.uid_validity));
        if self.open != wanted && self.examine(folder).await?.uid_validity != state.uid_validity {
            return Err(Error::Unusable("the folder was replaced during the transfer".to_owned()));
        }
        Ok(())
    }

    /// Lists the messages of the open folder, from a UID on.
    pub async fn list(
        &mut self,
        from: u32,
        detail: Detail,
        mut found: impl FnMut(Listed),
    ) -> Result<(), Error> {
        let items = match detail {
            Detail::Flags => "",
            Detail::Size => " RFC822.SIZE",
            Detail::MessageId => " RFC822.SIZE BODY.PEEK[HEADER.FIELDS (MESSAGE-ID)]",
        };
        let command = Command::new(format!("UID FETCH {from}:* (UID FLAGS{items})"));
        let answer = self.connection.run(&command, |response| {
            let Some(Fetched { uid, marks, size, section }) = Fetched::of(response) else { return };
            // A server may report changed flags in between.
            if size.is_some() || detail == Detail::Flags {
                let message_id = section.as_ref().and_then(Value::bytes).and_then(message_id);
                found(Listed { uid, marks, size, message_id });
            }
        });
        answer.await.map(drop)
    }

    /// Reads messages of the open folder, by ascending UIDs. After an error, nothing in `messages`
    /// can be trusted: some servers pad a message that they cannot read.
    pub async fn read(
        &mut self,
        uids: &[u32],
        messages: &mut BTreeMap<u32, Message>,
    ) -> Result<(), Error> {
        let items = "(UID FLAGS INTERNALDATE RFC822.SIZE BODY.PEEK[])";
        let command = Command::new(format!("UID FETCH {} {items}", set(uids)));
        let answer = self.connection.run(&command, |response| {
            let Some(Fetched { uid, marks, size, section }) = Fetched::of(response) else { return };
            let content = match section {
                Some(Value::Text(content)) => Some(content),
                Some(Value::Oversize) => None,
                _ => return,
            };
            if uids.binary_search(&uid).is_ok() {
                messages.insert(uid, Message { marks, size, content });
            }
        });
        answer.await.map(drop)
    }

    /// Says goodbye; nothing depends on it.
    pub async fn close(mut self) {
        let logout = Command::new("LOGOUT");
        let _ = timeout(Duration::from_secs(2), self.connection.run(&logout, drop)).await;
    }
}

/// Of `[UIDNEXT 17] Predicted next UID`.
fn number_in_code<N: std::str::FromStr>(text: &str, name: &str) -> Option<N> {
    let (code, number) = text.strip_prefix('[')?.split_once(']')?.0.split_once(' ')?;
    number.parse().ok().filter(|_| code.eq_ignore_ascii_case(name))
}

/// A FETCH response that has a UID.
struct Fetched {
    uid: u32,
    marks: Marks,
    size: Option<u32>,
    section: Option<Value>,
}

impl Fetched {
    fn of(response: Response) -> Option<Self> {
        let Response::Data(values) = response else { return None };
        let Ok([_, word, Value::List(items)]) = <[Value; 3]>::try_from(values) else { return None };
        let (mut uid, mut marks, mut size, mut section) = (None, Marks::default(), None, None);
        let mut items = items.into_iter();
        while let (Some(name), Some(value)) = (items.next(), items.next()) {
            match name.text()?.to_ascii_uppercase().as_str() {
                "UID" => uid = value.number(),
                "RFC822.SIZE" => size = value.number(),
                "INTERNALDATE" => marks.received = value.text().and_then(date),
                "FLAGS" => value.items().iter().for_each(|flag| mark(&mut marks, flag)),
                name if name.starts_with("BODY[") => section = Some(value),
                _ => {}
            }
        }
        Some(Self { uid: uid.filter(|_| word.is("FETCH"))?, marks, size, section })
    }
}

/// An invalid keyword is kept here, so that the import can report that it was dropped.
fn mark(marks: &mut Marks, flag: &Value) {
    let name = String::from_utf8_lossy(flag.bytes().unwrap_or_default());
    match name.starts_with('\\') {
        true => marks.set(&name),
        false => marks.keywords.push(name.into_owned()),
    }
}

fn date(text: &str) -> Option<Timestamp> {
    Timestamp::strptime("%d-%b-%Y %H:%M:%S %z", text.trim()).ok()
}

fn message_id(header: &[u8]) -> Option<String> {
    let text = String::from_utf8_lossy(header);
    let (_, value) = text.split_once(':')?;
    Some(value.trim().to_owned()).filter(|value| !value.is_empty())
}

/// `1:3,7` of ascending UIDs.
fn set(uids: &[u32]) -> String {
    let mut text = String::new();
    for run in uids.chunk_by(|one, next| one + 1 == *next) {
        let (first, last) = (run[0], run[run.len() - 1]);
        let comma = if text.is_empty() { "" } else { "," };
        let _ = match first == last {
            true => write!(text, "{comma}{first}"),
            false => write!(text, "{comma}{first}:{last}"),
        };
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sets_are_short() {
        assert_eq!(set(&[1, 2, 3, 7, 9, 10]), "1:3,7,9:10");
    }

    #[test]
    fn a_message_id_is_found_in_a_folded_field() {
        assert_eq!(message_id(b"Message-ID:\r\n <a@b>\r\n\r\n"), Some("<a@b>".to_owned()));
        assert_eq!(message_id(b"\r\n"), None);
    }

    #[test]
    fn dates_are_read_with_or_without_a_leading_zero() {
        for text in ["02-Jan-2023 09:00:00 +0100", " 2-JAN-2023 08:00:00 +0000"] {
            assert_eq!(date(text).map(Timestamp::as_second), Some(1_672_646_400), "{text}");
        }
        assert_eq!(date("00-Jan-0000 00:00:00 +0000"), None);
    }
}
