//! COPY and MOVE into another mailbox, which may be in another database: a fetch and an append. A MOVE expunges only
//! what has been stored, so a failure can leave a message in both folders, but never in neither. Its repetition
//! finds the stored copies.

use bytes::Bytes;
use dag_api::{Problem, Reason};
use dag_client::Spool;
use dag_client::v1::query::Condition;
use dag_client::v1::{Folder, MessageView, SectionRequest};
use imap_state::Ranges;

use super::append::append_atomically;
use super::command::Flags;
use super::failure::Result;
use super::session::Session;
use super::upload::{Message, cannot_spool};
use crate::account::{Account, Download, Error, Pages, uid_set};

/// What happens to the originals.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Transfer {
    Copy,
    Move,
}

impl Session<'_> {
    /// Copies at most one batch of the selected folder's messages. It adds their UIDs to `source` and `target` as they
    /// are stored, so the caller knows them after a failure too.
    pub async fn copy_across(
        &mut self,
        transfer: Transfer,
        uids: Ranges,
        (account, to): (&Account<'_>, &Folder),
        (source, target): (&mut Ranges, &mut Ranges),
    ) -> Result<()> {
        let (from, whole) = (self.selected()?.folder.clone(), SectionRequest::default());
        let mut pages = Pages::new(&from, uids, MessageView::Basic, vec![whole.clone()]);
        while let Some(page) = self.account.next_page(&mut pages).await? {
            let (mut spool, mut found) = (Spool::default(), Vec::new());
            for mut fetched in page.messages {
                let (meta, data) = (fetched.message.unwrap_or_default(), fetched.sections.pop());
                let place = (&from, meta.uid, &fetched.content_token);
                let mut download = Download::new(place, &whole, data.unwrap_or_default());
                found.push((meta, download.left() as usize));
                while let Some(piece) = download.next(&self.account).await? {
                    spool.write(&piece).await.map_err(cannot_spool)?;
                }
            }
            let content = spool.finish().await.map_err(cannot_spool)?;
            let copied: Ranges = found.iter().map(|it| it.0.uid).collect();
            let mut rest = content.clone();
            let messages = Vec::from_iter(found.into_iter().map(|(meta, size)| Message {
                flags: Flags {
                    system: meta.system_flags,
                    keywords: meta.keywords_as_spelled().into(),
                },
                date: meta.internal_date.map(|it| it.seconds),
                content: rest.split_to(size),
            }));
            if let Some(more) = (messages.len() as u32).checked_sub(1) {
                // Without the right to read, the session could not check that earlier copies still exist.
                let move_id = (transfer == Transfer::Move && account.may(to, 'r')).then(|| {
                    let origin = (self.account.place.mailbox, &from.folder_id, from.uid_validity);
                    let identity = format!("{origin:?} {copied} {}", to.folder_id);
                    format!("move-{}", blake3::hash(identity.as_bytes()))
                });
                let first = store(account, to, &messages, &content, move_id).await?;
                *source = source.union(&copied);
                *target = target.union(&Ranges::new([(first, first + more)]));
            }
        }
        Ok(())
    }
}

/// Returns the UID of the first message. The copies of an earlier attempt with this `move_id` count if all still exist.
async fn store(
    account: &Account<'_>,
    to: &Folder,
    messages: &[Message],
    content: &Bytes,
    move_id: Option<String>,
) -> Result<u32> {
    let append = |request_id| {
        append_atomically(&account.client, account.place.mailbox, to, messages, content, request_id)
    };
    if move_id.is_some() {
        match append(move_id).await {
            Ok(first) if !first.replayed => return Ok(first.uid),
            Ok(first) => {
                let uids = Ranges::new([(first.uid, first.uid + (messages.len() as u32 - 1))]);
                let mut reader = account.clone();
                reader.require_barrier();
                let unknown = |_| Error::UnknownOutcome { is_folder_gone: false };
                let found = reader.query(to, Condition::Uids(uid_set(&uids))).await;
                if first.uid_validity == to.uid_validity && found.map_err(unknown)?.uids == uids {
                    return Ok(first.uid);
                }
            }
            Err(error) if may_be_earlier_result(&error) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(append(None).await?.uid)
}

/// The store remembers rejections too, and the flags may have changed since the earlier attempt.
fn may_be_earlier_result(error: &dag_client::Error) -> bool {
    let is_known = |it: &Problem| !matches!(it.reason, Reason::OutcomeUnknown | Reason::Internal);
    !error.is_retryable() && error.problem().is_some_and(is_known)
}
