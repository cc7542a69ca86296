//! Messages in: deliveries from outside, appends by the mailbox's user.

use dag_api::mailbox::v1 as api;
use dag_api::{BadMessage, Problem, Reason, limits};
use dag_node::request::admission::Kind;
use dag_node::request::text::{email_id, folder_id, need_folder_id};
use dag_node::request::{calls, status};
use dag_types::DatabaseId;
use mailbox::Outcome;
use mailbox::command::{Append, AppendItem, AppendMany, Content, Deliver, Recipient};
use mailbox::response::{DeliverCode, RecipientResult, StoredAt};
use tokio::time::Instant;

use super::audit::AboutMail as _;
use super::list::uid_set;
use super::locate::stored_form;
use super::{
    Carried, MailboxServer, Place, check_is_mailbox_database, check_request_id, parse, probe,
    unexpected,
};
use crate::pools::Pool;
use crate::upload::{self, Upload};

impl MailboxServer {
    pub(super) async fn deliver_one(
        &self,
        request: api::DeliverMessageRequest,
        deadline: Instant,
    ) -> Result<api::DeliverMessageResponse, Problem> {
        let header = request.header.ok_or_else(|| super::missing("header"))?;
        upload::check_single(&header, &request.content, self.message_limit())?;
        let database = DatabaseId(header.database_id);
        check_is_mailbox_database(database)?;
        if probe::is_delivery(&header) {
            calls::of_probe();
        }
        let _permit = self.node.admit(database, Kind::Write, header.size)?;
        let body = Upload::checked(&header, request.content, None);
        let delivered = self.deliver(header, body, deadline).await?;
        Ok(api::DeliverMessageResponse { delivered: Some(delivered) })
    }

    pub(super) async fn append_one(
        &self,
        request: api::AppendMessageRequest,
        deadline: Instant,
    ) -> Result<api::AppendMessageResponse, Problem> {
        let header = request.header.ok_or_else(|| super::missing("header"))?;
        upload::check_single(&header, &request.content, self.message_limit())?;
        let database = self.database_of(header.mailbox.as_ref())?.database;
        let _permit = self.node.admit(database, Kind::Write, header.size)?;
        let body = Upload::checked(&header, request.content, None);
        let appended = self.append(header, body, deadline).await?;
        Ok(api::AppendMessageResponse { appended: Some(appended) })
    }

    /// Bytes of a message that this node accepts.
    pub(super) fn message_limit(&self) -> u64 {
        self.node.settings.budget.message.0
    }

    /// With the addresses in the forms that their mailboxes have them in. What is no address stays: that
    /// recipient alone is refused.
    fn as_stored(&self, mut header: api::DeliverHeader) -> api::DeliverHeader {
        for recipient in header.recipients.iter_mut().filter(|it| !it.address.is_empty()) {
            if let Ok(form) = stored_form(&self.node, &recipient.address) {
                recipient.address = form;
            }
        }
        header
    }

    /// Delivers a whole message, whose bytes have been admitted.
    pub(super) async fn deliver(
        &self,
        mut header: api::DeliverHeader,
        body: Upload,
        deadline: Instant,
    ) -> Result<api::Delivered, Problem> {
        let database = DatabaseId(header.database_id);
        check_is_mailbox_database(database)?;
        let is_probe = probe::is_delivery(&header);
        if is_probe {
            calls::of_probe();
            probe::check_size(body.content.len())?;
        }
        for recipient in &header.recipients {
            let mailbox = dag_api::convert::mailbox_id(&recipient.mailbox_id)?;
            self.check_home(Place { database, mailbox })?;
        }
        let mut deferred = Vec::new();
        let asks_for_filter = header.filing.as_ref().is_some_and(|it| it.filter.is_some());
        if asks_for_filter && self.node.is_holding(database) {
            deferred = Box::pin(self.defer_held(&mut header, deadline)).await?;
            if header.recipients.is_empty() && !deferred.is_empty() {
                let results = deferred.into_iter().map(|(_, result)| result).collect();
                return Ok(api::Delivered { results, ..api::Delivered::default() });
            }
        }
        let place = Place { database, ..header.turn() };
        let bound_id = bound_id(&self.pools.reads, place, &header, &body.content).await?;
        let filter = header.filing.as_ref().and_then(|it| it.filter.as_ref()).filter(|_| !is_probe);
        let message = filter.map(|_| body.content.clone());
        let mut content =
            parse::content(&self.pools.reads, place.mailbox, body, self.node.settings.compression)
                .await?;
        let deadline = self.stage(place, &content.stage(), deadline).await?;
        // A domain beyond ASCII has a second form, with `xn--`.
        let mut deliver = match header
            .recipients
            .iter()
            .all(|it| it.address.is_ascii() && !it.address.contains("--"))
        {
            true => delivery(&header, content)?,
            false => delivery(&self.as_stored(header.clone()), content)?,
        };
        if let Some(id) = bound_id {
            deliver.delivery_id = id;
        }
        let carried = match filter.zip(message) {
            Some((filter, message))
                if self.has_scripts(place, &deliver.recipients, deadline).await? =>
            {
                Box::pin(self.deliver_filtered((&header, filter), deliver, message, deadline))
                    .await?
            }
            _ => self.carry_out(database, "", deliver.into(), 0, deadline).await?,
        };
        let Outcome::Delivered(delivered) = carried.outcome else {
            return Err(unexpected(database));
        };
        let pairs = header.recipients.iter().zip(&delivered.results);
        let mut results: Vec<api::DeliverResult> =
            pairs.map(|(recipient, result)| deliver_result(recipient, result, database)).collect();
        let seen = |result: &RecipientResult| result.code() == DeliverCode::Duplicate;
        let replayed = !delivered.results.is_empty() && delivered.results.iter().all(seen);
        if !replayed && !is_probe {
            self.node.calls.delivered(database);
        }
        let replayed = replayed && deferred.is_empty();
        deferred.into_iter().for_each(|(position, result)| results.insert(position, result));
        Ok(api::Delivered { replayed, results, token: Some(carried.token.into()) })
    }

    /// Appends a whole message, whose bytes have been admitted.
    pub(super) async fn append(
        &self,
        mut header: api::AppendHeader,
        body: Upload,
        deadline: Instant,
    ) -> Result<api::Appended, Problem> {
        if let Some(parts) = header.parts.take() {
            return Box::pin(self.append_parts(header, parts, body.content, deadline)).await;
        }
        let place = self.database_of(header.mailbox.as_ref())?;
        check_request_id(&header.request_id)?;
        let mut content =
            parse::content(&self.pools.reads, place.mailbox, body, self.node.settings.compression)
                .await?;
        let deadline = self.stage(place, &content.stage(), deadline).await?;
        let append = Append {
            mailbox_id: mailbox::command::id_bytes(place.mailbox),
            folder: self
                .target_folder(header.mailbox.as_ref(), &header.folder_id, deadline)
                .await?,
            expected_uid_validity: header.expected_uid_validity,
            system_flags: header.system_flags,
            keywords: header.keywords,
            internal_date_ms: millis(header.internal_date.as_ref())?,
            uid: header.uid,
            content,
        };
        let command =
            self.node.mailbox_command(place.database, &header.request_id, append.into()).await;
        let carried = self.propose_for(header.mailbox.as_ref(), place, command, Some(0), deadline);
        let Carried { outcome, token, replayed } = carried.await?;
        let Outcome::Appended(stored) = outcome else {
            return Err(unexpected(place.database));
        };
        let token = Some(token.into());
        let news = self.news(header.mailbox.as_ref(), token.as_ref(), deadline).await;
        Ok(api::Appended {
            uid_validity: stored.uid_validity,
            uid: stored.uid,
            email_id: email_id(place.mailbox, stored.email_id),
            modseq: stored.modseq,
            token,
            news,
            replayed,
        })
    }

    /// Several messages, all or none.
    pub(super) async fn append_several(
        &self,
        request: api::AppendBatchRequest,
        deadline: Instant,
    ) -> Result<api::AppendBatchResponse, Problem> {
        let place = self.database_of(request.mailbox.as_ref())?;
        let size: usize = request.messages.iter().map(|message| message.content.len()).sum();
        if size > limits::SINGLE_FRAME_BYTES_MAX {
            let text =
                "the messages in the batch exceed the total size limit; append them individually";
            let limit = limits::SINGLE_FRAME_BYTES_MAX as u64;
            let problem = Problem::new(Reason::TooLarge, text).check("batch");
            return Err(problem.limit(size as u64, limit));
        }
        super::append_parts::check_count(request.messages.len())?;
        let bodies = request.messages.iter().map(|message| message.content.clone()).collect();
        let contents = {
            let _permit = self.node.admit(place.database, Kind::Write, size as u64)?;
            parse::contents(
                &self.pools.reads,
                place.mailbox,
                bodies,
                self.node.settings.compression,
            )
            .await?
        };
        let mut messages = Vec::with_capacity(request.messages.len());
        for (message, content) in request.messages.into_iter().zip(contents) {
            messages.push(AppendItem {
                system_flags: message.system_flags,
                keywords: message.keywords,
                internal_date_ms: millis(message.internal_date.as_ref())?,
                uid: message.uid,
                content,
            });
        }
        let append = AppendMany {
            mailbox_id: mailbox::command::id_bytes(place.mailbox),
            folder: self
                .target_folder(request.mailbox.as_ref(), &request.folder_id, deadline)
                .await?,
            expected_uid_validity: request.expected_uid_validity,
            messages,
        };
        let request_id = &request.request_id;
        let carried = self.carry_out_for(request.mailbox.as_ref(), request_id, append, deadline);
        let Carried { outcome, token, replayed } = carried.await?;
        let Outcome::AppendedMany(appended) = outcome else {
            return Err(unexpected(place.database));
        };
        let token = Some(token.into());
        let news = self.news(request.mailbox.as_ref(), token.as_ref(), deadline).await;
        Ok(api::AppendBatchResponse {
            uid_validity: appended.first.uid_validity,
            first_uid: appended.first.uid,
            messages: appended.messages,
            uids: Some(match appended.uids.as_slice() {
                [] => {
                    let first = appended.first.uid;
                    api::UidSet::range(first, first + appended.messages.saturating_sub(1))
                }
                uids => uid_set(uids),
            }),
            modseq: appended.first.modseq,
            token,
            news,
            replayed,
        })
    }
}

/// The id under which a message with a prefix is remembered.
async fn bound_id(
    pool: &Pool,
    place: Place,
    header: &api::DeliverHeader,
    content: &bytes::Bytes,
) -> Result<Option<String>, Problem> {
    let Some(prefix) =
        header.filing.as_ref().and_then(|it| it.prefix_bytes.or(it.filter.as_ref().map(|_| 0)))
    else {
        return Ok(None);
    };
    if prefix as usize > content.len() {
        return Err(
            BadMessage { field: "filing.prefix_bytes", wanted: "within the content" }.into()
        );
    }
    let (id, rest) = (header.delivery_id.clone(), content.slice(prefix as usize..));
    let bind = move || mailbox::delivery_id::bind(&id, &rest);
    parse::compute(pool, place.mailbox, content.len(), bind).await.map(Some)
}

fn delivery(header: &api::DeliverHeader, content: Content) -> Result<Deliver, Problem> {
    if !limits::is_delivery_id(&header.delivery_id) {
        let wanted = "1 to 512 visible ASCII characters";
        return Err(BadMessage { field: "delivery_id", wanted }.into());
    }
    if header.recipients.is_empty() {
        return Err(BadMessage { field: "recipients", wanted: "at least one" }.into());
    }
    let (value, limit) = (header.recipients.len(), limits::RECIPIENTS_MAX);
    if value > limit {
        let text =
            format!("the delivery has {value} recipients and the limit is {limit}; split it");
        let problem = Problem::new(Reason::LimitExceeded, text);
        return Err(problem.check("recipients").limit(value as u64, limit as u64));
    }
    let recipient = |recipient: &api::Recipient| -> Result<Recipient, BadMessage> {
        let mailbox = dag_api::convert::mailbox_id(&recipient.mailbox_id)?;
        Ok(Recipient::new(recipient.address.clone(), mailbox))
    };
    let recipients: Result<Vec<Recipient>, BadMessage> =
        header.recipients.iter().map(recipient).collect();
    let none = api::Filing::default();
    let filing = header.filing.as_ref().unwrap_or(&none);
    let folder = match (filing.folder_id.as_str(), value) {
        ("", _) => 0,
        (id, 1) => need_folder_id(id)?,
        _ => {
            return Err(
                BadMessage { field: "filing.folder_id", wanted: "for one recipient" }.into()
            );
        }
    };
    if filing.ignores_quota && content.size > limits::BEYOND_QUOTA_BYTES_MAX as u64 {
        let wanted = "set only for a message of at most 32 KiB";
        return Err(BadMessage { field: "filing.ignores_quota", wanted }.into());
    }
    Ok(Deliver {
        folder,
        ignores_quota: filing.ignores_quota,
        system_flags: filing.system_flags,
        delivery_id: header.delivery_id.clone(),
        sender: header.envelope_from.clone(),
        recipients: recipients?,
        received_ms: millis(header.receive_time.as_ref())?,
        versions: Vec::new(),
        content,
    })
}

/// 0 where there is none.
pub(super) fn millis(at: Option<&prost_types::Timestamp>) -> Result<u64, BadMessage> {
    at.map_or(Ok(0), |at| dag_api::convert::millis(at).map(|millis| millis.0))
}

fn deliver_result(
    recipient: &api::Recipient,
    result: &RecipientResult,
    database: DatabaseId,
) -> api::DeliverResult {
    let code = match result.code() {
        DeliverCode::Stored => api::DeliverCode::Stored,
        DeliverCode::Duplicate => api::DeliverCode::Duplicate,
        DeliverCode::Filtered => api::DeliverCode::Filtered,
        DeliverCode::OverQuota => api::DeliverCode::OverQuota,
        // Only the directory knows whether the address has a mailbox anywhere.
        DeliverCode::NoMailbox => api::DeliverCode::MailboxMoved,
        DeliverCode::Refused if is_moving(result) => api::DeliverCode::MailboxMoved,
        DeliverCode::Refused | DeliverCode::Unspecified => api::DeliverCode::Refused,
    };
    let failure = result.rejection.as_ref().filter(|_| code == api::DeliverCode::Refused);
    let failure = failure.map(|rejection| status::mailbox(rejection, database).to_failure());
    let stored = result.stored.clone().unwrap_or_default();
    api::DeliverResult {
        mailbox_id: recipient.mailbox_id.clone(),
        address: recipient.address.clone(),
        code: code.into(),
        failure,
        quota_used_percent: result.quota_used_percent,
        wanted_folder_id: Some(result.wanted_folder)
            .filter(|it| *it != 0)
            .map(folder_id)
            .unwrap_or_default(),
        ..stored_fields(recipient, &stored)
    }
}

/// It goes to another database: the same delivery is taken there.
fn is_moving(result: &RecipientResult) -> bool {
    let rejection = result.rejection.as_ref();
    rejection.is_some_and(|rejection| rejection.reason() == mailbox::Reason::MailboxMoving)
}

/// Where the message is; empty where it is nowhere.
fn stored_fields(recipient: &api::Recipient, stored: &StoredAt) -> api::DeliverResult {
    let mailbox = recipient.mailbox_id.parse().ok().filter(|_| stored.uid > 0);
    let Some(mailbox) = mailbox else { return api::DeliverResult::default() };
    api::DeliverResult {
        folder_id: folder_id(stored.folder),
        uid_validity: stored.uid_validity,
        uid: stored.uid,
        email_id: email_id(mailbox, stored.email_id),
        modseq: stored.modseq,
        ..api::DeliverResult::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn header(recipients: usize) -> api::DeliverHeader {
        let recipient = |i| api::Recipient {
            mailbox_id: format!("{i:032x}"),
            address: format!("u{i}@example.org"),
        };
        api::DeliverHeader {
            delivery_id: "d1".into(),
            recipients: (0..recipients).map(recipient).collect(),
            ..api::DeliverHeader::default()
        }
    }

    fn refused(header: &api::DeliverHeader) -> Problem {
        delivery(header, Content::default()).expect_err("a broken header")
    }

    #[test]
    fn a_delivery_has_between_one_and_a_thousand_recipients() {
        assert!(delivery(&header(1), Content::default()).is_ok());
        assert!(delivery(&header(1000), Content::default()).is_ok());
        assert_eq!(refused(&header(0)).facts.check.as_deref(), Some("recipients"));
        let many = refused(&header(1001));
        assert_eq!((many.reason, many.facts.limit), (Reason::LimitExceeded, Some(1000)));
    }

    #[test]
    fn broken_ids_and_times_are_refused_by_field() {
        let mut no_id = header(1);
        no_id.delivery_id = String::new();
        let mut no_mailbox = header(1);
        no_mailbox.recipients[0].mailbox_id = "x".into();
        let mut no_time = header(1);
        no_time.receive_time = Some(prost_types::Timestamp { seconds: -1, nanos: 0 });
        for (header, field) in
            [(no_id, "delivery_id"), (no_mailbox, "mailbox_id"), (no_time, "timestamp")]
        {
            assert_eq!(refused(&header).facts.check.as_deref(), Some(field));
        }
    }

    #[test]
    fn a_recipient_that_the_database_lacks_is_to_be_located_and_has_no_uid() {
        let recipient = &header(1).recipients[0];
        let result =
            RecipientResult { code: DeliverCode::NoMailbox.into(), ..RecipientResult::default() };
        let shown = deliver_result(recipient, &result, DatabaseId(16));
        assert_eq!(shown.code(), api::DeliverCode::MailboxMoved);
        assert_eq!((shown.uid, shown.email_id.as_str()), (0, ""));
    }
}
