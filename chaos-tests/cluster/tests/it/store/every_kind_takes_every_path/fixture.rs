//! Sets, changes, removes and observes each kind through the public API, in one mailbox for each case.

use std::cell::RefCell;
use std::collections::BTreeSet;

use anyhow::{Context as _, bail, ensure};
use cluster::mail::{adding_flags, deliver_one};
use dag_admin::rights;
use dag_client::v1::plan_mailbox_change_request::Request as Change;
use dag_client::v1::{
    self, Folder, MessageMeta, RightsOperation, ScriptChange, SpecialUse, UidSet,
};
use dag_client::{Append, Client, Expunge, FieldMask, FlagChange};
use dag_types::DatabaseId;

use super::kinds::{DeclaredKind, Kind, Story};
use crate::store::accounts::{forward, login, password, set};
use crate::store::scanner::word;

const DAY_MS: u64 = 86_400_000;
const USES: [SpecialUse; 4] =
    [SpecialUse::Unspecified, SpecialUse::Archive, SpecialUse::Important, SpecialUse::Flagged];
const PLACES: [&str; 4] = ["Work", "Drafts", "Sent", "Junk"];
/// The client sends a message of this size as a stream.
const LARGE_BYTES: usize = dag_api::limits::SINGLE_FRAME_BYTES_MAX;

/// Builds a request whose other fields have their defaults.
macro_rules! request {
    ($name:ident { $($fields:tt)* }) => { v1::$name { $($fields)*, ..Default::default() } };
}

/// One story of one kind. Its mailbox starts with the folder `Work`, which has one message.
#[derive(Debug, Clone)]
pub struct Case {
    pub of: DeclaredKind,
    pub story: &'static Story,
    pub address: String,
    pub id: String,
}

impl Case {
    /// The word of a level, which no other case has.
    pub fn word(&self, level: u8) -> String {
        word(&format!("{} {level}", self.address))
    }

    /// What [`Fixture::observe`] returns at a level.
    pub fn value(&self, level: u8) -> String {
        let (number, word) = (u64::from(level), self.word(level));
        match self.of.kind {
            Kind::QuotaBytes | Kind::QuotaItemsBytes => (number << 30).to_string(),
            Kind::QuotaMessages | Kind::QuotaFolders => (number * 100).to_string(),
            Kind::AppendLimit => (number << 20).to_string(),
            Kind::Retention => ((14 + number) * DAY_MS).to_string(),
            Kind::FolderUse => format!("{:?}", USES[usize::from(level)]),
            Kind::Place => PLACES[usize::from(level)].into(),
            Kind::Right => ["", "lr", "lrs", "lw"][usize::from(level)].into(),
            _ if level == 0 => String::new(),
            Kind::Owner | Kind::FolderName | Kind::Flags | Kind::Account | Kind::Forward => word,
            Kind::Script | Kind::OperatorScript => word,
            // The trace, which outlasts an erasure, names a mailbox's scripts.
            Kind::ActiveScript => format!("script{level}"),
            Kind::Hold | Kind::Subscription | Kind::Deletion | Kind::Item => "yes".into(),
            Kind::Message | Kind::PrivateFolder | Kind::Bodies => "yes".into(),
            Kind::Folder | Kind::SubscribedName | Kind::Alias | Kind::Domain => self.word(1),
        }
    }

    /// Whether each step of the story changes the value. The kinds that combine several others are only set.
    pub fn is_possible(&self) -> bool {
        let is_combined = matches!(self.of.kind, Kind::PrivateFolder | Kind::Bodies);
        [self.story.later, self.story.serving].iter().all(|then| {
            let levels = [&[0], self.story.common, then].concat();
            let is_change = |it: &[u8]| self.value(it[0]) != self.value(it[1]);
            levels.windows(2).all(is_change) && !(is_combined && levels[1..].contains(&0))
        })
    }

    /// Level 0 is the message in `Work`. Each message belongs to the same thread.
    pub fn mail(&self, level: u8) -> Vec<u8> {
        let (word, is_large) = (self.word(level), self.of.kind == Kind::Bodies && level == 1);
        let head = format!("Message-ID: <{level}@x>\r\nReferences: <0@x>\r\nSubject: {word}");
        let lines = if is_large { LARGE_BYTES / word.len() } else { 1 };
        format!("{head}\r\n\r\n{}", format!("{word}\r\n").repeat(lines)).into_bytes()
    }
}

/// A client that records which changing methods it has called.
pub struct Fixture {
    pub client: Client,
    pub called: RefCell<BTreeSet<&'static str>>,
}

impl Fixture {
    pub fn via(&self, method: &'static str) -> &Client {
        self.called.borrow_mut().insert(method);
        &self.client
    }

    /// Creates the mailbox at level 0.
    pub async fn create(&self, case: &mut Case, database: DatabaseId) -> anyhow::Result<()> {
        let (at, id) = (&case.address, format!("{}-{}", database.0, jiff::Timestamp::now()));
        let new = self.via("CreateMailbox").create_mailbox_in(at, Some(database), id).await?;
        let work = self.via("CreateFolder").create_folder(at, "", "Work").await?.folder_id;
        self.append("AppendMessage", case, &work, 0).await?;
        if case.of.kind == Kind::PrivateFolder {
            let team = self.client.create_folder(at, "", "Team").await?.folder_id;
            self.grant(case, &team, "lr").await?;
        }
        if matches!(case.of.kind, Kind::Place | Kind::Bodies) {
            for name in &PLACES[1..] {
                self.client.create_folder(at, "", name).await?;
            }
        }
        if case.of.kind == Kind::ActiveScript {
            for level in 1..=3 {
                self.script(case, ScriptChange::Add, &case.value(level), "").await?;
            }
        }
        case.id = new.mailbox.mailbox_id;
        Ok(())
    }

    /// Sets a level.
    pub async fn put(&self, case: &Case, level: u8) -> anyhow::Result<()> {
        let (at, value, is_set) = (&case.address, case.value(level), level > 0);
        let (number, name) = (value.parse::<u64>().unwrap_or(0), case.word(1));
        let mask = |field: &str| Some(FieldMask { paths: vec![field.into()] });
        let setting = async |field, settings| {
            let request = request!(UpdateMailboxRequest { settings, update_mask: mask(field) });
            anyhow::Ok(self.via("UpdateMailbox").update_mailbox(at, request).await.map(drop)?)
        };
        macro_rules! setting {
            ($field:ident: $value:expr) => {
                setting(stringify!($field), Some(request!(MailboxSettings { $field: $value })))
                    .await?
            };
        }
        let work = async || anyhow::Ok(self.folder(case, "Work").await?.folder_id);
        let profile = async |field, folder| {
            let folder = Some(Folder { folder_id: work().await?, ..folder });
            let request = request!(UpdateFolderRequest { folder, update_mask: mask(field) });
            anyhow::Ok(self.via("UpdateFolder").update_folder(at, request).await.map(drop)?)
        };
        match case.of.kind {
            Kind::QuotaBytes => setting!(quota_bytes: number),
            Kind::QuotaMessages => setting!(quota_messages: number),
            Kind::QuotaFolders => setting!(quota_folders: number as u32),
            Kind::QuotaItemsBytes => setting!(quota_recoverable_bytes: number),
            Kind::Retention => setting!(retention_ms: number),
            Kind::Hold => setting!(litigation_hold: is_set),
            Kind::Owner => setting!(owner: value),
            Kind::AppendLimit => setting!(append_limit_bytes: number),
            Kind::Folder if is_set => drop(self.client.create_folder(at, "", &name).await?),
            Kind::Folder => self.delete_folder(case, self.folder(case, &name).await?).await?,
            Kind::FolderName => {
                profile("display_name", request!(Folder { display_name: format!("Work{value}") }))
                    .await?;
            }
            Kind::FolderUse => {
                let special_use = USES[usize::from(level)].into();
                profile("special_use", request!(Folder { special_use })).await?;
            }
            Kind::Subscription => self.subscribe(case, "Work", is_set).await?,
            Kind::SubscribedName => self.subscribe(case, &name, is_set).await?,
            Kind::Right => self.grant(case, &work().await?, &value).await?,
            Kind::PrivateFolder => {
                let team = self.folder(case, "Team").await?.folder_id;
                let private = self.client.create_folder(at, &team, &name).await?.folder_id;
                self.grant(case, &private, "").await?;
                self.append("AppendMessage", case, &private, 1).await?;
            }
            Kind::Message if is_set => {
                deliver_one(self.via("DeliverMessage"), &case.id, at, case.mail(1)).await?;
            }
            Kind::Message => self.empty(case, self.folder(case, "INBOX").await?).await?,
            Kind::Flags => {
                let change = FlagChange {
                    operation: v1::FlagOperation::Replace,
                    keywords: Vec::from_iter(is_set.then_some(value)),
                    ..adding_flags(work().await?, every_uid(), level.into())
                };
                self.via("StoreFlags").store_flags(at, change).await?;
            }
            Kind::Place => {
                let (from, _) = self.find(case, 0).await?.pop().context("no message")?;
                let (folder_id, uids) = (from.folder_id, Some(every_uid()));
                let to_folder_id = self.folder(case, &value).await?.folder_id;
                let request = request!(MoveMessagesRequest { folder_id, uids, to_folder_id });
                self.via("MoveMessages").move_messages(at, request).await?;
            }
            Kind::Bodies => self.put_bodies(case).await?,
            Kind::Item if is_set => self.empty(case, self.folder(case, "Work").await?).await?,
            Kind::Item => {
                let request =
                    request!(RestoreRecoverableItemsRequest { item_ids: self.items(case).await? });
                self.via("RestoreRecoverableItems").restore_items(at, request).await?;
            }
            Kind::Alias => {
                let (mailbox, alias) = (at.clone(), vec![format!("{name}@example.org")]);
                let (add, remove) = if is_set { (alias, vec![]) } else { (vec![], alias) };
                let request = v1::ChangeMailboxAddressesRequest { mailbox, add, remove };
                self.via("ChangeMailboxAddresses").change_mailbox_addresses(request).await?;
            }
            Kind::Deletion if is_set => self.delete(case).await?,
            Kind::Deletion => {
                let request = v1::UndeleteMailboxRequest { mailbox: at.clone() };
                self.via("UndeleteMailbox").undelete_mailbox(request).await?;
            }
            Kind::Account if level == 2 => {
                let request = v1::ChangePasswordRequest {
                    mailbox_id: case.id.clone(),
                    old_password_hash: case.value(1),
                    new_password_hash: value,
                };
                self.via("ChangePassword").change_password(request).await?;
            }
            Kind::Account => {
                let removal = request!(AccountChange { user: at.clone(), remove: true });
                let change = if is_set { password(at, &value) } else { removal };
                set(self.via("SetAccounts"), [change]).await?;
            }
            Kind::Domain => {
                let (name, remove) = (format!("{name}.example"), !is_set);
                let changes = vec![request!(DomainChange { name, remove })];
                let request = request!(SetDomainsRequest { changes });
                let results = self.via("SetDomains").set_domains(request).await?.results;
                ensure!(results[0].failure.is_none(), "{results:?}");
            }
            Kind::Forward => {
                let targets = [at.as_str(), &format!("{value}@private.example")];
                forward(self.via("SetForwards"), at, if is_set { &targets } else { &[] }).await?;
            }
            Kind::Script => {
                let change = if is_set { ScriptChange::Save } else { ScriptChange::Remove };
                self.script(case, change, "Rules", &format!("#{value}")).await?;
            }
            Kind::ActiveScript => self.script(case, ScriptChange::Activate, &value, "").await?,
            Kind::OperatorScript => {
                let text = is_set.then(|| format!("#{value}"));
                let request = request!(SetOperatorScriptRequest { name, text });
                self.via("SetOperatorScript").set_operator_script(request).await?;
            }
        }
        Ok(())
    }

    pub async fn script(
        &self,
        case: &Case,
        change: ScriptChange,
        name: &str,
        text: &str,
    ) -> anyhow::Result<()> {
        let (change, name, text) = (change.into(), name.into(), text.into());
        let request = request!(ChangeScriptRequest { change, name, text });
        Ok(self.via("ChangeScript").change_script(&case.address, request).await.map(drop)?)
    }

    /// Leaves the large message in `Drafts`, `Old` and `Work`, and purges a small one.
    async fn put_bodies(&self, case: &Case) -> anyhow::Result<()> {
        let (at, folder_id) = (&case.address, self.folder(case, "Work").await?.folder_id);
        deliver_one(self.via("DeliverMessages"), &case.id, at, case.mail(1)).await?;
        let request = request!(RenameInboxRequest { display_name: "Old".into() });
        self.via("RenameInbox").rename_inbox(at, request).await?;
        self.append("AppendMessages", case, &folder_id, 1).await?;
        let (uids, to_folder_id) =
            (Some(every_uid()), self.folder(case, "Drafts").await?.folder_id);
        let request = request!(CopyMessagesRequest { folder_id, uids, to_folder_id });
        self.via("CopyMessages").copy(at, request).await?;

        let sent = self.folder(case, "Sent").await?;
        let messages = vec![request!(AppendBatchItem { content: case.mail(2).into() })];
        let request = request!(AppendBatchRequest { folder_id: sent.folder_id.clone(), messages });
        self.via("AppendBatch").append_batch(at, request).await?;
        self.empty(case, sent).await?;
        let request = request!(PurgeRecoverableItemsRequest { item_ids: self.items(case).await? });
        Ok(self.via("PurgeRecoverableItems").purge_items(at, request).await.map(drop)?)
    }

    /// The present value, in the form of [`Case::value`].
    pub async fn observe(&self, case: &Case) -> anyhow::Result<String> {
        let (at, client, name) = (&case.address, &self.client, case.word(1));
        let settings = async || client.mailbox(at).await?.settings.context("no settings");
        let work = async || self.folder(case, "Work").await;
        let yes = |is_set: bool| if is_set { case.value(1) } else { String::new() };
        let places = async |level| {
            let found = self.find(case, level).await?.into_iter();
            let names: BTreeSet<_> =
                found.map(|(folder, it)| (folder.display_name, it.uid)).collect();
            anyhow::Ok(names.into_iter().map(|(name, _)| name).collect::<Vec<_>>().join(" "))
        };
        let only_in = |found: String, wanted: &str| if found == wanted { yes(true) } else { found };
        Ok(match case.of.kind {
            Kind::QuotaBytes => settings().await?.quota_bytes.to_string(),
            Kind::QuotaMessages => settings().await?.quota_messages.to_string(),
            Kind::QuotaFolders => settings().await?.quota_folders.to_string(),
            Kind::QuotaItemsBytes => settings().await?.quota_recoverable_bytes.to_string(),
            Kind::Retention => settings().await?.retention_ms.to_string(),
            Kind::Hold => yes(settings().await?.litigation_hold),
            Kind::Owner => settings().await?.owner,
            Kind::AppendLimit => settings().await?.append_limit_bytes.to_string(),
            Kind::Folder => yes(client.folders(at).await?.iter().any(|it| it.display_name == name)),
            Kind::FolderName => work().await?.display_name.replace("Work", ""),
            Kind::FolderUse => format!("{:?}", work().await?.special_use()),
            Kind::Subscription => yes(work().await?.subscribed),
            Kind::SubscribedName => {
                client.subscriptions(at, Default::default()).await?.paths.join(" ")
            }
            Kind::Right => {
                let request =
                    request!(GetFolderRightsRequest { folder_id: work().await?.folder_id });
                let entries = client.folder_rights(at, request).await?.entries;
                entries.into_iter().map(|it| it.rights).collect()
            }
            Kind::PrivateFolder => only_in(places(1).await?, &name),
            Kind::Message => only_in(places(1).await?, "INBOX"),
            Kind::Bodies => only_in(places(1).await?, "Drafts Old Work"),
            Kind::Place => places(0).await?,
            Kind::Flags => {
                let (_, message) = self.find(case, 0).await?.pop().context("no message")?;
                let keywords = message.keywords.join(" ");
                ensure!(keywords == case.value(message.system_flags as u8), "{message:?}");
                keywords
            }
            Kind::Item => match (places(0).await?.as_str(), self.items(case).await?.is_empty()) {
                ("Work", _) => yes(false),
                ("", false) => yes(true),
                ("", true) => "lost".into(),
                (other, _) => other.into(),
            },
            Kind::Alias => {
                let (address, mailbox) = (format!("{name}@example.org"), client.mailbox(at).await?);
                let is_listed = mailbox.addresses.contains(&address);
                let owner = client.resolve_address(request!(ResolveAddressRequest { address }));
                let owner = owner.await?.mailbox.map(|it| it.mailbox_id);
                ensure!(owner == is_listed.then_some(mailbox.mailbox_id), "the directory differs");
                yes(is_listed)
            }
            Kind::Deletion if client.mailbox(at).await.is_ok() => yes(false),
            Kind::Deletion => {
                let change = Change::Undelete(v1::UndeleteMailboxRequest { mailbox: at.clone() });
                ensure!(!client.plan_mailbox_change(at, change).await?.was_so, "it is unreadable");
                yes(true)
            }
            Kind::Account => login(client, at).await?.unwrap_or_default().password_hash,
            Kind::Domain => {
                let domains = client.list_hosted_domains(Default::default()).await?.domains;
                yes(domains.contains(&format!("{name}.example")))
            }
            Kind::Forward => {
                let request = request!(ResolveAddressRequest { address: at.clone() });
                let targets = client.resolve_address(request).await?.targets;
                targets.iter().filter_map(|it| it.strip_suffix("@private.example")).collect()
            }
            Kind::Script => {
                let request = request!(ListScriptsRequest { name: "Rules".into() });
                comment(client.list_scripts(at, request).await.map(|it| it.scripts))?
            }
            Kind::ActiveScript => {
                let scripts = client.list_scripts(at, Default::default()).await?.scripts;
                scripts.into_iter().filter(|it| it.active).map(|it| it.name).collect()
            }
            Kind::OperatorScript => {
                let request = v1::ListOperatorScriptsRequest { name };
                comment(client.list_operator_scripts(request).await.map(|it| it.scripts))?
            }
        })
    }

    /// Whether a second user, whose identifiers are the case's words, can fetch a message.
    pub async fn is_readable(&self, case: &Case) -> anyhow::Result<bool> {
        let reader = self.client.acting_as((0..4).map(|level| case.word(level)));
        for (folder, message) in self.messages(case).await? {
            match reader.fetch(&case.address, &folder.folder_id, message.uid).await {
                Ok(_) => return Ok(true),
                Err(error) => match error.problem().map(|it| it.reason.as_str()) {
                    Some("ACCESS_DENIED" | "FOLDER_NOT_FOUND") => {}
                    _ => bail!(error),
                },
            }
        }
        Ok(false)
    }

    /// Removes the script, expunges every message, and deletes all folders but the INBOX and the shared parent of the private one.
    pub async fn wipe(&self, case: &Case) -> anyhow::Result<()> {
        if case.of.kind == Kind::Script && !self.observe(case).await?.is_empty() {
            self.put(case, 0).await?;
        }
        for folder in self.client.folders(&case.address).await? {
            self.empty(case, folder.clone()).await?;
            if folder.subscribed && folder.display_name == "Work" {
                self.subscribe(case, "Work", false).await?;
            }
            if !["INBOX", "Team"].contains(&folder.display_name.as_str()) {
                self.delete_folder(case, folder).await?;
            }
        }
        Ok(())
    }

    /// Lifts the hold, and purges the mailbox.
    pub async fn purge(&self, case: &Case) -> anyhow::Result<()> {
        if case.of.kind == Kind::Hold {
            self.put(case, 0).await?;
        }
        self.delete(case).await?;
        let request = v1::PurgeMailboxRequest { mailbox: case.address.clone() };
        Ok(self.via("PurgeMailbox").purge_mailbox(request).await.map(drop)?)
    }

    async fn delete(&self, case: &Case) -> anyhow::Result<()> {
        let request = v1::DeleteMailboxRequest { mailbox: case.address.clone() };
        Ok(self.via("DeleteMailbox").delete_mailbox(request).await.map(drop)?)
    }

    /// The only folder whose name starts like this.
    async fn folder(&self, case: &Case, name: &str) -> anyhow::Result<Folder> {
        let mut folders = self.client.folders(&case.address).await?;
        folders.retain(|it| it.display_name.starts_with(name));
        ensure!(folders.len() == 1, "{} folders are named {name}", folders.len());
        Ok(folders.remove(0))
    }

    async fn messages(&self, case: &Case) -> anyhow::Result<Vec<(Folder, MessageMeta)>> {
        let mut found = Vec::new();
        for folder in self.client.folders(&case.address).await?.iter().filter(|it| it.exists > 0) {
            let messages = self.client.list_all(&case.address, &folder.folder_id).await?;
            found.extend(messages.into_iter().map(|message| (folder.clone(), message)));
        }
        Ok(found)
    }

    /// The messages whose content is the mail of a level.
    async fn find(&self, case: &Case, level: u8) -> anyhow::Result<Vec<(Folder, MessageMeta)>> {
        let mut found = Vec::new();
        for (folder, message) in self.messages(case).await? {
            let fetched = self.client.fetch(&case.address, &folder.folder_id, message.uid).await?;
            found.extend((fetched.content == case.mail(level)).then_some((folder, message)));
        }
        Ok(found)
    }

    async fn items(&self, case: &Case) -> anyhow::Result<Vec<u64>> {
        let items = self.client.recoverable_items(&case.address, Default::default()).await?.items;
        Ok(items.iter().map(|it| it.item_id).collect())
    }

    async fn append(
        &self,
        method: &'static str,
        case: &Case,
        folder_id: &str,
        level: u8,
    ) -> anyhow::Result<()> {
        let (folder_id, content) = (folder_id.into(), case.mail(level).into());
        let append = Append { folder_id, content, ..Append::default() };
        Ok(self.via(method).append(&case.address, append).await.map(drop)?)
    }

    async fn empty(&self, case: &Case, folder: Folder) -> anyhow::Result<()> {
        let all = Expunge { folder_id: folder.folder_id, uids: every_uid(), ..Expunge::default() };
        Ok(self.via("ExpungeMessages").expunge(&case.address, all).await.map(drop)?)
    }

    async fn delete_folder(&self, case: &Case, folder: Folder) -> anyhow::Result<()> {
        let request = request!(DeleteFolderRequest { folder_id: folder.folder_id });
        Ok(self.via("DeleteFolder").delete_folder(&case.address, request).await.map(drop)?)
    }

    async fn subscribe(&self, case: &Case, path: &str, subscribed: bool) -> anyhow::Result<()> {
        let request = request!(SetSubscriptionRequest { path: path.into(), subscribed });
        Ok(self.via("SetSubscription").set_subscription(&case.address, request).await.map(drop)?)
    }

    async fn grant(&self, case: &Case, folder_id: &str, letters: &str) -> anyhow::Result<()> {
        let request = rights::change(folder_id, RightsOperation::Replace, (&case.word(1), letters));
        Ok(self.via("SetFolderRights").set_folder_rights(&case.address, request).await.map(drop)?)
    }
}

/// The text of a script that is only a comment, or nothing if there is no such script.
fn comment(listed: Result<Vec<v1::Script>, dag_client::Error>) -> anyhow::Result<String> {
    match listed {
        Ok(scripts) => Ok(scripts[0].text.replace('#', "")),
        Err(error) if error.to_string().contains("no script with this name") => Ok(String::new()),
        Err(error) => bail!(error),
    }
}

fn every_uid() -> UidSet {
    UidSet::range(1, u32::MAX)
}
