//! `NotifyMailboxes`, for mailboxes in any databases. What a slow caller has not read is one set of IDs.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use dag_client::v1::{CommitToken, NotifyMailboxesRequest, NotifyMailboxesResponse};
use dag_client::{Error, Subscription};
use dag_types::MailboxId;
use futures::StreamExt as _;
use futures::stream::{self, AbortHandle, BoxStream, SelectAll};
use tokio::time::{Instant, interval};
use tonic::{Status, Streaming};

use super::call::{Call, mailbox_id};
use super::outlet::Outlet;
use super::status;

const HEARTBEAT: Duration = Duration::from_secs(1);
/// All of their IDs fit into one response.
const MAILBOXES_MAX: usize = 100_000;

/// A mailbox that may have changed, and the position at which it was read.
type News = (MailboxId, Option<CommitToken>);

/// Follows one mailbox.
struct Follower {
    call: Call,
    mailbox: MailboxId,
    has_begun: bool,
    subscription: Option<Subscription>,
}

pub async fn notify(
    call: Call,
    mut requests: Streaming<NotifyMailboxesRequest>,
    outlet: Outlet<NotifyMailboxesResponse>,
) -> Result<(), Status> {
    let mut followers = SelectAll::new();
    let mut joined: HashMap<MailboxId, AbortHandle> = HashMap::new();
    let (mut changed, mut token, mut due) = (BTreeSet::new(), None, None);
    let mut heartbeats = interval(HEARTBEAT);
    loop {
        tokio::select! {
            request = requests.message() => {
                let Some(request) = request? else { return Ok(()) };
                for id in &request.leave {
                    let mailbox = mailbox_id(id)?;
                    changed.remove(&mailbox);
                    if let Some(follower) = joined.remove(&mailbox) {
                        follower.abort();
                    }
                }
                for id in &request.join {
                    let mailbox = mailbox_id(id)?;
                    let (news, handle) = stream::abortable(Follower::news(call.clone(), mailbox));
                    if let Some(earlier) = joined.insert(mailbox, handle) {
                        earlier.abort();
                    }
                    status::check_limit("mailboxes", joined.len(), MAILBOXES_MAX)?;
                    followers.push(news);
                }
            }
            Some(news) = followers.next() => {
                let (mailbox, position) = news?;
                changed.insert(mailbox);
                token = position.or(token);
                due.get_or_insert_with(Instant::now);
            }
            _ = heartbeats.tick() => {
                due.get_or_insert_with(Instant::now);
            }
            room = outlet.room(due.unwrap_or_else(Instant::now)), if due.is_some() => {
                let changed = std::mem::take(&mut changed).iter().map(MailboxId::to_string).collect();
                room?.send(NotifyMailboxesResponse { changed, token: token.clone() });
                due = None;
            }
        }
    }
}

impl Follower {
    fn news(call: Call, mailbox: MailboxId) -> BoxStream<'static, Result<News, Status>> {
        stream::try_unfold(Self { call, mailbox, has_begun: false, subscription: None }, Self::next)
            .boxed()
    }

    /// Waits until the mailbox may have changed. One that does not exist is reported too: the caller's read shows it.
    async fn next(mut self) -> Result<Option<(News, Self)>, Status> {
        match &mut self.subscription {
            Some(subscription) => subscription.changed().await,
            None if self.has_begun => return Ok(None),
            None => self.has_begun = true,
        }
        let token = match Box::pin(self.subscribe()).await {
            Err(error) if status::is_temporary(&error) => return Err(status::unavailable(error)),
            result => result.ok().flatten(),
        };
        Ok(Some(((self.mailbox, token), self)))
    }

    /// A change may be a move, which only a read reveals. This read needs the same roles as the notifications.
    async fn subscribe(&mut self) -> Result<Option<CommitToken>, Error> {
        let Call { api, client, .. } = &self.call;
        let client = client.with_queue(&api.watches);
        loop {
            let place = client.locate_cached(self.mailbox).await?;
            self.subscription = Some(api.gateway.notifications.subscribe(place));
            let token = client.subscriptions(self.mailbox, Default::default()).await?.token;
            if token.as_ref().is_none_or(|it| it.database_id == place.database.0) {
                return Ok(token);
            }
        }
    }
}
