//! The files and directories that programs keep for themselves alongside mail.

use std::io;
use std::path::Path;

use crate::files::form::Form;
use crate::files::index::INDEX_ENDING;
use crate::files::input;

/// Files that are metadata even if they look like a message. `*` is any text.
const CERTAIN: &str = "*.msf *.emlxpart *.xpi *.sieve *.svbin ._* .vacation.msg vacation.msg \
    .mailbox.json .recoverable.jsonl dovecot.index* dovecot.list.index* dovecot-uidlist* dovecot-keywords dovecot-uidvalidity* \
    cyrus.header cyrus.index cyrus.cache cyrus.squat cyrus.expunge cyrus.annotations";

/// Files that are metadata unless they contain mail: an mbox can be called `dovecot`.
const LIKELY: &str = ".* dovecot* courier* cyrus.* maildirfolder maildirsize modseqs subscriptions \
    shared-mailboxes* mailboxes.db *.lock lock *.cpanel vpasswd* lastauth sqwebmail* \
    msgFilterRules.dat popstate.dat hostinfo.dat filterlog.html junklog.html feeds.json \
    feeditems.json profiles.ini installs.ini *.plist table_of_contents *.cmeta *.ev-summary* \
    *.ibex.index* folders.db archive_browser.html Thumbs.db desktop.ini";

/// Directories of indexes, filters and settings.
const DIRECTORIES: &str = ".git .hg .svn .notmuch .imap .cache .config .ssh .gnupg .spamassassin \
    .razor .pyzor .usermin .tmp .sieve .Spotlight-V100 .fseventsd *.mozmsgs __MACOSX @eaDir \
    @attachments MailData xapian-indexes lucene-indexes fts-flatcurve courierimapkeywords \
    courierimaphieracl";

/// Whether one of these patterns, which spaces separate, matches a name.
pub(crate) fn is_among(name: &str, patterns: &str) -> bool {
    patterns.split(' ').any(|pattern| {
        match (pattern.strip_prefix('*'), pattern.strip_suffix('*')) {
            (Some(_), Some(_)) => name.contains(pattern.trim_matches('*')),
            (Some(ending), None) => name.ends_with(ending),
            (None, Some(start)) => name.starts_with(start),
            (None, None) => name == pattern,
        }
    })
}

/// Whether a file is metadata. `in_profile`: it is among the settings of a mail client.
pub(crate) fn is_file(path: &Path, name: &str, in_profile: bool) -> bool {
    let is_settings = || name.ends_with(".json") && path.iter().any(|it| it == "User Settings");
    name.ends_with(INDEX_ENDING)
        || is_among(name, CERTAIN)
        || ((in_profile || is_among(name, LIKELY) || is_settings()) && !may_hold_mail(path))
}

/// Whether a directory that is not a Maildir contains only metadata.
pub(crate) fn is_directory(name: &str) -> bool {
    is_among(name, DIRECTORIES)
}

fn may_hold_mail(path: &Path) -> bool {
    // Opening a pipe would wait for ever.
    if path.metadata().is_ok_and(|facts| !facts.is_file()) {
        return false;
    }
    match input::open(path) {
        Ok(opened) => !matches!(opened.form, Form::Empty | Form::Other),
        Err(error) => error.kind() != io::ErrorKind::NotFound,
    }
}
