//! An account on a server. It reconnects, waits for a throttling server, and isolates a folder or
//! message that cannot be read, so that everything else is still read.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::belongings::uidls::{self, Uidl};
use crate::belongings::{Belongings, Item};
use crate::files::INBOX;
use crate::imap::connect::Fingerprint;
use crate::imap::error::{Cause, Error};
use crate::imap::folders::{Folder, personal_and_other};
use crate::imap::login::Login;
use crate::imap::patience::Attempts;
use crate::imap::response::Value;
use crate::imap::server::Server;
use crate::imap::session::{Detail, Listed, Message, Names, Session, State};
use crate::imap::siblings;

/// Folders that are examined in one round trip.
const EXAMINED_TOGETHER: usize = 50;
/// After this many items in a row have failed by silence or throttling, nothing more is requested.
const STALLS_MAX: u32 = 3;

/// How an account is reached.
#[derive(Clone, Copy)]
pub struct Access<'a> {
    /// Where the mail is.
    pub server: &'a Server,
    /// The one certificate to be trusted.
    pub known: Option<Fingerprint>,
    /// Who reads there.
    pub login: &'a Login,
    /// The longest time in which a connection may transfer nothing.
    pub silence: Duration,
    /// The longest sum of the pauses for one item.
    pub patience: Duration,
    /// Is called before each pause, with its reason and its length.
    pub on_pause: &'a dyn Fn(&Error, Duration),
}

/// Where the server's host has other protocols, or 0.
#[derive(Debug, Clone, Copy)]
pub struct Ports {
    /// ManageSieve.
    pub sieve: u16,
    /// POP3.
    pub pop3: u16,
}

/// The folders of an account.
#[derive(Debug)]
pub struct FolderList {
    /// The user's own folders.
    pub personal: Vec<Folder>,
    /// Shared folders, and folders of other users.
    pub other: Vec<Folder>,
    /// The user's subscribed names that are not folders. It is `None` if the subscriptions are unknown.
    pub subscribed_names: Option<Vec<Vec<String>>>,
    /// The server has folder rights.
    pub has_rights: bool,
    /// The server has quotas.
    pub has_quotas: bool,
    /// Why folders may be missing. Only a list without an error proves that a folder is absent.
    pub error: Option<Error>,
}

/// The end of the listing of a folder.
#[derive(Debug)]
pub struct Listing {
    /// The folder just before it was listed.
    pub state: State,
    /// The number of different messages that were listed.
    pub count: u32,
    /// Why messages may be missing. Only a listing without an error proves that one is absent.
    pub error: Option<Error>,
}

/// The result of reading some messages.
#[derive(Debug, Default)]
pub struct Bodies {
    /// By UID.
    pub messages: BTreeMap<u32, Result<Message, Error>>,
    /// Why the remaining messages of the folder cannot be read.
    pub stopped: Option<Error>,
}

/// An account that has been logged in to.
pub struct Account<'a> {
    access: Access<'a>,
    session: Option<Session>,
    /// Why nothing more is requested.
    ended: Option<Error>,
    /// An item has used up its retries, so the following ones are retried only without a pause.
    /// Otherwise many broken items would take hours.
    is_hurried: bool,
    /// Items in a row that failed by silence or throttling.
    stalls: u32,
}

impl<'a> Account<'a> {
    /// Logs in.
    pub async fn open(access: Access<'a>) -> Result<Self, Error> {
        let mut account = Self { access, session: None, ended: None, is_hurried: false, stalls: 0 };
        account.connect(true).await?;
        Ok(account)
    }

    /// Logs out.
    pub async fn close(self) {
        if let Some(session) = self.session {
            session.close().await;
        }
    }

    async fn connect(&mut self, is_first: bool) -> Result<&mut Session, Error> {
        let Access { server, known, login, silence, patience, .. } = self.access;
        let mut attempts = Attempts::default();
        while self.session.is_none() && self.ended.is_none() {
            match Session::open(server, known, login, silence).await {
                Ok(session) => self.session = Some(session),
                // A server that has never answered is probably mistyped.
                Err(error @ (Error::Unreachable { .. } | Error::Silent(_))) if is_first => {
                    self.ended = Some(error);
                }
                Err(error) => match attempts.next_pause(error.cause(), patience) {
                    Some(pause) => self.pause(&error, pause).await,
                    None => self.ended = Some(error),
                },
            }
        }
        match &self.ended {
            Some(error) => Err(error.clone()),
            None => Ok(self.session.as_mut().expect("the loop ends with a session or an error")),
        }
    }

    async fn pause(&self, error: &Error, pause: Duration) {
        if !pause.is_zero() {
            (self.access.on_pause)(error, pause);
            tokio::time::sleep(pause).await;
        }
    }

    /// Drops the connection if this error has made it unusable.
    fn note(&mut self, error: &Error) {
        if !matches!(error, Error::Refused(_) | Error::Unusable(_)) {
            self.session = None;
        }
    }

    /// Waits before another attempt at an item. Returns false if the item has to be given up.
    async fn retry(&mut self, error: &Error, attempts: &mut Attempts) -> bool {
        self.note(error);
        let cause = error.cause();
        let is_stall = matches!(cause, Cause::Silence | Cause::Throttling(_));
        let is_hurried = if is_stall { self.stalls > 0 } else { self.is_hurried };
        let patience = if is_hurried { Duration::ZERO } else { self.access.patience };
        if let Some(pause) = attempts.next_pause(cause, patience) {
            self.pause(error, pause).await;
            return true;
        }
        self.is_hurried |= !is_stall && cause != Cause::Permanent;
        self.stalls += u32::from(is_stall);
        if self.stalls >= STALLS_MAX {
            self.ended = Some(error.clone());
        }
        false
    }

    /// Runs commands until they succeed or have to be given up.
    async fn persist<T>(
        &mut self,
        mut commands: impl AsyncFnMut(&mut Session) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let mut attempts = Attempts::default();
        loop {
            let result = commands(self.connect(false).await?).await;
            match result {
                Err(error) if self.retry(&error, &mut attempts).await => {}
                result => return result,
            }
        }
    }

    /// Lists the folders.
    pub async fn folders(&mut self) -> FolderList {
        let mut names = Names::default();
        let error = self.persist(async |session| session.names(&mut names).await).await.err();
        // Without the namespaces, only the INBOX is known to be the user's own.
        let listed = if names.namespaces.is_some() { names.listed } else { Vec::new() };
        let subscribed = names.subscribed.filter(|_| error.is_none());
        let namespaces = names.namespaces.unwrap_or_default();
        let (personal, other, names) =
            personal_and_other(listed, subscribed.as_deref(), &namespaces);
        let (has_rights, has_quotas) =
            self.session.as_ref().map(|it| (it.has_rights, it.has_quotas)).unwrap_or_default();
        FolderList {
            personal,
            other,
            subscribed_names: subscribed.map(|_| names),
            has_rights,
            has_quotas,
            error,
        }
    }

    /// Reads what the user has besides mail. Each folder comes with its levels in the mailbox.
    pub async fn belongings(
        &mut self,
        folders: Vec<(Folder, Vec<String>)>,
        ports: Ports,
    ) -> Belongings {
        let (list, mut all) = (self.folders().await, Belongings::default());
        let shared =
            list.other.iter().filter(|it| it.subscribed && list.subscribed_names.is_some());
        all.values.extend(shared.map(|it| (Item::Subscription(it.path.join("/")), String::new())));
        let mut errors =
            Vec::from_iter(list.error.map(|it| ("the list of folders".to_owned(), it)));
        for (folder, levels) in folders.into_iter().filter(|_| list.has_rights) {
            match self.persist(async |session| session.ask(("GETACL", "ACL"), &folder).await).await
            {
                Ok(responses) => {
                    let text = |value: &Value| value.text().unwrap_or("#").to_owned();
                    let pairs = responses.iter().flat_map(|values| values.as_chunks::<2>().0);
                    all.rights
                        .insert(levels, pairs.map(|it| (text(&it[0]), text(&it[1]))).collect());
                }
                Err(error) => errors.push((format!("the rights on {}", levels.join("/")), error)),
            }
        }
        let inbox = Folder::remembered(INBOX, Vec::new());
        let quotas =
            async |session: &mut Session| session.ask(("GETQUOTAROOT", "QUOTA"), &inbox).await;
        match if list.has_quotas { self.persist(quotas).await } else { Ok(Vec::new()) } {
            // The first root is the user's own, and others are those of a domain.
            Ok(roots) => all.values.extend(
                roots
                    .iter()
                    .take(1)
                    .flatten()
                    .flat_map(|it| it.items().as_chunks::<3>().0)
                    .filter_map(|it| quota(it)),
            ),
            Err(error) => errors.push(("the quota".into(), error)),
        }
        match if ports.sieve > 0 {
            siblings::scripts(self.access, ports.sieve).await
        } else {
            Ok(vec![])
        } {
            Ok(scripts) => all.values.extend(scripts),
            Err(error) => errors.push(("the Sieve scripts (see --sieve-port)".into(), error)),
        }
        match if ports.pop3 > 0 { self.uidls(&inbox, ports.pop3).await } else { Ok(vec![]) } {
            Ok(uidls) => all.uidls = uidls,
            Err(error) => errors.push(("the POP3 IDs (see --pop3-port)".into(), error)),
        }
        all.unread = errors.into_iter().map(|(what, error)| (what, error.to_string())).collect();
        all
    }

    /// POP3 has no UIDs, so both protocols list the INBOX while no message arrives or leaves.
    async fn uidls(&mut self, inbox: &Folder, port: u16) -> Result<Vec<Uidl>, Error> {
        for _ in 0..5 {
            let mut sizes = std::collections::BTreeMap::new();
            let note = |it: Listed| sizes.insert(it.uid, it.size.map_or(0, u64::from)).is_none();
            let Listing { state, error, .. } = self.list(inbox, Detail::Size, note).await?;
            error.map_or(Ok(()), Err)?;
            let ids = siblings::uidls(self.access, port).await?;
            if self.examine(inbox).await?.has_messages_of(&state) {
                return Ok(uidls::pair(ids, &sizes, state.uid_validity));
            }
        }
        Err(Error::Unusable("the INBOX keeps changing; repeat the import".into()))
    }

    /// The state of one folder.
    pub async fn examine(&mut self, folder: &Folder) -> Result<State, Error> {
        self.persist(async |session| session.examine(folder).await).await
    }

    /// The state of each folder.
    pub async fn survey(&mut self, folders: &[Folder]) -> Vec<Result<State, Error>> {
        let mut all = Vec::new();
        for some in folders.chunks(EXAMINED_TOGETHER) {
            let mut states = vec![None; some.len()];
            if let Ok(session) = self.connect(false).await
                && let Err(error) = session.examine_all(some, &mut states).await
            {
                self.note(&error);
            }
            for (folder, state) in some.iter().zip(states) {
                all.push(match state {
                    Some(state) => Ok(state),
                    None => self.examine(folder).await,
                });
            }
        }
        all
    }

    /// Lists the messages of a folder. `found` may get a message twice, and returns whether it is
    /// new.
    pub async fn list(
        &mut self,
        folder: &Folder,
        detail: Detail,
        mut found: impl FnMut(Listed) -> bool,
    ) -> Result<Listing, Error> {
        let state = self.examine(folder).await?;
        let mut listing = Listing { state, count: 0, error: None };
        if state.exists == 0 {
            return Ok(listing);
        }
        // A server that cannot open a message cannot tell its size either, but still knows its UID.
        for detail in [detail, Detail::Flags] {
            let result = self.list_once(folder, detail, &mut listing, &mut found).await;
            listing.error = result.err().or_else(|| {
                let why = "the IMAP server counts more messages than it lists";
                (listing.count < state.exists).then(|| Error::Unusable(why.to_owned()))
            });
            if listing.error.is_none() {
                self.stalls = 0;
                break;
            }
        }
        Ok(listing)
    }

    /// Continues an interrupted listing after the last message that arrived.
    async fn list_once(
        &mut self,
        folder: &Folder,
        detail: Detail,
        listing: &mut Listing,
        found: &mut impl FnMut(Listed) -> bool,
    ) -> Result<(), Error> {
        let (mut from, mut attempts) = (1, Attempts::default());
        loop {
            let (state, before) = (listing.state, listing.count);
            self.persist(async |session| session.enter(folder, state).await).await?;
            let session = self.connect(false).await?;
            let result = session.list(from, detail, |listed| {
                from = from.max(listed.uid.saturating_add(1));
                listing.count += u32::from(found(listed));
            });
            let Err(error) = result.await else { return Ok(()) };
            if listing.count > before {
                attempts = Attempts::default();
            }
            if !self.retry(&error, &mut attempts).await {
                return Err(error);
            }
        }
    }

    /// Reads messages of a folder that was listed in this state, by ascending UIDs. A request that
    /// fails is repeated with fewer messages, until the one that causes the failure is alone.
    pub async fn read(&mut self, folder: &Folder, state: State, mut uids: &[u32]) -> Bodies {
        let (mut bodies, mut attempts, mut width) =
            (Bodies::default(), Attempts::default(), uids.len());
        while !uids.is_empty() {
            let (asked, rest) = uids.split_at(width.min(uids.len()));
            let mut sent = BTreeMap::new();
            let entered = self.persist(async |session| session.enter(folder, state).await).await;
            let result = match (entered, &mut self.session) {
                (Ok(()), Some(session)) => session.read(asked, &mut sent).await,
                (entered, _) => return Bodies { stopped: entered.err(), ..bodies },
            };
            let Err(error) = result else {
                let why = "the IMAP server lists the message but does not return it";
                let missing = || Error::Unusable(why.to_owned());
                bodies
                    .messages
                    .extend(asked.iter().map(|it| (*it, sent.remove(it).ok_or_else(missing))));
                (uids, width, attempts) = (rest, asked.len() * 2, Attempts::default());
                self.stalls = 0;
                continue;
            };
            let intact = asked.iter().take_while(|uid| sent.contains_key(uid)).count();
            width = if intact < asked.len() { intact } else { intact / 2 }.max(1);
            let is_throttled = matches!(error.cause(), Cause::Throttling(_));
            if asked.len() > 1 && !is_throttled {
                self.note(&error);
            } else if !self.retry(&error, &mut attempts).await {
                bodies.messages.insert(asked[0], Err(error));
                (uids, attempts) = (&uids[1..], Attempts::default());
            }
        }
        bodies
    }
}

/// From a resource with its usage and its limit (RFC 9208 4.2.1).
fn quota(resource: &[Value]) -> Option<(Item, String)> {
    let units = [("STORAGE", "quota_bytes", 1_024), ("MESSAGE", "quota_messages", 1)];
    let (_, field, unit) = units.into_iter().find(|it| resource[0].is(it.0))?;
    let limit = resource[2].text()?.parse::<u64>().ok().filter(|it| *it > 0)?;
    Some((Item::Quota(field.into()), limit.saturating_mul(unit).to_string()))
}
