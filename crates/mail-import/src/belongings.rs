//! Brings what a user has besides mail: rights, quotas, Sieve scripts and subscriptions of shared folders.
//!
//! A record has the values of the last run. Only what has changed at the source since then is applied, so a later run
//! does not undo what the user has changed here. A verification compares the source with the mailbox itself.
//!
//! | module | job |
//! | --- | --- |
//! | [`dovecot`] | reads them from Dovecot's files |
//! | [`rights`] | from another server's access control lists to ours |
//! | [`uidls`] | the IDs that POP3 clients know |

pub(crate) mod dovecot;
pub mod rights;
pub mod uidls;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::Path;

use dag_admin::folders::Folders;
use dag_client::v1::{self as api, ScriptChange};
use dag_client::{Client, Error, FieldMask};
use mail_mime::uidl::UidlFormat;
use serde::{Deserialize, Serialize};

use crate::import::brought::{load, record, save};
use crate::import::names::adapt;
use crate::import::report::{Mode, Report};

/// The end of the reason for something that an import leaves behind without the option.
pub(crate) const WHOLE_USER: &str = "use --whole-user";

/// Something that has a value. They are set in this order, and removed in the opposite one.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Item {
    /// With the name of its field in the mailbox's settings.
    Quota(String),
    /// With its name. The value is its text.
    Script(String),
    /// The value is its name.
    ActiveScript,
    /// With the path of a shared folder.
    Subscription(String),
    /// With the folder's path, whether it gives and does not deny, and the grantee. The value is its letters.
    Right(String, bool, String),
}

type Values = BTreeMap<Item, String>;

/// What a source has of one user.
#[derive(Debug, Clone, Default)]
pub struct Belongings {
    /// Identifies the source in later runs.
    pub source: String,
    /// Everything but the rights.
    pub values: Values,
    /// The access control list of each folder, by its levels.
    pub rights: BTreeMap<Vec<String>, rights::Entries>,
    /// The IDs by which POP3 clients know messages.
    pub uidls: Vec<uidls::Uidl>,
    /// What could not be read, and why. Nothing is removed then.
    pub unread: Vec<(String, String)>,
}

/// The mailbox that gets them.
pub struct Heir<'a> {
    /// Connected to the DAG.
    pub client: &'a Client,
    /// The mailbox, which need not exist in a plan.
    pub address: &'a str,
    /// Where it is noted what was brought.
    pub records: &'a Path,
    /// The kind of run.
    pub mode: Mode,
    /// The addresses of the source's logins.
    pub addresses: &'a BTreeMap<String, String>,
    /// That of the gateways.
    pub uidl_format: &'a UidlFormat,
}

impl fmt::Display for Item {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Quota(field) => write!(out, "the setting {field}"),
            Self::Script(name) => write!(out, "the script {name}"),
            Self::ActiveScript => write!(out, "the choice of the active script"),
            Self::Subscription(path) => write!(out, "the subscription of {path}"),
            Self::Right(path, _, grantee) => write!(out, "the rights of {grantee} on {path}"),
        }
    }
}

impl Heir<'_> {
    /// Is called after the mail has been imported, and after the mailboxes of all grantees have been made.
    pub async fn take(&self, source: Belongings, report: &mut Report) -> Result<(), Error> {
        let Belongings { source, mut values, rights, uidls, unread } = source;
        let is_complete = unread.is_empty();
        unread.into_iter().for_each(|(what, why)| report.leave(what, why));
        for (levels, entries) in rights {
            let path = adapt(&levels).join("/");
            for (grantee, letters) in self.translate(&path, entries, report).await? {
                let gives = !grantee.starts_with('-');
                report.shared_with.extend(gives.then(|| grantee.clone()));
                values.insert(Item::Right(path.clone(), gives, grantee), letters);
            }
        }
        check_scripts(&values, report);
        let mailbox = match self.client.mailbox(self.address).await {
            Err(error) if self.mode == Mode::Plan && error.problem().is_some() => {
                report.applied.extend(values.keys().map(Item::to_string));
                return Ok(());
            }
            mailbox => mailbox?,
        };
        let folders = Folders::read(self.client, self.address).await?;
        let here = self.present(&mailbox).await?;
        let file = record(self.records, self.address, &source).with_extension("belongings");
        // The record is a list of pairs, because the keys of a JSON object must be strings.
        let pairs: Vec<_> = load(&file, &mailbox.mailbox_id).unwrap_or_default();
        let mut known = Values::from_iter(pairs);
        // A verification also finds what only the mailbox has, apart from what the source has no opinion on.
        let is_own = |it: &&Item| matches!(it, Item::Quota(_) | Item::Subscription(_));
        let own = here.keys().filter(|it| self.mode == Mode::Verify && !is_own(it));
        let gone = known.keys().chain(own).filter(|it| is_complete && !values.contains_key(it));
        let gone = BTreeSet::from_iter(gone.cloned());
        // The rights on a folder are too wide without its denials.
        let mut undenied = BTreeSet::new();
        for item in values.keys().chain(gone.iter().rev()) {
            let wanted = values.get(item);
            let what =
                if wanted.is_some() { item.to_string() } else { format!("the end of {item}") };
            match (self.mode, item) {
                _ if wanted == here.get(item) => {}
                (Mode::Verify, _) => report.leave(what, "it differs in the mailbox".into()),
                _ if wanted == known.get(item) => {}
                (Mode::Plan, _) => report.applied.push(what),
                (_, Item::Right(path, ..)) if undenied.contains(path) => {
                    report.leave(what, "a denial on this folder has failed".into());
                    continue;
                }
                _ => match self.set(&folders, item, wanted).await {
                    Ok(()) => report.applied.push(what),
                    Err(error) if error.problem().is_none() => return Err(error),
                    Err(error) => {
                        if let Item::Right(path, false, _) = item {
                            undenied.insert(path);
                        }
                        report.leave(what, error.to_string());
                        continue;
                    }
                },
            }
            known.remove(item);
            known.extend(wanted.map(|value| (item.clone(), value.clone())));
        }
        if self.mode == Mode::Import
            && let Err(error) = save(&file, &mailbox.mailbox_id, Vec::from_iter(known))
        {
            report.leave(file.display().to_string(), error.to_string());
        }
        let inbox = folders.find(&[crate::files::INBOX.to_owned()]);
        match inbox.filter(|_| !uidls.is_empty() && self.mode != Mode::Plan) {
            Some(inbox) => self.keep_uidls(inbox, &uidls, report).await,
            None => Ok(()),
        }
    }

    async fn present(&self, mailbox: &api::Mailbox) -> Result<Values, Error> {
        let (client, address) = (self.client, self.address);
        let settings = mailbox.settings.clone().unwrap_or_default();
        let quotas =
            [("quota_bytes", settings.quota_bytes), ("quota_messages", settings.quota_messages)];
        let quotas = quotas.into_iter().filter(|(_, limit)| *limit > 0);
        let mut all: Values =
            quotas.map(|(field, limit)| (Item::Quota(field.into()), limit.to_string())).collect();
        for listed in client.list_scripts(address, Default::default()).await?.scripts {
            all.extend(listed.active.then(|| (Item::ActiveScript, listed.name.clone())));
            let request = api::ListScriptsRequest { name: listed.name, ..Default::default() };
            let scripts = client.list_scripts(address, request).await?.scripts;
            all.extend(scripts.into_iter().map(|it| (Item::Script(it.name), it.text)));
        }
        let names = client.subscriptions(address, Default::default()).await?.paths;
        all.extend(names.into_iter().map(|path| (Item::Subscription(path), String::new())));
        for folder in dag_admin::rights::with_shares(client, address.into()).await?.folders {
            for api::Share { grantee, rights } in folder.shares {
                let gives = !grantee.starts_with('-');
                all.insert(Item::Right(folder.path.clone(), gives, grantee.to_lowercase()), rights);
            }
        }
        Ok(all)
    }

    async fn set(
        &self,
        folders: &Folders<'_>,
        item: &Item,
        value: Option<&String>,
    ) -> Result<(), Error> {
        let (client, address, text) =
            (self.client, self.address, value.cloned().unwrap_or_default());
        let script = async |change: ScriptChange, name, text| {
            let (change, unchecked) = (change.into(), true);
            let request =
                api::ChangeScriptRequest { change, name, text, unchecked, ..<_>::default() };
            client.change_script(address, request).await.map(drop)
        };
        match item {
            Item::Quota(field) => {
                let limit = text.parse().unwrap_or(0);
                let settings = api::MailboxSettings {
                    quota_bytes: limit,
                    quota_messages: limit,
                    ..<_>::default()
                };
                let request = api::UpdateMailboxRequest {
                    settings: Some(settings),
                    update_mask: Some(FieldMask { paths: vec![field.clone()] }),
                    ..Default::default()
                };
                client.update_mailbox(address, request).await.map(drop)
            }
            Item::Script(name) if value.is_some() => {
                script(ScriptChange::Save, name.clone(), text).await
            }
            Item::Script(name) => script(ScriptChange::Remove, name.clone(), text).await,
            Item::ActiveScript => script(ScriptChange::Activate, text, String::new()).await,
            Item::Subscription(path) => folders.subscribe(path, value.is_some()).await,
            Item::Right(path, _, grantee) => {
                let folder = folders.find(&Vec::from_iter(path.split('/').map(str::to_owned)));
                let missing = || {
                    dag_client::Problem::new(
                        dag_client::Reason::FolderNotFound,
                        "the mailbox has no such folder",
                    )
                };
                let request = dag_admin::rights::share(
                    &folder.ok_or_else(missing)?.folder_id,
                    grantee,
                    &text,
                );
                client.set_folder_rights(address, request).await.map(drop)
            }
        }
    }
}

/// A script that cannot run is stored all the same, so that its user can correct it.
fn check_scripts(values: &Values, report: &mut Report) {
    for (item, text) in values {
        if let Item::Script(name) = item
            && let Err(error) = mail_sieve::Script::compile(text)
        {
            let (what, why) = (item.to_string(), format!("it will not run: {error}"));
            match values.get(&Item::ActiveScript) == Some(name) {
                true => report.leave(what, why),
                false => report.not_applied.push((what, why)),
            }
        }
    }
}
