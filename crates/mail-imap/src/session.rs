//! An account of an IMAP server, read and never changed.

use std::collections::{BTreeMap, HashSet};
use std::fmt::Write as _;
use std::future::Future;
use std::time::Duration;

use async_imap::types::{Fetch, Flag};
use futures::{Stream, StreamExt as _, TryStreamExt as _};
use jiff::Timestamp;
use mail_files::{Marks, Numbers};
use tokio::time::timeout;

use crate::connect::{CONNECT_MAX, Fingerprint, Wire, connect};
use crate::error::Error;
use crate::folders::{Folder, Named, folders, is_folder, role};
use crate::server::Server;

/// A server that says nothing for so long hangs. Some read a folder of 100,000 mails first.
const SILENCE_SECONDS: u64 = 120;
/// How often a folder is listed in which mails vanish meanwhile.
const LISTINGS_MAX: usize = 5;

/// Who reads.
#[derive(Clone)]
pub struct Login {
    /// Whose mail.
    pub user: String,
    /// Who logs in for them, where the server has such an account.
    pub master: Option<String>,
    /// Of whoever logs in.
    pub password: String,
}

/// A mail as a list has it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Listed {
    /// Flags and keywords.
    pub marks: Marks,
    /// Bytes.
    pub size: u32,
    /// The field of the header, if it was asked for.
    pub message_id: Option<String>,
}

/// What a folder has.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Listing {
    /// None where the server's UIDs do not last.
    pub numbers: Option<Numbers>,
    /// By UID.
    pub mails: BTreeMap<u32, Listed>,
}

/// An account that is logged in.
#[derive(Debug)]
pub struct Session {
    imap: async_imap::Session<Box<dyn Wire>>,
    server: String,
}

async fn within<T, E: Into<Error>>(work: impl Future<Output = Result<T, E>>) -> Result<T, Error> {
    let done = timeout(Duration::from_secs(SILENCE_SECONDS), work).await;
    done.map_err(|_| Error::silent(SILENCE_SECONDS))?.map_err(Into::into)
}

struct Plain<'a>(&'a Login);

impl async_imap::Authenticator for Plain<'_> {
    type Response = Vec<u8>;

    /// RFC 4616: whose mail, who logs in, the password.
    fn process(&mut self, _: &[u8]) -> Vec<u8> {
        let Login { user, master, password } = self.0;
        let master = master.as_deref().unwrap_or(user);
        format!("{user}\0{master}\0{password}").into_bytes()
    }
}

impl Session {
    /// Logs in. `known`: the one certificate to be trusted.
    pub async fn open(
        server: &Server,
        known: Option<Fingerprint>,
        login: &Login,
    ) -> Result<Self, Error> {
        let mut client = async_imap::Client::new(connect(server, known).await?);
        match timeout(CONNECT_MAX, client.read_response()).await {
            Ok(Ok(Some(_))) => {}
            Ok(Ok(None)) => return Err(Error::Lost("the server closed it immediately".to_owned())),
            Ok(Err(error)) => return Err(async_imap::error::Error::from(error).into()),
            Err(_) => {
                let help = if server.tls { "" } else { "; if it uses TLS, specify imaps://" };
                let why = format!("{server} sent no greeting{help}");
                return Err(Error::Refused(why));
            }
        }
        let entered = async {
            let entered = match login.master {
                Some(_) => client.authenticate("PLAIN", Plain(login)).await,
                None => client.login(&login.user, &login.password).await,
            };
            entered.map_err(|(error, _)| error)
        };
        let refused = |error| match error {
            Error::Refused(why) => {
                Error::Login { server: server.to_string(), login: login.user.clone(), why }
            }
            other => other,
        };
        let imap = within(entered).await.map_err(refused)?;
        Ok(Self { imap, server: server.to_string() })
    }

    /// All folders that have mails of their own.
    pub async fn folders(&mut self) -> Result<Vec<Folder>, Error> {
        let mut subscribed = Vec::new();
        let mut names = within(self.imap.lsub(Some(""), Some("*"))).await?;
        while let Some(name) = within(names.try_next()).await? {
            subscribed.push(name.name().to_owned());
        }
        drop(names);
        let mut found = Vec::new();
        let mut names = within(self.imap.list(Some(""), Some("*"))).await?;
        while let Some(name) = within(names.try_next()).await? {
            if is_folder(name.attributes()) {
                found.push(Named {
                    name: name.name().to_owned(),
                    delimiter: name.delimiter().map(str::to_owned),
                    role: role(name.attributes()),
                });
            }
        }
        if found.is_empty() {
            return Err(Error::Refused(format!("{} lists no folders", self.server)));
        }
        Ok(folders(found, &subscribed))
    }

    /// Opens a folder to read, and lists its mails. `message_ids`: with their Message-ID.
    pub async fn open_folder(
        &mut self,
        folder: &Folder,
        message_ids: bool,
    ) -> Result<Listing, Error> {
        let query = match message_ids {
            true => "(UID FLAGS RFC822.SIZE BODY.PEEK[HEADER.FIELDS (MESSAGE-ID)])",
            false => "(UID FLAGS RFC822.SIZE)",
        };
        for _ in 0..LISTINGS_MAX {
            let state = within(self.imap.examine(&folder.name)).await?;
            let mut listing = Listing::default();
            if state.exists > 0 {
                let mut answers = within(self.imap.uid_fetch("1:*", query)).await?;
                while let Some(answer) = within(answers.try_next()).await? {
                    if let (Some(uid), Some(size)) = (answer.uid, answer.size) {
                        let message_id = answer.header().and_then(message_id);
                        let listed = Listed { marks: marks(&answer), size, message_id };
                        listing.mails.insert(uid, listed);
                    }
                }
            }
            // Mails that are not told are no mails that were deleted: the server may have given up in the middle.
            if listing.mails.len() >= state.exists as usize {
                let next = listing.mails.last_key_value().map_or(1, |(uid, _)| uid + 1);
                listing.numbers = state.uid_validity.map(|uid_validity| Numbers {
                    uid_validity,
                    uid_next: state.uid_next.unwrap_or_default().max(next),
                });
                return Ok(listing);
            }
        }
        Err(Error::Refused(format!("{} did not list all messages in {}", self.server, folder.name)))
    }

    /// Opens a folder that was listed, to read from it.
    pub async fn enter(&mut self, folder: &Folder, numbers: Option<Numbers>) -> Result<(), Error> {
        let state = within(self.imap.examine(&folder.name)).await?;
        match state.uid_validity == numbers.map(|it| it.uid_validity) {
            true => Ok(()),
            false => {
                Err(Error::Lost(format!("folder {} was replaced during the transfer", folder.name)))
            }
        }
    }

    /// Whether there is a folder that lists do not have.
    pub async fn has(&mut self, name: &str) -> Result<bool, Error> {
        match within(self.imap.examine(name)).await {
            Ok(_) => Ok(true),
            Err(Error::Refused(_)) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Reads mails of the folder that is open, with their marks. Those that are gone meanwhile are missing.
    pub async fn read(&mut self, uids: &[u32]) -> Result<BTreeMap<u32, (Marks, Vec<u8>)>, Error> {
        let query = "(UID FLAGS INTERNALDATE BODY.PEEK[])";
        let answers = within(self.imap.uid_fetch(set(uids), query)).await?;
        let wanted: HashSet<u32> = uids.iter().copied().collect();
        collect(answers, &wanted).await
    }

    /// Says goodbye; nothing depends on it.
    pub async fn close(mut self) {
        let _ = timeout(Duration::from_secs(2), self.imap.logout()).await;
    }
}

async fn collect(
    mut answers: impl Stream<Item = async_imap::error::Result<Fetch>> + Unpin,
    wanted: &HashSet<u32>,
) -> Result<BTreeMap<u32, (Marks, Vec<u8>)>, Error> {
    let mut mails = BTreeMap::new();
    while let Some(answer) = within(async { answers.next().await.transpose() }).await? {
        // A server may tell of other mails' flags in between.
        let Some(uid) = answer.uid.filter(|uid| wanted.contains(uid)) else { continue };
        let Some(body) = answer.body() else { continue };
        mails.insert(uid, (marks(&answer), body.to_vec()));
    }
    Ok(mails)
}

fn marks(answer: &Fetch) -> Marks {
    let received =
        answer.internal_date().and_then(|at| Timestamp::from_second(at.timestamp()).ok());
    let mut marks = Marks { received, ..Marks::default() };
    for flag in answer.flags() {
        match flag {
            Flag::Seen => marks.seen = true,
            Flag::Answered => marks.answered = true,
            Flag::Flagged => marks.flagged = true,
            Flag::Deleted => marks.deleted = true,
            Flag::Draft => marks.draft = true,
            Flag::Custom(name) if !name.starts_with('\\') => marks.set(&name),
            _ => {}
        }
    }
    marks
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
}
