//! What the test `body` compares (RFC 5173 5). Each part is decoded once, when it is first needed.

use alloc::borrow::Cow;
use alloc::string::String;
use alloc::vec::Vec;

use mail_mime::BodyPart;

use crate::Result;
use crate::limits::Budget;

pub(crate) struct Body<'m> {
    message: &'m [u8],
    parts: Option<Vec<Part<'m>>>,
}

struct Part<'m> {
    /// Without its inner parts.
    description: BodyPart,
    /// What it has besides inner parts, if it has any: a header, or a prologue and an epilogue.
    frame: Option<Vec<&'m [u8]>>,
    /// With markup, and without.
    decoded: [Option<Cow<'m, [u8]>>; 2],
}

impl<'m> Body<'m> {
    pub fn new(message: &'m [u8]) -> Self {
        Self { message, parts: None }
    }

    /// The parts of these types. Without types, the text that a reader sees.
    pub fn values(&mut self, types: Option<&[String]>, budget: &mut Budget) -> Result<Vec<&[u8]>> {
        let message = self.message;
        if self.parts.is_none() {
            budget.spend(message.len() + 10_000, 1)?;
            flatten(message, mail_mime::structure(message), self.parts.insert(Vec::new()));
        }
        let mut values = Vec::new();
        for Part { description, frame, decoded } in self.parts.iter_mut().flatten() {
            budget.spend(types.map_or(1, <[String]>::len), 30)?;
            let is_wanted = |wanted: &str| has_type(description, wanted);
            let is_xhtml = is_wanted("application/xhtml+xml");
            let is_text = is_xhtml || is_wanted("text");
            if !types.map_or(is_text, |all| all.iter().any(|it| is_wanted(it))) {
                continue;
            } else if let Some(frame) = frame {
                values.extend(&*frame);
                continue;
            }
            let strips = types.is_none() && (is_xhtml || description.subtype == "html");
            let slot = &mut decoded[usize::from(strips)];
            if slot.is_none() {
                budget.spend((description.end_offset - description.body_offset) as usize, 6)?;
                let as_text =
                    is_xhtml.then(|| BodyPart { r#type: "text".into(), ..description.clone() });
                let part = as_text.as_ref().unwrap_or(description);
                *slot = Some(mail_mime::content_of(message, part, strips));
            }
            values.extend(slot.as_deref());
        }
        Ok(values)
    }
}

fn has_type(part: &BodyPart, wanted: &str) -> bool {
    let is = |own: &str, wanted: &str| own.eq_ignore_ascii_case(wanted);
    match wanted.split_once('/') {
        Some((_, subtype)) if subtype.is_empty() || subtype.contains('/') => false,
        Some((kind, subtype)) => is(&part.r#type, kind) && is(&part.subtype, subtype),
        None => wanted.is_empty() || is(&part.r#type, wanted),
    }
}

fn flatten<'m>(message: &'m [u8], mut description: BodyPart, into: &mut Vec<Part<'m>>) {
    let inner = core::mem::take(&mut description.parts);
    let bytes = |from: u64, to: u64| message.get(from as usize..to as usize).unwrap_or_default();
    let frame = inner.first().zip(inner.last()).map(|(first, last)| match &*description.r#type {
        "multipart" => {
            // The first ends with a line that has a boundary, and the second starts with one.
            let before = bytes(description.body_offset, first.header_offset).trim_ascii_end();
            let after = bytes(last.end_offset, description.end_offset).trim_ascii_start();
            let prologue = &before[..memchr::memrchr(b'\n', before).unwrap_or(0)];
            let epilogue = memchr::memchr(b'\n', after).map_or(&[][..], |at| &after[at + 1..]);
            Vec::from([prologue.strip_suffix(b"\r").unwrap_or(prologue), epilogue])
        }
        _ => {
            let header = bytes(first.header_offset, first.body_offset);
            Vec::from([&header[..mail_mime::fields::all(header).map(|it| it.0.len()).sum()]])
        }
    });
    into.push(Part { description, frame, decoded: [None, None] });
    inner.into_iter().for_each(|part| flatten(message, part, into));
}
