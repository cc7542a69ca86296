//! The messages: a corpus of real mail, repeated as often as needed.

use std::path::Path;

use crate::scale::corpus;

/// The header fields that hold message IDs.
const ID_FIELDS: [&[u8]; 3] = [b"message-id:", b"references:", b"in-reply-to:"];

/// Real messages with CRLF line ends.
pub struct Corpus(Vec<Vec<u8>>);

impl Corpus {
    /// Reads all files below a directory.
    pub fn read(folder: &Path) -> anyhow::Result<Self> {
        corpus::read(folder).map(Self)
    }

    /// The message with this number. Each repetition has its own message IDs, and thereby its own threads.
    pub fn message(&self, number: usize) -> Vec<u8> {
        let prefix = format!("<{}.", number / self.0.len());
        let original = corpus::unique(&self.0, number);
        let mut message = Vec::with_capacity(original.len() + 256);
        let (mut copied, mut has_ids) = (0, false);
        let lines = original.split_inclusive(|byte| *byte == b'\n');
        for line in lines.take_while(|line| *line != b"\r\n") {
            if !matches!(line[0], b' ' | b'\t') {
                let starts_with = |name: &&[u8]| {
                    line.get(..name.len()).is_some_and(|start| start.eq_ignore_ascii_case(name))
                };
                has_ids = ID_FIELDS.iter().any(starts_with);
            }
            if has_ids {
                let pieces: Vec<_> = line.split(|byte| *byte == b'<').collect();
                message.extend(pieces.join(prefix.as_bytes()));
            } else {
                message.extend_from_slice(line);
            }
            copied += line.len();
        }
        message.extend_from_slice(&original[copied..]);
        message
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repetition_changes_only_the_message_ids_in_the_header() {
        let original = "References: <a>\r\n <b>\r\nTo: <c>\r\n\r\nMessage-ID: <d>\r\n";
        let expected =
            "X-Repeat: 7\r\nReferences: <7.a>\r\n <7.b>\r\nTo: <c>\r\n\r\nMessage-ID: <d>\r\n";
        assert_eq!(Corpus(vec![original.into()]).message(7), expected.as_bytes());
    }
}
