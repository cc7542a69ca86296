//! APPEND: stores the messages that have been received, all or none (RFC 3502).

use bytes::Bytes;
use dag_api::limits::SINGLE_FRAME_BYTES_MAX;
use dag_client::v1::{AppendBatchItem, AppendBatchRequest, AppendBatchResponse, AppendPart};
use dag_client::v1::{
    AppendParts, Appended, Filing, FlagOperation, Folder, StoreFlagsRequest, UidSet,
};
use dag_client::{AppendSeveral, Client, Timestamp};
use dag_types::MailboxId;
use imap_state::Ranges;

use super::code::Code;
use super::command::{Append, Flags, Step};
use super::failure::{Failure, Result};
use super::namespace::needs_lookup;
use super::session::Session;
use super::upload::Message;
use crate::account::Account;
use crate::delivery;

impl<'a> Session<'a> {
    pub async fn append(&mut self, append: Append) -> Result {
        let path = self.path(&append.name);
        // A client that is about to send much hears of a missing folder first.
        let is_small =
            |step: &Step| step.literal().is_none_or(|it| it.size <= SINGLE_FRAME_BYTES_MAX as u64);
        let is_one_call = self.account.read.is_none()
            && !self.account.delivers
            && append.line.steps.iter().all(is_small);
        let unresolved = self.unresolved(&path).filter(|_| is_one_call);
        let (target, refusal) = match unresolved {
            Some(_) => (None, None),
            None => self
                .append_target(&path)
                .await
                .map_or_else(|it| (None, Some(it)), |it| (Some(it), None)),
        };
        let received = self.receive(append.line, refusal).await;
        // A missing folder comes before any fault of the messages.
        if unresolved.is_some() && matches!(received, Err(Failure::No(..))) {
            self.append_target(&path).await?;
        }
        let (messages, content) = received?;
        if let Some(folder) = unresolved.filter(|_| content.len() <= SINGLE_FRAME_BYTES_MAX) {
            let appended = self.append_to((self.account.own(), folder), &messages, &content).await;
            if !needs_lookup(&appended) {
                return appended;
            }
        }
        let (account, folder) = match target {
            Some(target) => target,
            None => self.append_target(&path).await?,
        };
        if account.delivers && account.sharer().is_none() {
            return self.deliver_all(folder, messages).await;
        }
        self.append_to((account, folder), &messages, &content).await
    }

    async fn append_target(&self, path: &str) -> Result<(Account<'a>, Folder)> {
        self.account.writer()?;
        let (account, folder) = self.folder(path, Code::TryCreate).await?;
        account.demand(&folder, "i")?;
        Ok((account, folder))
    }

    async fn append_to(
        &mut self,
        (account, folder): (Account<'_>, Folder),
        messages: &[Message],
        content: &Bytes,
    ) -> Result {
        let (client, mailbox) = (self.changer(&account)?, account.place.mailbox);
        let first = append_atomically(&client, mailbox, &folder, messages, content, None).await?;
        self.news = first.news.map(Box::new);
        let uids = Ranges::new([(first.uid, first.uid + (messages.len() as u32 - 1))]);
        // RFC 4315 3: the UIDs are only for those who may read the folder.
        let code = Code::AppendUid { uid_validity: first.uid_validity, uids };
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

/// Makes one call, whose response describes the first message. `content` is that of all messages.
pub async fn append_atomically(
    client: &Client,
    mailbox: MailboxId,
    folder: &Folder,
    messages: &[Message],
    content: &Bytes,
    request_id: Option<String>,
) -> std::result::Result<Appended, dag_client::Error> {
    let content = content.clone();
    let (folder_id, expected_uid_validity) = (folder.folder_id.clone(), folder.uid_validity);
    if let [message] = messages {
        let message = dag_client::Append {
            folder_id,
            expected_uid_validity,
            content,
            system_flags: message.flags.system,
            keywords: message.flags.keywords.clone(),
            internal_date: internal_date(message),
            request_id,
        };
        return client.append(mailbox, message).await;
    }
    // Only this call accepts a folder's path, and returns the news of the selected folder.
    if content.len() <= SINGLE_FRAME_BYTES_MAX {
        let item = |message: &Message| AppendBatchItem {
            internal_date: internal_date(message),
            content: message.content.clone(),
            system_flags: message.flags.system,
            keywords: message.flags.keywords.clone(),
            uid: 0,
        };
        let messages = messages.iter().map(item).collect();
        let request = AppendBatchRequest {
            folder_id,
            expected_uid_validity,
            messages,
            request_id: request_id.unwrap_or_default(),
            ..Default::default()
        };
        let AppendBatchResponse { uid_validity, first_uid: uid, news, replayed, .. } =
            client.append_batch(mailbox, request).await?;
        return Ok(Appended { uid_validity, uid, news, replayed, ..Appended::default() });
    }
    let part = |message: &Message| AppendPart {
        internal_date: internal_date(message),
        size: message.content.len() as u64,
        system_flags: message.flags.system,
        keywords: message.flags.keywords.clone(),
    };
    let parts = AppendParts { folder_id, messages: messages.iter().map(part).collect() };
    let append = AppendSeveral { parts, content, expected_uid_validity, request_id };
    client.append_several(mailbox, append).await
}

/// The store knows no time before 1970, and takes its very beginning for none.
fn internal_date(message: &Message) -> Option<Timestamp> {
    let nanos = |seconds| if seconds > 0 { 0 } else { 1_000_000 };
    message.date.map(|seconds| Timestamp { seconds: seconds.max(0), nanos: nanos(seconds) })
}
