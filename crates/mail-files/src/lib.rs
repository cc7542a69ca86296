//! Mail in files, as people have it: recognised by content, with folders, flags and dates.
//!
//! [`survey`] finds the files and the folder that each belongs to; [`MailFile::read`] gives their mails. A file
//! that cannot be read ends nothing: it is an [`Item::LeftOut`] with its cause.
//!
//! | file | idea |
//! | --- | --- |
//! | `tree.rs` | which files there are, by the names around them |
//! | `layout.rs` | which folder a place in a tree is |
//! | `names.rs` | the names of folders in other encodings and languages |
//! | `maildir.rs`, `mh.rs`, `index.rs` | what programs keep beside mails |
//! | `input.rs` | a file as text: unpacked, in UTF-8, with lines that end |
//! | `form.rs` | what a text is, by how it begins |
//! | `mbox.rs`, `from_line.rs` | many mails in one file, and the lines between them |
//! | `marks.rs`, `gmail.rs` | flags, keywords, dates and labels |
//! | `read.rs` | from a file to its mails |
#![forbid(unsafe_code)]

mod check;
mod form;
mod from_line;
mod gmail;
mod index;
mod input;
mod layout;
mod maildir;
mod marks;
mod mbox;
mod mh;
mod names;
mod read;
mod tree;

pub use check::{Defect, check_message};
pub use form::Unread;
pub use index::{FolderFacts, INDEX_ENDING};
pub use input::read_list;
pub use maildir::Numbers;
pub use marks::Marks;
pub use mbox::write as write_mbox;
pub use names::{INBOX, from_utf7 as folder_name};
pub use read::{Item, Kind, Mail};
pub use tree::{LeftOut, MailFile, Survey, survey};

#[cfg(test)]
mod fuzz_test;
