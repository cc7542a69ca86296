//! A server stores a message with LF and sends it with CRLF. Both forms are the same message, so that
//! an import of its files and an import over IMAP recognise each other's work.

/// The content with CRLF throughout if it has a bare LF, and otherwise with LF throughout.
pub fn with_other_endings(content: &[u8]) -> Vec<u8> {
    let lines = || content.split_inclusive(|byte| *byte == b'\n');
    let has_bare = lines().any(|line| line.ends_with(b"\n") && !line.ends_with(b"\r\n"));
    let ending: &[u8] = if has_bare { b"\r\n" } else { b"\n" };
    let mut other = Vec::with_capacity(content.len() + content.len() / 16);
    for line in lines() {
        match line.strip_suffix(b"\n") {
            Some(text) => {
                other.extend_from_slice(text.strip_suffix(b"\r").unwrap_or(text));
                other.extend_from_slice(ending);
            }
            None => other.extend_from_slice(line),
        }
    }
    other
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_line_endings_change() {
        for (content, other) in [
            ("a\n\nb\rc\nd", "a\r\n\r\nb\rc\r\nd"),
            ("a\r\n\r\nb\rc\r\nd", "a\n\nb\rc\nd"),
            ("a\r\nb\n", "a\r\nb\r\n"),
            ("", ""),
        ] {
            assert_eq!(with_other_endings(content.as_bytes()), other.as_bytes());
        }
    }
}
