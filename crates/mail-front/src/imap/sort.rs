//! The order of SORT (RFC 5256), with DISPLAYFROM and DISPLAYTO (RFC 5957).

use dag_client::v1::{MessageMeta, MessageView, SectionRequest};
use imap_state::Ranges;
use mail_mime::address::Address;
use mail_mime::{decode_text, fields};

use super::collation;
use super::failure::Result;
use super::session::Session;
use crate::account::{Pages, header_fields};

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Value {
    Number(i64),
    Text(String),
}

impl Session<'_> {
    pub async fn sort(&mut self, uids: Ranges, order: &[(&'static str, bool)]) -> Result<Vec<u32>> {
        let keys = order.iter().map(|it| it.0).filter(|key| !matches!(*key, "ARRIVAL" | "SIZE"));
        let names: Vec<&str> = keys.map(field_of).collect();
        let mut rows = Vec::new();
        self.read_fields(uids, &names, |message, header| {
            let values: Vec<_> = order.iter().map(|(key, _)| value(key, message, header)).collect();
            rows.push((message.uid, values));
            Ok(())
        })
        .await?;
        tokio::task::block_in_place(|| {
            rows.sort_by(|one, other| {
                let pairs = one.1.iter().zip(&other.1).zip(order);
                let mut orders =
                    pairs.map(
                        |((one, other), (_, is_reversed))| {
                            if *is_reversed { other.cmp(one) } else { one.cmp(other) }
                        },
                    );
                orders.find(|it| it.is_ne()).unwrap_or(one.0.cmp(&other.0))
            })
        });
        Ok(rows.into_iter().map(|(uid, _)| uid).collect())
    }

    /// Shows each of these messages to `each`, in the order of their UIDs, with some header fields in UTF-8.
    pub async fn read_fields(
        &mut self,
        uids: Ranges,
        names: &[&str],
        mut each: impl FnMut(&MessageMeta, &[u8]) -> Result<()>,
    ) -> Result<()> {
        let section = SectionRequest { utf8: true, ..header_fields(names) };
        let sections = if names.is_empty() { Vec::new() } else { vec![section] };
        let mut pages = Pages::new(&self.selected()?.folder, uids, MessageView::Basic, sections);
        while let Some(page) = self.account.next_page(&mut pages).await? {
            for mut found in page.messages {
                let header = found.sections.pop().unwrap_or_default().data;
                each(&found.message.unwrap_or_default(), &header)?;
                tokio::task::consume_budget().await;
            }
        }
        Ok(())
    }
}

fn field_of(key: &str) -> &str {
    key.strip_prefix("DISPLAY").unwrap_or(key)
}

fn value(key: &str, message: &MessageMeta, header: &[u8]) -> Value {
    match key {
        "ARRIVAL" => Value::Number(message.internal_date.unwrap_or_default().seconds),
        "SIZE" => Value::Number(message.size as i64),
        "DATE" => Value::Number(collation::sent_date(message, header)),
        "SUBJECT" => Value::Text(collation::subject(header).base),
        _ => Value::Text(collation::key(&first_address(key, header))),
    }
}

fn first_address(key: &str, header: &[u8]) -> String {
    match fields::first(header, field_of(key)).unwrap_or_default().addresses().next() {
        Some(Address::Mailbox(mailbox)) if key.starts_with("DISPLAY") => {
            let name = mailbox.display_name();
            if name.is_empty() { mailbox.address() } else { name }
        }
        Some(Address::Mailbox(mailbox)) => String::from_utf8_lossy(&mailbox.local).into_owned(),
        Some(Address::GroupStart(name)) => decode_text(&name),
        Some(Address::GroupEnd) | None => String::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// RFC 5256 3 sorts by the local part, RFC 5957 3 by the display name or else the address.
    #[test]
    fn addresses_sort_by_their_first_mailbox() {
        for (field, from, displayed) in [
            ("Zoe <ann@b>, c@d", "ann", "Zoe"),
            ("=?utf-8?q?J=C3=B6rg?= <j@b>", "j", "Jörg"),
            ("\"a.b\"@c", "a.b", "a.b@c"),
            ("root", "root", "root"),
            ("team: a@b;", "team", "team"),
            ("", "", ""),
        ] {
            let header = format!("From: {field}\r\n");
            assert_eq!(first_address("FROM", header.as_bytes()), from);
            assert_eq!(first_address("DISPLAYFROM", header.as_bytes()), displayed);
        }
    }
}
