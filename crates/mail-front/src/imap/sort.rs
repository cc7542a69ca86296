//! The order of SORT (RFC 5256).

use dag_client::v1::{MessageMeta, MessageView};
use imap_state::Ranges;
use mail_mime::fields;

use super::failure::Result;
use super::session::Session;
use crate::account::{Pages, header_fields};

/// Of a text only so many characters count.
const CHARACTERS: usize = 200;

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Value {
    Number(i64),
    Text(String),
}

impl Session<'_> {
    pub async fn sort(&mut self, uids: Ranges, order: &[(&'static str, bool)]) -> Result<Vec<u32>> {
        let names: Vec<&str> =
            order.iter().map(|it| it.0).filter(|key| !matches!(*key, "ARRIVAL" | "SIZE")).collect();
        let sections = (!names.is_empty()).then(|| header_fields(&names)).into_iter().collect();
        let (mut pages, mut rows) =
            (Pages::new(&self.selected()?.folder, uids, MessageView::Basic, sections), Vec::new());
        while let Some(page) = self.account.next_page(&mut pages).await? {
            for mut found in page.messages {
                let (message, header) = (
                    found.message.unwrap_or_default(),
                    found.sections.pop().unwrap_or_default().data,
                );
                rows.push((
                    message.uid,
                    order.iter().map(|(key, _)| value(key, &message, &header)).collect::<Vec<_>>(),
                ));
            }
        }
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
}

fn value(key: &str, message: &MessageMeta, header: &[u8]) -> Value {
    let (arrival, field) = (
        message.internal_date.unwrap_or_default().seconds,
        fields::first(header, key).unwrap_or_default(),
    );
    let text = match key {
        "ARRIVAL" => return Value::Number(arrival),
        "SIZE" => return Value::Number(message.size as i64),
        "DATE" => return Value::Number(field.date().map_or(arrival, |sent| sent.to_timestamp())),
        "SUBJECT" => base_subject(
            &field.text().to_uppercase().split_whitespace().collect::<Vec<_>>().join(" "),
        )
        .to_owned(),
        _ => {
            let first = field.addresses().into_iter().next().unwrap_or_default();
            if first.group.is_empty() {
                first.address.split('@').next().unwrap_or_default()
            } else {
                &first.group
            }
            .to_uppercase()
        }
    };
    Value::Text(text.chars().take(CHARACTERS).collect())
}

/// RFC 5256 2.1, of a subject in upper case.
fn base_subject(mut subject: &str) -> &str {
    fn behind_tag(text: &str) -> Option<&str> {
        let inner = text.strip_prefix('[')?;
        Some(inner[inner.find(['[', ']'])?..].strip_prefix(']')?.trim_start())
    }
    fn behind_reply(text: &str) -> Option<&str> {
        let rest =
            ["RE", "FWD", "FW"].iter().find_map(|word| text.strip_prefix(word))?.trim_start();
        behind_tag(rest).unwrap_or(rest).strip_prefix(':')
    }
    while let Some(shorter) = subject
        .strip_suffix("(FWD)")
        .or_else(|| behind_reply(subject))
        .or_else(|| behind_tag(subject).filter(|rest| !rest.is_empty()))
        .or_else(|| subject.strip_prefix("[FWD:")?.strip_suffix(']'))
    {
        subject = shorter.trim();
    }
    subject
}

#[cfg(test)]
mod tests {
    #[test]
    fn replies_and_forwards_have_the_subject_of_the_first_mail() {
        for (subject, base) in [
            ("RE: [LIST] FWD[2]: A (FWD)", "A"),
            ("[FWD: RE: A]", "A"),
            ("[A]", "[A]"),
            ("READ: A", "READ: A"),
        ] {
            assert_eq!(super::base_subject(subject), base);
        }
    }
}
