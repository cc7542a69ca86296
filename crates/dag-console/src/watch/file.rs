//! The last known state on disk: a header, a CRC-32 of the rest, the Unix time in milliseconds, and the status.
//!
//! It is only a cache. A file that is missing, torn or of another format means that nothing is known.

use std::io::{self, Read as _};
use std::path::Path;

use dag_api::admin::v1::GetStatusResponse;
use files::Access;
use prost::Message as _;

use super::Snapshot;

const HEADER: &[u8] = b"holdfast console status 1\n";
/// No node sends a larger status.
const BYTES_MAX: u64 = dag_api::limits::WIRE_BYTES_MAX as u64 * 4 + 64;

pub(super) fn save(path: &Path, snapshot: &Snapshot) -> io::Result<()> {
    // The file keeps the latest activation, so that a restart does not make an outdated view look current.
    let Some(status) = snapshot.best().filter(|_| !snapshot.is_outdated()) else { return Ok(()) };
    files::replace(path, &encode(status, snapshot.heard_ms), Access::mode(0o600))
}

pub(super) fn load(path: &Path) -> Option<(GetStatusResponse, u64)> {
    let mut bytes = Vec::new();
    let read = std::fs::File::open(path).and_then(|it| it.take(BYTES_MAX).read_to_end(&mut bytes));
    let why = match read.map(|_| decode(&bytes)) {
        Ok(Some(saved)) => return Some(saved),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return None,
        Err(error) => error.to_string(),
        Ok(None) => "it is corrupt or has another format".to_owned(),
    };
    tracing::warn!(path = %path.display(), why, "ignoring the file with the last known state");
    None
}

fn encode(status: &GetStatusResponse, heard_ms: u64) -> Vec<u8> {
    // Merges name mailboxes by their addresses.
    let status = GetStatusResponse { merges: Vec::new(), ..status.clone() };
    let rest = [&heard_ms.to_le_bytes()[..], &status.encode_to_vec()].concat();
    [HEADER, &crc32fast::hash(&rest).to_le_bytes(), &rest].concat()
}

fn decode(bytes: &[u8]) -> Option<(GetStatusResponse, u64)> {
    let (sum, rest) = bytes.strip_prefix(HEADER)?.split_first_chunk()?;
    let (time, status) = rest.split_first_chunk()?;
    if crc32fast::hash(rest) != u32::from_le_bytes(*sum) {
        return None;
    }
    Some((GetStatusResponse::decode(status).ok()?, u64::from_le_bytes(*time)))
}

#[cfg(test)]
mod tests {
    use dag_api::admin::v1::{MergeConflicts, MergeStatus};
    use std::time::Instant;

    use super::*;
    use crate::watch::sample;

    #[test]
    fn the_state_returns_with_its_time_and_without_addresses() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("status");
        assert_eq!(load(&path), None);
        let mut status = sample::healthy(3, 2);
        let conflict = MergeConflicts { address: "ann@example.org".into(), ..Default::default() };
        status.merges.push(MergeStatus { conflicts: vec![conflict], ..Default::default() });
        let snapshot = sample::snapshot(vec![status]);
        save(&path, &snapshot).unwrap();
        assert_eq!(load(&path), Some((sample::healthy(3, 2), snapshot.heard_ms)));
    }

    #[test]
    fn a_view_that_missed_an_activation_is_still_outdated_after_a_restart() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("status");
        let activated = GetStatusResponse { lineage: sample::lineage(2), ..sample::healthy(3, 1) };
        let mut snapshot = sample::snapshot(vec![activated]);
        let behind = [sample::contact(1, Some(sample::healthy(1, 1)))];
        save(&path, &snapshot).unwrap();
        for _restart in 0..2 {
            snapshot = snapshot.next(&behind, Instant::now());
            assert!(snapshot.is_outdated());
            save(&path, &snapshot).unwrap();
            snapshot = Snapshot::at_start(load(&path));
        }
    }

    #[test]
    fn a_file_that_is_cut_or_changed_anywhere_is_not_believed() {
        let bytes = encode(&sample::healthy(3, 1), 1_766_400_000_000);
        for at in 0..bytes.len() {
            assert_eq!(decode(&bytes[..at]), None, "cut at {at}");
            let mut changed = bytes.clone();
            changed[at] ^= 0x10;
            assert_eq!(decode(&changed), None, "changed at {at}");
        }
    }
}
