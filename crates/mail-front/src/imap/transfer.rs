//! COPY and MOVE into another mailbox, which may be in another database: a fetch and an append. A MOVE expunges only
//! what has been stored, so a failure can leave a message in both folders, but never in neither.

use dag_client::Spool;
use dag_client::v1::{Folder, MessageView, SectionRequest};
use imap_state::Ranges;

use super::append::append_atomically;
use super::command::Flags;
use super::failure::Result;
use super::session::Session;
use super::upload::{Message, cannot_spool};
use crate::account::{Account, Download, Pages};

impl Session<'_> {
    /// Copies at most one batch of the selected folder's messages. It adds their UIDs to `source` and `target` as they
    /// are stored, so the caller knows them after a failure too.
    pub async fn copy_across(
        &mut self,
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
            let (copied, mut rest) = (found.iter().map(|it| it.0.uid).collect(), content.clone());
            let messages = Vec::from_iter(found.into_iter().map(|(meta, size)| Message {
                flags: Flags {
                    system: meta.system_flags,
                    keywords: meta.keywords_as_spelled().into(),
                },
                date: meta.internal_date.map(|it| it.seconds),
                content: rest.split_to(size),
            }));
            if let Some(more) = (messages.len() as u32).checked_sub(1) {
                let (client, mailbox) = (&account.client, account.place.mailbox);
                let first = append_atomically(client, mailbox, to, &messages, content).await?.uid;
                *source = source.union(&copied);
                *target = target.union(&Ranges::new([(first, first + more)]));
            }
        }
        Ok(())
    }
}
