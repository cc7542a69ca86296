//! What an IMAP session was told of its folder. A wrong sequence number deletes the wrong mail, so this is pure.
#![no_std]
#![forbid(unsafe_code)]

extern crate alloc;

mod folder_view;
mod ranges;

pub use folder_view::{FolderView, LAST, Update};
pub use ranges::Ranges;
