//! A Maildir: its parts, and what servers write alongside its messages.

use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use crate::files::Sorter;
use crate::files::input;
use crate::files::listing::{self, Entry, name_of};

/// The directories that contain messages.
pub(crate) const PARTS: [&str; 2] = ["cur", "new"];

/// Whether a directory is a Maildir. Archives often omit the parts that are empty.
pub(crate) fn is_one(path: &Path) -> bool {
    let has = |part: &str| path.join(part).is_dir();
    // Beside mbox files, Dovecot keeps the index of each in `.imap/NAME`.
    if name_of(path) == ".imap" {
        let is_no_index = |entry: &Entry| !entry.name.starts_with("dovecot");
        let has_messages = |part: &&str| {
            has(part) && !listing::count(&path.join(part), &is_no_index).is_ok_and(|it| it == 0)
        };
        return (has("cur") && has("new") && has("tmp")) || PARTS.iter().any(has_messages);
    }
    has("cur") || (has("new") && (has("tmp") || name_of(path).starts_with('.')))
}

/// The Maildir whose `cur` or `new` this directory is.
pub(crate) fn above(path: &Path) -> Option<PathBuf> {
    let path = path.canonicalize().ok()?;
    let is_part = PARTS.contains(&name_of(&path).as_str()) && !is_one(&path);
    path.parent().filter(|above| is_part && is_one(above)).map(Path::to_path_buf)
}

/// Whether a server takes an entry of `cur` or `new` for a message.
pub(crate) fn is_message(entry: &Entry) -> bool {
    !entry.is_directory && !entry.name.starts_with('.')
}

/// When a file or the list of a directory last changed.
pub(crate) fn changed(path: &Path) -> Option<SystemTime> {
    path.metadata().and_then(|facts| facts.modified()).ok()
}

/// The size that the name of a file states: `1672646400.M1P77.mail,S=214,W=223:2,S`.
pub(crate) fn stated_size(name: &str) -> Option<u64> {
    let (_, rest) = name.split_once(",S=")?;
    Some(listing::number(rest)).filter(|size| *size != u64::MAX)
}

/// The lines of a list that need not be there.
fn lines(path: &Path) -> impl Iterator<Item = String> + use<> {
    input::lines(path).into_iter().flatten().map_while(Result::ok)
}

/// The names of the keywords `a` to `z`, in their order.
pub(crate) fn keywords(folder: &Path) -> Vec<String> {
    let mut names = Vec::new();
    for line in lines(&folder.join("dovecot-keywords")) {
        let Some((number, name)) = line.split_once(' ') else { continue };
        let Ok(number) = number.parse::<usize>() else { continue };
        if number < 26 {
            names.resize(names.len().max(number + 1), String::new());
            name.clone_into(&mut names[number]);
        }
    }
    names
}

/// The numbers that clients know a folder by.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Numbers {
    /// Under another one, UIDs mean nothing.
    pub uid_validity: u32,
    /// The UID that the next mail would get.
    pub uid_next: u32,
    /// The folder's HIGHESTMODSEQ; 0 if the source does not tell it.
    pub highest_modseq: u64,
}

/// The lines of `dovecot-uidlist`: `3 V1672560000 N9 G0123`, and then one for each message.
fn uid_list(folder: &Path) -> impl Iterator<Item = String> + use<> {
    lines(&folder.join("dovecot-uidlist"))
}

fn uid_and_name(line: &str) -> Option<(u32, &str)> {
    let (facts, name) = line.split_once(" :")?;
    Some((facts.split(' ').next()?.parse().ok()?, unique(name)))
}

/// The numbers that a Maildir has on its server. Dovecot appends to its list without updating the
/// first line, so the next UID also follows from the last one.
pub(crate) fn numbers(folder: &Path) -> Option<Numbers> {
    let mut lines = uid_list(folder);
    let first = lines.next()?;
    let number =
        |sign| first.split(' ').skip(1).find_map(|word| word.strip_prefix(sign)?.parse().ok());
    let (uid_validity, stated): (u32, u32) = number('V').zip(number('N'))?;
    let after = lines.filter_map(|line| uid_and_name(&line)?.0.checked_add(1));
    Some(Numbers { uid_validity, uid_next: after.fold(stated, u32::max), highest_modseq: 0 })
}

/// The part of a name that stays when flags change.
pub(crate) fn unique(name: &str) -> &str {
    name.split([':', ';', '!', ',']).next().unwrap_or(name)
}

/// The files of a Maildir's parts in the order that its clients know, each with its UID or 0.
/// `by_name`: the server's list is not consulted.
pub(crate) fn messages<'a>(
    folder: &Path,
    parts: &'a [&'a Path],
    by_name: bool,
) -> io::Result<impl Iterator<Item = io::Result<(PathBuf, u32)>> + use<'a>> {
    // The first sort puts each line of the list directly before the file that it names.
    let mut joined = Sorter::default();
    for line in uid_list(folder).skip(1).take_while(|_| !by_name) {
        if let Some((uid, name)) = uid_and_name(&line) {
            joined.push([name.as_bytes(), &[0, 0], &uid.to_be_bytes()].concat())?;
        }
    }
    for (number, part) in (1..).zip(parts) {
        listing::scan(part, |entry| {
            let name = entry.path.file_name().unwrap_or_default().as_bytes();
            let record = [unique(&entry.name).as_bytes(), &[0, number], name].concat();
            if is_message(&entry) { joined.push(record) } else { Ok(()) }
        })?;
    }
    let (mut ordered, mut listed) = (Sorter::default(), None);
    for record in joined.sorted()? {
        let record = record?;
        let (key, rest) = record.split_at(memchr::memchr(0, &record).unwrap_or(0));
        match rest {
            [0, 0, a, b, c, d] => listed = Some((key.to_vec(), [*a, *b, *c, *d])),
            [0, part @ 1..=255, name @ ..] => {
                let uid =
                    listed.take().filter(|(name, _)| name == key).map_or([0xff; 4], |it| it.1);
                let number = listing::number(&String::from_utf8_lossy(name)).to_be_bytes();
                ordered.push([&uid[..], &number, name, &[0, *part]].concat())?;
            }
            _ => {}
        }
    }
    Ok(ordered.sorted()?.map(|record| {
        let record = record?;
        let uid = u32::from_be_bytes([record[0], record[1], record[2], record[3]]);
        let part = parts[usize::from(record[record.len() - 1]) - 1];
        let name = OsStr::from_bytes(&record[12..record.len() - 2]);
        Ok((part.join(name), if uid == u32::MAX { 0 } else { uid }))
    }))
}
