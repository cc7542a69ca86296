//! Reads the envelope of a file in Postfix's queue.
//!
//! No program of Postfix shows it reliably. `postqueue` mixes in lines of its defer log, and omits DSN options and
//! redirects. `postcat` prints line ends that a sender has put into ORCPT, so a sender could forge its lines.
//!
//! A record is a type, a length as a varint, and so many bytes.

use std::collections::HashSet;
use std::io::{self, BufRead, Read as _, Seek, SeekFrom};

use dag_api::limits::ENVELOPE_BYTES_MAX;
use dag_client::v1::ShadowRecipient;

/// More records than this mean that the file's pointers form a loop.
const RECORDS_MAX: usize = 1_000_000;
/// The bits of `notify_flags`, from the lowest.
const NOTIFY: [&str; 4] = ["NEVER", "SUCCESS", "FAILURE", "DELAY"];
/// The bits of `trace_flags` that mark an address probe.
const PROBE: u64 = 1 << 8 | 1 << 9;

#[derive(Debug, Default, PartialEq)]
pub struct QueueFile {
    pub sender: String,
    /// Those that are still waiting, with their parameters.
    pub recipients: Vec<ShadowRecipient>,
    /// The others, by the offset of their records.
    pub finished: Vec<(u64, ShadowRecipient)>,
    pub origin: Origin,
    /// The parameter `XVERP`, if each recipient gets a sender address of its own.
    pub verp: Option<String>,
    /// It has yet to pass a content filter.
    pub awaits_filter: bool,
    /// It only tests an address, and is never delivered.
    pub is_probe: bool,
}

/// How a message entered the queue. A requeue keeps all of it.
#[derive(Debug, Default, PartialEq)]
pub struct Origin {
    pub arrival_time: String,
    /// These three describe the SMTP client, if there was one.
    pub client_name: String,
    pub client_port: String,
    pub helo_name: String,
    /// The ID that Postfix announces with XFORWARD, if any.
    pub announced_id: Option<String>,
    /// It differs from the client's port if the ID comes from an earlier transfer.
    pub announced_port: String,
}

impl QueueFile {
    pub fn read(mut file: impl BufRead + Seek) -> io::Result<Self> {
        let mut found = Self::default();
        let mut parameters = Vec::new();
        let mut redirect = None;
        let mut content_end = None;
        for _ in 0..RECORDS_MAX {
            let offset = file.stream_position()?;
            let (kind, data) = record(&mut file)?;
            match kind {
                b'C' => content_end = number(&data, 0)?.checked_add(number(&data, 1)?),
                b'M' => drop(file.seek(SeekFrom::Start(content_end.ok_or_else(unreadable)?))?),
                b'p' if number(&data, 0)? != 0 => {
                    file.seek(SeekFrom::Start(number(&data, 0)?))?;
                }
                b'T' => found.origin.arrival_time = text(&data),
                b'S' => found.sender = quoted(&data)?,
                b'L' => found.awaits_filter = true,
                b'V' => found.verp = Some(format!("XVERP={}", data.escape_ascii())),
                b'A' => found.note_attribute(&data, &mut parameters)?,
                b'R' | b'D' => {
                    let parameters = std::mem::take(&mut parameters);
                    let recipient = quoted(&data).map(|address| ShadowRecipient {
                        address,
                        parameters,
                        ..ShadowRecipient::default()
                    });
                    match kind {
                        b'R' => found.recipients.push(recipient?),
                        _ => found.finished.extend(recipient.ok().map(|it| (offset, it))),
                    }
                }
                // A milter has deleted this recipient.
                b'/' => parameters.clear(),
                b'>' => redirect = Some(quoted(&data)?),
                b'E' => {
                    if let Some(address) = redirect {
                        found.recipients.truncate(1);
                        let finished = found.finished.iter_mut().map(|it| &mut it.1);
                        let all = found.recipients.iter_mut().chain(finished);
                        all.for_each(|it| it.address.clone_from(&address));
                    }
                    return Ok(found);
                }
                _ => {}
            }
        }
        Err(unreadable())
    }

    /// Counts the recipients in Postfix's bounce log as waiting. Postfix finishes a rejected recipient immediately, but
    /// creates the bounce only when it has tried all others.
    pub fn keep_unreported(&mut self, bounce_log: &[u8]) {
        let lines = bounce_log.split(|byte| *byte == b'\n');
        let offsets = lines.filter_map(|line| number(line.strip_prefix(b"offset=")?, 0).ok());
        let offsets: HashSet<u64> = offsets.collect();
        let unreported = self.finished.extract_if(.., |it| offsets.contains(&it.0));
        self.recipients.extend(unreported.map(|it| it.1));
    }

    /// `parameters` are those of the next recipient.
    fn note_attribute(&mut self, data: &[u8], parameters: &mut Vec<String>) -> io::Result<()> {
        let mut parts = data.splitn(2, |byte| *byte == b'=');
        match parts.next().zip(parts.next()) {
            Some((b"client_name", name)) => self.origin.client_name = text(name),
            Some((b"client_port", port)) => self.origin.client_port = text(port),
            Some((b"helo_name", name)) => self.origin.helo_name = text(name),
            Some((b"log_ident", id)) => self.origin.announced_id = Some(text(id)),
            Some((b"log_client_port", port)) => self.origin.announced_port = text(port),
            Some((b"trace_flags", flags)) => self.is_probe = number(flags, 0)? & PROBE != 0,
            Some((b"notify_flags", flags)) => {
                let flags = number(flags, 0)?;
                let names = NOTIFY.iter().enumerate().filter(|(bit, _)| flags >> bit & 1 == 1);
                let names = Vec::from_iter(names.map(|it| *it.1)).join(",");
                parameters.extend((!names.is_empty()).then(|| format!("NOTIFY={names}")));
            }
            Some((b"dsn_orig_rcpt", original)) if original.contains(&b';') => {
                parameters.push(format!("ORCPT={}", encode_original(original)));
            }
            _ => {}
        }
        Ok(())
    }
}

fn record(file: &mut impl BufRead) -> io::Result<(u8, Vec<u8>)> {
    let mut bytes = file.bytes().map(|byte| byte.map_err(drop)).map_while(Result::ok);
    let kind = bytes.next().ok_or_else(unreadable)?;
    let mut length = 0;
    for (byte, shift) in bytes.zip((0..28).step_by(7)) {
        length |= usize::from(byte & 0x7f) << shift;
        if byte < 0x80 && length <= ENVELOPE_BYTES_MAX {
            let mut data = vec![0; length];
            return file.read_exact(&mut data).map(|()| (kind, data));
        }
    }
    Err(unreadable())
}

pub fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// One of the numbers in a record, which are separated by spaces.
fn number(data: &[u8], position: usize) -> io::Result<u64> {
    let word = str::from_utf8(data).ok().and_then(|it| it.split_whitespace().nth(position));
    word.and_then(|it| it.parse().ok()).ok_or_else(unreadable)
}

/// An address as SMTP writes it. The file has it without quotes.
fn quoted(address: &[u8]) -> io::Result<String> {
    let address = str::from_utf8(address).ok().filter(|it| !it.contains(char::is_control));
    let address = address.ok_or_else(|| io::Error::other("an address is not printable"))?;
    let (local, domain) = address.split_at(address.rfind('@').unwrap_or(address.len()));
    let is_atom = |it: &str| !it.is_empty() && !it.contains(|c| r#" "(),:;<>@[\]"#.contains(c));
    if address.is_empty() || local.split('.').all(is_atom) {
        return Ok(address.into());
    }
    Ok(format!("\"{}\"{domain}", local.replace('\\', "\\\\").replace('"', "\\\"")))
}

/// The value of ORCPT: RFC 6533, section 3, for the address type `utf-8`, and otherwise RFC 3461, section 4.
fn encode_original(bytes: &[u8]) -> String {
    if bytes.get(..6).is_some_and(|kind| kind.eq_ignore_ascii_case(b"utf-8;")) {
        let encode = |it: char| match it.is_ascii_graphic() && !"+=\\".contains(it) {
            true => it.to_string(),
            false => format!("\\x{{{:02X}}}", u32::from(it)),
        };
        return String::from_utf8_lossy(bytes).chars().map(encode).collect();
    }
    let encode = |byte: &u8| match byte.is_ascii_graphic() && !b"+=".contains(byte) {
        true => char::from(*byte).to_string(),
        false => format!("+{byte:02X}"),
    };
    bytes.iter().map(encode).collect()
}

fn unreadable() -> io::Error {
    io::Error::other("the queue file is incomplete or has an unknown format")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_original_recipient_is_encoded_as_its_type_demands() {
        assert_eq!(encode_original("rfc822;ö+a".as_bytes()), "rfc822;+C3+B6+2Ba");
        assert_eq!(encode_original("UTF-8;ö+\n".as_bytes()), r"UTF-8;\x{F6}\x{2B}\x{0A}");
    }

    /// Each text is a record, with its type first. The content looks like a recipient.
    fn file(before: &[&str], after: &[&str]) -> Vec<u8> {
        let encode = |texts: &[&str]| -> Vec<u8> {
            let records = texts.iter().map(|it| it.as_bytes());
            records.flat_map(|it| [&[it[0], it.len() as u8 - 1], &it[1..]].concat()).collect()
        };
        let envelope = encode(&[before, &["M"]].concat());
        let size = format!("C{:4} {:4}", 6, 11 + envelope.len());
        [encode(&[&size]), envelope, encode(&["Rno@x", "X"]), encode(after), encode(&["E"])]
            .concat()
    }

    fn recipients(before: &[&str], after: &[&str]) -> Vec<String> {
        let found = QueueFile::read(io::Cursor::new(file(before, after))).unwrap();
        let line = |it: &ShadowRecipient| {
            [std::slice::from_ref(&it.address), &it.parameters[..]].concat().join(" ")
        };
        found.recipients.iter().map(line).collect()
    }

    #[test]
    fn the_waiting_recipients_have_their_own_parameters() {
        let forged = "Adsn_orig_rcpt=rfc822;a+b\nrecipient: c";
        let records = ["Anotify_flags=1", "Ddone@x", forged, "Anotify_flags=12", "Rann@x", "p 0"];
        assert_eq!(
            recipients(&records, &["Ra \"b@c@x"]),
            ["ann@x ORCPT=rfc822;a+2Bb+0Arecipient:+20c NOTIFY=FAILURE,DELAY", r#""a \"b@c"@x"#]
        );
    }

    #[test]
    fn a_rejected_recipient_waits_until_its_bounce_is_created() {
        let bytes = file(&["Dann@x", "Anotify_flags=4", "Dgone@x", "Rbob@x"], &[]);
        let offset = bytes.windows(8).position(|it| it == b"D\x06gone@x").unwrap();
        let mut found = QueueFile::read(io::Cursor::new(bytes)).unwrap();
        found.keep_unreported(
            format!("<gone@x>: no\nrecipient=gone@x\noffset={offset}\n").as_bytes(),
        );
        let waiting = found.recipients.iter().map(|it| (&*it.address, it.parameters.len()));
        assert_eq!(Vec::from_iter(waiting), [("bob@x", 0), ("gone@x", 1)]);
    }

    #[test]
    fn a_redirect_replaces_the_waiting_recipients() {
        assert_eq!(recipients(&["Rann@x", "Rbob@x"], &[">eve@x"]), ["eve@x"]);
        assert_eq!(recipients(&["Dann@x"], &[">eve@x"]), [""; 0]);
    }

    #[test]
    fn a_probe_is_recognised_and_a_damaged_file_is_rejected() {
        let read = |bytes: &[u8]| QueueFile::read(io::Cursor::new(bytes));
        let whole = file(&["S", "Atrace_flags=256", "Alog_ident=4Q"], &[]);
        let origin = Origin { announced_id: Some("4Q".into()), ..Origin::default() };
        let wanted = QueueFile { origin, is_probe: true, ..Default::default() };
        assert_eq!(read(&whole).unwrap(), wanted);
        assert!((0..whole.len()).all(|end| read(&whole[..end]).is_err()));
        assert!(read(&file(&["p11"], &[])).is_err());
        assert!(read(&file(&["Ra\r\nRSET@x"], &[])).is_err());
    }
}
