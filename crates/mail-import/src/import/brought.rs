//! Which mails earlier imports of files brought into a mailbox: so it is known what somebody deleted since, also
//! where the mailbox keeps nothing of deleted mails.
//!
//! The file has the mailbox's id, and then a line for each mail. A mail of an mbox file can have a second line,
//! `ESSENCE=CONTENT`, by which it is recognised after its flags in that file have changed.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, FileExt as _};
use std::path::{Path, PathBuf};

use dag_admin::words::hex;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::known::Content;

/// The file of one mailbox.
#[derive(Debug)]
pub struct Brought {
    path: PathBuf,
    mailbox: String,
    file: Option<File>,
}

impl Brought {
    /// That of a mailbox, in the folder of records.
    pub fn of(records: &Path, address: &str, mailbox: &str) -> Self {
        let path = record(records, address, "files").with_extension("txt");
        Self { path, mailbox: mailbox.to_owned(), file: None }
    }

    /// The lines after the first, if the file is about this mailbox: one that was made anew never had
    /// those mails.
    fn lines(&self) -> Option<impl Iterator<Item = String> + use<>> {
        let file = File::open(&self.path).ok()?;
        let length = file.metadata().ok()?.len();
        let mut lines = BufReader::new(file.take(length)).lines().map_while(Result::ok);
        (lines.next()? == self.mailbox).then_some(lines)
    }

    /// Each mail that came before this call, as often as it came.
    pub fn read(&self) -> impl Iterator<Item = Content> + use<> {
        self.lines().into_iter().flatten().filter_map(|line| parse(&line))
    }

    /// The essence and the content of each mail for which both were noted.
    pub fn essences(&self) -> impl Iterator<Item = (Content, Content)> + use<> {
        self.lines().into_iter().flatten().filter_map(|line| {
            let (essence, content) = line.split_once('=')?;
            parse(essence).zip(parse(content))
        })
    }

    /// These came.
    pub fn add(&mut self, contents: impl Iterator<Item = Content>) -> io::Result<()> {
        self.append(contents.map(|content| hex(&content) + "\n").collect())
    }

    /// Notes the essence and the content of mails that came.
    pub fn add_essences(&mut self, mails: &[(Content, Content)]) -> io::Result<()> {
        self.append(mails.iter().map(|it| hex(&it.0) + "=" + &hex(&it.1) + "\n").collect())
    }

    fn append(&mut self, mut lines: String) -> io::Result<()> {
        if lines.is_empty() {
            return Ok(());
        }
        if self.file.is_none() {
            if let Some(above) = self.path.parent() {
                DirBuilder::new().recursive(true).mode(0o700).create(above)?;
            }
            if self.lines().is_none() {
                fs::write(&self.path, format!("{}\n", self.mailbox))?;
            }
            let file = OpenOptions::new().read(true).append(true).open(&self.path)?;
            let mut last = [0];
            file.read_exact_at(&mut last, file.metadata()?.len().saturating_sub(1))?;
            if last != *b"\n" {
                // A killed import did not finish its last line.
                lines.insert(0, '\n');
            }
            self.file = Some(file);
        }
        self.file.as_mut().map_or(Ok(()), |file| file.write_all(lines.as_bytes()))
    }
}

/// The record of what goes from a source into a mailbox, without ending.
pub fn record(records: &Path, address: &str, source: &str) -> PathBuf {
    let print = blake3::hash(format!("{source} to {address}").as_bytes()).to_hex();
    let plain = |letter: char| if letter.is_alphanumeric() { letter } else { '_' };
    records.join(format!("{}-{}", address.chars().map(plain).collect::<String>(), &print[..8]))
}

/// What [`save`] has written to a record, unless it was for another mailbox.
pub fn load<T: DeserializeOwned>(file: &Path, mailbox: &str) -> Option<T> {
    let (id, content): (String, T) = serde_json::from_slice(&fs::read(file).ok()?).ok()?;
    (id == mailbox).then_some(content)
}

/// Replaces a record with the JSON of `content` and the ID of its mailbox.
pub fn save(file: &Path, mailbox: &str, content: impl Serialize) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(file.parent().unwrap_or(file))?;
    files::replace(file, &serde_json::to_vec(&(mailbox, content))?, files::Access::mode(0o600))
}

fn parse(line: &str) -> Option<Content> {
    data_encoding::HEXLOWER_PERMISSIVE.decode(line.as_bytes()).ok()?.try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_came_is_known_until_the_mailbox_is_made_anew() {
        let scratch = tempfile::tempdir().expect("a folder");
        let of = |mailbox| Brought::of(&scratch.path().join("new"), "ann@example.org", mailbox);
        assert_eq!(of("m1").read().count(), 0);
        of("m1").add([[1; 16], [2; 16]].into_iter()).expect("written");
        let path = of("m1").path;
        fs::write(&path, fs::read_to_string(&path).expect("text") + "0303").expect("cut");
        of("m1").add([[1; 16]].into_iter()).expect("written");
        of("m1").add_essences(&[([5; 16], [1; 16])]).expect("written");
        assert_eq!(Vec::from_iter(of("m1").essences()), [([5; 16], [1; 16])]);
        assert_eq!(Vec::from_iter(of("m1").read()), [[1; 16], [2; 16], [1; 16]]);
        assert_eq!(of("m2").read().count(), 0);
        of("m2").add([[4; 16]].into_iter()).expect("written");
        assert_eq!(Vec::from_iter(of("m2").read()), [[4; 16]]);
    }

    #[test]
    fn what_another_import_adds_while_the_mailbox_is_read_does_not_count() {
        let scratch = tempfile::tempdir().expect("a folder");
        let of = || Brought::of(scratch.path(), "ann@example.org", "m1");
        of().add([[1; 16]].into_iter()).expect("written");
        let earlier = of().read();
        of().add([[2; 16]].into_iter()).expect("written");
        assert_eq!(Vec::from_iter(earlier), [[1; 16]]);
    }
}
