//! The text that a search reads: encodings and charsets undone.

use dag_api::mailbox::v1::BodyPart;

use crate::{fields, header_in_utf8, preview};

/// The parts of type text, and the headers of embedded messages.
pub fn body_text(message: &[u8], part: &BodyPart) -> String {
    let inner = part.parts.iter().map(|inner| match &*part.r#type {
        "message" => own_header(message, inner) + &body_text(message, inner),
        _ => body_text(message, inner),
    });
    match &*part.r#type {
        "text" | "message" | "multipart" if part.parts.is_empty() => {
            preview::decoded(part, &message[part.body_offset as usize..part.end_offset as usize])
                + "\n"
        }
        _ => inner.collect(),
    }
}

/// The headers of a message and of all its parts.
pub fn header_text(message: &[u8], part: &BodyPart) -> String {
    part.parts
        .iter()
        .fold(own_header(message, part), |text, inner| text + &header_text(message, inner))
}

fn own_header(message: &[u8], part: &BodyPart) -> String {
    let entity = &message[part.header_offset as usize..part.end_offset as usize];
    let header = header_in_utf8(entity, (part.body_offset - part.header_offset) as usize);
    fields::all(&header)
        .map(|field| format!("{}: {}\n", String::from_utf8_lossy(field.name()), field.text()))
        .collect()
}
