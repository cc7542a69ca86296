//! Decides whether what a server sent is the message that it listed.

use dag_api::limits::MESSAGE_BYTES_MAX;

use crate::files::{Marks, check_message};
use crate::imap::Message;

/// Bytes that any message may lack. Servers that estimate sizes also get a tenth of the size.
const SLACK_BYTES: usize = 256;
/// Bytes that a message without any text may lack.
const HEADER_SLACK_BYTES: usize = 16;

/// The reason for skipping a message that no mailbox accepts.
pub fn too_large() -> String {
    format!("the message exceeds the limit of {} MiB", MESSAGE_BYTES_MAX >> 20)
}

/// Whether a message of this length is too short to have the size that its server states.
pub fn is_far_below(length: usize, stated: usize) -> bool {
    (length == 0 && stated > 0) || stated.saturating_sub(length) > SLACK_BYTES.max(stated / 10)
}

/// The bytes that this content lacks. A server may count CRLF where it sends LF.
pub fn shortfall(content: &[u8], stated: usize) -> usize {
    let missing = stated.saturating_sub(content.len());
    let is_bare = |pair: &&[u8]| pair[0] != b'\r' && pair[1] == b'\n';
    if missing == 0 {
        0
    } else {
        missing.saturating_sub(content.windows(2).filter(is_bare).count())
    }
}

fn has_text(content: &[u8]) -> bool {
    let mut lines = content.split(|byte| *byte == b'\n');
    lines.any(|line| matches!(line, b"" | b"\r")) && lines.any(|line| !line.is_empty())
}

/// The flags and content of a message, or the reason for skipping it. `stated` is the size to
/// expect, if there is one.
pub fn accept(message: Message, stated: Option<u32>) -> Result<(Marks, Vec<u8>), String> {
    let content = message.content.filter(|it| it.len() as u64 <= MESSAGE_BYTES_MAX);
    let content = content.ok_or_else(too_large)?;
    check_message(&content).map_err(|defect| format!("the server sent no message: {defect}"))?;
    let stated = stated.unwrap_or(0) as usize;
    let missing = shortfall(&content, stated);
    if is_far_below(stated - missing, stated)
        || (missing > HEADER_SLACK_BYTES && !has_text(&content))
    {
        let why = "the server sent much less than the size that it lists; if it only estimates \
                   sizes, as Exchange does by default, pass --ignore-sizes";
        return Err(why.to_owned());
    }
    Ok((message.marks, content))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_truncated_message_is_rejected_and_an_inexact_size_is_not() {
        let header = "Subject: a\r\n\r\n";
        let long = format!("{header}{}", "text\r\n".repeat(1_000));
        for (content, stated, is_accepted) in [
            (long.as_str(), long.len(), true),
            (long.as_str(), long.len() + 500, true),
            (long.as_str(), 100, true),
            (long.replace('\r', "").as_str(), long.len(), true),
            (header, header.len() + 2, true),
            (&long[..5_000], long.len(), false),
            (header, 100, false),
            ("", 0, false),
        ] {
            let message =
                Message { marks: Marks::default(), size: None, content: Some(content.into()) };
            let result = accept(message, Some(stated as u32));
            assert_eq!(result.is_ok(), is_accepted, "{} of {stated} bytes", content.len());
        }
    }
}
