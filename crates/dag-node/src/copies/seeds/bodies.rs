//! Reads single bodies from a node of release 0.3 or earlier, which gives them only as part of a seed.

use std::collections::BTreeMap;

use bytes::Bytes;
use dag_types::{DatabaseId, NodeId};
use seeding::delta::{DeltaContent, DeltaRequest};
use seeding::wire::{Reply, Request};

use super::wire;
use crate::node::Node;

/// Adds the rows that the node has to `rows`. Returns the log index of the checkpoint in which it has looked.
pub async fn read(
    node: &Node,
    source: NodeId,
    database: DatabaseId,
    mut keys: &[Bytes],
    rows: &mut BTreeMap<Bytes, Bytes>,
) -> Result<u64, String> {
    let replica = node.group(database).map_err(|it| it.message)?.replica();
    let registry = &node.member().map_err(|it| it.message)?.registry;
    let mut pipe = registry.open_seed(source).await.map_err(|it| it.to_string())?;
    let frame = |request| wire::request(database, replica, 0, &request);
    let manifest = match wire::call(&mut pipe, frame(Request::Open { known: None })).await? {
        Reply::Opened(manifest) => manifest,
        _ => return Err("it declines to give its copy".into()),
    };
    while !keys.is_empty() {
        let (checkpoint, ask) = (manifest.checkpoint, DeltaRequest::Bodies { keys: keys.to_vec() });
        let reply = wire::call(&mut pipe, frame(Request::Delta { checkpoint, ask })).await?;
        let Reply::Delta(reply) = reply else { return Err("it declines to give bodies".into()) };
        let DeltaContent::Bodies(found) = reply.content else {
            return Err("its response does not match the request".into());
        };
        // It skips the rows that it lacks, so an empty response ends the search.
        let last = found.last().and_then(|(last, _)| keys.iter().position(|key| key == last));
        keys = last.map_or(&[], |at| &keys[at + 1..]);
        rows.extend(found);
    }
    // The checkpoint also expires by itself.
    let _ = pipe.sender.try_send(frame(Request::Close));
    Ok(manifest.position.0.index)
}
