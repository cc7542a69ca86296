//! The end of DATA, and dots that were doubled (RFC 5321 4.5.2). Only CRLF ends a line, or a mail could smuggle
//! commands.

#[derive(Default)]
pub struct Unstuffer {
    is_within_line: bool,
}

impl Unstuffer {
    /// Adds what belongs to the message. Gives how much of the input is used up, and whether the message is over.
    pub fn take(&mut self, input: &[u8], message: &mut Vec<u8>) -> (usize, bool) {
        const END: &[u8] = b".\r\n";
        let mut at = 0;
        loop {
            if !self.is_within_line {
                match &input[at..] {
                    rest if rest.starts_with(END) => return (at + END.len(), true),
                    rest if END.starts_with(rest) => return (at, false),
                    rest => at += usize::from(rest[0] == b'.'),
                }
            }
            let rest = &input[at..];
            let end = memchr::memchr_iter(b'\n', rest).find(|end| rest[..*end].ends_with(b"\r"));
            let length = end.map_or(rest.len() - usize::from(rest.ends_with(b"\r")), |end| end + 1);
            message.extend_from_slice(&rest[..length]);
            at += length;
            self.is_within_line = end.is_none();
            if self.is_within_line {
                return (at, false);
            }
        }
    }
}

#[cfg(test)]
mod fuzz {
    use super::*;

    #[test]
    fn a_message_arrives_as_it_was_in_whatever_pieces() {
        let samples = vec![b".a\n.\nb\r\n.\r\n..\r\n.\r".to_vec()];
        fuzzing::run(
            fuzzing::Target {
                name: "dots",
                samples,
                words: &[b"\r\n", b".", b"\n", b"\r"],
                longest: 60,
            },
            |text| {
                let (sent, mut wire) = ([text, b"\r\n"].concat(), Vec::new());
                for byte in &sent {
                    wire.extend(
                        (*byte == b'.' && (wire.is_empty() || wire.ends_with(b"\r\n")))
                            .then_some(b'.'),
                    );
                    wire.push(*byte);
                }
                wire.extend(b".\r\n");
                let (mut unstuffer, mut input, mut message, mut ends) =
                    (Unstuffer::default(), Vec::new(), Vec::new(), 0);
                for piece in wire.chunks(1 + text.len() % 7) {
                    input.extend(piece);
                    let (taken, is_over) = unstuffer.take(&input, &mut message);
                    input.drain(..taken);
                    ends += u8::from(is_over);
                }
                assert_eq!((&message, ends, input.len()), (&sent, 1, 0));
                (wire.len() - sent.len()) as u64
            },
        );
    }
}
