//! The follower's side: no stub reaches a copy's log, and no readable body a witness's.

use dag_format::witness::{STUB, is_sealed};
use openraft::raft::AppendEntriesRequest;
use openraft::{AsyncRuntime, EntryPayload};

use crate::state_machine::CopyState;
use crate::types::{Payload, RaftEntry, RaftLogId, Types, log_id};
use crate::wire::WireError;

/// Makes a request one that this member may store. `is_first`: nothing of its session is before it.
pub(crate) fn admit<R: AsyncRuntime>(
    copy: &CopyState,
    mut request: AppendEntriesRequest<Types<R>>,
    is_first: bool,
) -> Result<AppendEntriesRequest<Types<R>>, WireError> {
    if copy.is_log_only() {
        let is_readable = |entry: &&RaftEntry| body(entry).is_some() && !is_abridged(entry);
        return match request.entries.iter().find(is_readable) {
            Some(entry) => Err(refuse(&entry.log_id, "a witness accepts only sealed entries")),
            None => Ok(request),
        };
    }
    if !request.entries.iter().any(is_abridged) {
        return Ok(request);
    }
    let log = copy.store().log();
    let has = |at: &RaftLogId| {
        log.id_at(at.index) == Some(log_id(at))
            || log.bounds().purged.is_some_and(|purged| at.index < purged.index)
    };
    // A leader looks for the end of this log by sending entries, also some that are here already.
    if is_first && !request.prev_log_id.as_ref().is_none_or(has) {
        request.entries.clear();
    }
    if let Some(known) = request.entries.iter().rposition(|entry| body(entry) == Some(STUB)) {
        let stub = request.entries[known].log_id;
        if !has(&stub) {
            return Err(refuse(&stub, "only another server has its body"));
        }
        request.prev_log_id = Some(stub);
        request.entries.drain(..=known);
    }
    let key = copy.seal_key();
    for entry in &mut request.entries {
        let EntryPayload::Normal(Payload(payload)) = &mut entry.payload else { continue };
        let opened = key.and_then(|key| key.unseal(log_id(&entry.log_id), payload));
        *payload = opened.ok_or_else(|| refuse(&entry.log_id, "it cannot be decrypted"))?;
    }
    Ok(request)
}

fn body(entry: &RaftEntry) -> Option<&[u8]> {
    let EntryPayload::Normal(Payload(payload)) = &entry.payload else { return None };
    Some(payload)
}

fn is_abridged(entry: &RaftEntry) -> bool {
    body(entry).is_some_and(|body| body == STUB || is_sealed(body))
}

fn refuse(at: &RaftLogId, detail: &str) -> WireError {
    WireError::Entry { index: at.index, detail: detail.to_owned() }
}
