//! THREAD (RFC 5256 3), with the same division of work between node and gateway as SORT.

use dag_client::v1::query::Condition;
use dag_client::v1::{self as api, ThreadAlgorithm};
use imap_state::Ranges;
use mail_mime::order::{Threader, Threads, TooComplex};

use super::code::Code;
use super::command::Threading;
use super::departure::while_connected;
use super::failure::{Failure, Result};
use super::session::Session;
use super::sort::RANGES_MAX;
use super::write::Output as _;
use crate::account::{self, uid_set};

impl Session<'_> {
    /// Threads those of the messages that meet the condition.
    pub async fn thread(
        &mut self,
        uids: Ranges,
        condition: Option<Condition>,
        by: Threading,
        by_uid: bool,
    ) -> Result<()> {
        let algorithm = match by {
            Threading::References => ThreadAlgorithm::References,
            Threading::OrderedSubject => ThreadAlgorithm::OrderedSubject,
        };
        let threads = match self.thread_on_node(&uids, condition.clone(), algorithm).await? {
            Some(threads) => threads,
            None => self.thread_here(uids, condition, algorithm).await?,
        };
        let view = &self.selected()?.view;
        let lists = threads.write(|uid| if by_uid { uid } else { view.number(uid).unwrap_or(uid) });
        self.connection.output.put(if lists.is_empty() { "* THREAD" } else { "* THREAD " });
        self.connection.line(lists);
        Ok(())
    }

    async fn thread_on_node(
        &mut self,
        uids: &Ranges,
        condition: Option<Condition>,
        algorithm: ThreadAlgorithm,
    ) -> Result<Option<Threads>> {
        if uids.ranges().len() > RANGES_MAX {
            return Ok(None);
        }
        let folder = &self.selected()?.folder;
        let request = api::ThreadMessagesRequest {
            mailbox: None,
            folder_id: folder.folder_id.clone(),
            expected_uid_validity: folder.uid_validity,
            uids: Some(uid_set(uids)),
            query: condition.map(|it| api::Query { condition: Some(it) }),
            algorithm: algorithm.into(),
            read: self.account.read.clone(),
            skip_damaged: true,
        };
        let response = self.account.client.thread_messages(self.account.place.mailbox, request);
        let response = while_connected(self.connection, Box::pin(response)).await?;
        let response = response.map_err(account::Error::of_read)?;
        if response.declined {
            return Ok(None);
        }
        self.note_damaged(response.damaged_uids);
        Ok(Some(Threads { uids: response.uids, children: response.children }))
    }

    async fn thread_here(
        &mut self,
        uids: Ranges,
        condition: Option<Condition>,
        algorithm: ThreadAlgorithm,
    ) -> Result<Threads> {
        let names = ["Date", "Subject", "Message-ID", "References", "In-Reply-To"];
        let names = if algorithm == ThreadAlgorithm::References { &names[..] } else { &names[..2] };
        let mut threader = Threader::default();
        self.read_fields(uids, condition, names, |message, header| {
            let arrival = message.internal_date.unwrap_or_default().seconds;
            threader.add_header(message.uid, arrival, header).map_err(too_complex)
        })
        .await?;
        tokio::task::block_in_place(|| threader.finish(algorithm)).map_err(too_complex)
    }
}

fn too_complex(_: TooComplex) -> Failure {
    Failure::no(Code::Limit, "these messages have too many references; thread fewer")
}
