//! Reads a stretch of converted bytes without converting all that precedes it.
//!
//! One pass over the source records a point every 64 KiB at which the conversion can start again. A message that
//! is downloaded in pieces then costs its size, not its size for each piece.

use std::ops::Range;

use dag_api::mailbox::v1::BodyPart;

use crate::transfer::{self, UnknownEncoding};
use crate::{lines, structure};

const STEP: usize = 64 << 10;

/// How some source bytes are converted, and where that can start.
#[derive(Debug)]
pub struct Conversion {
    /// Ascending. Each reaches to the next one, and the last one only marks the end.
    points: Vec<Point>,
}

#[derive(Debug)]
struct Point {
    source: u64,
    converted: u64,
    convert: Converter,
}

type Converter = fn(&[u8]) -> Vec<u8>;

const UNCHANGED: Converter = <[u8]>::to_vec;

impl Conversion {
    /// Gives every line of a message a CRLF, and leaves its binary parts alone.
    pub fn to_crlf(message: &[u8]) -> Self {
        let mut binary = Vec::new();
        binary_bodies(message, &structure(message), &mut binary);
        let (mut conversion, mut start) = (Self::empty(), 0);
        for body in binary {
            conversion.add_lines(&message[start..body.start]);
            for piece in message[body.clone()].chunks(STEP) {
                conversion.add(piece.len(), piece.len(), UNCHANGED);
            }
            start = body.end;
        }
        conversion.add_lines(&message[start..]);
        conversion
    }

    /// Undoes a Content-Transfer-Encoding, given by its name in lower case.
    pub fn decoding(encoding: &str, bytes: &[u8]) -> Result<Self, UnknownEncoding> {
        let (convert, pieces) = transfer::pieces(encoding, bytes, STEP)?;
        let mut conversion = Self::empty();
        pieces.for_each(|piece| conversion.add(piece.len(), convert(piece).len(), convert));
        Ok(conversion)
    }

    /// The size of the result.
    pub fn size(&self) -> u64 {
        self.points[self.points.len() - 1].converted
    }

    /// A stretch of the result, within [`Self::size`]. `source` is asked for the one stretch that this needs.
    pub fn read<B: AsRef<[u8]>, E>(
        &self,
        range: Range<u64>,
        source: impl FnOnce(Range<u64>) -> Result<B, E>,
    ) -> Result<Vec<u8>, E> {
        if range.is_empty() {
            return Ok(Vec::new());
        }
        let first = self.points.partition_point(|point| point.converted <= range.start) - 1;
        let last = self.points.partition_point(|point| point.converted < range.end);
        let base = self.points[first].source;
        let bytes = source(base..self.points[last].source)?;
        let mut result = Vec::with_capacity((range.end - range.start) as usize);
        for pair in self.points[first..=last].windows(2) {
            let (point, next) = (&pair[0], &pair[1]);
            let piece = (point.source - base) as usize..(next.source - base) as usize;
            let converted = (point.convert)(&bytes.as_ref()[piece]);
            let from = range.start.saturating_sub(point.converted) as usize;
            let to = (range.end.min(next.converted) - point.converted) as usize;
            result.extend_from_slice(&converted[from..to]);
        }
        Ok(result)
    }

    fn empty() -> Self {
        Self { points: vec![Point { source: 0, converted: 0, convert: UNCHANGED }] }
    }

    fn add(&mut self, source: usize, converted: usize, convert: Converter) {
        let at = self.points.len() - 1;
        let end = &mut self.points[at];
        end.convert = convert;
        let (source, converted) = (end.source + source as u64, end.converted + converted as u64);
        self.points.push(Point { source, converted, convert: UNCHANGED });
    }

    fn add_lines(&mut self, mut text: &[u8]) {
        while !text.is_empty() {
            let length = text.len().min(STEP);
            let length = length + usize::from(text[length - 1..].starts_with(b"\r\n"));
            let (piece, rest) = text.split_at(length);
            self.add(length, length + lines::bare_line_feeds(piece), lines::to_crlf);
            text = rest;
        }
    }
}

/// Whether the message with this tree may have a part with `Content-Transfer-Encoding: binary`. The tree can be
/// cut, or of an earlier [revision](crate::REVISION).
pub fn may_have_binary(part: &BodyPart) -> bool {
    let is_opaque = part.truncated || (part.r#type == "multipart" && part.parts.is_empty());
    let is_binary = part.encoding.contains("binary") && part.parts.is_empty();
    is_opaque || is_binary || part.parts.iter().any(may_have_binary)
}

fn is_binary(part: &BodyPart) -> bool {
    part.encoding == "binary" && !matches!(&*part.r#type, "multipart" | "message")
}

/// RFC 3516 4.4. Text that calls itself binary in a file with Unix line ends is converted all the same, because
/// its line ends are those of the file.
fn binary_bodies(message: &[u8], part: &BodyPart, into: &mut Vec<Range<usize>>) {
    let body = part.body_offset as usize..part.end_offset as usize;
    let is_unix_text = part.r#type == "text" && !message[..body.start].ends_with(b"\r\n");
    if is_binary(part) && !is_unix_text && !body.is_empty() {
        into.push(body);
    }
    part.parts.iter().for_each(|inner| binary_bodies(message, inner, into));
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads the result in pieces of this size; gives it with the number of source bytes that were read.
    fn in_pieces(conversion: &Conversion, source: &[u8], size: u64) -> (Vec<u8>, usize) {
        let (mut all, mut cost) = (Vec::new(), 0);
        for start in (0..conversion.size()).step_by(size as usize) {
            let piece = conversion.read(start..conversion.size().min(start + size), |range| {
                cost += (range.end - range.start) as usize;
                Ok::<_, ()>(&source[range.start as usize..range.end as usize])
            });
            all.extend(piece.unwrap());
        }
        (all, cost)
    }

    #[test]
    fn pieces_equal_the_whole_and_cost_little_more() {
        for (encoding, unit) in [
            ("base64", "QUJD\r\nRE VG!R"),
            ("base64", "QUJDREVGRw"),
            ("quoted-printable", "a=3Db  \r\nlong =\r\n=4"),
            ("quoted-printable", "=41 =4=42x"),
            ("8bit", "abc\n"),
        ] {
            let source = (unit.repeat((1 << 20) / unit.len()) + "=QQ").into_bytes();
            let conversion = Conversion::decoding(encoding, &source).unwrap();
            let (all, cost) = in_pieces(&conversion, &source, 200_003);
            assert!(all == transfer::decode(encoding, &source).unwrap(), "{unit}");
            assert!(cost < 2 * source.len(), "{unit}: {cost}");
        }
        let source = "a\nb\r\n".repeat(200_000).into_bytes();
        let (all, cost) = in_pieces(&Conversion::to_crlf(&source), &source, 200_003);
        assert!(all == lines::to_crlf(&source) && cost < 2 * source.len(), "{cost}");
    }

    /// RFC 3516 4.4.
    #[test]
    fn binary_parts_keep_their_bytes() {
        let binary = "Content-Transfer-Encoding: binary";
        for (stored, sent) in [
            (format!("{binary}\r\n\r\nA\nB\0C"), format!("{binary}\r\n\r\nA\nB\0C")),
            (format!("{binary}\n\ntext\n"), format!("{binary}\r\n\r\ntext\r\n")),
            (
                format!(
                    "Content-Type: multipart/mixed; boundary=b\n\n--b\nContent-Type: a/b\n{binary}\n\n\nA\n\n--b\n\nx\n--b--\n"
                ),
                format!(
                    "Content-Type: multipart/mixed; boundary=b\r\n\r\n--b\r\nContent-Type: a/b\r\n{binary}\r\n\r\n\nA\n\r\n--b\r\n\r\nx\r\n--b--\r\n"
                ),
            ),
        ] {
            let (all, _) = in_pieces(&Conversion::to_crlf(stored.as_bytes()), stored.as_bytes(), 7);
            assert_eq!(String::from_utf8(all).unwrap(), sent);
        }
    }
}
