//! What a search found, in the words of the page.

use std::collections::HashMap;

use dag_admin::failure::{Failure, Result};
use dag_admin::losses::{Loss, Merge};
use dag_admin::names::Names;
use dag_admin::served::Service;
use dag_admin::trace::{Reading, time};
use dag_api::Reason;
use dag_api::admin::v1::GetStatusResponse;
use dag_api::mailbox::v1::{Folder, Mailbox, MessageState, TraceEvent, TraceEventKind};
use dag_types::DatabaseId;
use units::show::bytes;

use super::directory::{Listing, Table};
use super::lookup::{Account, Findings, SHOWN};
use super::story::{Story, count};
use super::term::Term;
use crate::layout::{Icon, Mark, service_mark};
use crate::web::{Markup, UserText, link, segment};
use crate::words;

/// The most folders on a page.
const FOLDERS: usize = 200;

pub struct Report {
    pub doubts: Vec<Doubt>,
    /// Whether the address is served, and why. None if it is not one of ours.
    pub service: Option<(Mark, Markup)>,
    pub tables: Vec<Table>,
    pub mailbox: Option<MailboxCard>,
    pub heading: String,
    pub messages: Vec<MessageRow>,
    /// What stands in place of the messages, or below them.
    pub remarks: Option<Markup>,
}

/// A reason not to rely on the result.
pub struct Doubt {
    pub title: &'static str,
    pub text: UserText,
}

pub struct MailboxCard {
    pub address: UserText,
    pub database: String,
    pub database_link: String,
    pub aliases: Vec<UserText>,
    pub quotas: Vec<Quota>,
    pub facts: Vec<(&'static str, String)>,
    pub folders: Vec<FolderRow>,
    pub folders_left_out: usize,
}

pub struct Quota {
    pub name: &'static str,
    pub text: String,
    /// None without a limit.
    pub percent: Option<u64>,
    pub warning: Option<Mark>,
}

pub struct FolderRow {
    pub path: UserText,
    /// Each grantee with its rights.
    pub shares: UserText,
    pub messages: String,
    pub unread: String,
    pub size: String,
}

pub struct MessageRow {
    pub state: Mark,
    pub folders: UserText,
    /// Only the fields that the message has.
    pub fields: Vec<(&'static str, UserText)>,
    pub steps: Vec<(String, UserText)>,
}

impl Report {
    pub fn new(
        term: &Term,
        found: &Findings,
        listing: &Result<Listing>,
        status: &GetStatusResponse,
    ) -> Self {
        let is_hosted = listing.as_ref().is_ok_and(Listing::is_hosted);
        let mailbox = match &found.account {
            Account::Found(database, read) => {
                let address = found.untagged.as_deref().unwrap_or(term.as_str());
                Some(MailboxCard::new(address, *database, (**read).as_ref().ok(), status))
            }
            _ => None,
        };
        let heading = match found.field {
            Some(field) => format!("Messages with this {}", field.name()),
            None if mailbox.is_some() || is_hosted || found.is_untraced => "Messages".to_owned(),
            None if found.is_complete() => "Nothing found".to_owned(),
            None => "The search was incomplete".to_owned(),
        };
        let remarks = remarks(term, found);
        Self {
            doubts: doubts(found, listing.as_ref(), status),
            service: service(found, listing.as_ref().ok(), status),
            tables: listing.as_ref().map(|it| it.tables(status)).unwrap_or_default(),
            mailbox,
            heading,
            messages: found.stories.iter().map(MessageRow::new).collect(),
            remarks: (!remarks.is_empty()).then(|| words::prose(&remarks.join(" "))),
        }
    }
}

fn service(
    found: &Findings,
    listing: Option<&Listing>,
    status: &GetStatusResponse,
) -> Option<(Mark, Markup)> {
    let entry = listing.and_then(|it| it.entry.as_ref());
    let database = match &found.account {
        Account::Found(database, _) => Some(database.0),
        Account::Unknown(_) if found.field.is_none() => Some(DatabaseId::DIRECTORY.0),
        _ if entry.is_some_and(|it| it.resolution.domain_hosted) => None,
        _ => return None,
    };
    let service = Service::of_address(status, database, entry, found.mailbox().map(|it| &it.0));
    Some((service_mark(&service), words::prose(&service.reasons.join(" "))))
}

fn doubts(
    found: &Findings,
    listing: Result<&Listing, &Failure>,
    status: &GetStatusResponse,
) -> Vec<Doubt> {
    let entry = listing.ok().and_then(|it| it.entry.as_ref());
    let is_forward = entry.is_some_and(|it| it.resolution.forwarded);
    let names = Names::of(status);
    let why = |failure: &Failure| match failure.is(Reason::NotActiveCopy) {
        true => "No active copy responds.".to_owned(),
        false => format!("Cause: {}.", failure.why.join("; ")),
    };
    let mut doubts = Vec::new();
    let mut add = |title, text: String| doubts.push(Doubt { title, text: UserText::new(text) });
    match &found.account {
        Account::Unknown(_) if is_forward => {}
        Account::Unknown(failure) if found.field.is_none() || found.is_about_address() => add(
            "This mailbox may exist.",
            format!("A current copy of the directory could not be read. {}", why(failure)),
        ),
        Account::Found(_, read) => {
            if let Err(failure) = &**read {
                add("The mailbox could not be read.", why(failure));
            }
        }
        _ => {}
    }
    if let Err(failure) = listing {
        add("Accounts and forwards could not be read.", why(failure));
    }
    let is_concerned = |database: &str| match &found.account {
        Account::Found(id, _) => name(status, *id) == database,
        _ => true,
    };
    for loss in Loss::of_trace(status, is_concerned) {
        let title = if loss.merge == Merge::Finished {
            "Mail was recovered."
        } else {
            "Mail may be missing."
        };
        add(title, loss.words());
    }
    if let Some(address) = &found.untagged {
        let text = format!("By default, gateways deliver mail for this address to {address}.");
        add("The address has a tag.", text);
    }
    if !found.stale.is_empty() {
        let copies = found.stale.iter();
        let copies = copies.map(|(id, at)| format!("{} on {}", name(status, *id), names.name(*at)));
        let text = format!(
            "No active copy responded, so these copies were read: {}. Recent changes may be missing.",
            words::listed(&copies.collect::<Vec<_>>())
        );
        add("Possibly stale.", text);
    }
    if let Some((_, failure)) = found.unread.first() {
        let databases: Vec<_> = found.unread.iter().map(|(id, _)| name(status, *id)).collect();
        let databases = words::listed(&databases);
        let text = format!("The messages of {databases} were not searched. {}", why(failure));
        add("Incomplete.", text);
    }
    doubts
}

fn remarks(term: &Term, found: &Findings) -> Vec<String> {
    let mut remarks = Vec::new();
    let is_absent = matches!(found.account, Account::Absent);
    if is_absent && (found.field.is_none() || found.is_about_address()) {
        remarks.push("No mailbox has this address.".to_owned());
    }
    if found.is_untraced {
        remarks.push("Searching for messages needs the role support.".to_owned());
    } else if found.stories.is_empty() {
        let fields: Vec<&str> = term.fields().iter().map(|field| field.name()).collect();
        let what = match (&found.account, fields.split_last()) {
            (Account::Found(..), _) | (_, None) => {
                "for this mailbox in its present database".to_owned()
            }
            (_, Some((last, rest))) => format!("with this {} or {last}", rest.join(", ")),
        };
        remarks.push(match found.is_complete() {
            true => format!(
                "The trace of the last 30 days has no message {what}. Mail that is still queued, or \
                 that was rejected before it reached a database, is in your mail server's log. \
                 Mail that was imported or copied may not be found by its ID."
            ),
            false => format!("What could be searched has no message {what}."),
        });
    }
    if found.has_more {
        remarks.push(format!("Only the newest {SHOWN} are shown. `dagctl mail trace` lists all."));
    } else if let Some(since) = found.since {
        let since = moment(jiff::Timestamp::from_second(since).ok());
        remarks.push(format!(
            "The search went back to {since} UTC. `dagctl mail trace` also finds older events."
        ));
    }
    if found.has_unfollowed {
        let text = "Later moves and deletions may be missing. Search for a recipient to see them.";
        remarks.push(text.to_owned());
    }
    remarks
}

impl MailboxCard {
    fn new(
        address: &str,
        database: DatabaseId,
        read: Option<&Reading<(Mailbox, Vec<Folder>)>>,
        status: &GetStatusResponse,
    ) -> Self {
        let database = name(status, database);
        let mut card = Self {
            address: UserText::new(address),
            database_link: link(&format!("/databases/{}", segment(&database))),
            database,
            aliases: Vec::new(),
            quotas: Vec::new(),
            facts: Vec::new(),
            folders: Vec::new(),
            folders_left_out: 0,
        };
        let Some(Reading { value: (mailbox, folders), .. }) = read else { return card };
        let others = mailbox.addresses.iter().filter(|it| !it.eq_ignore_ascii_case(address));
        card.aliases = others.map(UserText::new).collect();
        let settings = mailbox.settings.clone().unwrap_or_default();
        card.quotas = vec![
            Quota::new("Storage", mailbox.used_bytes, settings.quota_bytes, bytes),
            Quota::new("Messages", mailbox.messages, settings.quota_messages, words::count),
        ];
        if settings.append_limit_bytes > 0 {
            card.facts.push(("Largest message", bytes(settings.append_limit_bytes)));
        }
        let recoverable = match mailbox.recoverable_items {
            0 => "None".to_owned(),
            items => format!("{} ({})", messages(items), bytes(mailbox.recoverable_bytes)),
        };
        card.facts.push(("Deleted but recoverable", recoverable));
        if settings.litigation_hold {
            card.facts.push(("Litigation hold", "Nothing is permanently removed".to_owned()));
        }
        card.folders = folder_rows(folders);
        card.folders_left_out = (mailbox.folders as usize).saturating_sub(card.folders.len());
        card
    }
}

impl Quota {
    fn new(name: &'static str, used: u64, limit: u64, shown: fn(u64) -> String) -> Self {
        let percent = (u128::from(used) * 100).checked_div(limit.into());
        let percent = percent.map(|percent| percent.min(100) as u64);
        let text = match percent {
            Some(_) => format!("{} of {}", shown(used), shown(limit)),
            None => format!("{}, no limit", shown(used)),
        };
        let warning = match percent {
            Some(100) => Some(Icon::STOP.with("Full")),
            Some(90..) => Some(Icon::WARN.with("Nearly full")),
            _ => None,
        };
        Self { name, text, percent, warning }
    }
}

/// INBOX first, then by path.
fn folder_rows(folders: &[Folder]) -> Vec<FolderRow> {
    let by_id: HashMap<&str, &Folder> = folders.iter().map(|it| (&*it.folder_id, it)).collect();
    let path = |folder| {
        let parent = |it: &&Folder| by_id.get(&*it.parent_id).copied();
        let upwards = std::iter::successors(Some(folder), parent).take(folders.len());
        let mut names: Vec<String> = upwards.map(|it| it.display_name.clone()).collect();
        names.reverse();
        names
    };
    let mut folders: Vec<_> = folders.iter().map(|folder| (path(folder), folder)).collect();
    folders.sort_by(|(one, _), (other, _)| {
        (one[0] != "INBOX", one).cmp(&(other[0] != "INBOX", other))
    });
    let shares = |folder: &Folder| {
        let shares = folder.shares.iter().map(|it| format!("{} ({})", it.grantee, it.rights));
        Vec::from_iter(shares).join(", ")
    };
    let row = |(path, folder): (Vec<String>, &Folder)| FolderRow {
        path: UserText::new(path.join("/")),
        shares: UserText::new(shares(folder)),
        messages: words::count(folder.exists),
        unread: words::count(folder.unseen),
        size: bytes(folder.size_bytes),
    };
    folders.into_iter().take(FOLDERS).map(row).collect()
}

impl MessageRow {
    fn new(Story { first, later }: &Story) -> Self {
        let state = match (first.kind(), first.state()) {
            (TraceEventKind::Fail, _) => Icon::STOP.with("Rejected"),
            _ if first.damaged => Icon::STOP.with("Damaged"),
            (TraceEventKind::Discard, _) => Icon::GONE.with("Discarded by a filter"),
            (TraceEventKind::Script, _) => Icon::INFO.with("Filter changed"),
            (TraceEventKind::Rights, _) => Icon::INFO.with("Rights changed"),
            (_, MessageState::Outbox) => Icon::WARN.with("Waits to be redirected"),
            (TraceEventKind::Redirect, MessageState::Removed) => Icon::OK.with("Redirected"),
            (TraceEventKind::Send, MessageState::Unspecified) => Icon::INFO.with("Automatic mail"),
            (_, MessageState::Stored) => Icon::OK.with("Stored"),
            (_, MessageState::Recoverable) => Icon::WARN.with("Deleted, recoverable"),
            (_, MessageState::Removed) => Icon::GONE.with("Removed"),
            (_, MessageState::MailboxGone) => Icon::GONE.with("Mailbox deleted or moved"),
            (TraceEventKind::Move | TraceEventKind::Expunge, _) => Icon::INFO.with("Earlier mail"),
            _ => Icon::INFO.with("Arrived"),
        };
        let size = if first.size == 0 { String::new() } else { bytes(first.size) };
        let fields = [
            ("From", &first.envelope_from),
            ("To", &first.recipient),
            ("Message-ID", &first.message_id),
            ("Queue ID", &first.delivery_id),
            ("Size", &size),
        ];
        let fields = fields.into_iter().filter(|(_, value)| !value.is_empty());
        let own = std::iter::once((first, count(first.uids.as_ref())));
        let steps = own.chain(later.iter().map(|event| (event, 1)));
        Self {
            state,
            folders: UserText::new(match first.present_folders.is_empty() {
                true => String::new(),
                false => format!("in {}", first.present_folders.join(", ")),
            }),
            fields: fields.map(|(name, value)| (name, UserText::new(value))).collect(),
            steps: steps.map(|(it, n)| (moment(time(it)), UserText::new(step(it, n)))).collect(),
        }
    }
}

/// What an event did to `count` messages.
fn step(event: &TraceEvent, count: u64) -> String {
    // The path is empty if the folder has been deleted.
    let folder = |path: &str| if path.is_empty() { "a folder".to_owned() } else { path.to_owned() };
    let (here, there) = (folder(&event.folder_path), folder(&event.to_folder_path));
    let text = match event.kind() {
        TraceEventKind::Deliver => format!("Delivered to {here}"),
        TraceEventKind::Duplicate => "Delivered again, and not stored twice".to_owned(),
        TraceEventKind::Fail => format!("Not stored: {}", event.reason),
        TraceEventKind::Append => format!("Added to {here} by a mail client or an import"),
        TraceEventKind::Expunge => format!("Deleted from {here}"),
        TraceEventKind::Move if event.to_mailbox_id.is_empty() => {
            format!("Moved from {here} to {there}")
        }
        TraceEventKind::Move => format!("Moved from {here} to {there} of another mailbox"),
        TraceEventKind::Restore => format!("Restored to {here}"),
        TraceEventKind::Discard | TraceEventKind::Redirect => "Accepted".to_owned(),
        TraceEventKind::Send if count > 0 && !event.folder_id.is_empty() => {
            format!("Put into {here}")
        }
        TraceEventKind::Send => "Left the outbox".to_owned(),
        TraceEventKind::Script => "Changed".to_owned(),
        TraceEventKind::Rights => format!("On {here}: {}", event.detail),
        TraceEventKind::Queued => format!("Queued on {}", event.detail),
        TraceEventKind::Deferred => format!("Deferred on {}", event.detail),
        TraceEventKind::Held => format!("Put on hold on {}", event.detail),
        TraceEventKind::TakenOver => format!("Taken over by {}", event.detail),
        TraceEventKind::Dequeued => format!("Left the queue of {}", event.detail),
        TraceEventKind::Unspecified => "An event that this console does not know".to_owned(),
    };
    let notes = Vec::from_iter(event.notes.iter().map(dag_admin::trace::describe));
    let text = if notes.is_empty() { text } else { format!("{text}: {}", notes.join("; ")) };
    if count > 1 { format!("{text} ({})", messages(count)) } else { text }
}

fn messages(count: u64) -> String {
    words::counted(count, "message", "messages")
}

fn moment(time: Option<jiff::Timestamp>) -> String {
    time.map(|time| time.strftime("%Y-%m-%d %H:%M:%S").to_string()).unwrap_or_default()
}

fn name(status: &GetStatusResponse, id: DatabaseId) -> String {
    match status.databases.iter().find(|it| it.database_id == id.0) {
        _ if id == DatabaseId::DIRECTORY => "the directory".to_owned(),
        Some(database) => database.name.clone(),
        None => id.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use dag_admin::exit::Exit;

    use super::*;

    fn said(found: &Findings) -> String {
        let term = Term::parse("ann@example.org").unwrap();
        let report =
            Report::new(&term, found, &Ok(Listing::default()), &GetStatusResponse::default());
        let doubts = report.doubts.iter().map(|doubt| format!("{} {}", doubt.title, doubt.text));
        doubts.chain(remarks(&term, found)).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn only_a_complete_search_of_active_copies_says_that_there_is_nothing() {
        let certain = said(&Findings { account: Account::Absent, ..Findings::default() });
        assert!(certain.contains("No mailbox has") && certain.contains("30 days has no message"));
        let failure = || Failure::new(Exit::Failed, "").why("no copy of it responds");
        let unknown = || Findings { account: Account::Unknown(failure()), ..Findings::default() };
        for (found, warning) in [
            (Findings { stale: [(DatabaseId(16), 1)].into(), ..unknown() }, "Possibly stale."),
            (Findings { unread: vec![(DatabaseId(16), failure())], ..unknown() }, "Incomplete."),
            (Findings { since: Some(0), ..unknown() }, "went back to 1970-01-01"),
        ] {
            let words = said(&found);
            assert!(words.contains(warning) && words.contains("may exist"), "{words}");
            assert!(!words.contains("No mailbox") && !words.contains("30 days"), "{words}");
        }
    }

    #[test]
    fn a_quota_is_full_only_at_its_limit() {
        let quota = |used, limit| {
            let quota = Quota::new("", used, limit, |it| it.to_string());
            (quota.percent, quota.warning.map(|mark| mark.word))
        };
        assert_eq!(quota(5, 0), (None, None));
        assert_eq!(quota(899, 1_000), (Some(89), None));
        assert_eq!(quota(999, 1_000), (Some(99), Some("Nearly full".into())));
        assert_eq!(quota(u64::MAX, 1), (Some(100), Some("Full".into())));
    }

    #[test]
    fn folders_are_listed_by_path_with_the_inbox_first() {
        let folder = |id: &str, parent: &str, name: &str| Folder {
            folder_id: id.into(),
            parent_id: parent.into(),
            display_name: name.into(),
            ..Folder::default()
        };
        let all = [folder("3", "2", "2025"), folder("2", "", "Archive"), folder("1", "", "INBOX")];
        let paths: Vec<_> = folder_rows(&all).into_iter().map(|row| row.path).collect();
        assert_eq!(paths, ["INBOX", "Archive", "Archive/2025"].map(UserText::new));
    }
}
