//! Writes a message as the lines of SMTP or POP3, which end with a line that has only a dot.

/// Doubles the dot at the start of a line (RFC 5321 4.5.2, RFC 1939 3), wherever the pieces are cut.
pub struct Stuffer {
    is_at_start: bool,
}

impl Stuffer {
    pub fn new() -> Self {
        Self { is_at_start: true }
    }

    pub fn write(&mut self, mut piece: &[u8], output: &mut Vec<u8>) {
        let Some(&last) = piece.last() else { return };
        if self.is_at_start && piece[0] == b'.' {
            output.push(b'.');
        }
        while let Some(at) = memchr::memmem::find(piece, b"\n.") {
            output.extend_from_slice(&piece[..at + 2]);
            piece = &piece[at + 1..];
        }
        output.extend_from_slice(piece);
        self.is_at_start = last == b'\n';
    }

    pub fn finish(self, output: &mut Vec<u8>) {
        output.extend_from_slice(if self.is_at_start { b".\r\n" } else { b"\r\n.\r\n" });
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn no_line_of_a_message_ends_it() {
        let message = b".\r\na.\r\n..b\r\n.\r\n.";
        for size in 1..=message.len() {
            let (mut stuffer, mut output) = (super::Stuffer::new(), Vec::new());
            message.chunks(size).for_each(|piece| stuffer.write(piece, &mut output));
            stuffer.finish(&mut output);
            assert_eq!(output, b"..\r\na.\r\n...b\r\n..\r\n..\r\n.\r\n", "{size}");
        }
    }
}
