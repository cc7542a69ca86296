//! ENVELOPE and BODYSTRUCTURE (RFC 9051 7.5.2). An envelope has the bytes of the header. Parameters, which the
//! store has decoded, are encoded again.

use std::borrow::Cow;

use dag_client::v1::{BodyParameter, BodyPart, EmailAddress, Envelope};
use mail_mime::address::Address;
use mail_mime::{ENVELOPE_FIELDS, fields};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

use super::write::{Output as _, quoted};

/// Of a header with the [`ENVELOPE_FIELDS`].
pub fn envelope<'a>(out: &'a mut Vec<u8>, header: &[u8]) -> &'a mut Vec<u8> {
    let mut firsts = ENVELOPE_FIELDS.map(|_| None);
    for field in fields::all(header) {
        let own = field.name();
        if let Some(at) =
            ENVELOPE_FIELDS.iter().position(|it| own.eq_ignore_ascii_case(it.as_bytes()))
        {
            firsts[at].get_or_insert(field);
        }
    }
    let [date, subject, parent, id, lists @ ..] = firsts;
    let [date, parent, id] = [date, parent, id].map(|it| it.unwrap_or_default().unfolded());
    out.raw("(").nstring(date).raw(" ");
    match subject {
        Some(subject) => out.string(subject.unfolded()),
        None => out.raw("NIL"),
    };
    let lists = lists.map(|it| it.unwrap_or_default().addresses().collect::<Vec<_>>());
    for (at, list) in lists.iter().enumerate() {
        // Sender and Reply-To default to From.
        addresses(out.raw(" "), if list.is_empty() && at < 3 { &lists[0] } else { list });
    }
    out.raw(" ").nstring(parent).raw(" ").nstring(id).raw(")")
}

fn addresses(out: &mut Vec<u8>, list: &[Address]) {
    out.raw(if list.is_empty() { "NIL" } else { "(" });
    for address in list {
        match address {
            Address::Mailbox(it) => {
                out.raw("(").nstring(&it.name).raw(" ").nstring(&it.route).raw(" ");
                // NIL in their place would mark a group.
                out.string(&it.local).raw(" ").string(&it.domain).raw(")")
            }
            Address::GroupStart(name) => out.raw("(NIL NIL ").string(name).raw(" NIL)"),
            Address::GroupEnd => out.raw("(NIL NIL NIL NIL)"),
        };
    }
    out.raw(if list.is_empty() { "" } else { ")" });
}

/// A header for an attached message of which the node has sent only the decoded envelope.
fn header_of(it: &Envelope) -> Vec<u8> {
    let phrase = |text: &str| if text.is_ascii() { quoted(text) } else { words(text) };
    let group = |members: &[EmailAddress]| {
        let named = members.iter().filter(|it| !it.address.is_empty());
        let list: String =
            named.map(|it| format!("{} <{}>,", phrase(&it.name), it.address)).collect();
        let name = &members[0].group;
        if name.is_empty() { list } else { format!("{}: {list};", phrase(name)) }
    };
    let list = |all: &Vec<EmailAddress>| -> String {
        all.chunk_by(|one, next| one.group == next.group).map(group).collect()
    };
    let ids = |ids: &[String]| -> String {
        ids.iter().filter(|id| !id.is_empty()).map(|id| format!(" <{id}>")).collect()
    };
    let id = ids(std::slice::from_ref(&it.message_id));
    let texts = [it.date.clone(), words(&it.subject), ids(&it.in_reply_to), id];
    let lists = [&it.from, &it.sender, &it.reply_to, &it.to, &it.cc, &it.bcc].map(list);
    let fields = ENVELOPE_FIELDS.iter().zip(texts.into_iter().chain(lists));
    let line =
        |(name, value): (_, String)| format!("{name}: {}\n", value.replace(['\r', '\n'], ""));
    fields.filter(|(_, value)| !value.is_empty()).map(line).collect::<String>().into_bytes()
}

/// RFC 2047, where a text needs it.
fn words(text: &str) -> String {
    mail_mime::encode_text(text, 45, " ")
}

/// BODYSTRUCTURE where it is `extended`, else BODY.
pub fn body<'a>(out: &'a mut Vec<u8>, part: &BodyPart, extended: bool) -> &'a mut Vec<u8> {
    out.raw("(");
    if part.r#type == "multipart" {
        for inner in &part.parts {
            body(out, inner, extended);
        }
        if part.parts.is_empty() {
            // The grammar wants one.
            body(out, &BodyPart { encoding: "7bit".into(), ..BodyPart::default() }, extended);
        }
        out.raw(" ").string(&part.subtype);
        if extended {
            parameters(out.raw(" "), &part.parameters);
        }
    } else {
        single(out, part, extended);
    }
    if extended {
        extension(out, part);
    }
    out.raw(")")
}

fn single(out: &mut Vec<u8>, part: &BodyPart, extended: bool) {
    let (kind, subtype) = match (&*part.r#type, &*part.subtype) {
        ("" | "text", "") => ("text", "plain"),
        // It was not looked into, and the grammar has no such message.
        ("message", "rfc822") if part.parts.is_empty() => ("application", "octet-stream"),
        other => other,
    };
    let mut all = Cow::Borrowed(&part.parameters[..]);
    if kind == "text" && all.iter().all(|it| it.name != "charset") {
        all.to_mut().push(BodyParameter { name: "charset".into(), value: "us-ascii".into() });
    }
    parameters(out.string(kind).raw(" ").string(subtype).raw(" "), &all);
    let id =
        if part.content_id.is_empty() { String::new() } else { format!("<{}>", part.content_id) };
    out.raw(" ")
        .nstring(id)
        .raw(" ")
        .nstring(words(&part.description))
        .raw(" ")
        .string(&part.encoding);
    out.raw(" ").number(part.end_offset - part.body_offset);
    let inner = part.parts.first().filter(|_| subtype == "rfc822");
    if let Some(inner) = inner {
        let decoded = || part.envelope.as_ref().map(header_of).unwrap_or_default().into();
        envelope(out.raw(" "), &part.envelope_fields.clone().unwrap_or_else(decoded));
        body(out.raw(" "), inner, extended);
    }
    if kind == "text" || inner.is_some() {
        out.raw(" ").put(part.lines);
    }
    out.raw(if extended { " NIL" } else { "" });
}

fn extension(out: &mut Vec<u8>, part: &BodyPart) {
    if part.disposition.is_empty() {
        out.raw(" NIL");
    } else {
        parameters(out.raw(" (").string(&part.disposition).raw(" "), &part.disposition_parameters);
        out.raw(")");
    }
    strings(out.raw(" "), &part.languages);
    out.raw(" ").nstring(&part.location);
}

/// RFC 2231, where a value needs it.
fn parameters(out: &mut Vec<u8>, all: &[BodyParameter]) {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'.');
    for (at, BodyParameter { name, value }) in all.iter().enumerate() {
        out.raw(if at == 0 { "(" } else { " " });
        if value.is_ascii() {
            out.string(name).raw(" ").string(value);
        } else {
            let value = utf8_percent_encode(value, ESCAPED);
            out.string(format!("{name}*")).raw(" ").string(format!("utf-8''{value}"));
        }
    }
    out.raw(if all.is_empty() { "NIL" } else { ")" });
}

fn strings(out: &mut Vec<u8>, all: &[String]) {
    for (at, text) in all.iter().enumerate() {
        out.raw(if at == 0 { "(" } else { " " }).string(text);
    }
    out.raw(if all.is_empty() { "NIL" } else { ")" });
}

#[cfg(test)]
#[path = "structure_test.rs"]
mod tests;
