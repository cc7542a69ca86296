//! Searches Ann's inbox through the API, which tells how many messages the node had to read.

use anyhow::ensure;
use dag_client::Client;
use dag_client::v1::query::Condition;
use dag_client::v1::{Query, QueryMessagesRequest};

use crate::store::sent::CALM;

use cluster::{ANN, wait};

/// Fewer messages than this may be left without index files.
pub const TAIL: u32 = 64;

/// The ascending UIDs that match, and the number of messages that were read.
pub async fn once(client: &Client, condition: Condition) -> anyhow::Result<(Vec<u32>, u32)> {
    let mut request = QueryMessagesRequest {
        folder_id: client.inbox(ANN).await?.folder_id,
        query: Some(Query { condition: Some(condition) }),
        ..QueryMessagesRequest::default()
    };
    let (mut uids, mut read) = (Vec::new(), 0);
    loop {
        let page = client.query(ANN, request.clone()).await?;
        let ranges = page.uids.unwrap_or_default().ranges;
        uids.extend(ranges.iter().flat_map(|range| range.first..=range.last));
        (read, request.after_uid) = (read + page.messages_read, page.next_after_uid);
        if request.after_uid == 0 {
            return Ok((uids, read));
        }
    }
}

/// Repeats a search until it reads at most `allowed` messages. Every attempt must find the same UIDs.
pub async fn until_indexed(
    client: &Client,
    condition: Condition,
    allowed: u32,
) -> anyhow::Result<Vec<u32>> {
    let (first, read) = once(client, condition.clone()).await?;
    if read > allowed {
        wait::until_async(CALM, async || {
            let (uids, read) = once(client, condition.clone()).await?;
            ensure!(uids == first, "{condition:?} found {first:?} and then {uids:?}");
            wait::expect(read <= allowed, || format!("{condition:?} still reads {read} messages"))
        })
        .await?;
    }
    Ok(first)
}
