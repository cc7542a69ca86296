//! The text that a search reads: encodings and charsets undone.

use std::ops::ControlFlow;

use dag_api::mailbox::v1::BodyPart;

use crate::{fields, header_in_utf8, preview, transfer};

/// A part is converted in pieces that end at the first line break after this many bytes.
const PIECE_BYTES: usize = 1 << 20;

/// The parts of type text, and the headers of embedded messages.
pub fn body_text(message: &[u8], part: &BodyPart) -> String {
    let mut text = String::new();
    let _ = visit_body_text(message, part, &mut |piece| {
        text.push_str(piece);
        ControlFlow::Continue(())
    });
    text
}

/// Passes on [`body_text`] in pieces, because the whole can be three times as large as the message.
pub fn visit_body_text(
    message: &[u8],
    part: &BodyPart,
    visit: &mut dyn FnMut(&str) -> ControlFlow<()>,
) -> ControlFlow<()> {
    if part.parts.is_empty() && matches!(&*part.r#type, "text" | "message" | "multipart") {
        let encoded = &message[part.body_offset as usize..part.end_offset as usize];
        let bytes = transfer::decode(&part.encoding, encoded).unwrap_or_default();
        let mut rest = &bytes[..];
        while !rest.is_empty() {
            let piece;
            (piece, rest) = rest.split_at(piece_length(part, rest));
            visit(&preview::in_unicode(part, piece.to_vec()))?;
        }
        return visit("\n");
    }
    part.parts.iter().try_for_each(|inner| {
        if part.r#type == "message" {
            visit(&own_header(message, inner))?;
        }
        visit_body_text(message, inner, visit)
    })
}

fn piece_length(part: &BodyPart, bytes: &[u8]) -> usize {
    // In UTF-16, the byte of a line break also occurs within other characters.
    let is_wide = |name: &str| ["16", "ucs", "unicode"].iter().any(|it| name.contains(it));
    let line_break = bytes.get(PIECE_BYTES..).and_then(|rest| memchr::memchr(b'\n', rest));
    let mut charsets = part.parameters.iter().filter(|parameter| parameter.name == "charset");
    match line_break {
        Some(at) if !charsets.any(|it| is_wide(&it.value.to_ascii_lowercase())) => {
            PIECE_BYTES + at + 1
        }
        _ => bytes.len(),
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_part_is_converted_in_small_pieces_that_add_up_to_its_text() {
        let header = b"Content-Type: text/plain; charset=iso-8859-1\r\n\r\n".as_slice();
        let message = [header, &b"Gr\xfc\xdfe\r\n".repeat(PIECE_BYTES / 2)].concat();
        let (tree, mut longest) = (crate::structure(&message), 0);
        let _ = visit_body_text(&message, &tree, &mut |piece| {
            longest = longest.max(piece.len());
            ControlFlow::Continue(())
        });
        assert!(longest < 2 * PIECE_BYTES, "{longest}");
        assert!(body_text(&message, &tree) == "Grüße\r\n".repeat(PIECE_BYTES / 2) + "\n");
    }
}
