//! The changes that a merge has not applied. From DAG version 4.
//!
//! They are kept here and not in the control log, because they have users' text, which the witness must not see. An
//! entry stays until an operator dismisses the report, or until its mailbox is purged.

use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use dag_types::change::{Change, Fault, decode, read};
use dag_types::{MailboxId, StateView};

use crate::accounts::history::History;
use crate::apply::Verdict;
use crate::record::MailboxRecord;
use crate::response::Outcome;
use crate::stamps::{self, LostPurge};
use crate::table::{FORWARDS, REPORT};
use crate::{accounts, address, query};

const REMOVED_AT_ONCE: usize = 5_000;
const WHAT: &str = "an unmerged change";

macro_rules! change_kinds {
    ($($(#[doc = $about:literal])+ $kind:ident = $number:literal, $code:literal;)*) => {
        /// What an [`UnmergedChange`] concerns.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, prost::Enumeration)]
        #[repr(i32)]
        pub enum ChangeKind {
            $($(#[doc = $about])+ $kind = $number,)*
        }

        impl ChangeKind {
            /// Its name in the API and in the JSON of `dagctl`.
            pub fn code(self) -> &'static str {
                match self {
                    $(Self::$kind => $code,)*
                }
            }

            /// The kind with this name, unless only a later version has it.
            pub fn of_code(code: &str) -> Option<Self> {
                match code {
                    $($code => Some(Self::$kind),)*
                    _ => None,
                }
            }
        }
    };
}

change_kinds! {
    /// Settings that are not known individually.
    Settings = 0, "settings";
    /// The storage quota, which is `number`.
    QuotaBytes = 1, "quota-storage";
    /// The message quota, which is `number`.
    QuotaMessages = 2, "quota-messages";
    /// The folder quota, which is `number`.
    QuotaFolders = 3, "quota-folders";
    /// The quota of recoverable items, which is `number`.
    QuotaRecoverable = 4, "quota-recoverable";
    /// The retention period, which is `number` milliseconds.
    Retention = 5, "retention";
    /// The hold was lifted.
    Hold = 6, "hold";
    /// The owner, who is `text`.
    Owner = 7, "owner";
    /// The size limit of a message, which is `number`.
    AppendLimit = 8, "append-limit";
    /// The folder was moved, or renamed to `text`.
    FolderName = 9, "folder-name";
    /// The special use of the folder.
    FolderUse = 10, "folder-use";
    /// The folder was subscribed, or unsubscribed if `number` is 0.
    Subscription = 11, "subscription";
    /// The rights of the identifier `text` on the folder.
    Right = 12, "right";
    /// The subscription of the name `text`, which has no folder.
    SubscribedName = 13, "subscribed-name";
    /// Properties of the folder that are not known individually.
    FolderChange = 14, "folder-change";
    /// The folder was deleted.
    FolderDeletion = 15, "folder-deletion";
    /// The folder `text` could not be created in the folder.
    FolderCreation = 16, "folder-creation";
    /// Both sites changed `number` messages. From DAG version 5, `text` has the first Message-IDs.
    MessageChange = 17, "message-change";
    /// The merge could not store `number` messages.
    MissingMessage = 18, "missing-message";
    /// A change of the account gave way to a later one.
    Account = 19, "account";
    /// The mailbox did not get the address `text`, which the mailbox `other` may have. If `number` is 1, no mailbox
    /// has it, and it is the source of a forward.
    Address = 20, "address";
    /// The mailbox keeps the address `text`.
    AddressRemoval = 21, "address-removal";
    /// The mailbox has no address left.
    NoAddress = 22, "no-address";
    /// The mailbox has returned as a deleted one, because another with its address `text` was purged.
    PurgedAddress = 23, "purged-address";
    /// The mailbox was deleted or purged, and is live.
    Deletion = 24, "deletion";
    /// The mailbox was live, and is deleted.
    Undeletion = 25, "undeletion";
    /// The mailbox was purged, and is only deleted.
    Purge = 26, "purge";
    /// The option `text` of `dagctl dag set` had the value `number`, in milliseconds if it is a time.
    DagSetting = 27, "dag-setting";
    /// The hook `text`, an event and a program, was added with the limit `number`, or removed if that is 0.
    DagHook = 28, "dag-hook";
    /// The forward that `text` gives as its source and its targets, one on each line. Without targets it was removed.
    /// `number` is 1 if one of these addresses stands for somebody else here.
    Forward = 29, "forward";
    /// The mailbox was on hold with `number` messages, and is purged.
    PurgedHold = 30, "purged-hold";
    /// The roles with the bits `number` were granted to the name `text`.
    DagGrant = 31, "dag-grant";
    /// The roles with the bits `number` were revoked from the name `text`.
    DagRevocation = 32, "dag-revocation";
    /// The name `text` was blocked, or unblocked if `number` is 0.
    DagBlock = 33, "dag-block";
    /// The old copy `text` of the database `number` could not be read in full.
    DamagedCopy = 34, "damaged-copy";
    /// The mailbox had `text` as its primary address, and has it as an alias.
    PrimaryAddress = 35, "primary-address";
    /// The domain `text` was added, or removed if `number` is 0.
    Domain = 36, "domain";
    /// The Sieve script `text` was saved, or removed if `number` is 0. Without a mailbox, it is the operator's.
    Script = 37, "script";
    /// The script `text` was made the active one, or none was.
    ActiveScript = 38, "active-script";
    /// One site has deleted the mailbox, or joined it with another, without the mail that the other site received.
    UnseenMail = 39, "unseen-mail";
}

/// One entry of the report. Its values are those of the lost site, or of a forward that the merge has displaced.
#[derive(Clone, PartialEq, prost::Message)]
pub struct UnmergedChange {
    /// Sixteen bytes, all zero for a change of the whole DAG.
    #[prost(bytes = "bytes", tag = "1")]
    pub mailbox: Bytes,
    /// What it concerns.
    #[prost(enumeration = "ChangeKind", tag = "2")]
    pub kind: i32,
    /// A folder of the mailbox, or 0.
    #[prost(uint32, tag = "3")]
    pub folder: u32,
    /// See [`ChangeKind`].
    #[prost(uint64, tag = "4")]
    pub number: u64,
    /// See [`ChangeKind`].
    #[prost(string, tag = "5")]
    pub text: String,
    /// See [`ChangeKind`].
    #[prost(bytes = "bytes", tag = "6")]
    pub other: Bytes,
    /// The copy that has the missing messages, or that is damaged.
    #[prost(message, optional, tag = "7")]
    pub old_copy: Option<OldCopyPlace>,
}

/// Where an old copy is stored.
#[derive(Clone, PartialEq, prost::Message)]
pub struct OldCopyPlace {
    /// The name of its node.
    #[prost(string, tag = "1")]
    pub node: String,
    /// The data directory of that node.
    #[prost(string, tag = "2")]
    pub data_directory: String,
    /// The directory of the copy.
    #[prost(string, tag = "3")]
    pub directory: String,
}

/// Adds entries to the report. One of the kind [`ChangeKind::Purge`] also spares its mailbox.
#[derive(Clone, PartialEq, prost::Message)]
pub struct ReportChanges {
    /// Each replaces an entry about the same thing.
    #[prost(message, repeated, tag = "1")]
    pub changes: Vec<UnmergedChange>,
}

/// Removes entries from the report. It is repeated until it finds none.
#[derive(Clone, PartialEq, prost::Message)]
pub struct DismissReport {
    /// Only those of this mailbox; empty: all.
    #[prost(bytes = "bytes", tag = "1")]
    pub mailbox: Bytes,
}

/// The result of [`ReportChanges`] and [`DismissReport`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct ReportUpdate {
    /// The entries that were added or removed.
    #[prost(uint64, tag = "1")]
    pub entries: u64,
}

impl UnmergedChange {
    /// An entry without values.
    pub fn new(mailbox: MailboxId, kind: ChangeKind) -> Self {
        Self { mailbox: Bytes::copy_from_slice(&mailbox.0), kind: kind.into(), ..Self::default() }
    }

    fn key(&self) -> Vec<u8> {
        let about = [&[self.kind as u8][..], &self.folder.to_be_bytes()].concat();
        let text = if self.kind() == ChangeKind::MessageChange { "" } else { &self.text };
        let text = blake3::hash(text.as_bytes());
        [&[REPORT], &self.mailbox[..], &about, &text.as_bytes()[..16]].concat()
    }

    /// Whether a later merge or an operator has brought about what the directory can see of this change.
    fn is_settled(&self, record: &MailboxRecord) -> bool {
        let has_address = record.texts().any(|text| text.eq_ignore_ascii_case(&self.text));
        match self.kind() {
            ChangeKind::Address => has_address,
            ChangeKind::AddressRemoval => !has_address,
            ChangeKind::PrimaryAddress => !record.has_alias(&self.text),
            // The mailbox has left the source, which may become another person's.
            ChangeKind::Forward => {
                let source = self.text.lines().next().unwrap_or_default();
                !record.texts().any(|text| text.eq_ignore_ascii_case(source))
            }
            // It returns if the mailbox is undeleted.
            ChangeKind::NoAddress => !record.is_live() || !record.texts().all(address::is_parked),
            ChangeKind::Deletion => !record.is_live(),
            ChangeKind::Undeletion
            | ChangeKind::PurgedAddress
            | ChangeKind::Purge
            | ChangeKind::UnseenMail => record.is_live(),
            _ => false,
        }
    }
}

pub(crate) fn add_all<V: StateView>(
    change: &mut Change<'_, V>,
    order: &ReportChanges,
) -> Verdict<V::Error> {
    for entry in &order.changes {
        let mut stamps = stamps::of(&*change, &entry.mailbox)?;
        if (entry.kind(), stamps.lost_purge()) == (ChangeKind::Purge, LostPurge::Pending) {
            stamps.set_lost_purge(LostPurge::Spared);
            stamps.save(change);
        }
        add(change, entry.clone())?;
    }
    Ok(Ok(Outcome::Reported(ReportUpdate { entries: order.changes.len() as u64 })))
}

pub(crate) fn add<V: StateView>(
    change: &mut Change<'_, V>,
    mut entry: UnmergedChange,
) -> Result<(), Fault<V::Error>> {
    let Some(id) = MailboxId::from_slice(&entry.mailbox) else { return Ok(()) };
    // No text may outlast the purge of its mailbox.
    if id != MailboxId::NIL && query::by_id(&*change, id)?.is_none() {
        entry.text.clear();
    }
    // Each node counts the same messages, and one that lagged behind counts fewer.
    if matches!(entry.kind(), ChangeKind::MessageChange | ChangeKind::MissingMessage) {
        let known: Option<UnmergedChange> = read(&*change, &entry.key(), WHAT)?;
        entry = known.filter(|known| known.number > entry.number).unwrap_or(entry);
    }
    change.put(entry.key(), &entry);
    Ok(())
}

/// The entry belongs to the mailbox that has the source, if any, so that its purge removes it.
pub(crate) fn add_forward<V: StateView>(
    change: &mut Change<'_, V>,
    source: &str,
    old: &accounts::ForwardRecord,
    is_foreign: bool,
) -> Result<(), Fault<V::Error>> {
    let owner = accounts::release::owner(&*change, source)?;
    let entry =
        UnmergedChange::new(owner.map_or(MailboxId::NIL, |it| it.id()), ChangeKind::Forward);
    let lines: Vec<&str> =
        [source].into_iter().chain(old.targets.iter().map(|it| &it.address[..])).collect();
    add(change, UnmergedChange { text: lines.join("\n"), number: is_foreign.into(), ..entry })
}

pub(crate) fn dismiss<V: StateView>(
    change: &mut Change<'_, V>,
    order: &DismissReport,
) -> Verdict<V::Error> {
    let entries = remove(change, &order.mailbox)?;
    Ok(Ok(Outcome::Reported(ReportUpdate { entries })))
}

/// Removes the first entries whose mailbox ID begins with `prefix`. Returns their number.
pub(crate) fn remove<V: StateView>(
    change: &mut Change<'_, V>,
    prefix: &[u8],
) -> Result<u64, Fault<V::Error>> {
    let from = [&[REPORT], prefix].concat();
    let to = [&from[..], &[0xff; 40]].concat();
    let rows = change.scan(&from, &to, REMOVED_AT_ONCE).map_err(Fault::Store)?;
    rows.iter().for_each(|(key, _)| change.delete(key.clone()));
    Ok(rows.len() as u64)
}

/// Whether a later pass of the merge or an operator has repeated a reported change of a domain or a forward.
fn is_in_effect<V: StateView>(view: &V, entry: &UnmergedChange) -> Result<bool, Fault<V::Error>> {
    if entry.kind() == ChangeKind::Domain {
        return Ok(accounts::is_hosted(view, &entry.text)? == (entry.number != 0));
    }
    let mut lines = entry.text.lines();
    let Some(source) = lines.next().filter(|_| entry.kind() == ChangeKind::Forward) else {
        return Ok(false);
    };
    if lines.clone().eq(targets(&accounts::forward(view, source)?.unwrap_or_default())) {
        return Ok(true);
    }
    // The forward that had these targets may have moved on to a new primary address.
    let Some(owner) = accounts::release::owner(view, source)? else { return Ok(false) };
    let own = accounts::forward(view, &owner.address.to_ascii_lowercase())?;
    let Some(own) = own.filter(|it| it.source != source) else { return Ok(false) };
    let moved = |line| if str::eq_ignore_ascii_case(line, source) { &own.source[..] } else { line };
    Ok((lines.clone().eq(targets(&own)) || lines.map(moved).eq(targets(&own)))
        && History::of(view, FORWARDS, &accounts::name_id(source))?.has_forward(&own))
}

fn targets(forward: &accounts::ForwardRecord) -> impl Iterator<Item = &str> {
    forward.targets.iter().map(|target| &target.address[..])
}

/// A part of the report.
#[derive(Debug, Default)]
pub struct ReportPage {
    /// The entries that are not settled, in the order of their mailbox IDs. There may be none before the last page.
    pub changes: Vec<UnmergedChange>,
    /// Where the next page starts; empty after the last one.
    pub next: Bytes,
}

/// Reads the report from a position that an earlier page gave, or from its start if that is empty.
pub fn page<V: StateView>(
    view: &V,
    from: &[u8],
    limit: usize,
) -> Result<ReportPage, Fault<V::Error>> {
    let from = [&[REPORT], from].concat();
    let mut rows = view.scan(&from, &[REPORT + 1], limit + 1).map_err(Fault::Store)?;
    let next = if rows.len() > limit { rows.pop().map(|(key, _)| key.slice(1..)) } else { None };
    let mut changes = Vec::new();
    for (_, value) in rows {
        let entry: UnmergedChange = decode(WHAT, value)?;
        let record = query::by_id(view, MailboxId::from_slice(&entry.mailbox).unwrap_or_default())?;
        if !record.is_some_and(|record| entry.is_settled(&record)) && !is_in_effect(view, &entry)? {
            changes.push(entry);
        }
    }
    Ok(ReportPage { changes, next: next.unwrap_or_default() })
}
