//! The keywords that Courier keeps in the directory `courierimapkeywords` of a Maildir folder.
//!
//! The file `:list` has the names of the keywords, an empty line, and then `MESSAGE:0 2` for each message that has
//! some. Newer changes are files of their own with one keyword per line. They are called `.NUMBER.MESSAGE`, where the
//! highest number counts, or `MESSAGE`, which is the newest.

use std::collections::HashMap;
use std::path::Path;
use std::{fs, io};

use crate::files::{listing, maildir};

/// The name of the directory.
pub(crate) const DIRECTORY: &str = "courierimapkeywords";

/// The keywords of a folder's messages, by the unique parts of their names. Only messages with keywords take memory.
pub(crate) fn keywords(folder: &Path) -> io::Result<HashMap<String, Vec<String>>> {
    let (directory, mut all, mut changes) = (folder.join(DIRECTORY), HashMap::new(), Vec::new());
    if !directory.is_dir() {
        return Ok(all);
    }
    listing::scan(&directory, |entry| {
        // Neither a pipe nor a link to another user's file is opened.
        if !entry.is_link && entry.path.is_file() {
            changes.push(entry);
        }
        Ok(())
    })?;
    if let Some(list) = changes.extract_if(.., |entry| entry.name == ":list").next() {
        let text = text(&list.path)?;
        let mut lines = text.lines();
        let names: Vec<&str> = lines.by_ref().take_while(|name| !name.is_empty()).collect();
        for line in lines {
            let Some((message, numbers)) = line.rsplit_once(':') else { continue };
            let name =
                |number: &str| names.get(number.parse::<usize>().ok()?).map(|it| (*it).to_owned());
            let keywords = numbers.split(' ').filter_map(name).collect();
            all.insert(maildir::unique(message).to_owned(), keywords);
        }
    }
    changes.sort_by_key(|entry| entry.name.strip_prefix('.').map_or(u64::MAX, listing::number));
    for entry in changes {
        let numbered = entry.name.strip_prefix('.').and_then(|rest| rest.split_once('.'));
        let message = numbered.map_or(entry.name.as_str(), |(_, message)| message);
        let keywords = text(&entry.path)?.lines().map(str::to_owned).collect();
        all.insert(maildir::unique(message).to_owned(), keywords);
    }
    Ok(all)
}

/// It follows a byte order mark, and rejects no content, because a second import would not add the keywords.
/// Keywords are ASCII, so UTF-16 without that mark differs only by its zero bytes.
fn text(path: &Path) -> io::Result<String> {
    Ok(encoding_rs::UTF_8.decode(&fs::read(path)?).0.replace('\0', ""))
}
