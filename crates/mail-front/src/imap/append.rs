//! APPEND: stores the messages that have been received, all or none (RFC 3502).

use bytes::Bytes;
use dag_api::limits::SINGLE_FRAME_BYTES_MAX;
use dag_client::v1::{AppendBatchItem, AppendBatchRequest, AppendPart, AppendParts};
use dag_client::v1::{Filing, FlagOperation, Folder, StoreFlagsRequest, UidSet};
use dag_client::{AppendSeveral, Timestamp};
use imap_state::Ranges;

use super::code::Code;
use super::command::{Append, Flags};
use super::failure::Result;
use super::session::Session;
use super::upload::Message;
use crate::account::Account;
use crate::delivery;

impl Session<'_> {
    pub async fn append(&mut self, append: Append) -> Result {
        let folder = match self.account.writer() {
            Ok(_) => self.folder(&self.path(&append.name), Code::TryCreate).await,
            Err(refusal) => Err(refusal.into()),
        };
        let folder = folder.and_then(|(account, folder)| {
            account.demand(&folder, "i")?;
            Ok((account, folder))
        });
        let ((account, folder), refusal) = match folder {
            Ok(found) => (found, None),
            Err(refusal) => ((self.account.own(), Folder::default()), Some(refusal)),
        };
        let (messages, content) = self.receive(append.line, refusal).await?;
        if account.delivers && account.sharer().is_none() {
            return self.deliver_all(folder, messages).await;
        }
        let count = messages.len() as u32;
        let first = append_atomically(&account, &folder, messages, content).await?;
        let uids = Ranges::new([(first, first + (count - 1))]);
        // RFC 4315 3: the UIDs are only for those who may read the folder.
        let code = Code::AppendUid { uid_validity: folder.uid_validity, uids };
        Ok(account.may(&folder, 'r').then_some(code))
    }

    /// Deliveries are not taken back: the mail server repeats the command, and each is stored once.
    async fn deliver_all(&mut self, folder: Folder, messages: Vec<Message>) -> Result {
        let (is_single, mut code) = (messages.len() == 1, None);
        for message in messages {
            let date = internal_date(&message);
            code = self.deliver(folder.clone(), message.flags, date, message.content).await?;
            self.has_changed = true;
        }
        Ok(code.filter(|_| is_single))
    }

    /// For a mail server in front, which appends again where an answer was lost. Sieve may file into several folders.
    async fn deliver(
        &mut self,
        folder: Folder,
        flags: Flags,
        receive_time: Option<Timestamp>,
        content: Bytes,
    ) -> Result {
        let filing =
            Filing { folder_id: folder.folder_id, system_flags: flags.system, ..Filing::default() };
        // The delivery does not pass through the session's client, whose token therefore misses it.
        self.count_barriers();
        self.account.require_barrier();
        let (client, address) = (self.account.own().client, &self.account.address);
        let stored = delivery::append(self.gateway, address, filing, receive_time, content).await?;
        let (at, keywords) = (stored.result, flags.keywords);
        if !keywords.is_empty() {
            let uids = Some(UidSet::range(at.uid, at.uid));
            let request = StoreFlagsRequest {
                folder_id: at.folder_id,
                uids,
                operation: FlagOperation::Add.into(),
                keywords,
                ..Default::default()
            };
            if let Err(error) = client.change_flags(stored.mailbox, request).await {
                tracing::warn!(%error, "stored a message without its keywords");
            }
        }
        Ok(Some(Code::AppendUid {
            uid_validity: at.uid_validity,
            uids: [at.uid].into_iter().collect(),
        }))
    }
}

/// Makes one call, and returns the first of the new UIDs. `content` is that of all messages.
pub async fn append_atomically(
    account: &Account<'_>,
    folder: &Folder,
    messages: Vec<Message>,
    content: Bytes,
) -> Result<u32> {
    let (client, mailbox) = (&account.client, account.place.mailbox);
    let (folder_id, expected_uid_validity) = (folder.folder_id.clone(), folder.uid_validity);
    if let [message] = &messages[..] {
        let message = dag_client::Append {
            folder_id,
            expected_uid_validity,
            content,
            system_flags: message.flags.system,
            keywords: message.flags.keywords.clone(),
            internal_date: internal_date(message),
            request_id: None,
        };
        return Ok(client.append(mailbox, message).await?.uid);
    }
    // Nodes before version 0.3 have only this call.
    if content.len() <= SINGLE_FRAME_BYTES_MAX {
        let item = |message: Message| AppendBatchItem {
            internal_date: internal_date(&message),
            content: message.content,
            system_flags: message.flags.system,
            keywords: message.flags.keywords,
            uid: 0,
        };
        let messages = messages.into_iter().map(item).collect();
        let request =
            AppendBatchRequest { folder_id, expected_uid_validity, messages, ..Default::default() };
        return Ok(client.append_batch(mailbox, request).await?.first_uid);
    }
    let part = |message: Message| AppendPart {
        internal_date: internal_date(&message),
        size: message.content.len() as u64,
        system_flags: message.flags.system,
        keywords: message.flags.keywords,
    };
    let parts = AppendParts { folder_id, messages: messages.into_iter().map(part).collect() };
    let append = AppendSeveral { parts, content, expected_uid_validity, request_id: None };
    Ok(client.append_several(mailbox, append).await?.uid)
}

/// The store knows no time before 1970, and takes its very beginning for none.
fn internal_date(message: &Message) -> Option<Timestamp> {
    let nanos = |seconds| if seconds > 0 { 0 } else { 1_000_000 };
    message.date.map(|seconds| Timestamp { seconds: seconds.max(0), nanos: nanos(seconds) })
}
