//! Lines of a message, each with its end. Every byte of a message is looked at here, so it is done
//! many bytes at a time.

/// The lines; the last one may lack its end.
pub(crate) fn of(bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut begin = 0;
    let ends = memchr::memchr_iter(b'\n', bytes).map(|at| at + 1);
    let rest = (!bytes.is_empty() && !bytes.ends_with(b"\n")).then_some(bytes.len());
    ends.chain(rest).map(move |end| &bytes[std::mem::replace(&mut begin, end)..end])
}

/// How many there are.
pub(crate) fn count(bytes: &[u8]) -> usize {
    memchr::memchr_iter(b'\n', bytes).count()
        + usize::from(bytes.last().is_some_and(|byte| *byte != b'\n'))
}

fn bare(bytes: &[u8]) -> impl Iterator<Item = usize> {
    memchr::memchr_iter(b'\n', bytes).filter(|at| !bytes[..*at].ends_with(b"\r"))
}

/// How many lines end in LF without CR.
pub fn bare_line_feeds(bytes: &[u8]) -> usize {
    bare(bytes).count()
}

/// The same lines, each ending in CRLF.
pub fn to_crlf(bytes: &[u8]) -> Vec<u8> {
    let (mut mended, mut begin) = (Vec::with_capacity(bytes.len() + bytes.len() / 32), 0);
    for at in bare(bytes) {
        mended.extend_from_slice(&bytes[std::mem::replace(&mut begin, at)..at]);
        mended.push(b'\r');
    }
    mended.extend_from_slice(&bytes[begin..]);
    mended
}

/// Whether a line is words of visible ASCII with one space between them.
pub(crate) fn is_plain(line: &str) -> bool {
    let bytes = line.as_bytes();
    let ends = [bytes.first(), bytes.last()];
    if !ends.into_iter().all(|end| end.is_some_and(u8::is_ascii_graphic)) {
        return false;
    }
    // No early exit, so that the compiler compares many bytes at a time.
    bytes.iter().zip(&bytes[1..]).fold(true, |plain, (byte, next)| {
        plain & (byte.is_ascii_graphic() | ((*byte == b' ') & (*next != b' ')))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_byte_is_in_one_line() {
        for bytes in [&b""[..], b"\n", b"a", b"a\n", b"a\r\nb", b"\n\n", b"a\n\nb\n"] {
            let lines: Vec<&[u8]> = of(bytes).collect();
            let expected: Vec<&[u8]> = bytes.split_inclusive(|byte| *byte == b'\n').collect();
            assert_eq!(lines, expected);
            assert_eq!(count(bytes), lines.len());
        }
    }
}
