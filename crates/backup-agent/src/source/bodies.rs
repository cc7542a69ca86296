//! Whole, verified message bodies from whichever copy of a database can give them.

use std::collections::{BTreeSet, VecDeque};
use std::mem;
use std::sync::Arc;

use anyhow::{Context as _, bail, ensure};
use bytes::{Bytes, BytesMut};
use dag_api::admin::v1::{BodyChunk, ReadBodiesResponse};
use dag_types::{DatabaseId, NodeId};
use mailbox::keys::BodyDigest;
use mailbox::limits::MESSAGE_BYTES;
use tokio::task::JoinSet;

use super::{Source, View};

/// The hashes in one request. A response has only a few MiB, and the rest is requested again.
const BATCH: usize = 1_000;

/// Fetches bodies, in the given order unless one has to come from another copy.
pub struct Bodies<'a> {
    source: &'a dyn Source,
    database: DatabaseId,
    view: Option<Arc<dyn View>>,
    /// The copies that have not been tried since the last progress.
    untried: VecDeque<NodeId>,
    /// The copies that have not been asked for the corrupt bodies.
    unasked: VecDeque<NodeId>,
    wanted: VecDeque<BodyDigest>,
    /// The bodies that had the wrong hash in the current view.
    corrupt: Vec<BodyDigest>,
    damaged: BTreeSet<BodyDigest>,
    chunks: VecDeque<BodyChunk>,
    /// The start of the first wanted body.
    partial: BytesMut,
    /// The request for the page after `chunks`, so that the node reads while the agent packs.
    next_page: JoinSet<anyhow::Result<ReadBodiesResponse>>,
}

impl<'a> Bodies<'a> {
    /// Starts with this view, and opens others when it needs them.
    pub fn new(
        source: &'a dyn Source,
        database: DatabaseId,
        view: Option<Arc<dyn View>>,
        wanted: Vec<BodyDigest>,
    ) -> Self {
        let copies = VecDeque::from(source.copies(database));
        Self {
            source,
            database,
            view,
            untried: copies.clone(),
            unasked: copies,
            wanted: wanted.into(),
            corrupt: Vec::new(),
            damaged: BTreeSet::new(),
            chunks: VecDeque::new(),
            partial: BytesMut::new(),
            next_page: JoinSet::new(),
        }
    }

    /// The next body, or its hash alone if it was deleted or is corrupt on every copy. It fails if no copy responds.
    pub async fn next(&mut self) -> anyhow::Result<Option<(BodyDigest, Option<Bytes>)>> {
        loop {
            let Some(hash) = self.wanted.front().copied() else {
                if self.ask_another_copy().await {
                    continue;
                }
                return Ok(self.corrupt.pop().map(|hash| (hash, None)));
            };
            let Some(chunk) = self.chunks.pop_front() else {
                self.chunks = self.read().await?.chunks.into();
                continue;
            };
            ensure!(
                chunk.hash == hash[..] && chunk.size <= MESSAGE_BYTES.max,
                "the node sent a body that was not requested"
            );
            if chunk.missing {
                self.damaged.extend(chunk.damaged.then_some(hash));
                self.finish_one();
                return Ok(Some((hash, None)));
            }
            let data = expand(&chunk)?;
            let body = match self.partial.is_empty() && chunk.length == chunk.size {
                true => data,
                false => {
                    self.partial.extend_from_slice(&data);
                    if (self.partial.len() as u64) < chunk.size {
                        continue;
                    }
                    mem::take(&mut self.partial).freeze()
                }
            };
            self.finish_one();
            if blake3::hash(&body) == hash {
                return Ok(Some((hash, Some(body))));
            }
            tracing::warn!(db = %self.database, "a copy sent a corrupt message body; run `dagctl db verify`");
            self.corrupt.push(hash);
        }
    }

    /// Whether a body that came without content is one that the database has, and that the nodes cannot repair.
    pub fn is_damaged(&self, hash: &BodyDigest) -> bool {
        self.damaged.contains(hash)
    }

    /// The bodies that have not been returned.
    pub fn into_rest(self) -> Vec<BodyDigest> {
        self.wanted.into_iter().chain(self.corrupt).collect()
    }

    fn finish_one(&mut self) {
        self.wanted.pop_front();
        self.partial = BytesMut::new();
    }

    async fn read(&mut self) -> anyhow::Result<ReadBodiesResponse> {
        let mut failures = Vec::new();
        loop {
            if let Some(view) = self.view.clone() {
                let page = match self.next_page.join_next().await {
                    Some(page) => page?,
                    None => view.bodies(self.batch(0), self.partial.len() as u64).await,
                };
                match page {
                    Ok(page) if page.chunks.is_empty() => bail!("the node sent no body"),
                    Ok(page) => {
                        self.untried = self.source.copies(self.database).into();
                        self.request_after(&page, view).await;
                        return Ok(page);
                    }
                    Err(error) => failures.push(format!("{error:#}")),
                }
            }
            // Another copy may store the body in other chunks.
            (self.view, self.partial) = (None, BytesMut::new());
            let node = self.untried.pop_front();
            let node =
                node.with_context(|| format!("no copy can be read: {}", failures.join("; ")))?;
            let token = self.source.token(self.database).await?;
            match self.source.open(node, token).await {
                Ok(view) => self.view = Some(view),
                Err(error) => failures.push(format!("{error:#}")),
            }
        }
    }

    fn batch(&self, skipped: usize) -> Vec<Bytes> {
        self.wanted.iter().skip(skipped).take(BATCH).map(|it| Bytes::copy_from_slice(it)).collect()
    }

    async fn request_after(&mut self, page: &ReadBodiesResponse, view: Arc<dyn View>) {
        let (hashes, offset) = (self.batch(page.finished as usize), page.next_offset);
        if !hashes.is_empty() {
            self.next_page.spawn(async move { view.bodies(hashes, offset).await });
            // Packing a page never waits, so the request has to leave first.
            tokio::task::yield_now().await;
        }
    }

    async fn ask_another_copy(&mut self) -> bool {
        while !self.corrupt.is_empty()
            && let Some(node) = self.unasked.pop_back()
        {
            let Ok(token) = self.source.token(self.database).await else { continue };
            if let Ok(view) = self.source.open(node, token).await {
                self.view = Some(view);
                self.wanted = mem::take(&mut self.corrupt).into();
                return true;
            }
        }
        false
    }
}

/// A chunk that cannot be expanded becomes zeros, so that its body fails the check of its hash.
fn expand(chunk: &BodyChunk) -> anyhow::Result<Bytes> {
    ensure!(
        chunk.length <= chunk.size && (chunk.length > 0 || chunk.size == 0),
        "the node sent a part of a body with an invalid length"
    );
    let length = chunk.length as usize;
    let data = match chunk.compressed {
        true => compression::expand_all(&chunk.data, length).ok(),
        false => Some(chunk.data.clone()).filter(|data| data.len() == length),
    };
    Ok(data.unwrap_or_else(|| vec![0; length].into()))
}
