//! Turns what scripts have decided into the plan of a log entry, with the folders that their names mean.

use bytes::Bytes;
use dag_node::store::machine::{ReadFault, View};
use dag_types::MailboxId;
use mail_mime::naming::Naming;
use mail_sieve::{Action, Folder, Mail, Mark, Owner, Plan, Step};
use mailbox::command::{FilterPlan, FilterStep, NewMark};
use mailbox::records::{FilterAction, FilterNote};
use mailbox::{flags, limits, query, special_use};

use crate::names;

/// No folder has this number, so the message goes into the INBOX.
const MISSING: u32 = u32::MAX;
/// Room in a note for the words around a folder's name.
const PATH_BYTES: usize = 300;
const FLAGS: [(&str, u32); 5] = [
    ("\\Seen", flags::SEEN),
    ("\\Answered", flags::ANSWERED),
    ("\\Flagged", flags::FLAGGED),
    ("\\Deleted", flags::DELETED),
    ("\\Draft", flags::DRAFT),
];
const USES: [(&str, u32); 8] = [
    ("\\All", special_use::ALL),
    ("\\Archive", special_use::ARCHIVE),
    ("\\Drafts", special_use::DRAFTS),
    ("\\Flagged", special_use::FLAGGED),
    ("\\Junk", special_use::JUNK),
    ("\\Sent", special_use::SENT),
    ("\\Trash", special_use::TRASH),
    ("\\Important", special_use::IMPORTANT),
];

/// A plan, and the edited headers that its steps refer to.
#[derive(Default)]
pub struct Decision {
    pub plan: FilterPlan,
    /// Each replaces the first `header_bytes` of the message.
    pub headers: Vec<Vec<u8>>,
    pub header_bytes: usize,
    /// A greater budget of work may give another plan.
    pub is_exhausted: bool,
}

/// None if the plan does what a delivery does anyway.
pub(super) fn of(
    mut plan: Plan,
    view: View<'_>,
    mailbox: (MailboxId, &Naming),
    size: usize,
) -> Result<Option<Decision>, ReadFault> {
    let keep = Step {
        script: None,
        line: 0,
        action: Action::Store { folder: None, flags: Vec::new(), header: None },
    };
    if plan.steps == [keep] && plan.marks.is_empty() && !plan.is_exhausted {
        return Ok(None);
    }
    // An edit must not make a message too large to store.
    let room = (limits::MESSAGE_BYTES.max as usize + plan.header_bytes).saturating_sub(size);
    if plan.headers.iter().any(|it| it.len() > room || it.len() + size == plan.header_bytes) {
        plan.headers.clear();
    }
    let Plan { steps, headers, header_bytes, marks, is_exhausted } = plan;
    let steps = steps.into_iter().map(|it| step(it, view, mailbox, headers.len()));
    let plan = FilterPlan {
        steps: steps.collect::<Result<_, _>>()?,
        marks: marks.into_iter().map(mark).collect(),
    };
    Ok(Some(Decision { plan, headers, header_bytes, is_exhausted }))
}

fn step(
    step: Step,
    view: View<'_>,
    mailbox: (MailboxId, &Naming),
    versions: usize,
) -> Result<FilterStep, ReadFault> {
    let mut done = FilterStep::default();
    let version =
        |header: Option<usize>| header.filter(|at| *at < versions).map_or(0, |at| at as u32 + 1);
    let mut send = |Mail { sender, recipient, content }| {
        (done.sender, done.content) = (sender, content.into());
        recipient
    };
    let (action, mut text) = match step.action {
        Action::Reply { mail, mark: wanted } => {
            let recipient = send(mail);
            done.mark = wanted.map(mark);
            (FilterAction::Reply, recipient)
        }
        Action::Notify(mail) => (FilterAction::Notify, send(mail)),
        Action::Redirect { sender, recipient, header } => {
            (done.sender, done.version) = (sender, version(header));
            (FilterAction::Redirect, recipient)
        }
        Action::Store { folder, flags, header } => {
            done.version = version(header);
            for flag in flags {
                match number_of(&FLAGS, &flag) {
                    Some(bit) => done.system_flags |= bit,
                    None => done.keywords.push(flag),
                }
            }
            if let Some(folder) = &folder {
                (done.folder, done.path) = destination(folder, view, mailbox)?;
            }
            let path = folder.map(|it| it.path).unwrap_or_default();
            (FilterAction::Store, path[..path.floor_char_boundary(PATH_BYTES)].into())
        }
        Action::Reject(reason) => (FilterAction::Reject, reason),
        Action::Discard => (FilterAction::Discard, String::new()),
        Action::Withheld(why) => (FilterAction::Withheld, why.into()),
        Action::Failed(why) => (FilterAction::Failed, why),
    };
    let (owner, mut script) = step.script.unwrap_or((Owner::User, String::new()));
    for text in [&mut text, &mut script] {
        text.truncate(text.floor_char_boundary(limits::FILTER_TEXT_BYTES.max as usize));
    }
    done.keywords.truncate(limits::KEYWORDS_PER_FOLDER.max as usize);
    let note = FilterNote {
        action: action.into(),
        script,
        is_operators: owner == Owner::Operator,
        line: step.line,
        text,
    };
    Ok(FilterStep { note, ..done })
}

fn mark(Mark { id, seconds }: Mark) -> NewMark {
    NewMark { id: Bytes::copy_from_slice(&id), lasts_ms: seconds.saturating_mul(1_000) }
}

fn number_of(table: &[(&str, u32)], name: &str) -> Option<u32> {
    table.iter().find(|it| it.0.eq_ignore_ascii_case(name)).map(|it| it.1)
}

/// A folder, or else the path of one to create.
fn destination(
    folder: &Folder,
    view: View<'_>,
    (mailbox, naming): (MailboxId, &Naming),
) -> Result<(u32, Vec<String>), ReadFault> {
    let path = naming.path(&folder.path);
    let with_use =
        folder.special_use.as_ref().map(|it| folder_with_use(view, mailbox, it)).transpose()?;
    if let Some(found) =
        with_use.flatten().map_or_else(|| folder_at(view, mailbox, &path), |it| Ok(Some(it)))?
    {
        return Ok((found, Vec::new()));
    }
    let path = names::folder(&decoded(&path).unwrap_or(path));
    let fits = folder.creates
        && path.split('/').count() as u64 <= limits::FOLDER_DEPTH.max
        && path.len() <= 1_000;
    Ok((MISSING, if fits { path.split('/').map(Into::into).collect() } else { Vec::new() }))
}

/// Roundcube may write a name in modified UTF-7, although RFC 5228 4.1 asks for UTF-8.
fn decoded(path: &str) -> Option<String> {
    let decoded = path.contains('&').then(|| mail_mime::from_utf7(path))?;
    (mail_mime::utf7(&decoded) == path).then_some(decoded)
}

pub(super) fn folder_at(
    view: View<'_>,
    mailbox: MailboxId,
    path: &str,
) -> Result<Option<u32>, ReadFault> {
    if path.len() as u64 > limits::FOLDER_PATH_BYTES.max {
        return Ok(None);
    }
    'paths: for path in [path.to_owned()].into_iter().chain(decoded(path)) {
        let mut parent = 0;
        for name in path.split('/') {
            let mut found = names::folder_forms(name)
                .into_iter()
                .map(|it| query::find_folder(&view, mailbox, parent, &it));
            let Some(folder) = found.find_map(Result::transpose).transpose()? else {
                continue 'paths;
            };
            parent = folder.id;
        }
        return Ok(Some(parent));
    }
    Ok(None)
}

pub(super) fn folder_with_use(
    view: View<'_>,
    mailbox: MailboxId,
    name: &str,
) -> Result<Option<u32>, ReadFault> {
    number_of(&USES, name).map_or(Ok(None), |it| query::folder_with_use(&view, mailbox, it))
}
