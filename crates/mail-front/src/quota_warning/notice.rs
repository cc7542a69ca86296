//! The message that a warning consists of.

use dag_types::MailboxId;
use jiff::Timestamp;
use mail_mime::compose::{PLAIN_TEXT, encoded_body, with_ascii_domain};

use super::{Cause, Settings};

/// Of text in one encoded word, so that its line has at most 76 characters (RFC 2047 2).
const WORD_BYTES: usize = 39;

pub(super) struct Notice<'a> {
    pub id: &'a str,
    pub mailbox: MailboxId,
    pub address: &'a str,
    pub cause: Cause,
    pub percent: u32,
    pub now: Timestamp,
}

impl Notice<'_> {
    pub fn compose(&self, settings: &Settings) -> String {
        let Self { id, mailbox, address, .. } = self;
        let (subject, text) = match self.cause {
            Cause::Threshold(_) => (&settings.subject, &settings.text),
            Cause::Rejection => (&settings.rejected_subject, &settings.rejected_text),
        };
        let fill = |text: &str| text.replace("{percent}", &self.percent.min(100).to_string());
        let subject = mail_mime::encode_text(&fill(subject), WORD_BYTES, "\r\n ");
        let body = encoded_body(&fill(text));
        let domain = address.rsplit_once('@').map_or("localhost", |(_, domain)| domain);
        let domain = with_ascii_domain(domain);
        let from = settings.from.clone().unwrap_or_else(|| format!("postmaster@{domain}"));
        // A catch-all address is not one that its owner would recognise.
        let to = if address.starts_with("*@") { "undisclosed-recipients:;" } else { address };
        let date = self.now.strftime("%a, %d %b %Y %H:%M:%S +0000");
        format!(
            "Return-Path: <>\r\nDate: {date}\r\nFrom: {from}\r\nTo: {to}\r\nSubject: {subject}\r\n\
             Message-ID: <{id}.{mailbox}@{domain}>\r\nAuto-Submitted: auto-generated\r\n\
             MIME-Version: 1.0\r\n{PLAIN_TEXT}{body}"
        )
    }
}

#[cfg(test)]
mod tests {
    use base64::Engine as _;
    use base64::engine::general_purpose::STANDARD;

    use super::*;

    #[test]
    fn the_longest_text_in_any_script_is_encoded_and_fits() {
        let settings = Settings {
            subject: "Ящик заполнен на {percent}% ".repeat(10),
            text: "\n".repeat(8_000) + "ü",
            ..Settings::default()
        };
        settings.check().unwrap();
        let notice = Notice {
            id: "id",
            mailbox: MailboxId([1; 16]),
            address: "*@bücher.example",
            cause: Cause::Threshold(95),
            percent: 140,
            now: Timestamp::UNIX_EPOCH,
        };
        let message = notice.compose(&settings);
        assert!(message.is_ascii() && message.lines().all(|line| line.len() <= 78), "{message}");
        assert!(message.len() <= dag_api::limits::BEYOND_QUOTA_BYTES_MAX);
        assert!(message.contains("From: postmaster@xn--bcher-kva.example\r\n"));
        let words = message.split("=?utf-8?B?").skip(1).map(|it| it.split("?=").next().unwrap());
        let subject: String =
            words.map(|it| String::from_utf8(STANDARD.decode(it).unwrap()).unwrap()).collect();
        assert_eq!(subject, "Ящик заполнен на 100% ".repeat(10));
    }
}
