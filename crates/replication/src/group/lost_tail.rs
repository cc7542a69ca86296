//! Asks the other voters for the ends of their logs after an unclean stop, and reads the entries of a replaced log.
//! [`dag_types::lost_tail`] has the rules.

use std::time::Duration;

use bytes::Bytes;
use dag_format::envelope::Envelope;
use dag_format::witness::{STUB, is_sealed};
use dag_types::LogId;
use dag_types::lost_tail::{INQUIRY_LIMIT, Inquiry};
use futures::future::join_all;
use openraft::AsyncRuntime;
use storage::log::LogEntry;
use tokio::time::{sleep, timeout};

use super::RaftGroup;
use crate::wire::KIND_NORMAL;

const ASK_INTERVAL: Duration = Duration::from_millis(200);

impl<R: AsyncRuntime> RaftGroup<R> {
    pub(super) fn inquire(&self) {
        *self.inner.link.inquiry() = Some(Inquiry::default());
        let group = self.clone();
        let _task = R::spawn(self.inner.stop.clone().run_until_cancelled_owned(async move {
            let limit = Duration::from_millis(INQUIRY_LIMIT.0);
            let (asked, ()) = futures::join!(timeout(limit, group.ask_voters()), sleep(limit));
            if asked.is_err() {
                tracing::warn!(db = %group.spec().database, "a voter has not responded since this \
                    node's unclean stop; the copy votes without knowing its log");
            }
            *group.inner.link.inquiry() = None;
        }));
    }

    async fn ask_voters(&self) {
        loop {
            // Raft needs a moment to publish the members.
            sleep(ASK_INTERVAL).await;
            let voters = self.other_voters();
            let asking = voters.iter().map(|voter| async {
                let response = self.readiness_of(voter, None).await;
                let end =
                    response.map(|it| it.last.map(|at| LogId { term: at.term, index: at.index }));
                (voter.replica, end)
            });
            let responses = join_all(asking).await;
            if self.inner.link.inquiry().as_mut().is_none_or(|it| it.hear(&responses)) {
                return;
            }
        }
    }

    pub(super) fn commands_in(&self, entry: &LogEntry) -> Option<Vec<Bytes>> {
        if entry.kind != KIND_NORMAL || entry.payload == STUB {
            return Some(Vec::new());
        }
        let payload = match is_sealed(&entry.payload) {
            true => self.inner.copy.seal_key()?.unseal(entry.id, &entry.payload)?,
            false => entry.payload.clone(),
        };
        Some(Envelope::decode(&payload).ok()?.body.commands().to_vec())
    }
}
