//! Snapshots as they lie on the nodes: each node is asked for its own, and no quorum is needed.

use std::time::Duration;

use bytes::BytesMut;
use dag_api::Reason;
use dag_api::admin::v1 as api;
use dag_api::admin::v1::snapshot_service_client::SnapshotServiceClient;
use dag_api::limits::{MESSAGE_BYTES_MAX, PAGE_MAX, WIRE_BYTES_MAX};
use dag_api::mailbox::v1::{Folder, Mailbox, MessageMeta};
use dag_client::{Fetched, PersonChannel};
use futures::future::join_all;
use tonic::{Request, Response, Status, Streaming};

use crate::admin::Admin;
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::manifest::Manifest;
use crate::member::{Member, Stub, is_retryable, retry};
use crate::names::suggestion;
use crate::pages::all_pages;

/// The generated client.
pub type Client = SnapshotServiceClient<PersonChannel>;

impl Stub for Client {
    fn on(channel: PersonChannel) -> Self {
        Self::new(channel).max_decoding_message_size(WIRE_BYTES_MAX * 4)
    }
}

/// How long a node may take to connect if the other nodes cannot reach it either.
const CONNECT_IF_LOST: Duration = Duration::from_millis(400);
/// How long one call may take. What reads a whole snapshot says something again and again.
pub const CALL: Duration = Duration::from_secs(20);
/// The fewest letters that an id may be named by.
const PREFIX_MIN: usize = 4;

/// A call that is tried again while the node is away or busy. No other node has the snapshot.
pub async fn insist<Q: Clone, T>(
    holder: &Member,
    what: &str,
    request: &Q,
    call: impl AsyncFn(&mut Client, Request<Q>) -> Result<Response<T>, Status>,
) -> Result<T> {
    let attempt = || holder.call(CALL, request, &call);
    let answer = retry(holder.way.deadline.left(), is_retryable, attempt).await;
    answer.map_err(|status| match Failure::of_status(what, &status) {
        silence @ Failure { reason: None, .. } => {
            let why = silence.why.iter().map(|why| format!("{}: {why}", holder.name)).collect();
            Failure { why, ..silence }.next("dagctl status")
        }
        refusal => refusal,
    })
}

/// What the nodes say.
#[derive(Debug, Default)]
pub struct Listed {
    /// With the node that has it, and that node's clock in milliseconds since 1970.
    pub snapshots: Vec<(Member, api::Snapshot, u64)>,
    /// Nodes that did not answer, and why. They may have more.
    pub missing: Vec<(String, String)>,
}

/// The nodes that may have snapshots, as any of them knows.
pub async fn holders(admin: &Admin) -> Result<Vec<Member>> {
    let status = admin.get_status().await?;
    let members = status.nodes.iter().filter(|node| !node.witness).map(|it| Member::new(admin, it));
    Ok(members.filter(|node| node.address.is_some()).collect())
}

/// Asks every node for its snapshots of a database, or of all (empty). Fails if none lists them.
pub async fn list(admin: &Admin, database: &str) -> Result<Listed> {
    let request = &api::ListSnapshotsRequest { database_name: database.to_owned() };
    let ask = |holder: Member| async move {
        let answer = async {
            if !holder.is_reachable {
                holder.client::<Client>(CONNECT_IF_LOST).await?;
            }
            holder.call(CALL, request, Client::list_snapshots).await
        };
        let answer = answer.await;
        (holder, answer)
    };
    let answers = join_all(holders(admin).await?.into_iter().map(ask)).await;
    let errors: Vec<&Status> = answers.iter().filter_map(|(_, it)| it.as_ref().err()).collect();
    if let Some(status) = errors.first().filter(|_| errors.len() == answers.len()) {
        return Err(Failure::of_status("No node has listed its snapshots.", status));
    }
    let mut listed = Listed::default();
    for (holder, answer) in answers {
        match answer {
            Ok(answer) => {
                let now = answer.now.map_or(0, |now| millis(&now));
                let found = answer.snapshots.into_iter();
                listed.snapshots.extend(found.map(|found| (holder.clone(), found, now)));
            }
            Err(status) => listed.missing.push((holder.name, status.message().to_owned())),
        }
    }
    listed.snapshots.sort_by_cached_key(|(holder, snapshot, _)| {
        (snapshot.database_name.clone(), snapshot.take_time.as_ref().map_or(0, millis), holder.id)
    });
    Ok(listed)
}

/// Milliseconds since 1970.
pub fn millis(at: &dag_client::Timestamp) -> u64 {
    u64::try_from(at.seconds).unwrap_or(0) * 1_000
        + u64::try_from(at.nanos).unwrap_or(0) / 1_000_000
}

/// The one snapshot of this id, or whose id begins so.
pub async fn find(admin: &Admin, text: &str) -> Result<(Member, api::Snapshot)> {
    let Listed { snapshots, missing } = list(admin, "").await?;
    let ids: Vec<&str> = snapshots.iter().map(|(_, one, _)| one.snapshot_id.as_str()).collect();
    match chosen(&ids, text).as_slice() {
        [at] => {
            let (holder, snapshot, _) = snapshots[*at].clone();
            Ok((holder, snapshot))
        }
        several if !several.is_empty() => {
            let named: Vec<&str> = several.iter().map(|at| ids[*at]).collect();
            Err(Failure::new(Exit::Usage, format!("Several snapshot ids start with {text}."))
                .why(named.join(", ")))
        }
        _ => {
            let known = if ids.is_empty() {
                "no reachable node has a snapshot".to_owned()
            } else {
                suggestion(text, &ids, "snapshots")
            };
            let what = match missing.is_empty() {
                true => format!("There is no snapshot {text}."),
                false => format!("Snapshot {text} is on none of the nodes that responded."),
            };
            let mut failure = Failure::new(Exit::Failed, what).why(known);
            failure.reason = missing.is_empty().then(|| Reason::SnapshotNotFound.as_str());
            for (node, why) in missing {
                failure = failure.why(format!("{node} may have it: {why}"));
            }
            Err(failure.next("dagctl snapshot list"))
        }
    }
}

/// Which of these ids are meant.
fn chosen(ids: &[&str], text: &str) -> Vec<usize> {
    let text = text.to_ascii_lowercase();
    let long = text.len() >= PREFIX_MIN;
    let meant = |id: &str| id == text || (long && id.starts_with(&text));
    ids.iter().enumerate().filter(|(_, id)| meant(id)).map(|(at, _)| at).collect()
}

/// Reads out of one snapshot.
pub struct Reader {
    holder: Member,
    /// Which one.
    pub snapshot: api::Snapshot,
}

impl Reader {
    /// Finds it, and refuses one that was found damaged.
    pub async fn open(admin: &Admin, text: &str) -> Result<Self> {
        let (holder, snapshot) = find(admin, text).await?;
        if snapshot.state() == api::SnapshotState::Bad {
            let what = format!("Snapshot {} cannot be used.", snapshot.snapshot_id);
            let mut failure = Failure::new(Exit::Failed, what).why("it is corrupt");
            failure.reason = Some(Reason::SnapshotDamaged.as_str());
            failure.why.extend(snapshot.findings.iter().cloned());
            return Err(failure.next("dagctl snapshot list"));
        }
        Ok(Self { holder, snapshot })
    }

    fn id(&self) -> String {
        self.snapshot.snapshot_id.clone()
    }

    fn what(&self) -> String {
        format!("Cannot read snapshot {} on {}.", self.snapshot.snapshot_id, self.holder.name)
    }

    async fn ask<Q: Clone, T>(
        &self,
        request: &Q,
        call: impl AsyncFn(&mut Client, Request<Q>) -> Result<Response<T>, Status>,
    ) -> Result<T> {
        insist(&self.holder, &self.what(), request, call).await
    }

    /// All mailboxes.
    pub async fn mailboxes(&self) -> Result<Vec<Mailbox>> {
        all_pages(async |page_token| {
            let request = api::ListSnapshotMailboxesRequest {
                snapshot_id: self.id(),
                page_size: PAGE_MAX,
                page_token,
            };
            let page = self.ask(&request, Client::list_snapshot_mailboxes).await?;
            Ok((page.mailboxes, page.next_page_token))
        })
        .await
    }

    /// A mailbox with its folders, by an address that it had or by its id.
    pub async fn folders(&self, mailbox: &str) -> Result<(Mailbox, Vec<Folder>)> {
        let request =
            api::ListSnapshotFoldersRequest { snapshot_id: self.id(), mailbox: mailbox.to_owned() };
        let answer = self.ask(&request, Client::list_snapshot_folders).await?;
        Ok((answer.mailbox.unwrap_or_default(), answer.folders))
    }

    /// The manifest of a mailbox.
    pub async fn manifest(&self, mailbox_id: &str) -> Result<Manifest> {
        let page = async |page_token| {
            let (snapshot_id, mailbox_id) = (self.id(), mailbox_id.to_owned());
            let request = api::ReadSnapshotManifestRequest { snapshot_id, mailbox_id, page_token };
            Ok(self.ask(&request, Client::read_snapshot_manifest).await?.page)
        };
        Manifest::of_pages(page).await
    }

    /// What is in a folder, ascending by UID.
    pub async fn messages(&self, mailbox_id: &str, folder_id: &str) -> Result<Vec<MessageMeta>> {
        all_pages(async |page_token| {
            let request = api::ListSnapshotMessagesRequest {
                snapshot_id: self.id(),
                mailbox_id: mailbox_id.to_owned(),
                folder_id: folder_id.to_owned(),
                page_size: PAGE_MAX,
                page_token,
            };
            let page = self.ask(&request, Client::list_snapshot_messages).await?;
            Ok((page.messages, page.next_page_token))
        })
        .await
    }

    /// A message with its content, checked against its digest.
    pub async fn fetch(&self, mailbox_id: &str, folder_id: &str, uid: u32) -> Result<Fetched> {
        let request = api::FetchSnapshotMessageRequest {
            snapshot_id: self.id(),
            mailbox_id: mailbox_id.to_owned(),
            folder_id: folder_id.to_owned(),
            uid,
            item_id: 0,
        };
        self.fetch_with(request).await
    }

    /// The same for a recoverable item.
    pub async fn fetch_item(&self, mailbox_id: &str, item_id: u64) -> Result<Fetched> {
        let (snapshot_id, mailbox_id) = (self.id(), mailbox_id.to_owned());
        let request = api::FetchSnapshotMessageRequest {
            snapshot_id,
            mailbox_id,
            item_id,
            ..Default::default()
        };
        self.fetch_with(request).await
    }

    async fn fetch_with(&self, request: api::FetchSnapshotMessageRequest) -> Result<Fetched> {
        let attempt = || async {
            let frames = self.holder.call(CALL, &request, Client::fetch_snapshot_message).await?;
            assemble(&self.holder, frames).await
        };
        let fetched = retry(self.holder.way.deadline.left(), is_retryable, attempt).await;
        fetched.map_err(|status| Failure::of_status(self.what(), &status))
    }
}

/// A message out of its frames.
async fn assemble(
    holder: &Member,
    mut frames: Streaming<api::FetchSnapshotMessageResponse>,
) -> Result<Fetched, Status> {
    let wrong = || Status::data_loss("the message received does not match what was stored");
    let first = holder.next(&mut frames).await?.ok_or_else(wrong)?;
    let message = first.message.ok_or_else(wrong)?;
    if message.size > MESSAGE_BYTES_MAX {
        return Err(wrong());
    }
    let mut content = BytesMut::with_capacity(message.size as usize);
    while let Some(frame) = holder.next(&mut frames).await? {
        let chunk = frame.chunk.ok_or_else(wrong)?;
        if chunk.offset != content.len() as u64 || content.len() as u64 > message.size {
            return Err(wrong());
        }
        content.extend_from_slice(&chunk.data);
    }
    if *blake3::hash(&content).as_bytes() != message.blake3[..] {
        return Err(wrong());
    }
    Ok(Fetched { message, content: content.freeze() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_is_named_by_its_beginning_where_that_is_not_too_short() {
        let ids = ["0123456789", "0123ffffff", "abcdef0000"];
        assert_eq!(chosen(&ids, "abcd"), [2]);
        assert_eq!(chosen(&ids, "ABCDEF"), [2]);
        assert_eq!(chosen(&ids, "0123"), [0, 1]);
        assert_eq!(chosen(&ids, "01234"), [0]);
        assert_eq!(chosen(&ids, "abc"), Vec::<usize>::new());
        assert_eq!(chosen(&ids, "ffff"), Vec::<usize>::new());
    }
}
