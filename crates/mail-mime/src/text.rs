//! The text of one part in pieces of bounded size, without its transfer encoding and charset.

use std::borrow::Cow;
use std::ops::ControlFlow;

use dag_api::mailbox::v1::BodyPart;

use crate::html::HtmlReader;
use crate::{charset, preview, transfer};

/// Encoded bytes that are decoded at a time.
pub(crate) const PIECE_BYTES: usize = 64 << 10;
/// Pieces end with a line, where no charset is within a character. Only a line longer than this is cut.
const LINE_BYTES: usize = 1 << 20;
const BIG_ENDIAN_MARK: [u8; 2] = [0xfe, 0xff];

/// All that a part without inner parts contains: a text in UTF-8, or else its decoded bytes.
pub fn content_of<'m>(message: &'m [u8], part: &BodyPart, strips_html: bool) -> Cow<'m, [u8]> {
    let encoded = &message[part.body_offset as usize..part.end_offset as usize];
    let is_text = part.r#type == "text";
    let is_plain = || !strips_html && encoded.is_ascii() && parameter(part, "delsp").is_empty();
    let is_ascii_charset =
        || ["", "us-ascii", "utf-8"].contains(&&*parameter(part, "charset").to_lowercase());
    if transfer::is_identity(&part.encoding) && (!is_text || (is_ascii_charset() && is_plain())) {
        return encoded.into();
    } else if !is_text {
        return transfer::decode(&part.encoding, encoded).unwrap_or_default().into();
    }
    let (mut text, mut html) = (String::new(), strips_html.then(HtmlReader::default));
    let _ = visit(message, part, &mut |piece| {
        match &mut html {
            Some(html) => html.add(piece, &mut text),
            None => text.push_str(piece),
        }
        ControlFlow::Continue(())
    });
    text.into_bytes().into()
}

/// Passes on the text of a part that has no parts of its own. A part in an unknown encoding has none.
pub(crate) fn visit(
    message: &[u8],
    part: &BodyPart,
    visit: &mut dyn FnMut(&str) -> ControlFlow<()>,
) -> ControlFlow<()> {
    let encoded = &message[part.body_offset as usize..part.end_offset as usize];
    let Ok((decode, pieces)) = transfer::pieces(&part.encoding, encoded, PIECE_BYTES) else {
        return ControlFlow::Continue(());
    };
    let mut waiting = Vec::new();
    for piece in pieces {
        if waiting.is_empty() {
            waiting = decode(piece);
            continue;
        }
        let is_utf16 = is_utf16(part);
        let length = if is_utf16 { utf16_length(&waiting) } else { lines_length(&waiting) };
        if length > 0 {
            let mut rest = waiting.split_off(length);
            if is_utf16 && waiting.starts_with(&BIG_ENDIAN_MARK) {
                rest.splice(..0, BIG_ENDIAN_MARK);
            }
            visit(&in_unicode(part, std::mem::replace(&mut waiting, rest)))?;
        }
        waiting.extend_from_slice(&decode(piece));
    }
    visit(&in_unicode(part, waiting))
}

/// Whole lines as a mail client shows them.
fn in_unicode(part: &BodyPart, lines: Vec<u8>) -> String {
    let name = parameter(part, "charset").to_ascii_lowercase();
    let is_unknown = || !name.starts_with("utf") && charset::decode(name.as_bytes(), b"").is_none();
    let text = if !lines.is_ascii() && (name == "us-ascii" || is_unknown()) {
        charset::lines_in_utf8(charset::LIKELIEST, &lines)
    } else {
        preview::in_unicode(part, lines)
    };
    // The sender may have wrapped a line within a word, and marked that with a space (RFC 3676 4.2).
    let has = |name, value: &str| parameter(part, name).eq_ignore_ascii_case(value);
    if has("format", "flowed") && has("delsp", "yes") {
        let lines = text.split_inclusive('\n');
        return lines
            .map(|it| it.strip_suffix(" \r\n").or(it.strip_suffix(" \n")).unwrap_or(it))
            .collect();
    }
    text
}

fn parameter<'p>(part: &'p BodyPart, name: &str) -> &'p str {
    part.parameters.iter().find(|it| it.name == name).map_or("", |it| &it.value)
}

/// The length of the start that can be converted without what follows; 0 to wait for more.
fn lines_length(bytes: &[u8]) -> usize {
    match memchr::memrchr(b'\n', bytes) {
        Some(end) => end + 1,
        None if bytes.len() < LINE_BYTES => 0,
        None => {
            let starts_character = |byte: &u8| byte & 0xc0 != 0x80;
            let after_space = memchr::memrchr(b' ', bytes).map(|at| at + 1);
            let end = after_space.or_else(|| bytes.iter().rposition(starts_character));
            end.filter(|end| *end > 0).unwrap_or(bytes.len())
        }
    }
}

/// The same for UTF-16 in either byte order, where no piece may end with a high surrogate.
fn utf16_length(bytes: &[u8]) -> usize {
    let (units, _) = bytes.as_chunks::<2>();
    let can_end = |unit: &[u8; 2]| !unit.iter().any(|byte| (0xd8..=0xdb).contains(byte));
    // The first unit can be the byte order mark, which alone would be no progress.
    let last = units.iter().rposition(can_end).filter(|last| *last > 0);
    2 * last.map_or(units.len(), |last| last + 1)
}

fn is_utf16(part: &BodyPart) -> bool {
    let name = parameter(part, "charset").to_ascii_lowercase();
    // The digits exclude ISO-8859-16 and names such as `unicode-1-1-utf-8`.
    ["16", "ucs", "unicode"].iter().any(|it| name.contains(it)) && !name.contains(['7', '8'])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_part_is_converted_in_small_pieces_that_add_up_to_its_text() {
        let utf16 = |text: &str, bytes: fn(u16) -> [u8; 2]| -> Vec<u8> {
            text.encode_utf16().flat_map(bytes).collect()
        };
        let (big, little) = (u16::to_be_bytes, u16::to_le_bytes);
        for (charset, encoding, start, unit, text) in [
            ("iso-8859-1", "8bit", vec![], b"Gr\xfc\xdfe\r\n".to_vec(), "Grüße\r\n"),
            ("shift_jis", "8bit", vec![], b"\x93\xfa\x96\x7b\n".to_vec(), "日本\n"),
            ("utf-8", "8bit", vec![], "日本ü𝄞x".into(), "日本ü𝄞x"),
            ("utf-8", "quoted-printable", vec![], b"=C3=\r\n=BCber".to_vec(), "über"),
            ("utf-8", "base64", vec![], b"5pel\r\n5pysw7x4".to_vec(), "日本üx"),
            ("utf-16", "binary", utf16("\u{feff}", big), utf16("𝄞\n", big), "𝄞\n"),
            ("utf-16", "binary", utf16("\u{feff}", little), utf16("𝄞Ċ", little), "𝄞Ċ"),
        ] {
            let header = format!(
                "Content-Type: text/plain; charset={charset}\r\nContent-Transfer-Encoding: {encoding}\r\n\r\n"
            );
            let times = 3 * LINE_BYTES / unit.len();
            let message = [header.into_bytes(), start, unit.repeat(times)].concat();
            let (mut all, mut longest) = (String::new(), 0);
            let _ = visit(&message, &crate::structure(&message), &mut |piece| {
                longest = longest.max(piece.len());
                all.push_str(piece);
                ControlFlow::Continue(())
            });
            assert!(longest <= LINE_BYTES + 2 * PIECE_BYTES, "{charset} {encoding}: {longest}");
            assert!(all == text.repeat(times), "{charset} {encoding}");
        }
    }
}
