//! Opens a file as text. It is decompressed, converted from UTF-16 to UTF-8 if it has a byte order
//! mark, and given line feeds if it has only carriage returns.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::path::Path;

use encoding_rs_io::DecodeReaderBytesBuilder;

use crate::files::form::Form;
use crate::files::packed;

/// The number of bytes from which the format of a file is detected.
const HEAD: usize = 16 << 10;
/// A packed file may be packed once more.
const LAYERS: usize = 3;

/// The largest list, in bytes.
const LIST_MAX: u64 = 64 << 20;

type Text = Box<dyn BufRead + Send>;

/// An opened file.
pub(crate) struct Opened {
    /// Its text, from the beginning.
    pub text: Text,
    /// What it is taken for.
    pub form: Form,
}

/// Opens a file and says what it is.
pub(crate) fn open(path: &Path) -> io::Result<Opened> {
    text(unpacked(Box::new(File::open(path)?))?)
}

/// A list that a person wrote, whatever the editor saved it as.
pub fn read_list(path: &Path) -> io::Result<String> {
    let list = list_bytes(path)?;
    String::from_utf8(list).map_err(|error| {
        let valid = &error.as_bytes()[..error.utf8_error().valid_up_to()];
        let line = memchr::memchr_iter(b'\n', valid).count() + 1;
        invalid(format!("line {line} is not UTF-8; save the file as text or CSV in UTF-8"))
    })
}

/// A list as a spreadsheet saves it: what is not Unicode is read as Windows-1252.
pub fn read_sheet(path: &Path) -> io::Result<String> {
    let list = list_bytes(path)?;
    if matches!(Form::of(&list[..list.len().min(HEAD)]), Form::Unread(_)) || list.contains(&0) {
        return Err(io::Error::other("it is not a text file; save the sheet as CSV in UTF-8"));
    }
    // A list that was edited in two programs can have lines of both kinds.
    let line = |line: &[u8]| match std::str::from_utf8(line) {
        Ok(line) => line.to_owned(),
        Err(_) => encoding_rs::WINDOWS_1252.decode_without_bom_handling(line).0.into_owned(),
    };
    Ok(list.split_inclusive(|byte| *byte == b'\n').map(line).collect())
}

fn list_bytes(path: &Path) -> io::Result<Vec<u8>> {
    let mut list = Vec::new();
    open(path)?.text.take(LIST_MAX + 1).read_to_end(&mut list)?;
    if list.len() as u64 > LIST_MAX {
        return Err(invalid(format!("it is larger than {} MiB; split it", LIST_MAX >> 20)));
    }
    Ok(list)
}

fn invalid(message: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, message)
}

/// The lines of a file that a program keeps beside mail, without those that are blank.
pub(crate) fn lines(path: &Path) -> io::Result<impl Iterator<Item = io::Result<String>> + use<>> {
    let trimmed = |line: Vec<u8>| String::from_utf8_lossy(line.trim_ascii()).into_owned();
    let lines = open(path)?.text.split(b'\n').map(move |line| line.map(trimmed));
    Ok(lines.filter(|line| !line.as_ref().is_ok_and(String::is_empty)))
}

/// Opens a file whose bytes are a mail as they are, unless it is packed.
pub(crate) fn open_mail(path: &Path) -> io::Result<Opened> {
    let mut text = unpacked(Box::new(File::open(path)?))?;
    let form = Form::of(text.fill_buf()?);
    Ok(Opened { text, form })
}

fn unpacked(raw: Box<dyn Read + Send>) -> io::Result<Text> {
    let mut text: Text = Box::new(Headed::new(raw)?);
    for _ in 0..LAYERS {
        let Some(decoder) = packed::decoder(text.fill_buf()?) else { break };
        text = Box::new(Headed::new(decoder(text))?);
    }
    Ok(text)
}

fn text(raw: Text) -> io::Result<Opened> {
    let decoded = DecodeReaderBytesBuilder::new().utf8_passthru(true).strip_bom(true).build(raw);
    let mut text: Text = Box::new(Headed::new(Box::new(decoded))?);
    let head = text.fill_buf()?;
    // Classic Mac OS ended lines with a carriage return.
    if memchr::memchr(b'\r', head).is_some() && memchr::memchr(b'\n', head).is_none() {
        text = Box::new(Headed::new(Box::new(Returns { text, owed: false }))?);
    }
    let form = Form::of(text.fill_buf()?);
    Ok(Opened { text, form })
}

/// A buffered reader whose first buffer is full, however little each read gives.
struct Headed {
    head: io::Cursor<Vec<u8>>,
    /// What ended the head. A decoder need not repeat its error.
    error: Option<io::Error>,
    rest: BufReader<Box<dyn Read + Send>>,
}

impl Headed {
    fn new(mut raw: Box<dyn Read + Send>) -> io::Result<Self> {
        let mut head = Vec::new();
        let read = raw.by_ref().take(HEAD as u64).read_to_end(&mut head);
        // What was read before an error is worth having.
        let error = match read {
            Err(error) if head.is_empty() => return Err(error),
            read => read.err(),
        };
        let rest = BufReader::with_capacity(if head.len() < HEAD { 1 } else { 64 << 10 }, raw);
        Ok(Self { head: io::Cursor::new(head), error, rest })
    }
}

impl Read for Headed {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let from = self.fill_buf()?;
        let bytes = from.len().min(into.len());
        into[..bytes].copy_from_slice(&from[..bytes]);
        self.consume(bytes);
        Ok(bytes)
    }
}

impl BufRead for Headed {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        if self.head.position() < self.head.get_ref().len() as u64 {
            return self.head.fill_buf();
        }
        match &self.error {
            Some(error) => Err(io::Error::new(error.kind(), error.to_string())),
            None => self.rest.fill_buf(),
        }
    }

    fn consume(&mut self, bytes: usize) {
        match self.head.position() < self.head.get_ref().len() as u64 {
            true => self.head.consume(bytes),
            false => self.rest.consume(bytes),
        }
    }
}

/// Adds a line feed after each carriage return.
struct Returns {
    text: Text,
    /// A carriage return was given, and its line feed not yet.
    owed: bool,
}

impl Read for Returns {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let from = self.text.fill_buf()?;
        let mut taken = 0;
        let mut given = 0;
        while given < into.len() {
            if std::mem::take(&mut self.owed) {
                into[given] = b'\n';
            } else {
                let Some(byte) = from.get(taken) else { break };
                into[given] = *byte;
                self.owed = *byte == b'\r';
                taken += 1;
            }
            given += 1;
        }
        self.text.consume(taken);
        Ok(given)
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    const MBOX: &str = "From a Tue Mar 12 09:14:02 2024\r\nSubject: Prüfung 🎈\r\n\r\nb\r\n";

    fn opened(raw: Vec<u8>) -> Opened {
        unpacked(Box::new(io::Cursor::new(raw))).and_then(text).expect("opened")
    }

    fn read(raw: Vec<u8>) -> (Form, String) {
        let mut opened = opened(raw);
        let mut text = String::new();
        opened.text.read_to_string(&mut text).expect("text");
        (opened.form, text)
    }

    fn utf16(unit: fn(u16) -> [u8; 2]) -> Vec<u8> {
        ["\u{feff}", MBOX].concat().encode_utf16().flat_map(unit).collect()
    }

    #[test]
    fn every_wrapping_is_taken_off() {
        let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        gzip.write_all(MBOX.as_bytes()).expect("packed");
        let gzip = gzip.finish().expect("packed");
        let mut bzip2 = bzip2::write::BzEncoder::new(Vec::new(), bzip2::Compression::fast());
        bzip2.write_all(&gzip).expect("packed");
        for raw in [
            MBOX.as_bytes().to_vec(),
            ["\u{feff}", MBOX].concat().into_bytes(),
            utf16(u16::to_le_bytes),
            utf16(u16::to_be_bytes),
            MBOX.replace('\n', "").into_bytes(),
            gzip,
            bzip2.finish().expect("packed"),
        ] {
            assert_eq!(read(raw), (Form::Mbox, MBOX.to_owned()));
        }
    }

    #[test]
    fn a_long_text_in_utf_16_loses_no_letter() {
        let long = "Subject: a\n🎈".to_owned() + &"x🎈".repeat(HEAD);
        let raw = ["\u{feff}", &long].concat().encode_utf16().flat_map(u16::to_le_bytes).collect();
        assert!(read(raw).1 == long);
    }

    #[test]
    fn a_wrong_checksum_of_a_short_file_is_an_error() {
        let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::none());
        gzip.write_all(MBOX.as_bytes()).expect("packed");
        let mut raw = gzip.finish().expect("packed");
        raw[60] ^= 1;
        assert!(opened(raw).text.read_to_end(&mut Vec::new()).is_err());
    }

    #[test]
    fn a_packed_file_that_ends_early_gives_what_is_there() {
        let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::none());
        gzip.write_all(MBOX.repeat(1000).as_bytes()).expect("packed");
        let mut raw = gzip.finish().expect("packed");
        raw.truncate(raw.len() / 2);
        let mut opened = opened(raw);
        assert_eq!(opened.form, Form::Mbox);
        let mut text = Vec::new();
        assert!(opened.text.read_to_end(&mut text).is_err());
        assert!(text.starts_with(MBOX.as_bytes()));
    }
}
