//! THREAD (RFC 5256 3). Nothing here is recursive, because a thread can be as deep as its folder is large.

mod forest;
mod references;

use imap_state::Ranges;

use super::code::Code;
use super::collation;
use super::command::Threading;
use super::failure::{Failure, Result};
use super::session::Session;
use super::write::Output as _;
use forest::{Forest, Message};
use references::{Links, TooComplex};

impl Session<'_> {
    pub async fn thread(&mut self, uids: Ranges, by: Threading, by_uid: bool) -> Result<()> {
        let names = ["Date", "Subject", "Message-ID", "References", "In-Reply-To"];
        let names = if by == Threading::References { &names[..] } else { &names[..2] };
        let (mut messages, mut links) = (Vec::new(), Links::default());
        self.read_fields(uids, names, |message, header| {
            let (date, subject) =
                (collation::sent_date(message, header), collation::subject(header));
            messages.push(Message { uid: message.uid, date, subject });
            links.add(header).map_err(|TooComplex| {
                Failure::no(Code::Limit, "these messages have too many references; thread fewer")
            })
        })
        .await?;
        let view = &self.selected()?.view;
        let shown = |uid| view.number(uid).filter(|_| !by_uid).unwrap_or(uid);
        let lists = tokio::task::block_in_place(|| {
            let forest = match by {
                Threading::References => Forest::by_references(&messages, links.parents()),
                Threading::OrderedSubject => Forest::by_subject(&messages),
            };
            forest.write(shown)
        });
        self.connection.output.put(if lists.is_empty() { "* THREAD" } else { "* THREAD " });
        self.connection.line(lists);
        Ok(())
    }
}

#[cfg(test)]
#[path = "thread/thread_test.rs"]
mod tests;
