//! Stores a message so that a retry adds no copy, and success means that the message is in the wanted folder.
//!
//! A mailbox remembers each delivery id, and responds to a second use with the place of the first copy. That copy
//! counts only if it went to the same folder, and if the id proves a retry or the copy is still there. Otherwise the
//! message is sent under the next of the ids `ID`, `ID/FOLDER`, `ID/FOLDER/2` and so on. A retry walks the same
//! sequence and stops at the same id. The first id stays plain so that the trace finds it by the queue id.

use std::collections::HashMap;
use std::collections::hash_map::Entry;

use bytes::Bytes;
use dag_client::v1::locate_folder_request::Folder as Wanted;
use dag_client::v1::query::Condition;
use dag_client::v1::{
    DeliverCode, DeliverResult, Filing, LocateFolderRequest, Query, QueryMessagesRequest, UidSet,
};
use dag_client::{Delivery, Error, Reason, Stored, Timestamp};
use mail_mime::fields::{self, RawField};

use super::id::DeliveryId;
use crate::folders::INBOX;
use crate::gateway::{Gateway, reason};
use crate::outages::SMALL_BYTES;

/// After so many deleted copies the id is random, so a retry is no longer recognised.
const NUMBERED_IDS_MAX: u32 = 20;

/// One message for one folder.
pub(super) struct Copies<'a> {
    pub gateway: &'a Gateway,
    pub id: &'a DeliveryId,
    /// Without id and recipients.
    pub delivery: &'a Delivery,
    pub filing: Filing,
}

#[derive(Clone)]
pub(super) struct Receipt {
    pub id: String,
    pub stored: Stored,
}

impl Copies<'_> {
    /// Returns one result for each address. A folder other than the INBOX takes addresses of one mailbox only.
    pub async fn store(&self, addresses: Vec<String>) -> Vec<Result<Receipt, Error>> {
        let count = addresses.len();
        let report = match self.send(&self.id.text, addresses).await {
            Ok(report) => report,
            Err(error) => return vec![Err(error); count],
        };
        let mut settled = HashMap::new();
        let mut results = Vec::with_capacity(count);
        for recipient in report.recipients {
            results.push(match recipient.result {
                Ok(first) => {
                    let mailbox = first.mailbox;
                    if let Entry::Vacant(entry) = settled.entry(mailbox) {
                        entry.insert(self.settle(&recipient.address, first).await);
                    }
                    settled[&mailbox].clone()
                }
                Err(error) => Err(error),
            });
        }
        results
    }

    async fn send(
        &self,
        id: &str,
        recipients: Vec<String>,
    ) -> Result<dag_client::DeliveryReport, Error> {
        let delivery = Delivery { delivery_id: id.to_owned(), recipients, ..self.delivery.clone() };
        if delivery.content.len() <= SMALL_BYTES {
            self.gateway.deliveries.deliver_filed(delivery, self.filing.clone()).await
        } else {
            // On the common stream it would hold up the small ones, and get too little time on a slow link.
            self.gateway.large_deliveries.deliver_filed(delivery, self.filing.clone()).await
        }
    }

    async fn settle(&self, address: &str, first: Stored) -> Result<Receipt, Error> {
        let receipt = Receipt { id: self.id.text.clone(), stored: first };
        if receipt.stored.result.code() != DeliverCode::Duplicate {
            return Ok(receipt);
        }
        Box::pin(self.settle_duplicate(address, receipt)).await
    }

    async fn settle_duplicate(
        &self,
        address: &str,
        mut receipt: Receipt,
    ) -> Result<Receipt, Error> {
        let folder = self.wanted_folder(&receipt.stored).await?;
        // Scripts file a message where they like, so its delivery counts by the folder that it named.
        let DeliverResult { wanted_folder_id: named, folder_id, .. } = &receipt.stored.result;
        if *(if named.is_empty() { folder_id } else { named }) == folder
            && self.counts(&receipt.stored).await?
        {
            return Ok(receipt);
        }
        for number in 1..=NUMBERED_IDS_MAX + 1 {
            let id = match number {
                1 => format!("{}/{folder}", self.id.text),
                2..=NUMBERED_IDS_MAX => format!("{}/{folder}/{number}", self.id.text),
                _ => format!("{}/{}", self.id.text, uuid::Uuid::new_v4()),
            };
            let stored =
                self.send(&id, vec![address.to_owned()]).await?.recipients.remove(0).result?;
            receipt = Receipt { id, stored };
            if receipt.stored.result.code() != DeliverCode::Duplicate
                || self.counts(&receipt.stored).await?
            {
                break;
            }
        }
        Ok(receipt)
    }

    async fn wanted_folder(&self, earlier: &Stored) -> Result<String, Error> {
        if !self.filing.folder_id.is_empty() {
            return Ok(self.filing.folder_id.clone());
        }
        let request =
            LocateFolderRequest { mailbox: None, folder: Some(Wanted::Path(INBOX.into())) };
        Ok(self.gateway.client.locate_folder(earlier.mailbox, request).await?.folder_id)
    }

    /// Whether an earlier copy in the right folder makes another one unnecessary.
    async fn counts(&self, earlier: &Stored) -> Result<bool, Error> {
        // A message that scripts have put into no folder is not there to look for.
        if self.id.is_of_transfer || earlier.result.uid == 0 {
            return Ok(true);
        }
        let at = &earlier.result;
        let request = QueryMessagesRequest {
            folder_id: at.folder_id.clone(),
            expected_uid_validity: at.uid_validity,
            query: Some(Query { condition: Some(Condition::Uids(UidSet::range(at.uid, at.uid))) }),
            after_uid: at.uid.saturating_sub(1),
            ..Default::default()
        };
        let client = self.gateway.client.without_awaiting_restore();
        match client.query(earlier.mailbox, request).await {
            Ok(found) => Ok(found.count > 0),
            Err(error) => match reason(&error) {
                // The role `delivery` may not look, and a second copy is better than none.
                Some(Reason::FolderNotFound | Reason::UidValidityChanged | Reason::RoleMissing) => {
                    Ok(false)
                }
                // Nobody can delete a message from a holding mailbox.
                Some(Reason::MailboxRestoring) => Ok(true),
                _ => Err(error),
            },
        }
    }
}

/// Stores what a mail server appends on behalf of a user. It appends again where a response was lost, with trace
/// fields of its own in front, and Sieve may file one message into several folders.
pub async fn append(
    gateway: &Gateway,
    address: &str,
    filing: Filing,
    receive_time: Option<Timestamp>,
    content: Bytes,
) -> Result<Stored, Error> {
    let is_added = |field: &RawField<'_>| field.is("Return-Path") || field.is("Delivered-To");
    let prefix: usize = fields::all(&content).take_while(is_added).map(|field| field.0.len()).sum();
    let mut id = DeliveryId::new(None, None, &content[prefix..]);
    id.text = format!("{}/{}", id.text, filing.folder_id);
    let filing = Filing { prefix_bytes: Some(prefix as u32), ..filing };
    let delivery = Delivery { receive_time, content, ..Delivery::default() };
    let copies = Copies { gateway, id: &id, delivery: &delivery, filing };
    let stored = copies.store(vec![address.to_owned()]).await.remove(0)?.stored;
    gateway.quota_warnings.stored(address, &stored);
    Ok(stored)
}
