//! Vacation replies (RFC 5230, RFC 3834).

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use mail_mime::address::{Address, Mailbox};
use mail_mime::compose::PLAIN_TEXT;
use mail_mime::fields::{self, RawField};

use crate::compose::{self, field};
use crate::script::Command;
use crate::{Action, Interpreter, Mail, Mark, Result, Scope, address, limits, plan};

const DAY: u64 = 24 * 60 * 60;
const RECIPIENT_FIELDS: [&str; 6] = ["To", "Cc", "Bcc", "Resent-To", "Resent-Cc", "Resent-Bcc"];
const LIST_FIELDS: [&str; 7] = [
    "List-Id",
    "List-Help",
    "List-Subscribe",
    "List-Unsubscribe",
    "List-Post",
    "List-Owner",
    "List-Archive",
];

const ENCODING: &str = "Content-Transfer-Encoding";

/// RFC 5230 4.6.
fn is_program(local: &[u8]) -> bool {
    let local = String::from_utf8_lossy(local).to_ascii_lowercase();
    let name = local.replace(['-', '_', '.'], "");
    ["mailerdaemon", "listserv", "majordomo", "noreply", "donotreply"]
        .iter()
        .any(|it| name.starts_with(it))
        || local.starts_with("owner-")
        || ["-request", "-bounces"]
            .iter()
            .any(|it| local.split('+').next().is_some_and(|user| user.ends_with(it)))
}

fn mailboxes(field: RawField<'_>) -> impl Iterator<Item = Mailbox> {
    field.addresses().filter_map(|it| match it {
        Address::Mailbox(mailbox) => Some(mailbox),
        Address::GroupStart(_) | Address::GroupEnd => None,
    })
}

impl Interpreter<'_> {
    /// Why no mail may be sent in response to this message. The header counts as it arrived.
    pub(crate) fn silence(&mut self) -> Result<Option<&'static str>> {
        self.budget.spend(self.header.original_bytes, 30)?;
        let has = |name: &str, is_match: &dyn Fn(&str) -> bool| {
            let mut named = fields::all(self.message).filter(|field| field.is(name));
            named.any(|field| is_match(&field.text().to_ascii_lowercase()))
        };
        Ok(Some(if self.envelope.is_disabled {
            "nothing is sent, because the account is disabled"
        } else if self.envelope.is_spam {
            "nothing is sent in response to spam"
        } else if LIST_FIELDS.iter().any(|name| has(name, &|_| true))
            || has("Precedence", &|it| ["bulk", "junk", "list"].contains(&it))
        {
            "nothing is sent in response to a mailing list"
        } else if has("Auto-Submitted", &|it| it.split([';', ' ']).next() != Some("no"))
            || has("X-Auto-Response-Suppress", &|it| {
                it.split([',', ' ']).any(|it| ["all", "oof"].contains(&it))
            })
        {
            "nothing is sent in response to automatic mail"
        } else {
            return Ok(None);
        }))
    }

    /// The author that a script asks for, if the mailbox may use that address.
    pub(crate) fn author(&mut self, command: &Command, scope: &Scope) -> Result<Option<Mailbox>> {
        let wanted = self.tag(command, "from", scope)?.and_then(|it| address::single(&it));
        Ok(wanted.filter(|it| self.environment.may_send_as(&it.address())))
    }

    pub(crate) fn reply(&mut self, command: &Command, scope: &Scope) -> Result<()> {
        if self.has(|it| matches!(it, Action::Reply { .. })) {
            return Err("vacation is used twice for one message".into());
        }
        let action = match self.parties(command, scope)? {
            Ok((own, sender)) => self.compose_reply(command, scope, own, &sender)?,
            Err(why) => Action::Withheld(why),
        };
        self.add(command, action)
    }

    /// The address at which the user was written to, and the sender. Or else why there is no reply.
    fn parties(
        &mut self,
        command: &Command,
        scope: &Scope,
    ) -> Result<Result<(Mailbox, Mailbox), &'static str>> {
        if let Some(why) = self.silence()? {
            return Ok(Err(why));
        }
        let Some(sender) = address::path(&self.envelope.sender).filter(|it| !is_program(&it.local))
        else {
            return Ok(Err("nothing is sent in response to automatic mail"));
        };
        let listed = command
            .tag("addresses")
            .map(|it| self.strings(it, scope))
            .transpose()?
            .unwrap_or_default();
        self.budget.spend(listed.iter().map(|it| it.len() + 20).sum(), 30)?;
        let listed = listed.iter().filter_map(|it| Some(address::single(it)?.address()));
        let own =
            self.envelope.addresses.iter().chain([&self.envelope.recipient]).cloned().chain(listed);
        let own = alloc::collections::BTreeSet::from_iter(own.map(|it| address::key(&it)));
        let is_own = |it: &Mailbox| own.contains(&address::key(&it.address()));
        if is_own(&sender) {
            return Ok(Err("nothing is sent in response to the user's own mail"));
        }
        for name in RECIPIENT_FIELDS {
            let fields = self.header.named(name, &mut self.budget)?;
            if let Some(found) = fields.iter().flat_map(|(_, field)| mailboxes(*field)).find(is_own)
            {
                return Ok(Ok((found, sender)));
            }
        }
        Ok(Err("nothing is sent, because the header does not name the user as a recipient"))
    }

    fn compose_reply(
        &mut self,
        command: &Command,
        scope: &Scope,
        own: Mailbox,
        sender: &Mailbox,
    ) -> Result<Action> {
        let (reason, recipient) =
            (self.string(&command.arguments[0], scope)?, address::written(sender));
        self.budget.spend(reason.len(), 20)?;
        let author = match self.author(command, scope)? {
            Some(author) => compose::mailbox(&author),
            // The sender has chosen the name beside the address.
            None if self.environment.may_send_as(&own.address()) => compose::bare(&own.address()),
            None => compose::bare(self.envelope.own_address()),
        };
        let subject = match (
            self.tag(command, "subject", scope)?,
            self.header.first("Subject", &mut self.budget)?,
        ) {
            (Some(subject), _) if !subject.is_empty() => subject,
            (_, Some(original)) => format!("Auto: {}", original.text()),
            _ => "Automated reply".into(),
        };
        let mut fields = field("From", &author)
            + &field("To", &self.named(sender)?)
            + &compose::subject(&subject)
            + &self.references()?
            + "Auto-Submitted: auto-replied (vacation)\r\n";
        let mut body = &*reason;
        let value =
            |name| fields::first(reason.as_bytes(), name).map(|it| it.text().to_ascii_lowercase());
        let is_final = command.has("mime")
            && (value(ENCODING).is_some_and(|it| !mail_mime::is_identity(&it))
                || value("Content-Type").is_some_and(|it| !it.starts_with("text/")));
        if command.has("mime") {
            // RFC 5230 4.4. Any other field could forge the author or start a loop.
            for part in fields::all(reason.as_bytes()) {
                let name = str::from_utf8(part.name()).unwrap_or_default();
                if crate::header::is_name(name)
                    && name.to_ascii_lowercase().starts_with("content-")
                    && (is_final || !part.is(ENCODING))
                {
                    let is_text = part.is("Content-Description");
                    let write = if is_text { compose::text_field } else { field };
                    fields += &write(name, &String::from_utf8_lossy(&part.unfolded()));
                }
                body = &body[part.0.len()..];
            }
            body = body.strip_prefix("\r\n").unwrap_or(body);
        }
        if !command.has("mime") || value("Content-Type").is_none() {
            fields += PLAIN_TEXT;
        }
        let content = compose::message(self.envelope, "reply", &fields, (body, is_final))?;
        let days = command.number("days").unwrap_or(7).max(1).saturating_mul(DAY);
        let seconds = command.number("seconds").unwrap_or(days).min(limits::MARK_SECONDS);
        // RFC 5230 4.2: without a handle, the arguments count as they are written.
        let handle =
            self.tag(command, "handle", scope)?.map(|it| [it, String::new(), String::new()]);
        let written = [
            command.arguments[0].strings.first().map(String::as_str),
            command.constant("subject"),
            command.constant("from"),
        ];
        let [text, subject, from] =
            handle.unwrap_or_else(|| written.map(|it| it.unwrap_or_default().into()));
        let id = plan::hash(&["vacation", &recipient.to_lowercase(), &text, &subject, &from]);
        let mail = Mail { sender: String::new(), recipient, content };
        Ok(Action::Reply { mail, mark: (seconds > 0).then_some(Mark { id, seconds }) })
    }

    /// The sender with the name that the header has for it.
    fn named(&mut self, sender: &Mailbox) -> Result<String> {
        for name in ["Sender", "Resent-From", "From"] {
            let mut all =
                self.header.first(name, &mut self.budget)?.into_iter().flat_map(mailboxes);
            if let Some(found) = all.find(|it| address::is_same(&it.address(), &sender.address())) {
                return Ok(compose::mailbox(&Mailbox { name: found.name, ..sender.clone() }));
            }
        }
        Ok(compose::mailbox(sender))
    }

    /// RFC 5230 5.8.
    fn references(&mut self) -> Result<String> {
        let mut ids = |name| {
            let text =
                self.header.first(name, &mut self.budget)?.map(RawField::text).unwrap_or_default();
            let is_id = |it: &&str| it.len() < 900 && it.bytes().all(|it| it.is_ascii_graphic());
            let mut last: Vec<&str> =
                text.split_ascii_whitespace().filter(is_id).rev().take(20).collect();
            last.reverse();
            Result::<_>::Ok(last.join(" "))
        };
        let (id, earlier) = (ids("Message-ID")?, ids("References")?);
        Ok(match id.is_empty() {
            true => String::new(),
            false => {
                field("In-Reply-To", &id)
                    + &field("References", format!("{earlier} {id}").trim_start())
            }
        })
    }
}
