//! A follower answers heartbeats without waiting for its disk.
//!
//! openraft holds its answer until every entry that the follower has accepted is durable, so slow disks on the
//! followers would delay reads and cost the leader its lease. A heartbeat's answer claims less: that the follower
//! has accepted no later leader since the heartbeat was sent, and that it still has the entry that it last
//! acknowledged. Where both hold, the answer is given here. Entries are acknowledged only on the append stream.

use std::future::pending;

use openraft::AsyncRuntime;
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse};
use tokio::sync::oneshot;

use super::{Instance, RaftGroup};
use crate::peer::Refusal;
use crate::types::{RaftLogId, RaftVote, Types, log_id};

impl<R: AsyncRuntime> RaftGroup<R> {
    /// Gives Raft a heartbeat, and returns the answer for the leader.
    pub(crate) async fn answer_heartbeat(
        &self,
        heartbeat: AppendEntriesRequest<Types<R>>,
    ) -> Result<AppendEntriesResponse<Types<R>>, Refusal> {
        let instance = self.running()?;
        let (vote, acknowledged) = (heartbeat.vote, heartbeat.prev_log_id);
        let answer = async {
            tokio::select! {
                // The heartbeat enters Raft's queue first, so it has renewed the lease by the time of the check.
                biased;
                answer = instance.raft.append_entries(heartbeat) => answer.ok(),
                () = self.confirm_leader(&instance, vote, acknowledged) => {
                    Some(AppendEntriesResponse::Success)
                }
            }
        };
        instance.unless_ended(answer).await.flatten().ok_or_else(|| self.why_stopped())
    }

    /// Resolves if Raft follows `vote` and `acknowledged` is durable here. Otherwise Raft's own answer counts.
    async fn confirm_leader(
        &self,
        instance: &Instance<R>,
        vote: RaftVote,
        acknowledged: Option<RaftLogId>,
    ) {
        // A copy that has acknowledged nothing may have no vote on disk, and would forget this promise in a crash.
        let Some(acknowledged) = acknowledged.as_ref().map(log_id) else { return pending().await };
        let log = &self.inner.log;
        let bounds = log.bounds();
        if bounds.durable == bounds.last {
            // Raft answers at once, unless entries are ahead of the heartbeat in its queue.
            tokio::time::sleep(self.inner.options.timeouts.coalesce()).await;
        }
        let (sender, current_vote) = oneshot::channel();
        let asked = instance.raft.external_request(move |state| {
            let _ = sender.send(*state.vote_ref());
        });
        let follows = asked.await.is_ok() && current_vote.await == Ok(vote);
        let is_durable = log.id_at(acknowledged.index) == Some(acknowledged)
            && log.bounds().durable >= Some(acknowledged);
        if !(follows && is_durable) {
            pending().await
        }
    }
}
