//! Brings messages back out of a snapshot or a backup, each once, however often it is asked for.
//!
//! Messages go the ordinary way: they are appended where the mailbox is active now, get new UIDs,
//! and keep content, flags, keywords and date. Nothing that is in the mailbox is changed.
//!
//! A folder that is created is private, because its saved rights may have been withdrawn since. `Folders::claim`
//! keeps the messages out of a folder that is shared more widely than theirs was.
//!
//! What keeps a repetition from doubling anything:
//!
//! * what is in the folder already is left out: by its email id, else by its content, because
//!   what was brought back or uploaded again has a new email id;
//! * each message has a request id made of its source, its place there, and the folder it goes
//!   to. An append whose answer was lost, or that a killed command left on its way, is found again
//!   by it. Where that request was carried out long ago and the message is gone since, the next
//!   number of the same id is used.

use std::collections::{BTreeMap, HashMap};

use bytes::Bytes;
use dag_admin::connect::failure;
use dag_admin::exit::Exit;
use dag_admin::failure::{Failure, Result};
use dag_admin::folders::{Folders, path};
use dag_admin::reader::named;
use dag_admin::rights::Rights;
use dag_admin::snapshots::Reader;
use dag_client::v1::{Appended, Folder, MessageMeta, UidSet};
use dag_client::{Append, Client, Reason};
use futures::stream::{self, StreamExt as _, TryStreamExt as _};
use serde::Serialize;

use crate::reader::{MailboxReader, unless_lost};

/// Messages that are on their way at the same time.
const IN_FLIGHT: usize = 8;
/// Messages are read in batches of at most this number and about this size.
const BATCH_MESSAGES: usize = 256;
const BATCH_BYTES: u64 = 16 << 20;
/// How often one message may be brought back within the time that request ids are remembered.
const TURNS: u32 = 1_000;

/// What shall come back.
#[derive(Debug, Clone, Default)]
pub struct Wish {
    /// The address of the mailbox in the snapshot.
    pub address: String,
    /// The address of the mailbox that gets the messages; mostly the same.
    pub into: String,
    /// Only this folder of the snapshot.
    pub folder: Option<String>,
    /// Only this message.
    pub message: Option<String>,
    /// Into this folder, or below it.
    pub to: Option<String>,
    /// What is there already as well.
    pub again: bool,
}

/// A folder of the source with the messages that are wanted from it.
#[derive(Debug, Default)]
pub struct Original {
    /// The folder as it was.
    pub folder: Folder,
    /// Its path at that time.
    pub path: String,
    /// What others could do with it.
    pub rights: Rights,
    /// Ascending by UID.
    pub messages: Vec<MessageMeta>,
    /// It is wanted only if a folder below it is created.
    pub is_parent: bool,
}

/// The folders and messages that a wish selects among these folders of the source.
pub async fn select(
    source: MailboxReader<'_>,
    folders: &[Folder],
    wish: &Wish,
) -> Result<Vec<Original>> {
    let title = source.title(&wish.address);
    let chosen: Vec<&Folder> = match &wish.folder {
        Some(name) => vec![named(folders, name, &title)?],
        None => folders.iter().collect(),
    };
    let manifest = source.manifest().await?;
    let mut originals = Vec::new();
    let original = |folder: &Folder, messages, is_parent| Original {
        folder: folder.clone(),
        path: path(folder, folders),
        rights: manifest.rights_on(&folder.folder_id),
        messages,
        is_parent,
    };
    for folder in chosen {
        let mut messages = source.messages(folder).await?;
        if let Some(email_id) = &wish.message {
            messages.retain(|message| message.email_id == *email_id);
            if messages.is_empty() {
                continue;
            }
        }
        originals.push(original(folder, messages, false));
    }
    if let (Some(email_id), true) = (&wish.message, originals.is_empty()) {
        let listing = match source {
            MailboxReader::Snapshot { reader, .. } => {
                format!("dagctl snapshot folders {} {}", reader.snapshot.snapshot_id, wish.address)
            }
            _ => format!("dagctl backup history {} --removed", wish.address),
        };
        let what = format!("{title} has no message {email_id}.");
        return Err(Failure::new(Exit::Failed, what).next(listing));
    }
    if wish.to.is_none() && originals.len() < folders.len() {
        for parent in folders.iter().map(|folder| original(folder, Vec::new(), true)) {
            let paths = || originals.iter().map(|it| it.path.as_str());
            if paths().any(|it| is_below(it, &parent.path)) && paths().all(|it| it != parent.path) {
                originals.push(parent);
            }
        }
    }
    Ok(originals)
}

/// The part of a request ID that says where a message is from. For a backup it does not depend on the restore point,
/// because a rerun usually finds a newer one.
fn tag(source: MailboxReader<'_>, message: &MessageMeta) -> String {
    if let MailboxReader::Snapshot { reader, .. } = source {
        return reader.snapshot.snapshot_id.clone();
    }
    let marks = (message.system_flags, message.keywords_as_spelled());
    let all = format!("{} {:?} {marks:?}", message.email_id, content(message));
    blake3::hash(all.as_bytes()).to_hex()[..32].to_owned()
}

/// What would come back to one folder.
#[derive(Debug, Clone, Serialize)]
pub struct FolderPlan {
    /// Its path in the snapshot.
    pub from: String,
    /// Its path in the mailbox.
    pub to: String,
    /// There is no such folder now.
    pub made: bool,
    /// Messages that it has in the snapshot.
    pub in_snapshot: usize,
    /// Of these, what is in the folder already.
    pub there: usize,
    /// Of these, what comes back.
    pub messages: usize,
    /// Their bytes.
    pub bytes: u64,
    /// The folder that would get them if it did not have wider rights than the saved ones.
    pub instead_of: Option<String>,
    /// The rights that it had in the source.
    pub saved_rights: Rights,
    /// The same with names, if the folder is created.
    #[serde(skip)]
    named_rights: Rights,
    #[serde(skip)]
    source: Folder,
    /// It is left out unless it gets messages, or a folder below it is created.
    #[serde(skip)]
    is_optional: bool,
    #[serde(skip)]
    wanted: Vec<MessageMeta>,
}

impl FolderPlan {
    /// The folder that gets the messages, for a table.
    pub fn destination(&self) -> String {
        if self.made { format!("{} (new)", self.to) } else { self.to.clone() }
    }

    /// The same without the list of its messages, for a report on many mailboxes.
    pub fn summary(&self) -> Self {
        Self { wanted: Vec::new(), ..self.clone() }
    }

    /// What the operator has to know about who can read the folder.
    pub fn notes(&self) -> impl Iterator<Item = String> {
        let Self { from, to, named_rights: saved, .. } = self;
        let diverted = self.instead_of.as_ref().map(|shared| {
            format!("{shared} has wider rights than {from} had, so the messages go into {to}.")
        });
        let rights = (self.made && !saved.is_private())
            .then(|| format!("{to} is private, although {from} had these rights: {saved}."));
        diverted.into_iter().chain(rights).map(|note| dag_admin::text::line(&note))
    }
}

/// A plan for a mailbox.
pub struct Plan {
    /// By the folders' paths.
    pub folders: Vec<FolderPlan>,
    /// Messages that are left out because they are in another folder now.
    pub moved: usize,
    /// The scripts that the mailbox lacks, by their names. They come back inactive.
    pub scripts: BTreeMap<String, String>,
    again: bool,
}

impl Plan {
    /// Adds the scripts that are missing, if a whole mailbox is restored into itself.
    pub async fn add_scripts(
        &mut self,
        source: MailboxReader<'_>,
        client: &Client,
        wish: &Wish,
    ) -> Result {
        if wish.folder.is_some()
            || wish.message.is_some()
            || wish.to.is_some()
            || wish.into != wish.address
        {
            return Ok(());
        }
        self.scripts = source.manifest().await?.scripts;
        if !self.scripts.is_empty() {
            let present = client.list_scripts(wish.into.as_str(), Default::default()).await;
            for script in present.map_err(|error| cannot_restore(&wish.into, &error))?.scripts {
                self.scripts.remove(&script.name);
            }
        }
        Ok(())
    }

    /// The bytes of the messages that come back.
    pub fn bytes(&self) -> u64 {
        self.folders.iter().map(|folder| folder.bytes).sum()
    }

    /// Whether carrying it out changes anything.
    pub fn changes(&self) -> bool {
        !self.scripts.is_empty()
            || self.folders.iter().any(|folder| folder.made || folder.messages > 0)
    }
}

/// What a restore came to.
#[derive(Debug, Clone, Default)]
pub struct Restored {
    /// Messages that are in the mailbox now and were not before.
    pub restored: u64,
    /// Messages that were brought back before.
    pub already_there: u64,
    /// Bytes of what was restored.
    pub bytes: u64,
    /// Folders that were made.
    pub folders_made: u64,
    /// The messages whose content the source has lost.
    pub problems: Vec<String>,
}

/// The id of the mailbox that has this address now, if there is one. Fails if the messages have nowhere to go.
pub async fn live_id(client: &Client, wish: &Wish) -> Result<Option<dag_types::MailboxId>> {
    let (address, into) = (wish.address.as_str(), wish.into.as_str());
    let place = client.locate(into).await;
    let place = place.map_err(|error| {
        let failure = cannot_restore(into, &error);
        match error.problem().is_some_and(|it| it.reason == Reason::MailboxNotFound) {
            true => failure.next(format!("dagctl mailbox create {into}")),
            false => failure,
        }
    })?;
    if into.eq_ignore_ascii_case(address) {
        return Ok(Some(place.mailbox));
    }
    // Without an id, the restore takes whichever mailbox had the address then, which may be another person's.
    match client.locate(address).await {
        Ok(source) => Ok(Some(source.mailbox)),
        Err(error) if error.problem().is_some() && !error.is_retryable() => Ok(None),
        Err(error) => Err(failure(format!("Cannot find mailbox {address}."), &error)),
    }
}

fn cannot_restore(into: &str, error: &dag_client::Error) -> Failure {
    failure(format!("Cannot restore into mailbox {into}."), error)
}

/// What counts as already being there.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// A message in the folder that it would go to.
    Folder,
    /// A message in any folder. A folder whose messages are all elsewhere is not created.
    Mailbox,
}

/// Compares folders of the source with the mailbox as it is now. Nothing is changed.
pub async fn plan(
    source: MailboxReader<'_>,
    originals: Vec<Original>,
    scope: Scope,
    client: &Client,
    wish: &Wish,
) -> Result<Plan> {
    let into = wish.into.as_str();
    let unreadable = |error| cannot_restore(into, &error);
    let place = client.locate_cached(into).await.map_err(unreadable)?;
    let same_mailbox = source.id() == Some(place.mailbox.to_string());
    let mut live = Folders::read(client, into).await.map_err(unreadable)?;
    live.guard_rights().await.map_err(unreadable)?;
    let ours = live.all().to_vec();
    let in_place = Wish { to: None, ..wish.clone() };
    let route = |Original { folder, path, rights, .. }: &Original| {
        let (usual, existing) = goal(wish, folder, path, &ours, same_mailbox);
        // A message that never left its folder is there, even if the missing ones go elsewhere.
        let (_, own) = goal(&in_place, folder, path, &ours, same_mailbox);
        let own = own.filter(|_| scope == Scope::Mailbox && wish.to.is_some());
        let to = live.claim(&levels_of(&usual), rights, &Rights::default());
        let target = live.find(&to).and_then(|found| ours.iter().find(|it| *it == found));
        let mut places: Vec<&Folder> = [own, existing, target].into_iter().flatten().collect();
        places.dedup_by_key(|place| &place.folder_id);
        Route { usual, to: to.join("/"), exists: target.is_some(), places }
    };
    let routes: Vec<Route<'_>> = originals.iter().map(route).collect();
    let mut present = HashMap::new();
    for folder in ours.iter().filter(|_| !wish.again) {
        let is_goal = |route: &Route<'_>| route.places.iter().any(|it| std::ptr::eq(*it, folder));
        if scope == Scope::Mailbox || routes.iter().any(is_goal) {
            let listed = client.list_all(into, &folder.folder_id).await.map_err(unreadable)?;
            present.insert(folder.folder_id.as_str(), Present::new(&listed));
        }
    }
    let mut plan =
        Plan { folders: Vec::new(), moved: 0, scripts: BTreeMap::new(), again: wish.again };
    for (original, route) in originals.into_iter().zip(routes) {
        let Original { folder, path, rights, messages: mut wanted, is_parent } = original;
        let in_snapshot = wanted.len();
        for place in route.places {
            if let Some(there) = present.get_mut(place.folder_id.as_str()) {
                wanted = there.missing(wanted);
            }
        }
        let named_rights = match route.exists {
            true => Rights::default(),
            false => rights.named(client).await,
        };
        plan.folders.push(FolderPlan {
            named_rights,
            from: path,
            instead_of: Some(route.usual).filter(|usual| *usual != route.to),
            to: route.to,
            made: !route.exists,
            saved_rights: rights,
            is_optional: match scope {
                Scope::Folder => is_parent,
                Scope::Mailbox => route.exists || in_snapshot > 0 || wish.to.is_some(),
            },
            in_snapshot,
            there: in_snapshot - wanted.len(),
            messages: 0,
            bytes: 0,
            source: folder,
            wanted,
        });
    }
    if scope == Scope::Mailbox {
        let mut elsewhere = Present::rest_of(present.into_values());
        for folder in &mut plan.folders {
            let absent = folder.wanted.len();
            folder.wanted = elsewhere.missing(std::mem::take(&mut folder.wanted));
            plan.moved += absent - folder.wanted.len();
        }
    }
    for folder in &mut plan.folders {
        // No folder is created beside a shared one for nothing.
        if let Some(shared) = folder.instead_of.take_if(|_| folder.wanted.is_empty()) {
            (folder.to, folder.made) = (shared, false);
            folder.is_optional |= scope == Scope::Mailbox;
        }
        folder.messages = folder.wanted.len();
        folder.bytes = folder.wanted.iter().map(|message| message.size).sum();
    }
    let is_needed = |folder: &FolderPlan| !folder.is_optional || folder.messages > 0;
    let new = plan.folders.iter().filter(|folder| folder.made && is_needed(folder));
    let new: Vec<String> = new.map(|folder| folder.to.clone()).collect();
    let holds_new =
        |folder: &FolderPlan| folder.made && new.iter().any(|it| is_below(it, &folder.to));
    plan.folders.retain(|folder| is_needed(folder) || holds_new(folder));
    plan.folders.sort_by(|one, next| one.to.cmp(&next.to));
    Ok(plan)
}

/// Where the messages of one folder go.
struct Route<'f> {
    /// The path that they go to unless its folder has wider rights.
    usual: String,
    to: String,
    exists: bool,
    /// The folders in which a message counts as already being there.
    places: Vec<&'f Folder>,
}

fn levels_of(path: &str) -> Vec<String> {
    path.split('/').map(str::to_owned).collect()
}

fn is_below(path: &str, parent: &str) -> bool {
    path.strip_prefix(parent).is_some_and(|rest| rest.starts_with('/'))
}

/// The mailbox as it was: by its id, which stays, else by the address that it had.
pub async fn then(
    reader: &Reader,
    mailbox_id: &str,
    address: &str,
) -> Result<(String, Vec<Folder>)> {
    let found = match reader.folders(mailbox_id).await {
        Err(failure) if failure.reason == Some("MAILBOX_NOT_FOUND") => {
            reader.folders(address).await?
        }
        found => found?,
    };
    Ok((found.0.mailbox_id, found.1))
}

/// Where the messages of a folder go, and that folder where it is there.
fn goal<'f>(
    wish: &Wish,
    source: &Folder,
    from: &str,
    ours: &'f [Folder],
    same_mailbox: bool,
) -> (String, Option<&'f Folder>) {
    // A folder that was renamed since is still the one that they were in.
    let same = |folder: &&Folder| {
        folder.folder_id == source.folder_id && folder.uid_validity == source.uid_validity
    };
    let renamed = ours.iter().find(same).filter(|_| same_mailbox && wish.to.is_none());
    if let Some(folder) = renamed {
        return (path(folder, ours), Some(folder));
    }
    let single = wish.folder.is_some() || wish.message.is_some();
    let to = match &wish.to {
        None => from.to_owned(),
        Some(to) if single => to.clone(),
        Some(to) => format!("{to}/{from}"),
    };
    let found = find(ours, &to);
    (to, found)
}

/// The folder with this path; the INBOX in any case.
fn find<'f>(folders: &'f [Folder], wanted: &str) -> Option<&'f Folder> {
    let inbox =
        |path: &str| path.eq_ignore_ascii_case("INBOX") && wanted.eq_ignore_ascii_case("INBOX");
    folders.iter().find(|folder| {
        let path = path(folder, folders);
        path == wanted || inbox(&path)
    })
}

/// What a message is by its content: what was brought back before has another email id.
pub type Content = (Bytes, Option<(i64, i32)>);

/// See [`Content`].
pub fn content(message: &MessageMeta) -> Content {
    let date = message.internal_date.as_ref().map(|date| (date.seconds, date.nanos));
    (message.blake3.clone(), date)
}

/// The email ids of the messages that are in the mailbox and have not been matched yet, by their content.
#[derive(Debug, Default)]
struct Present(BTreeMap<Content, Vec<String>>);

impl Present {
    fn new(messages: &[MessageMeta]) -> Self {
        let mut present = Self::default();
        for message in messages {
            present.0.entry(content(message)).or_default().push(message.email_id.clone());
        }
        present
    }

    fn rest_of(folders: impl Iterator<Item = Self>) -> Self {
        let mut rest = Self::default();
        for (content, ids) in folders.flat_map(|folder| folder.0) {
            rest.0.entry(content).or_default().extend(ids);
        }
        rest
    }

    /// Those of these messages that are not there. Each message there counts for one, so two equal ones need two,
    /// and it counts first for the one with its own email id, and then for one with its date.
    fn missing(&mut self, mut wanted: Vec<MessageMeta>) -> Vec<MessageMeta> {
        wanted.retain(|message| {
            let Some(ids) = self.0.get_mut(&content(message)) else { return true };
            let own = ids.iter().position(|id| *id == message.email_id);
            own.map(|at| ids.swap_remove(at)).is_none()
        });
        wanted.retain(|message| self.0.get_mut(&content(message)).and_then(Vec::pop).is_none());
        // A client can upload a message again with another date.
        wanted.retain(|MessageMeta { blake3, .. }| {
            let any_date = (blake3.clone(), None)..=(blake3.clone(), Some((i64::MAX, i32::MAX)));
            let twin = self.0.extract_if(any_date, |_, _| true).find(|(_, ids)| !ids.is_empty());
            let Some((key, mut ids)) = twin else { return true };
            ids.pop();
            self.0.insert(key, ids);
            false
        });
        wanted
    }
}

fn batches(messages: &[MessageMeta]) -> impl Iterator<Item = &[MessageMeta]> {
    let (mut count, mut bytes) = (0, 0);
    messages.split_inclusive(move |message| {
        (count, bytes) = (count + 1, bytes + message.size);
        let is_full = count == BATCH_MESSAGES || bytes >= BATCH_BYTES;
        if is_full {
            (count, bytes) = (0, 0);
        }
        is_full
    })
}

/// A restore on its way.
pub struct Restore<'a> {
    /// Out of which snapshot or backup.
    pub source: MailboxReader<'a>,
    /// Connected to the DAG.
    pub client: &'a Client,
    /// Whose mailbox.
    pub address: &'a str,
    /// Is told of each message that is there, with its bytes.
    pub told: &'a dyn Fn(u64),
}

impl Restore<'_> {
    /// Carries a plan out. Where it ends early, the same command goes on from there.
    pub async fn run(&self, plan: &Plan) -> Result<Restored> {
        let mut restored = Restored::default();
        let folders = Folders::read(self.client, self.address).await;
        let mut folders = folders.map_err(|error| self.failed(&error))?;
        folders.guard_rights().await.map_err(|error| self.failed(&error))?;
        // Clients unsubscribe a folder before they delete it, and many show only subscribed ones.
        folders.subscribes = true;
        for folder in plan.folders.iter().filter(|folder| folder.made || folder.messages > 0) {
            let levels =
                folders.claim(&levels_of(&folder.to), &folder.saved_rights, &Rights::default());
            if levels.join("/") != folder.to {
                let what = format!("Folder {} has been shared since the plan was made.", folder.to);
                return Err(Failure::new(Exit::Failed, what).next("run the same command again"));
            }
            let target = folders.make(&levels, folder.source.special_use()).await;
            let target = target.map_err(|error| self.failed(&error))?;
            restored.folders_made = folders.made;
            for batch in batches(&folder.wanted) {
                let mut readable = Vec::new();
                let fetched = self.source.fetch(&folder.source, batch).map(unless_lost);
                for (message, fetched) in batch.iter().zip(fetched.try_collect::<Vec<_>>().await?) {
                    match fetched {
                        Ok(fetched) => readable.push((message, fetched.content)),
                        Err(why) => restored
                            .problems
                            .push(format!("folder {}, UID {}: {why}", folder.from, message.uid)),
                    }
                }
                let one = |(message, content)| {
                    self.bring(plan, &folder.source, message, content, &target)
                };
                let mut messages = stream::iter(readable).map(one).buffered(IN_FLIGHT);
                while let Some((is_new, bytes)) = messages.try_next().await? {
                    match is_new {
                        true => {
                            restored.restored += 1;
                            restored.bytes += bytes;
                        }
                        false => restored.already_there += 1,
                    }
                    (self.told)(bytes);
                }
            }
        }
        for (name, text) in &plan.scripts {
            let added = self
                .client
                .change_script(self.address, dag_admin::manifest::add_script(name, text))
                .await;
            restored.problems.extend(added.err().map(|error| format!("script {name}: {error}")));
        }
        Ok(restored)
    }

    fn failed(&self, error: &dag_client::Error) -> Failure {
        let what = format!("The restore of mailbox {} did not finish.", self.address);
        failure(what, error).next("run the same command again: nothing is restored twice")
    }

    /// Brings one message back. Gives whether it is new, and its bytes.
    async fn bring(
        &self,
        plan: &Plan,
        source: &Folder,
        message: &MessageMeta,
        content: Bytes,
        target: &Folder,
    ) -> Result<(bool, u64)> {
        let bytes = content.len() as u64;
        for turn in 1..=TURNS {
            let append = Append {
                folder_id: target.folder_id.clone(),
                content: content.clone(),
                system_flags: message.system_flags,
                keywords: message.keywords_as_spelled().to_vec(),
                internal_date: message.internal_date,
                expected_uid_validity: 0,
                request_id: Some(self.request_id(plan, source, message, target, turn)),
            };
            let mut appended = self.client.append(self.address, append.clone()).await;
            // A rejection is remembered too, and may be that of an earlier run, before a quota was raised.
            if appended
                .as_ref()
                .is_err_and(|error| error.problem().is_some() && !error.is_retryable())
            {
                let unknown = Append { request_id: None, ..append };
                appended = self.client.append(self.address, unknown).await;
            }
            let appended = appended.map_err(|error| self.failed(&error))?;
            if !appended.replayed {
                return Ok((true, bytes));
            }
            // It was carried out before; it is there, or it went since.
            if plan.again || self.is_there(target, &appended).await? {
                return Ok((false, bytes));
            }
        }
        let what =
            format!("Message {} has already been restored {TURNS} times today.", message.email_id);
        Err(Failure::new(Exit::Failed, what).next("dagctl mail restore ... --to FOLDER"))
    }

    fn request_id(
        &self,
        plan: &Plan,
        source: &Folder,
        message: &MessageMeta,
        target: &Folder,
        turn: u32,
    ) -> String {
        let again = if plan.again { "again" } else { "" };
        format!(
            "restore{again}-{}-{}-{}-{}-{turn}",
            tag(self.source, message),
            source.folder_id,
            message.uid,
            target.folder_id
        )
    }

    async fn is_there(&self, folder: &Folder, appended: &Appended) -> Result<bool> {
        if appended.uid_validity != folder.uid_validity {
            return Ok(false);
        }
        let one = UidSet::range(appended.uid, appended.uid);
        let page = self.client.list(self.address, &folder.folder_id, Some(one), "").await;
        Ok(!page.map_err(|error| self.failed(&error))?.messages.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(email_id: &str, content: u8, date: i64) -> MessageMeta {
        MessageMeta {
            email_id: email_id.into(),
            blake3: vec![content; 32].into(),
            internal_date: Some(dag_client::Timestamp { seconds: date, nanos: 0 }),
            ..MessageMeta::default()
        }
    }

    fn left(wanted: &[MessageMeta], there: &[MessageMeta]) -> Vec<String> {
        let missing = Present::new(there).missing(wanted.to_vec());
        missing.into_iter().map(|message| message.email_id).collect()
    }

    #[test]
    fn what_is_there_by_id_or_by_content_is_left_out_and_each_counts_once() {
        let wanted = [message("m-1", 1, 10), message("m-2", 2, 20), message("m-3", 2, 20)];
        assert_eq!(left(&wanted, &[]), ["m-1", "m-2", "m-3"]);
        assert_eq!(left(&wanted, &[message("m-1", 1, 10)]), ["m-2", "m-3"]);
        assert_eq!(left(&wanted, &[message("m-9", 2, 20)]), ["m-1", "m-3"], "one for one");
        let two = [message("m-9", 2, 20), message("m-8", 2, 20)];
        assert_eq!(left(&wanted, &two), ["m-1"]);
        let same = [message("m-3", 2, 20)];
        assert_eq!(left(&wanted, &same), ["m-1", "m-2"], "it stands for itself alone");
        let other = [message("m-1", 7, 30)];
        assert_eq!(left(&wanted, &other), ["m-1", "m-2", "m-3"], "its id was given out twice");
        let later = [message("m-9", 2, 21)];
        assert_eq!(left(&wanted, &later), ["m-1", "m-3"], "uploaded again with another date");
        let dated = [message("m-1", 2, 10), message("m-2", 2, 21)];
        assert_eq!(left(&dated, &later), ["m-1"], "the same date matches first");
    }

    #[test]
    fn a_message_that_matched_in_its_folder_cannot_also_stand_for_a_moved_one() {
        let (first, copy) = (message("m-1", 1, 10), message("m-2", 2, 20));
        let mut inbox = Present::new(&[first.clone(), copy.clone()]);
        assert_eq!(inbox.missing(vec![first.clone()]), []);
        let mut elsewhere = Present::rest_of([inbox].into_iter());
        assert_eq!(elsewhere.missing(vec![first.clone(), copy]), [first]);
    }

    #[test]
    fn a_batch_is_bounded_in_number_and_size() {
        let mut messages = vec![MessageMeta::default(); BATCH_MESSAGES + 3];
        messages[1].size = 4 * BATCH_BYTES;
        let lengths: Vec<usize> = batches(&messages).map(<[_]>::len).collect();
        assert_eq!(lengths, [2, BATCH_MESSAGES, 1]);
    }

    fn folder(id: &str, parent: &str, name: &str, uid_validity: u32) -> Folder {
        Folder {
            folder_id: id.into(),
            parent_id: parent.into(),
            display_name: name.into(),
            uid_validity,
            ..Folder::default()
        }
    }

    #[test]
    fn messages_go_to_the_folder_that_they_were_in_whatever_it_is_called_now() {
        let ours = [folder("f1", "", "INBOX", 1), folder("f2", "", "Renamed", 2)];
        let goal = |wish: &Wish, source: &Folder, same| {
            let (to, found) = goal(wish, source, &source.display_name, &ours, same);
            (to, found.map(|folder| folder.folder_id.clone()))
        };
        let whole = Wish::default();
        let old = folder("f2", "", "Work", 2);
        assert_eq!(goal(&whole, &old, true), ("Renamed".into(), Some("f2".into())));
        assert_eq!(goal(&whole, &old, false), ("Work".into(), None), "another mailbox's f2");
        let anew = folder("f2", "", "Work", 9);
        assert_eq!(goal(&whole, &anew, true), ("Work".into(), None), "f2 was made anew");
        let inbox = folder("f1", "", "inbox", 7);
        assert_eq!(goal(&whole, &inbox, true), ("inbox".into(), Some("f1".into())));
        let below = Wish { to: Some("Back".into()), ..Wish::default() };
        assert_eq!(goal(&below, &old, true), ("Back/Work".into(), None));
        let single = Wish { folder: Some("Work".into()), ..below };
        assert_eq!(goal(&single, &old, true), ("Back".into(), None));
    }
}
