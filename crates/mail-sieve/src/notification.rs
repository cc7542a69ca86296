//! Notifications by mail (RFC 5435, RFC 5436).

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use mail_mime::address::Mailbox;
use mail_mime::compose::{PLAIN_TEXT, with_ascii_domain};
use mail_mime::fields::RawField;

use crate::compose::{self, field};
use crate::script::Command;
use crate::{Action, Interpreter, Mail, Result, Scope, address, header, limits};

/// A `mailto:` URI (RFC 6068).
#[derive(Default)]
pub(crate) struct Mailto {
    /// Each with the field that names it, in lower case.
    recipients: Vec<(String, Mailbox)>,
    subject: Option<String>,
    body: Option<String>,
}

fn decode(text: &str) -> Option<String> {
    let mut parts = text.split('%');
    let mut bytes = Vec::from(parts.next()?);
    for part in parts {
        let digits = part.get(..2).filter(|it| it.bytes().all(|it| it.is_ascii_hexdigit()))?;
        bytes.push(u8::from_str_radix(digits, 16).ok()?);
        bytes.extend(part[2..].bytes());
    }
    String::from_utf8(bytes).ok()
}

/// RFC 5435 3.5.
pub(crate) fn is_option(text: &str) -> bool {
    let Some((name, value)) = text.split_once('=') else { return false };
    name.starts_with(|it: char| it.is_ascii_alphanumeric())
        && name.bytes().all(|it| it.is_ascii_alphanumeric() || b".-_".contains(&it))
        && !value.contains(['\0', '\r', '\n'])
}

impl Mailto {
    /// Other header fields in the URI are ignored, which RFC 6068 4 permits.
    pub fn parse(uri: &str) -> Option<Self> {
        let rest =
            uri.split_at_checked(7).filter(|(scheme, _)| scheme.eq_ignore_ascii_case("mailto:"))?.1;
        if rest.contains(|it: char| {
            it.is_ascii() && (!it.is_ascii_graphic() || "<>\"\\{}".contains(it))
        }) {
            return None;
        }
        let (path, query) = rest.split_once('?').unwrap_or((rest, ""));
        let pairs = query.split('&').filter(|it| !it.is_empty()).map(|it| it.split_once('='));
        let mut mailto = Self::default();
        for pair in [Some(("to", path))].into_iter().chain(pairs) {
            let (name, value) = pair?;
            let name = decode(name).filter(|it| header::is_name(it))?.to_ascii_lowercase();
            match &*name {
                "to" | "cc" | "bcc" => {
                    for text in decode(value)?.split(',').filter(|it| !it.is_empty()) {
                        mailto.recipients.push((name.clone(), address::single(text)?));
                    }
                }
                "subject" => mailto.subject = Some(decode(value)?),
                "body" => mailto.body = Some(decode(value)?),
                _ => drop(decode(value)?),
            }
        }
        Some(mailto)
    }
}

impl Interpreter<'_> {
    /// Leaves out each recipient who is notified already, or is named twice.
    fn unnotified(&mut self, all: Vec<(String, Mailbox)>) -> Result<Vec<(String, Mailbox)>> {
        let mut known = Vec::from_iter(self.plan.steps.iter().filter_map(|it| match &it.action {
            Action::Notify(mail) => Some(mail.recipient.clone()),
            _ => None,
        }));
        let mut recipients = Vec::new();
        for (name, mailbox) in all {
            let recipient = address::written(&mailbox);
            self.budget.spend(known.len() + 1, 1_000)?;
            if known.iter().any(|it| address::is_same(it, &recipient)) {
                continue;
            } else if known.len() >= limits::RECIPIENTS {
                return Err("there are more than 4 notifications for one message".into());
            }
            known.push(recipient);
            recipients.push((name, mailbox));
        }
        Ok(recipients)
    }

    pub(crate) fn notify(&mut self, command: &Command, scope: &Scope) -> Result<()> {
        let uri = self.string(&command.arguments[0], scope)?;
        self.budget.spend(uri.len(), 50)?;
        let mailto = Mailto::parse(&uri).ok_or("the URI is invalid")?;
        if let Some(why) = self.silence()? {
            return self.add(command, Action::Withheld(why));
        }
        let recipients = self.unnotified(mailto.recipients)?;
        let own = self.envelope.own_address();
        let author =
            self.author(command, scope)?.map_or(compose::bare(own), |it| compose::mailbox(&it));
        let original = self.header.first("Subject", &mut self.budget)?.map(RawField::text);
        let subject = self.tag(command, "message", scope)?.or(mailto.subject);
        let subject = subject
            .or(original.map(|it| format!("Notification: {it}")))
            .unwrap_or("Notification".into());
        let mut fields = field("From", &author);
        for name in ["To", "Cc"] {
            let named = recipients.iter().filter(|(field, _)| field.eq_ignore_ascii_case(name));
            let all = Vec::from_iter(named.map(|(_, mailbox)| compose::mailbox(mailbox)));
            fields.extend((!all.is_empty()).then(|| field(name, &all.join(", "))));
        }
        fields += &compose::subject(&subject);
        fields += &field(
            "Auto-Submitted",
            &format!("auto-notified; owner-email=\"{}\"", with_ascii_domain(own).replace('"', "")),
        );
        fields += match self.tag(command, "importance", scope)?.as_deref() {
            Some("1") => "Importance: High\r\n",
            Some("3") => "Importance: Low\r\n",
            _ => "",
        };
        fields += PLAIN_TEXT;
        let body = mailto.body.unwrap_or("A new message has arrived.".into());
        let content = compose::message(self.envelope, &uri, &fields, (&body, false))?;
        self.budget.spend(content.len(), 1 + recipients.len() as u64)?;
        for recipient in recipients.iter().map(|(_, mailbox)| address::written(mailbox)) {
            // RFC 5436 2.7.1: without a sender, a failure causes no further message.
            self.add(
                command,
                Action::Notify(Mail { sender: String::new(), recipient, content: content.clone() }),
            )?;
        }
        Ok(())
    }
}
