//! The public status page, and the notes on it. [`service_health::incident`] has the rules.
//!
//! Every service keeps all notes, and accepts new ones without any node. A console with `[status_page]` also
//! *publishes*: it opens incidents from its own probes, and writes the page into a directory.
//!
//! | module | what it does |
//! | --- | --- |
//! | [`exchange`] | the way of the notes to other consoles |
//! | [`request`], [`desk`], [`api`] | a person's request; the console's page Notices; the same for `dagctl notice` |
//! | [`publisher`], [`standing`], [`days`] | the task that publishes; the public state; the 90 days |
//! | [`html`], [`feed`], [`statuspage`], [`words`] | the pages, Atom and JSON; their wording |
//! | [`export`], [`alarm`] | copying the files elsewhere; reporting that writing or copying them fails |

mod alarm;
pub mod api;
mod days;
pub mod desk;
pub mod exchange;
mod export;
mod feed;
#[cfg(test)]
mod fuzz_test;
mod html;
#[cfg(test)]
pub mod pages_test;
mod publisher;
mod request;
mod standing;
mod statuspage;
mod words;

use std::sync::Arc;

pub use html::{LOOKUP_SLOT, Shell};

use crate::console::Console;
use crate::state::status_page::StatusPage;
use crate::watch::now_ms;

/// The method of the API whose roles, `operator` and `support`, may write notes.
pub const NOTES_OBEY: &str = "SearchMessageTrace";

/// Starts to exchange notes, and to publish if the configuration says so.
pub fn start(console: &Arc<Console>) {
    if console.is_personal() {
        return;
    }
    for peer in console.settings.peers.clone() {
        console.spawn(move |console| exchange::pull(console, peer));
    }
    if console.status_page.published.is_some() {
        console.spawn(publisher::run);
        console.spawn(export::run);
    }
}

/// The frame of a public page that is written now. `root` leads from it to the top of the directory.
pub fn shell(page: &StatusPage, title: &str, root: &str) -> Shell {
    Shell::new(page.settings().map_or("Mail", |it| &it.name), title, root, Some(now_ms()))
}
