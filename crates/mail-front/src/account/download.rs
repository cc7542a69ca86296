//! One section of one message, read in pieces as its reader takes them.

use bytes::Bytes;
use dag_client::v1::{self as api, Folder, SectionData, SectionRequest};

use super::{Account, Error, Refusal, Result};

pub struct Download {
    /// Asks for the rest. It names the content itself, so the message may be moved meanwhile.
    request: api::FetchMessagesRequest,
    received: Bytes,
    left: u64,
}

impl Download {
    /// Continues `found`, which a page had for this section of this message.
    pub fn new(
        (folder, uid, content_token): (&Folder, u32, &Bytes),
        section: &SectionRequest,
        found: SectionData,
    ) -> Self {
        let available = found.size.unwrap_or(0).saturating_sub(section.offset);
        let left = available.min(section.length.unwrap_or(u64::MAX));
        let mut request = api::FetchMessagesRequest::default();
        if left > found.data.len() as u64 {
            request = api::FetchMessagesRequest {
                folder_id: folder.folder_id.clone(),
                expected_uid_validity: folder.uid_validity,
                uids: Some(api::UidSet::range(uid, uid)),
                view: api::MessageView::Flags.into(),
                sections: vec![section.clone()],
                crlf: true,
                content_token: content_token.clone(),
                ..request
            };
        }
        Self { request, received: found.data, left }
    }

    /// Bytes that have not been taken yet.
    pub fn left(&self) -> u64 {
        self.left
    }

    /// None at the end.
    pub async fn next(&mut self, account: &Account<'_>) -> Result<Option<Bytes>> {
        if self.left == 0 {
            return Ok(None);
        }
        let mut piece = std::mem::take(&mut self.received);
        if piece.is_empty() {
            let request =
                api::FetchMessagesRequest { read: account.read.clone(), ..self.request.clone() };
            let page = account.client.fetch_messages(account.place.mailbox, request).await;
            let message = page.map_err(Error::of_read)?.messages.pop();
            piece = message.and_then(|mut it| it.sections.pop()).unwrap_or_default().data;
        }
        if !(1..=self.left).contains(&(piece.len() as u64)) {
            return Err(Error::refused(Refusal::NotFound, "the message no longer exists"));
        }
        self.left -= piece.len() as u64;
        if let Some(section) = self.request.sections.first_mut() {
            section.offset += piece.len() as u64;
            section.length = Some(self.left);
        }
        Ok(Some(piece))
    }
}
