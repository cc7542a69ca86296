//! ENVELOPE and BODYSTRUCTURE (RFC 9051 7.5.2). What the store has decoded is encoded again.

use base64::prelude::*;
use dag_client::v1::{BodyParameter, BodyPart, EmailAddress, Envelope};
use mail_mime::fields;

use super::write::Output as _;

/// What an envelope is made of: four texts, six lists of addresses.
pub const FIELDS: [&str; 10] = [
    "Date",
    "Subject",
    "In-Reply-To",
    "Message-ID",
    "From",
    "Sender",
    "Reply-To",
    "To",
    "Cc",
    "Bcc",
];

/// Of a header with these fields.
pub fn envelope<'a>(out: &'a mut Vec<u8>, header: &[u8]) -> &'a mut Vec<u8> {
    let [date, subject, parent, id, lists @ ..] = FIELDS.map(|name| fields::first(header, name));
    let lists = lists.map(|field| field.map(|it| it.addresses()).unwrap_or_default());
    write_envelope(
        out,
        [date, subject, parent, id].map(|field| field.map(|it| it.unfolded())),
        lists.each_ref(),
    );
    out
}

fn embedded_envelope(out: &mut Vec<u8>, it: &Envelope) {
    let ids = |ids: &[String]| {
        ids.iter()
            .filter(|id| !id.is_empty())
            .map(|id| format!("<{id}>"))
            .collect::<Vec<_>>()
            .join(" ")
    };
    let texts = [
        it.date.clone(),
        words(&it.subject),
        ids(&it.in_reply_to),
        ids(std::slice::from_ref(&it.message_id)),
    ];
    let texts = texts.map(|text| (!text.is_empty()).then(|| text.into_bytes()));
    write_envelope(out, texts, [&it.from, &it.sender, &it.reply_to, &it.to, &it.cc, &it.bcc]);
}

fn write_envelope(
    out: &mut Vec<u8>,
    [date, subject, parent, id]: [Option<Vec<u8>>; 4],
    lists: [&Vec<EmailAddress>; 6],
) {
    out.put('(').nstring(date.unwrap_or_default()).put(' ');
    match subject {
        Some(subject) => out.string(subject),
        None => out.put("NIL"),
    };
    for (at, list) in lists.into_iter().enumerate() {
        // Sender and Reply-To default to From.
        addresses(out.put(' '), if list.is_empty() && at < 3 { lists[0] } else { list });
    }
    out.put(' ')
        .nstring(parent.unwrap_or_default())
        .put(' ')
        .nstring(id.unwrap_or_default())
        .put(')');
}

fn addresses(out: &mut Vec<u8>, list: &[EmailAddress]) {
    out.put(if list.is_empty() { "NIL" } else { "(" });
    for members in list.chunk_by(|one, next| one.group == next.group) {
        let group = &members[0].group;
        if !group.is_empty() {
            out.put("(NIL NIL ").string(words(group)).put(" NIL)");
        }
        for member in members.iter().filter(|it| group.is_empty() || !it.address.is_empty()) {
            let (local, host) = member.address.rsplit_once('@').unwrap_or((&member.address, ""));
            out.put('(')
                .nstring(words(&member.name))
                .put(" NIL ")
                .string(local)
                .put(' ')
                .string(host)
                .put(')');
        }
        out.put(if group.is_empty() { "" } else { "(NIL NIL NIL NIL)" });
    }
    out.put(if list.is_empty() { "" } else { ")" });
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
        embedded_envelope(out.put(' '), &part.envelope.clone().unwrap_or_default());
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
