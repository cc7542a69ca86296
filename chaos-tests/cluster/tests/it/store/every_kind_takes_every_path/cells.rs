//! What each path must make of each case, according to the kind's declaration.

use dag_types::kinds::{Export, Merge, Restore};

use super::fixture::Case;
use super::kinds::Kind;

/// The result that a cell must have.
pub struct Expectation {
    pub value: String,
    /// If something is dropped, the texts that one line of the command's output must have.
    pub named: Vec<String>,
}

impl From<String> for Expectation {
    fn from(value: String) -> Self {
        Self { value, named: Vec::new() }
    }
}

/// The path changes nothing.
pub fn kept(case: &Case) -> Expectation {
    case.value(case.story.levels()[1]).into()
}

/// A mailbox that has the address of a purged one inherits nothing.
pub fn unset(case: &Case) -> Expectation {
    case.value(0).into()
}

/// The whole DAG returns to the saved state.
pub fn dag_restored(case: &Case) -> Expectation {
    let [saved, latest, _] = case.story.levels();
    let level = match (case.of.declaration.restore, case.of.kind) {
        (Restore::AsSaved, _) | (Restore::Own(_), Kind::Folder) => saved,
        (Restore::Own(_), Kind::Hold) => saved.max(latest),
        other => panic!("the test has no rule for {other:?}"),
    };
    case.value(level).into()
}

/// A database returns to the saved state, and the directory stays.
pub fn database_restored(case: &Case) -> Expectation {
    if case.of.is_in_directory { kept(case) } else { dag_restored(case) }
}

/// A purged mailbox returns to the saved state. Its forward does not, and a domain is not its own.
pub fn mailbox_restored(case: &Case) -> Expectation {
    match case.of.kind {
        kind if kind.is_shared() => kept(case),
        Kind::Forward if case.story.levels()[0] > 0 => {
            Expectation { named: vec!["orward".into(), case.address.clone()], ..unset(case) }
        }
        _ => dag_restored(case),
    }
}

/// The folders and messages are deleted, and `mail restore` adds them again. It subscribes each folder that it creates.
pub fn mail_restored(case: &Case) -> Expectation {
    if case.of.kind == Kind::Subscription { case.value(1).into() } else { kept(case) }
}

/// The mailbox is purged, and its export is imported with or without the options that trust the files.
pub fn imported(case: &Case, is_trusted: bool) -> Expectation {
    let is_set = case.story.levels()[0] > 0;
    let dropped = |value, text: &str| Expectation { value, named: vec![text.into()] };
    let option = match case.of.kind {
        Kind::QuotaBytes | Kind::QuotaMessages | Kind::QuotaFolders => "--with-quotas",
        Kind::QuotaItemsBytes | Kind::Retention | Kind::AppendLimit => "--with-quotas",
        Kind::Hold => "--with-hold",
        Kind::Owner | Kind::Right => "--with-rights",
        Kind::Alias => "--with-aliases",
        Kind::Script | Kind::ActiveScript => "--with-scripts",
        _ => "",
    };
    match (case.of.declaration.export, case.of.kind) {
        (Export::Manifest, Kind::Item) if is_set => dropped("lost".into(), "1 recoverable"),
        (Export::Manifest, _) if is_set && !is_trusted && !option.is_empty() => {
            dropped(case.value(0), option)
        }
        (_, kind) if kind.is_shared() => kept(case),
        (Export::Own(_), _) if case.of.is_in_directory => unset(case),
        (Export::Manifest | Export::Own(_), _) => kept(case),
        other => panic!("the test has no rule for {other:?}"),
    }
}

/// The lost site's old copies are merged. The serving site's changes are the later ones.
pub fn merged(case: &Case) -> Expectation {
    let [_, lost, serving] = case.story.levels().map(|level| case.value(level));
    let (is_lost, is_here) = (!case.story.later.is_empty(), !case.story.serving.is_empty());
    let later = if is_here { &serving } else { &lost }.clone();
    let value = match (case.of.declaration.merge, case.of.kind) {
        // A removed account stays removed unless it is created again.
        (Merge::LaterWins, Kind::Account) if is_lost && lost.is_empty() => lost.clone(),
        (Merge::LaterWins, _) => later,
        // The merge neither lifts a hold nor deletes a folder.
        (Merge::Own(_), Kind::Hold | Kind::Folder) if is_lost => lost.clone().max(serving),
        (Merge::Own(_), Kind::Right) if is_lost && is_here => {
            lost.chars().filter(|letter| serving.contains(*letter)).collect()
        }
        (Merge::Own(_), _) => later,
        other => panic!("the test has no rule for {other:?}"),
    };
    let code = report_code(case.of.kind, !lost.is_empty()).filter(|_| is_lost && value != lost);
    let subject = if case.of.kind.is_shared() { case.word(1) } else { case.id.clone() };
    let named = code.map(|code| vec![subject, format!(r#""kind":"{code}""#)]);
    Expectation { value, named: named.unwrap_or_default() }
}

/// The kind of the entry in `dagctl site unmerged` for a change of the lost site that is not in effect.
fn report_code(kind: Kind, was_set: bool) -> Option<&'static str> {
    Some(match kind {
        Kind::QuotaBytes => "quota-storage",
        Kind::QuotaMessages => "quota-messages",
        Kind::QuotaFolders => "quota-folders",
        Kind::QuotaItemsBytes => "quota-recoverable",
        Kind::Retention => "retention",
        Kind::Hold => "hold",
        Kind::Owner => "owner",
        Kind::AppendLimit => "append-limit",
        Kind::Folder | Kind::PrivateFolder => "folder-deletion",
        Kind::FolderName => "folder-name",
        Kind::FolderUse => "folder-use",
        Kind::Subscription => "subscription",
        Kind::SubscribedName => "subscribed-name",
        Kind::Right => "right",
        Kind::Flags | Kind::Place | Kind::Item => "message-change",
        Kind::Account => "account",
        Kind::Alias if was_set => "address",
        Kind::Alias => "address-removal",
        Kind::Deletion if was_set => "deletion",
        Kind::Deletion => "undeletion",
        Kind::Domain => "domain",
        // These lose only if the serving site has made the same change and undone it, so nothing is dropped.
        Kind::Message | Kind::Bodies => return None,
        Kind::Forward => "forward",
        Kind::Script | Kind::OperatorScript => "script",
        Kind::ActiveScript => "active-script",
    })
}
