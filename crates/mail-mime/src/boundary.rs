//! Cuts the body of a multipart at its boundary lines (RFC 2046 5.1.1).

use std::ops::Range;
use std::sync::LazyLock;

use memchr::memmem::{self, Finder};

use crate::{limits, lines};

/// Boundaries of inner multiparts that are remembered for one part.
const INNER_MAX: usize = 64;

/// The bytes between boundary lines. The line end before a boundary belongs to the boundary
/// (RFC 2046 5.1.1). Without a last boundary, the last piece reaches to the end.
pub(crate) fn pieces(message: &[u8], body: Range<usize>, boundary: &[u8]) -> Vec<Range<usize>> {
    static DASHES: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new(b"\n--"));
    let mut found = Vec::new();
    if boundary.is_empty() {
        return found;
    }
    let (mut begin, mut inner) = (None, Inner { searched: body.start, endings: Vec::new() });
    let dashed = DASHES.find_iter(&message[body.clone()]).map(|end| body.start + end + 1);
    for at in std::iter::once(body.start).chain(dashed) {
        let line = lines::of(&message[at..body.end]).next().unwrap_or_default();
        // The beginning of a line decides, whatever follows the boundary.
        let Some(rest) = line.strip_prefix(b"--").and_then(|it| it.strip_prefix(boundary)) else {
            continue;
        };
        let is_exact = matches!(rest.trim_ascii_end(), b"" | b"--");
        if !is_exact && inner.claims(&message[..at], boundary, rest) {
            continue;
        }
        if let Some(begin) = begin {
            found.push(begin..without_line_end(message, begin, at));
        }
        if rest.starts_with(b"--") || found.len() >= limits::PARTS {
            return found;
        }
        begin = Some(at + line.len());
        inner = Inner { searched: at + line.len(), endings: Vec::new() };
    }
    found.extend(begin.map(|begin| begin..body.end));
    found
}

/// The boundaries within one part that start with the outer boundary. The RFC forbids them, and Eudora and others
/// write them: `b` outside, `b.ALT` inside.
struct Inner<'m> {
    /// Up to where declarations have been looked for.
    searched: usize,
    /// What each adds to the outer boundary.
    endings: Vec<&'m [u8]>,
}

impl<'m> Inner<'m> {
    /// Whether a line that continues with `rest` behind the outer boundary belongs to an inner multipart.
    fn claims(&mut self, before: &'m [u8], boundary: &[u8], rest: &[u8]) -> bool {
        let text = &before[std::mem::replace(&mut self.searched, before.len())..];
        for at in memmem::find_iter(text, boundary) {
            let lead = &text[at.saturating_sub(32)..at];
            let unquoted = lead.strip_suffix(b"\"");
            let name = unquoted.unwrap_or(lead).trim_ascii_end().strip_suffix(b"=");
            let name = name.unwrap_or_default().trim_ascii_end();
            let is_declared =
                name[name.len().saturating_sub(8)..].eq_ignore_ascii_case(b"boundary");
            if is_declared && self.endings.len() < INNER_MAX {
                let ends: &[u8] = if unquoted.is_some() { b"\"\r\n" } else { b"; \t\r\n" };
                let ending = &text[at + boundary.len()..];
                let length = ending.iter().take_while(|byte| !ends.contains(byte)).count();
                self.endings.extend((length > 0).then_some(&ending[..length]));
            }
        }
        self.endings.iter().any(|ending| rest.starts_with(ending))
    }
}

fn without_line_end(message: &[u8], begin: usize, end: usize) -> usize {
    let piece = &message[begin..end];
    let piece = piece.strip_suffix(b"\n").unwrap_or(piece);
    let piece = piece.strip_suffix(b"\r").unwrap_or(piece);
    begin + piece.len()
}
