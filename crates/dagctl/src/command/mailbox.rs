//! `dagctl mailbox`: addresses and the databases that hold their mail.

mod address_list;
pub mod create;
pub mod forwards;
mod join;
mod lifecycle;
pub mod plan;
mod restore;
mod retention;
mod share;
mod usage;

use dag_admin::addresses::domain_key;
use dag_admin::connect::{cannot, connect};
use dag_admin::folders::path;
use dag_admin::pages::all_pages;
use dag_admin::served::{Entry, Service};
use dag_api::admin::v1::{GetStatusResponse, ListMailboxesRequest, MailboxEntry};
use dag_api::mailbox::v1::plan_mailbox_change_request::Request;
use dag_client::v1::{
    ChangeMailboxAddressesRequest, Folder, GetQuotaRequest, MailboxSettings, Quota, QuotaResource,
    UpdateMailboxRequest,
};
use dag_client::{FieldMask, MailboxName};
use dag_types::{DatabaseId, MailboxId};
use serde::Serialize;

use crate::admin::{Admin, Client};
use crate::command::mailbox::create::CreateArgs;
use crate::command::mailbox::lifecycle::MoveArgs;
use crate::command::mailbox::restore::RestoreArgs;
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::names;
use crate::output::{Form, bytes, table};
use crate::time::time;

/// What can be done with mailboxes.
#[derive(Debug, clap::Subcommand)]
pub enum MailboxCommand {
    /// Create mailboxes, from the command line or from a file
    Create(CreateArgs),
    /// Show a mailbox's settings, quota and folders
    Show {
        /// Address or ID of the mailbox
        address: String,
    },
    /// Set a mailbox's quotas, retention period and litigation hold
    ///
    /// Settings that you do not specify keep their values. A quota of 0 means no limit. In sizes,
    /// KB, MB, GB and TB are powers of 1000; K, M, G, T, KiB, MiB, GiB and TiB are powers of 1024;
    /// a number without a unit means bytes.
    SetQuota(SetQuotaArgs),
    /// Give the DAG's retention period to every mailbox that has none
    ApplyRetention {
        /// Show what would be done without changing anything
        #[arg(long)]
        plan: bool,
    },
    /// Delete mailboxes. They can be undeleted for at least 30 days
    Delete {
        /// Addresses or IDs of the mailboxes
        #[arg(required = true)]
        mailboxes: Vec<String>,
        /// Show what would be done without changing anything
        #[arg(long)]
        plan: bool,
    },
    /// Undo the deletion of a mailbox, which returns with all its mail
    Undelete {
        /// Address or ID of the mailbox
        mailbox: String,
        /// Show what would be done without changing anything
        #[arg(long)]
        plan: bool,
    },
    /// Permanently remove a deleted mailbox and release its addresses
    ///
    /// This cannot be undone, and requires --apply. The nodes erase the mail from their files by the
    /// erasure deadline, or when you run `dagctl db erase`. Existing snapshots still contain it.
    Purge {
        /// Address or ID of the mailbox
        mailbox: String,
        /// Perform the purge
        #[arg(long, conflicts_with = "plan")]
        apply: bool,
        /// Show what would be done without changing anything
        #[arg(long)]
        plan: bool,
    },
    /// Restore purged mailboxes from the backup, with their addresses, settings and UIDs
    ///
    /// The command never replaces a mailbox; `dagctl mail restore` adds messages to one that exists.
    /// Without --apply, it only shows what it would do.
    Restore(Box<RestoreArgs>),
    /// Add addresses (aliases) to a mailbox
    AddAddress {
        /// Address or ID of the mailbox
        mailbox: String,
        /// Addresses to add
        #[arg(required = true)]
        addresses: Vec<String>,
        /// Show what would be done without changing anything
        #[arg(long)]
        plan: bool,
    },
    /// Remove addresses from a mailbox
    RemoveAddress {
        /// An address that the mailbox keeps, or its ID
        mailbox: String,
        /// Addresses to remove
        #[arg(required = true)]
        addresses: Vec<String>,
        /// Show what would be done without changing anything
        #[arg(long)]
        plan: bool,
    },
    /// Move a mailbox to another database while it stays online
    Move(MoveArgs),
    /// Add the mail of one mailbox to another of the same person, and delete the first
    ///
    /// Use this when the merge of a lost site has returned a second mailbox for one address. No
    /// message is added twice, so an interrupted join can be run again. Folders keep their rights,
    /// and a litigation hold applies to both mailboxes afterwards.
    Join(join::JoinArgs),
    /// Show or change who can use the folders of a mailbox
    ///
    /// Without --with, this lists what the mailbox shares, and what others share with its user. A public folder is a
    /// mailbox without an account that is shared with anyone.
    Share(share::ShareArgs),
    /// List all mailbox addresses
    List {
        /// List only the mailboxes in this database
        #[arg(long, value_name = "DATABASE")]
        db: Option<String>,
        /// List only the addresses in this domain
        #[arg(long, value_parser = crate::items::name)]
        domain: Option<String>,
        /// Show the size and quota of each mailbox, with totals for each domain
        #[arg(long)]
        usage: bool,
    },
}

/// What changes. 0 is "no bound".
#[derive(Debug, clap::Args)]
pub struct SetQuotaArgs {
    /// Address or ID of the mailbox
    address: String,
    /// Maximum total size of all messages, for example 500MiB or 5GB
    #[arg(long, value_name = "SIZE", value_parser = units::size::bytes)]
    storage: Option<u64>,
    /// Maximum number of messages in all folders
    #[arg(long, value_name = "COUNT")]
    messages: Option<u64>,
    /// Maximum number of folders, including INBOX
    #[arg(long, value_name = "COUNT")]
    folders: Option<u32>,
    /// Maximum total size of expunged messages kept for recovery, for example 1G. The oldest are
    /// purged first
    #[arg(long, value_name = "SIZE", value_parser = units::size::bytes)]
    recoverable: Option<u64>,
    /// Maximum size of one message, for example 25MB
    #[arg(long, value_name = "SIZE", value_parser = units::size::bytes)]
    append_limit: Option<u64>,
    /// How long expunged messages remain recoverable, for example 30, 30d or 2w. 0 disables
    /// retention
    #[arg(long, value_name = "DAYS", value_parser = units::duration::days)]
    retention_days: Option<u64>,
    /// Litigation hold: while it is true, nothing is permanently removed
    #[arg(long, value_name = "BOOL")]
    hold: Option<bool>,
    /// Identifier that has all rights on all folders when a front end acts for it. An empty one
    /// removes the owner
    #[arg(long, value_name = "IDENTIFIER")]
    owner: Option<String>,
    /// Show what would be done without changing anything
    #[arg(long)]
    plan: bool,
}

/// Carries a command out.
pub async fn run(command: MailboxCommand, admin: &Admin, form: Form) -> Result {
    use MailboxCommand as M;
    match command {
        M::List { db, domain, usage } => list(db, domain, usage, admin, form).await,
        M::ApplyRetention { plan } => retention::apply(plan, admin, form).await,
        M::Show { address } => show_one(&address, admin, form).await,
        M::Create(args) => create::run(args, admin, form).await,
        M::SetQuota(args) => set_quota(&args, admin, form).await,
        M::Delete { mailboxes, plan } => lifecycle::delete(&mailboxes, plan, admin, form).await,
        M::Undelete { mailbox, plan } => lifecycle::undelete(mailbox, plan, admin, form).await,
        M::Purge { mailbox, apply, .. } => lifecycle::purge(mailbox, apply, admin, form).await,
        M::AddAddress { mailbox, addresses: add, plan } => {
            let request = ChangeMailboxAddressesRequest { mailbox, add, remove: Vec::new() };
            lifecycle::change_addresses(request, plan, admin, form).await
        }
        M::RemoveAddress { mailbox, addresses: remove, plan } => {
            let request = ChangeMailboxAddressesRequest { mailbox, add: Vec::new(), remove };
            lifecycle::change_addresses(request, plan, admin, form).await
        }
        M::Restore(args) => restore::run(&args, admin, form).await,
        M::Share(args) => share::run(args, admin, form).await,
        M::Join(args) => join::run(args, admin, form).await,
        M::Move(args) => lifecycle::relocate(args, admin, form).await,
    }
}

/// A mailbox's line.
#[derive(Debug, Serialize)]
pub struct MailboxLine {
    pub address: String,
    pub mailbox_id: String,
    pub database: String,
    /// Its creation was interrupted; repeating it finishes it.
    pub reserved_only: bool,
    /// The first address of the same mailbox, where this is another one.
    pub alias_of: Option<String>,
    /// It was deleted, and can be brought back until then.
    pub undelete_until: Option<String>,
    /// The database that it moves to.
    pub moving_to: Option<String>,
}

/// Without a database there is no place for a mailbox, and waiting brings none.
pub async fn check_is_database(admin: &Admin) -> Result {
    expect_database(&admin.get_status().await?)
}

pub fn expect_database(status: &GetStatusResponse) -> Result {
    let mut ids = status
        .databases
        .iter()
        .filter(|it| !it.spool)
        .map(|database| DatabaseId(database.database_id));
    if ids.any(|id| id >= DatabaseId::FIRST_MAILBOX_DATABASE) {
        return Ok(());
    }
    Err(Failure::new(Exit::Failed, "There is no database yet that could hold a mailbox.")
        .next("dagctl db create DB1"))
}

/// A mailbox with all that is known of it.
#[derive(Debug, Serialize)]
struct Shown {
    address: String,
    mailbox_id: String,
    database: String,
    addresses: Vec<String>,
    highest_modseq: u64,
    litigation_hold: bool,
    retention_ms: u64,
    owner: String,
    append_limit_bytes: u64,
    quotas: Vec<ShownQuota>,
    folders: Vec<ShownFolder>,
    service: Service,
}

#[derive(Debug, Serialize)]
struct ShownQuota {
    resource: &'static str,
    used: u64,
    limit: u64,
}

#[derive(Debug, Serialize)]
struct ShownFolder {
    path: String,
    folder_id: String,
    exists: u64,
    unseen: u64,
    size_bytes: u64,
    uid_validity: u32,
    uid_next: u32,
}

/// The mailbox with this ID or address.
fn named(text: &str) -> MailboxName {
    text.parse::<MailboxId>().map_or_else(|_| text.into(), MailboxName::Id)
}

/// Shows one mailbox.
pub async fn show_one(address: &str, admin: &Admin, form: Form) -> Result {
    let client = connect(admin).await?;
    let read = || cannot(format!("read mailbox {address}"));
    let mailbox = client.mailbox(named(address)).await.map_err(read())?;
    let quotas = client.quota(named(address), GetQuotaRequest::default()).await;
    let quotas = quotas.map_err(read())?.quotas;
    let folders = client.folders(named(address)).await.map_err(read())?;
    let entry = Entry::read(mailbox.addresses.first().map_or(address, |it| it), admin).await.ok();
    let status = admin.get_status().await?;
    let service =
        Service::of_address(&status, Some(mailbox.database_id), entry.as_ref(), Some(&mailbox));
    let settings = mailbox.settings.unwrap_or_default();
    let quota = |quota: Quota| ShownQuota {
        resource: resource(quota.resource()),
        used: quota.used,
        limit: quota.limit,
    };
    let mut shown = Shown {
        address: address.to_owned(),
        mailbox_id: mailbox.mailbox_id,
        database: name_in(&status, DatabaseId(mailbox.database_id)),
        service,
        addresses: mailbox.addresses,
        highest_modseq: mailbox.highest_modseq,
        litigation_hold: settings.litigation_hold,
        retention_ms: settings.retention_ms,
        owner: settings.owner,
        append_limit_bytes: settings.append_limit_bytes,
        quotas: quotas.into_iter().map(quota).collect(),
        folders: folders.iter().map(|folder| shown_folder(folder, &folders)).collect(),
    };
    shown.folders.sort_by(|one, next| one.path.cmp(&next.path));
    form.print(&shown, page)
}

fn resource(resource: QuotaResource) -> &'static str {
    match resource {
        QuotaResource::Unspecified => "?",
        QuotaResource::Storage => "storage",
        QuotaResource::Message => "messages",
        QuotaResource::Mailbox => "folders",
        QuotaResource::Recoverable => "recoverable",
    }
}

fn shown_folder(folder: &Folder, all: &[Folder]) -> ShownFolder {
    ShownFolder {
        path: path(folder, all),
        folder_id: folder.folder_id.clone(),
        exists: folder.exists,
        unseen: folder.unseen,
        size_bytes: folder.size_bytes,
        uid_validity: folder.uid_validity,
        uid_next: folder.uid_next,
    }
}

fn page(shown: &Shown) -> String {
    let service = shown.service.words();
    let hold = if shown.litigation_hold { ", on hold" } else { "" };
    let kept = match shown.retention_ms {
        0 => "expunged messages cannot be restored".to_owned(),
        millis => format!("expunged messages can be restored for {} h", millis / 3_600_000),
    };
    let quotas = shown.quotas.iter().map(|quota| {
        let is_bytes = matches!(quota.resource, "storage" | "recoverable");
        let amount = |value: u64| if is_bytes { bytes(value) } else { value.to_string() };
        let limit = if quota.limit == 0 { "-".to_owned() } else { amount(quota.limit) };
        [quota.resource.to_owned(), amount(quota.used), limit]
    });
    let folders = shown.folders.iter().map(|folder| {
        [
            folder.path.clone(),
            folder.exists.to_string(),
            folder.unseen.to_string(),
            bytes(folder.size_bytes),
            folder.folder_id.clone(),
        ]
    });
    format!(
        "{} in {}, mailbox {}{hold}\n{kept}\nService: {service}\n\n{}\n\n{}",
        shown.addresses.join(", "),
        shown.database,
        shown.mailbox_id,
        table(["QUOTA", "USED", "LIMIT"], quotas),
        table(["FOLDER", "MESSAGES", "UNSEEN", "SIZE", "ID"], folders),
    )
}

/// Changes what is named, and shows the mailbox.
pub async fn set_quota(args: &SetQuotaArgs, admin: &Admin, form: Form) -> Result {
    let (settings, mask) = changed(args);
    if mask.is_empty() {
        return Err(Failure::new(Exit::Usage, "No change was specified.")
            .next(format!("dagctl mailbox set-quota {} --storage 2GiB", args.address)));
    }
    let request = UpdateMailboxRequest {
        settings: Some(settings),
        update_mask: Some(FieldMask { paths: mask }),
        ..UpdateMailboxRequest::default()
    };
    if args.plan {
        return plan::show((&args.address, Request::Update(request)), "be changed", admin, form)
            .await;
    }
    let client = connect(admin).await?;
    let updated = client.update_mailbox(named(&args.address), request).await;
    updated.map_err(cannot(format!("change mailbox {}", args.address)))?;
    show_one(&args.address, admin, form).await
}

fn changed(args: &SetQuotaArgs) -> (MailboxSettings, Vec<String>) {
    const DAY_MS: u64 = 24 * 3_600_000;
    let fields = [
        (args.storage.is_some(), "quota_bytes"),
        (args.messages.is_some(), "quota_messages"),
        (args.folders.is_some(), "quota_folders"),
        (args.recoverable.is_some(), "quota_recoverable_bytes"),
        (args.append_limit.is_some(), "append_limit_bytes"),
        (args.retention_days.is_some(), "retention_ms"),
        (args.hold.is_some(), "litigation_hold"),
        (args.owner.is_some(), "owner"),
    ];
    let mask = fields.into_iter().filter(|(is_named, _)| *is_named).map(|(_, name)| name.into());
    let settings = MailboxSettings {
        quota_bytes: args.storage.unwrap_or_default(),
        quota_messages: args.messages.unwrap_or_default(),
        quota_folders: args.folders.unwrap_or_default(),
        quota_recoverable_bytes: args.recoverable.unwrap_or_default(),
        append_limit_bytes: args.append_limit.unwrap_or_default(),
        retention_ms: args.retention_days.unwrap_or_default().saturating_mul(DAY_MS),
        litigation_hold: args.hold.unwrap_or_default(),
        owner: args.owner.clone().unwrap_or_default(),
    };
    (settings, mask.collect())
}

/// The number of the database of this name.
pub async fn database_id(name: &str, admin: &Admin) -> Result<DatabaseId> {
    database_in(&admin.get_status().await?, name)
}

pub fn database_in(status: &GetStatusResponse, name: &str) -> Result<DatabaseId> {
    let found = names::database(status, name).map(|database| DatabaseId(database.database_id));
    found.map_err(|failure| failure.next(format!("dagctl db create {name}")))
}

pub async fn database_name(id: DatabaseId, admin: &Admin) -> Result<String> {
    Ok(name_in(&admin.get_status().await?, id))
}

pub fn name_in(status: &GetStatusResponse, id: DatabaseId) -> String {
    let found = status.databases.iter().find(|database| database.database_id == id.0);
    found.map_or_else(|| id.to_string(), |database| database.name.clone())
}

/// What the directory knows of a database's mailboxes, or of all (empty).
pub async fn entries(database: &str, admin: &Admin) -> Result<Vec<MailboxEntry>> {
    all_pages(async |page_token| {
        let request = ListMailboxesRequest {
            database_name: database.to_owned(),
            page_size: 1_000,
            page_token,
            ..ListMailboxesRequest::default()
        };
        let page =
            admin.ask("Cannot list the mailboxes.", &request, Client::list_mailboxes).await?;
        Ok((page.mailboxes, page.next_page_token))
    })
    .await
}

/// Shows the directory.
pub async fn list(
    db: Option<String>,
    domain: Option<String>,
    shows_usage: bool,
    admin: &Admin,
    form: Form,
) -> Result {
    let text = |text: String| Some(text).filter(|text| !text.is_empty());
    let line = |entry: MailboxEntry| MailboxLine {
        address: entry.address,
        mailbox_id: entry.mailbox_id,
        database: entry.database_name,
        reserved_only: entry.reserved_only,
        alias_of: text(entry.alias_of),
        undelete_until: time(entry.deleted_until_ms),
        moving_to: text(entry.moving_to),
    };
    let db = db.unwrap_or_default();
    let (entries, status) = tokio::join!(entries(&db, admin), admin.get_status());
    let mut entries = entries?;
    entries.retain(|it| {
        domain.as_ref().is_none_or(|name| domain_key(name) == domain_key(&it.address))
    });
    if shows_usage {
        return usage::show(entries, admin, form).await;
    }
    let lines: Vec<MailboxLine> = entries.into_iter().map(line).collect();
    form.print(&lines, |lines| show(lines))?;
    if status.is_ok_and(|it| it.warnings.iter().any(|it| it.code == "DIRECTORY_NOT_MOUNTED")) {
        form.say(
            "POSSIBLY STALE: the directory has no active copy. Recent changes may be missing.",
        );
    }
    Ok(())
}

/// Mailboxes as a table.
pub fn show(lines: &[MailboxLine]) -> String {
    let rows = lines.iter().map(|line| {
        let state = if line.reserved_only {
            "creation interrupted".to_owned()
        } else if let Some(until) = &line.undelete_until {
            format!("deleted; can be undeleted until {until}")
        } else if let Some(to) = &line.moving_to {
            format!("moving to {to}")
        } else {
            line.alias_of.as_ref().map(|first| format!("= {first}")).unwrap_or_default()
        };
        [line.address.clone(), line.database.clone(), line.mailbox_id.clone(), state]
    });
    table(["ADDRESS", "DATABASE", "MAILBOX", ""], rows)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mail::places::tests::folder;

    #[test]
    fn a_folders_path_is_that_of_all_above_it() {
        let all = [folder("f2", "f3", "c"), folder("f3", "f4", "b"), folder("f4", "", "a")];
        assert_eq!(path(&all[0], &all), "a/b/c");
        let circle = [folder("f2", "f3", "c"), folder("f3", "f2", "b")];
        assert!(path(&circle[0], &circle).ends_with('c'));
    }
}
