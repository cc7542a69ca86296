//! Reads a user's belongings from Dovecot's files. A user may have written them, so no link is followed.

use std::fs;
use std::path::Path;

use super::rights::Entries;
use super::uidls::Uidl;
use super::{Belongings, Item};

/// More than a script or a list of rights can have.
const BYTES_MAX: u64 = 1 << 20;

impl Belongings {
    /// Reads the files of one directory, which has this folder.
    pub(crate) fn add_directory(&mut self, directory: &Path, folder: Vec<String>) {
        if let Some(text) = self.text(&directory.join("dovecot-acl"), BYTES_MAX) {
            self.rights.insert(folder.clone(), rights(&text));
        }
        if folder != [crate::files::INBOX] {
            return;
        }
        let size = self.text(&directory.join("maildirsize"), BYTES_MAX).unwrap_or_default();
        for limit in size.lines().take(1).flat_map(|line| line.trim().split(',')) {
            for (unit, field) in [('S', "quota_bytes"), ('C', "quota_messages")] {
                let limit = limit.strip_suffix(unit).and_then(|it| it.parse::<u64>().ok());
                let limit = limit.filter(|it| *it > 0);
                self.values.extend(limit.map(|it| (Item::Quota(field.into()), it.to_string())));
            }
        }
        let list = self.text(&directory.join("dovecot-uidlist"), 1 << 30).unwrap_or_default();
        let mut header = list.lines().take(1).flat_map(|line| line.split(' '));
        let validity = header.find_map(|it| it.strip_prefix('V')?.parse().ok());
        for (fields, file) in list.lines().filter_map(|line| line.split_once(" :")) {
            let mut fields = fields.split(' ');
            let uid = fields.next().and_then(|it| it.parse().ok());
            // An empty field stands for the name of the file.
            let id = fields.find_map(|field| field.strip_prefix('P'));
            let id =
                id.and_then(|id| if id.is_empty() { file.split(':').next() } else { Some(id) });
            self.uidls.extend(id.map(|id| Uidl { id: id.into(), numbers: validity.zip(uid) }));
        }
    }

    /// Reads the scripts of a home directory, or of the one that has this Maildir.
    pub(crate) fn add_home(&mut self, root: &Path) {
        let is_below = root.ends_with("Maildir") || root.ends_with("mail");
        let homes = [root.to_owned(), root.join("home")].into_iter();
        for home in homes.chain(root.parent().filter(|_| is_below).map(Path::to_owned)) {
            let directory = home.join("sieve");
            let is_real = directory.symlink_metadata().is_ok_and(|it| it.is_dir());
            let listed = if is_real {
                fs::read_dir(&directory).and_then(Iterator::collect)
            } else {
                Ok(vec![])
            };
            let listed: Vec<fs::DirEntry> =
                listed.unwrap_or_else(|error| self.unreadable(&directory, error));
            for path in listed.iter().map(fs::DirEntry::path).chain([home.join(".dovecot.sieve")]) {
                let name = |path: &Path| {
                    Some(
                        path.file_name()?
                            .to_str()?
                            .strip_suffix(".sieve")?
                            .trim_start_matches('.')
                            .to_owned(),
                    )
                };
                let Some(own) = name(&path) else { continue };
                if let Ok(target) = fs::read_link(&path) {
                    self.values.extend(name(&target).map(|it| (Item::ActiveScript, it)));
                } else if let Some(text) = self.text(&path, BYTES_MAX) {
                    self.values.extend(
                        path.ends_with(".dovecot.sieve").then(|| (Item::ActiveScript, own.clone())),
                    );
                    self.values.insert(Item::Script(own), text);
                }
            }
        }
    }

    fn text(&mut self, path: &Path, most: u64) -> Option<String> {
        let size = path.symlink_metadata().ok().filter(|it| it.is_file())?.len();
        if size > most {
            return self.unreadable(path, "it is too large");
        }
        let text = fs::read_to_string(path).or_else(|_| files::read_text(path));
        text.map(Some).unwrap_or_else(|error| self.unreadable(path, error))
    }

    fn unreadable<T: Default>(&mut self, path: &Path, why: impl ToString) -> T {
        self.unread.push((path.display().to_string(), why.to_string()));
        T::default()
    }
}

/// The lines of `dovecot-acl`, with the identifiers of IMAP. One that is not understood gets a mark that no name has.
fn rights(text: &str) -> Entries {
    let entry = |line: &str| {
        let (identifier, letters) = line.split_once([' ', '\t']).unwrap_or((line, ""));
        let (sign, name) = identifier.strip_prefix('-').map_or(("", identifier), |it| ("-", it));
        let name = match name.split_once('=') {
            _ if !letters.trim().bytes().all(|it| it.is_ascii_lowercase()) => format!("#{name}"),
            Some(("user", name)) => name.to_owned(),
            Some(("group", name)) => format!("${name}"),
            None if ["owner", "anyone", "anonymous", "authenticated"].contains(&name) => {
                name.into()
            }
            _ => format!("#{name}"),
        };
        (format!("{sign}{name}"), letters.trim().to_owned())
    };
    let lines = text.trim_start_matches('\u{feff}').split(['\r', '\n']).map(str::trim);
    lines.filter(|line| !line.is_empty() && !line.starts_with('#')).map(entry).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_that_is_not_understood_is_never_taken_for_a_user() {
        let read = rights(
            "\u{feff}user=ben lr\r\n# note\n-group=staff\tw\rgroup-override=x l\nben l\nuser=cat l rest\n",
        );
        let read = Vec::from_iter(read.iter().map(|(who, what)| format!("{who} {what}")));
        assert_eq!(
            read,
            ["#ben l", "#group-override=x l", "#user=cat l rest", "-$staff w", "ben lr"]
        );
    }
}
