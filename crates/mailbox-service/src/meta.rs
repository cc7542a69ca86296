//! Messages as front ends see them, in as much detail as they asked for.

use dag_api::mailbox::v1 as api;
use dag_api::{Problem, Reason};
use dag_node::request::text::{email_id, thread_id};
use dag_node::store::machine::{ReadFault, View};
use mailbox::query::{self, Email, Folder, Message};
use mailbox::rights;

use super::content::Content;
use super::{Found, Place, check_live, no_folder, parse};

/// A message with what is known of its content, if that was asked for.
pub(super) type Described = (Message, Option<Email>);

/// Reads what a view needs beside the messages themselves.
pub(super) fn describe(
    view: View<'_>,
    place: Place,
    messages: Vec<Message>,
    wanted: api::MessageView,
) -> Result<Vec<Described>, ReadFault> {
    let with_content = wanted != api::MessageView::Flags;
    let describe = |message: Message| {
        let email = match with_content {
            true => query::get_email(&view, place.mailbox, message.email_id)?,
            false => None,
        };
        Ok((message, corrected(view, email, wanted)?))
    };
    messages.into_iter().map(describe).collect()
}

/// With the envelope, the tree and the preview as this release reads them, if the view has those.
pub(super) fn corrected(
    view: View<'_>,
    email: Option<Email>,
    wanted: api::MessageView,
) -> Result<Option<Email>, ReadFault> {
    match email {
        Some(email) if wanted == api::MessageView::Full && !parse::is_current(&email) => {
            let mut content = Content::of(view, email, false);
            content.correct_envelope()?;
            content.correct_structure()?;
            Ok(Some(content.email))
        }
        other => Ok(other),
    }
}

/// The flags of those of these messages that are there.
pub(super) fn flags_of(
    view: View<'_>,
    place: Place,
    folder: u32,
    uids: impl Iterator<Item = u32>,
) -> Result<Vec<api::MessageMeta>, ReadFault> {
    let found = query::get_messages(&view, place.mailbox, folder, uids)?.into_iter();
    Ok(found.map(|message| api_message(place, (message, None), api::MessageView::Flags)).collect())
}

/// The folder, if its mailbox is in this database, it is the expected one, and the actor may read it.
pub(super) fn readable(
    view: View<'_>,
    place: Place,
    folder: u32,
    actor: &[String],
    expected_uid_validity: u32,
) -> Found<Folder> {
    check_live(view, place)?;
    visible(view, place, folder, actor, expected_uid_validity)
}

/// The same, even if the mailbox is no longer served here.
pub(super) fn visible(
    view: View<'_>,
    place: Place,
    folder: u32,
    actor: &[String],
    expected_uid_validity: u32,
) -> Found<Folder> {
    let found = query::get_folder(&view, place.mailbox, folder)?;
    let found = found.ok_or_else(|| no_folder(place, folder))?;
    if !actor.is_empty() {
        let has = query::rights_of(&view, place.mailbox, folder, actor)?;
        check_rights(place, folder, has, rights::READ)?;
    }
    check_uid_validity(place, &found, expected_uid_validity)?;
    Ok(found)
}

/// Where somebody may not even see a folder, there is none (RFC 4314 6).
pub(super) fn check_rights(
    place: Place,
    folder: u32,
    has: u32,
    needed: u32,
) -> Result<(), Problem> {
    if has & rights::LOOKUP == 0 {
        return Err(no_folder(place, folder));
    }
    match needed & !has {
        0 => Ok(()),
        missing => {
            let letters = rights::letters(missing);
            let text = format!(
                "the right `{letters}` is missing; ask the folder's administrator to grant it"
            );
            let problem = Problem::new(Reason::AccessDenied, text);
            Err(problem.database(place.database).check(letters))
        }
    }
}

/// A folder that was made anew has other messages under the same UIDs.
pub(super) fn check_uid_validity(
    place: Place,
    folder: &Folder,
    expected: u32,
) -> Result<(), Problem> {
    if expected == 0 || expected == folder.uid_validity {
        return Ok(());
    }
    let text = "the folder is no longer the one that the request refers to; read it again";
    let problem = Problem::new(Reason::UidValidityChanged, text);
    Err(problem.database(place.database).current(folder.uid_validity))
}

/// Keywords in lower case, and as they are spelled unless that is the same.
pub(super) fn in_both_spellings(spelled: Vec<String>) -> (Vec<String>, Vec<String>) {
    if !spelled.iter().any(|keyword| keyword.bytes().any(|byte| byte.is_ascii_uppercase())) {
        return (spelled, Vec::new());
    }
    (spelled.iter().map(|keyword| keyword.to_ascii_lowercase()).collect(), spelled)
}

/// As the wire has it.
pub(super) fn api_message(
    place: Place,
    (message, email): Described,
    wanted: api::MessageView,
) -> api::MessageMeta {
    let (keywords, spelled_keywords) = in_both_spellings(message.keywords);
    let mut meta = api::MessageMeta {
        uid: message.uid,
        modseq: message.modseq,
        created_modseq: message.created_modseq,
        system_flags: message.system_flags,
        keywords,
        spelled_keywords,
        save_date: Some(dag_api::convert::timestamp(message.saved)),
        size: message.size,
        ..api::MessageMeta::default()
    };
    let Some(email) = email else { return meta };
    if wanted == api::MessageView::Full {
        meta.envelope = parse::envelope(&email);
        meta.body = parse::structure(&email);
        meta.preview = email.preview;
    }
    let (mailbox, number) = email.origin.unwrap_or((place.mailbox, email.id));
    meta.email_id = email_id(mailbox, number);
    meta.thread_id = thread_id(place.mailbox, email.thread_id);
    meta.internal_date = Some(dag_api::convert::timestamp(email.internal_date));
    meta.blake3 = email.digest.to_vec().into();
    meta.delivery_id = mailbox::delivery_id::as_given(&email.delivery_id).to_owned();
    meta.envelope_from = email.sender;
    meta
}
