//! Mail in files, as people have it: recognised by content, with folders, flags and dates.
//!
//! [`survey`] finds the places that contain mail, and [`Survey::read`] gives their messages. A file that cannot be
//! read ends nothing: it is an [`Item::LeftOut`] with its cause. [`find_users`] divides a server's tree first.
//!
//! | file | idea |
//! | --- | --- |
//! | `users.rs`, `homes.rs` | which directory is whose mail |
//! | `tree.rs` | which places there are, and which account each belongs to |
//! | `source.rs`, `item.rs` | the outcome of each file |
//! | `listing.rs` | directories of any size |
//! | `metadata.rs` | the files that programs keep for themselves |
//! | `extras.rs` | the manifest of an export, and the subscriptions of a server |
//! | `layout.rs` | which folder a place in a tree is |
//! | `names.rs` | the names of folders in other encodings and languages |
//! | `maildir.rs`, `courier.rs`, `mh.rs`, `index.rs` | what programs keep beside mails |
//! | `input.rs`, `packed.rs` | a file as text: unpacked, in UTF-8, with lines that end |
//! | `form.rs`, `check.rs` | what a text is, by how it begins |
//! | `mbox.rs`, `from_line.rs` | many mails in one file, and the lines between them |
//! | `marks.rs`, `gmail.rs` | flags, keywords, dates and labels |
//! | `read.rs` | from a file to its mails |

mod check;
mod courier;
mod extras;
mod form;
mod from_line;
mod gmail;
mod homes;
mod index;
mod input;
mod item;
mod layout;
mod links;
mod listing;
mod maildir;
mod marks;
mod mbox;
mod metadata;
mod mh;
mod names;
mod packed;
mod read;
mod source;
mod tree;
mod users;

pub use check::{Defect, check_message};
pub use extras::Extras;
pub use form::Unread;
pub(crate) use form::field_name;
pub use index::{FolderFacts, INDEX_ENDING};
pub use input::{read_list, read_sheet};
pub use item::{Item, Ledger, LeftOut, Mail, Tally};
pub use maildir::Numbers;
pub use marks::Marks;
pub(crate) use marks::dates_in_header;
pub use mbox::write as write_mbox;
pub use names::INBOX;
pub use read::Kind;
pub use tree::{Scope, Survey, survey};
pub use users::{Assignment, User, Users, find_users};

/// Sorts records of bytes in a fixed amount of memory.
pub(crate) type Sorter = external_sort::Sorter<Vec<u8>>;

#[cfg(test)]
mod fuzz_test;
