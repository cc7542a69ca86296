//! SORT (RFC 5256, RFC 5957). The node sorts. If it declines, the gateway reads the header fields in pages
//! and applies the same rules.

use dag_client::v1::query::Condition;
use dag_client::v1::{self as api, MessageMeta, MessageView, SectionRequest, SortKey};
use imap_state::Ranges;
use mail_mime::order::{self, Sorter};

use super::departure::while_connected;
use super::failure::Result;
use super::session::Session;
use crate::account::{self, Pages, fetch_request, header_fields, uid_set};

/// More ranges might not fit into one request together with a query.
pub const RANGES_MAX: usize = 100_000;

impl Session<'_> {
    /// Orders those of the messages that meet the condition.
    pub async fn sort(
        &mut self,
        uids: Ranges,
        condition: Option<Condition>,
        order: &[(&'static str, bool)],
    ) -> Result<Vec<u32>> {
        let criteria: Vec<_> = order.iter().map(|&(name, reverse)| (key(name), reverse)).collect();
        if uids.ranges().len() <= RANGES_MAX {
            let folder = &self.selected()?.folder;
            let criterion =
                |&(key, reverse): &(SortKey, bool)| api::SortCriterion { key: key.into(), reverse };
            let request = api::SortMessagesRequest {
                mailbox: None,
                folder_id: folder.folder_id.clone(),
                expected_uid_validity: folder.uid_validity,
                uids: Some(uid_set(&uids)),
                query: condition.clone().map(|it| api::Query { condition: Some(it) }),
                criteria: criteria.iter().map(criterion).collect(),
                read: self.account.read.clone(),
                skip_damaged: true,
            };
            let response = self.account.client.sort_messages(self.account.place.mailbox, request);
            let response = while_connected(self.connection, Box::pin(response)).await?;
            let sorted = response.map_err(account::Error::of_read)?;
            if !sorted.declined {
                self.note_damaged(sorted.damaged_uids);
                return Ok(sorted.uids);
            }
        }
        let names: Vec<&str> = criteria.iter().filter_map(|it| order::field_of(it.0)).collect();
        let mut sorter = Sorter::default();
        self.read_fields(uids, condition, &names, |message, header| {
            let arrival = message.internal_date.unwrap_or_default().seconds;
            for &(key, reverse) in &criteria {
                match key {
                    SortKey::Arrival => sorter.number(arrival, reverse),
                    SortKey::Date => sorter.number(order::sent_date(arrival, header), reverse),
                    SortKey::Size => sorter.number(message.size.cast_signed(), reverse),
                    SortKey::Subject => {
                        sorter.text(order::subject(header).base.as_bytes(), reverse)
                    }
                    _ => sorter.text(order::address_key(key, header).as_bytes(), reverse),
                }
            }
            sorter.end_message(message.uid);
            Ok(())
        })
        .await?;
        Ok(tokio::task::block_in_place(|| sorter.finish()))
    }

    /// Shows each of these messages that meets the condition to `each`, with some header fields in UTF-8. A damaged
    /// message has none.
    pub async fn read_fields(
        &mut self,
        mut uids: Ranges,
        condition: Option<Condition>,
        names: &[&str],
        mut each: impl FnMut(&MessageMeta, &[u8]) -> Result<()>,
    ) -> Result<()> {
        let folder = self.selected()?.folder.clone();
        let read = Box::pin(async {
            let mut damaged = Vec::new();
            if let Some(condition) = condition {
                let found = self.account.query(&folder, condition).await?;
                damaged.extend(found.damaged.intersection(&uids).iter());
                uids = found.uids.intersection(&uids);
            }
            let section = SectionRequest { utf8: true, ..header_fields(names) };
            let sections = if names.is_empty() { Vec::new() } else { vec![section] };
            let request = |sections| fetch_request(&folder, MessageView::Basic, sections);
            let skipping = api::FetchMessagesRequest { skip_damaged: true, ..request(sections) };
            let (mut pages, mut skipped) = (Pages::of(skipping, uids), Vec::new());
            while let Some(page) = self.account.next_page(&mut pages).await? {
                skipped.extend(page.damaged_uids);
                for mut found in page.messages {
                    let header = found.sections.pop().unwrap_or_default().data;
                    each(&found.message.unwrap_or_default(), &header)?;
                    tokio::task::consume_budget().await;
                }
            }
            let as_stored = api::FetchMessagesRequest { crlf: false, ..request(Vec::new()) };
            let mut pages = Pages::of(as_stored, skipped.iter().copied().collect());
            while let Some(page) = self.account.next_page(&mut pages).await? {
                page.messages.iter().flat_map(|it| &it.message).try_for_each(|it| each(it, &[]))?;
            }
            Result::Ok([damaged, skipped].concat())
        });
        let damaged = while_connected(self.connection, read).await??;
        self.note_damaged(damaged);
        Ok(())
    }
}

fn key(name: &str) -> SortKey {
    match name {
        "ARRIVAL" => SortKey::Arrival,
        "CC" => SortKey::Cc,
        "DATE" => SortKey::Date,
        "DISPLAYFROM" => SortKey::DisplayFrom,
        "DISPLAYTO" => SortKey::DisplayTo,
        "FROM" => SortKey::From,
        "SIZE" => SortKey::Size,
        "SUBJECT" => SortKey::Subject,
        "TO" => SortKey::To,
        _ => SortKey::Unspecified,
    }
}
