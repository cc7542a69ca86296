//! Decides whether what a server sent is the message that it listed.

use dag_api::limits::MESSAGE_BYTES_MAX;

use crate::files::{Marks, check_message, dates_in_header};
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

/// Replaces a date of arrival that no mailbox can store, and explains the change.
pub fn mend_date(marks: &mut Marks, content: &[u8]) -> Option<String> {
    let is_storable = |at: &jiff::Timestamp| at.as_second() > 0;
    if marks.received.as_ref().is_some_and(is_storable) {
        return None;
    }
    marks.received = dates_in_header(content).find(is_storable);
    let instead = marks.received.map_or("the time of the import", |_| "the date from its header");
    Some(format!(
        "its date on the server is missing, unreadable or not after 1970, so it gets {instead}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_date_that_cannot_be_stored_is_replaced_and_reported() {
        let dated = "Date: Tue, 12 Mar 2024 09:14:02 +0000\r\n\r\n";
        for (there, content, here, note) in [
            (Some(1), dated, Some(1), None),
            (Some(-2_209_181_400), dated, Some(1_710_234_842), Some("its header")),
            (Some(0), dated, Some(1_710_234_842), Some("its header")),
            (None, dated, Some(1_710_234_842), Some("its header")),
            (None, "Date: Sat, 30 Dec 1899 00:00:00 +0530\r\n\r\n", None, Some("the import")),
        ] {
            let received = there.map(|at| jiff::Timestamp::from_second(at).expect("a date"));
            let mut marks = Marks { received, ..Marks::default() };
            let why = mend_date(&mut marks, content.as_bytes());
            assert_eq!(marks.received.map(jiff::Timestamp::as_second), here, "{there:?}");
            assert_eq!(why.map(|why| note.is_some_and(|it| why.ends_with(it))), note.map(|_| true));
        }
    }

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
