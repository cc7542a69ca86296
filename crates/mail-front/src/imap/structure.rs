//! ENVELOPE and BODYSTRUCTURE (RFC 9051 7.5.2). An envelope has the bytes of the header. Parameters, which the
//! store has decoded, are encoded again.

use base64::prelude::*;
use dag_client::v1::{BodyParameter, BodyPart, EmailAddress, Envelope};
use mail_mime::address::Address;
use mail_mime::{ENVELOPE_FIELDS, fields};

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
    out.put('(').nstring(date).put(' ');
    match subject {
        Some(subject) => out.string(subject.unfolded()),
        None => out.put("NIL"),
    };
    let lists = lists.map(|it| it.unwrap_or_default().addresses().collect::<Vec<_>>());
    for (at, list) in lists.iter().enumerate() {
        // Sender and Reply-To default to From.
        addresses(out.put(' '), if list.is_empty() && at < 3 { &lists[0] } else { list });
    }
    out.put(' ').nstring(parent).put(' ').nstring(id).put(')')
}

fn addresses(out: &mut Vec<u8>, list: &[Address]) {
    out.put(if list.is_empty() { "NIL" } else { "(" });
    for address in list {
        match address {
            Address::Mailbox(it) => {
                out.put('(').nstring(&it.name).put(' ').nstring(&it.route).put(' ');
                // NIL in their place would mark a group.
                out.string(&it.local).put(' ').string(&it.domain).put(')')
            }
            Address::GroupStart(name) => out.put("(NIL NIL ").string(name).put(" NIL)"),
            Address::GroupEnd => out.put("(NIL NIL NIL NIL)"),
        };
    }
    out.put(if list.is_empty() { "" } else { ")" });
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
fn words(mut text: &str) -> String {
    if text.is_ascii() {
        return text.to_owned();
    }
    let mut words = Vec::new();
    while !text.is_empty() {
        let (word, rest) = text.split_at(text.floor_char_boundary(45));
        words.push(format!("=?utf-8?B?{}?=", BASE64_STANDARD.encode(word)));
        text = rest;
    }
    words.join(" ")
}

/// BODYSTRUCTURE where it is `extended`, else BODY.
pub fn body<'a>(out: &'a mut Vec<u8>, part: &BodyPart, extended: bool) -> &'a mut Vec<u8> {
    out.put('(');
    if part.r#type == "multipart" {
        for inner in &part.parts {
            body(out, inner, extended);
        }
        if part.parts.is_empty() {
            // The grammar wants one.
            body(out, &BodyPart { encoding: "7bit".into(), ..BodyPart::default() }, extended);
        }
        out.put(' ').string(&part.subtype);
        if extended {
            parameters(out.put(' '), &part.parameters);
        }
    } else {
        single(out, part, extended);
    }
    if extended {
        extension(out, part);
    }
    out.put(')')
}

fn single(out: &mut Vec<u8>, part: &BodyPart, extended: bool) {
    let (kind, subtype) = match (&*part.r#type, &*part.subtype) {
        ("" | "text", "") => ("text", "plain"),
        // It was not looked into, and the grammar has no such message.
        ("message", "rfc822") if part.parts.is_empty() => ("application", "octet-stream"),
        other => other,
    };
    let mut all = part.parameters.clone();
    if kind == "text" && all.iter().all(|it| it.name != "charset") {
        all.push(BodyParameter { name: "charset".into(), value: "us-ascii".into() });
    }
    parameters(out.string(kind).put(' ').string(subtype).put(' '), &all);
    let id =
        if part.content_id.is_empty() { String::new() } else { format!("<{}>", part.content_id) };
    out.put(' ')
        .nstring(id)
        .put(' ')
        .nstring(words(&part.description))
        .put(' ')
        .string(&part.encoding);
    out.put(' ').put(part.end_offset - part.body_offset);
    let inner = part.parts.first().filter(|_| subtype == "rfc822");
    if let Some(inner) = inner {
        let decoded = || part.envelope.as_ref().map(header_of).unwrap_or_default().into();
        envelope(out.put(' '), &part.envelope_fields.clone().unwrap_or_else(decoded));
        body(out.put(' '), inner, extended);
    }
    if kind == "text" || inner.is_some() {
        out.put(' ').put(part.lines);
    }
    out.put(if extended { " NIL" } else { "" });
}

fn extension(out: &mut Vec<u8>, part: &BodyPart) {
    if part.disposition.is_empty() {
        out.put(" NIL");
    } else {
        parameters(out.put(" (").string(&part.disposition).put(' '), &part.disposition_parameters);
        out.put(')');
    }
    strings(out.put(' '), &part.languages);
    out.put(' ').nstring(&part.location);
}

/// RFC 2231, where a value needs it.
fn parameters(out: &mut Vec<u8>, all: &[BodyParameter]) {
    let escaped = |byte: u8| {
        if byte.is_ascii_alphanumeric() || byte == b'.' {
            char::from(byte).into()
        } else {
            format!("%{byte:02X}")
        }
    };
    let pair = |it: &BodyParameter| match it.value.is_ascii() {
        true => [it.name.clone(), it.value.clone()],
        false => [
            format!("{}*", it.name),
            format!("utf-8''{}", it.value.bytes().map(escaped).collect::<String>()),
        ],
    };
    strings(out, &all.iter().flat_map(pair).collect::<Vec<_>>());
}

fn strings(out: &mut Vec<u8>, all: &[String]) {
    for (at, text) in all.iter().enumerate() {
        out.put(if at == 0 { '(' } else { ' ' }).string(text);
    }
    out.put(if all.is_empty() { "NIL" } else { ")" });
}

#[cfg(test)]
#[path = "structure_test.rs"]
mod tests;
