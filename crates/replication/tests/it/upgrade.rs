//! What a leader of release 0.4 sends, and no node of this release does.

use bytes::Bytes;
use dag_api::peer::v1 as pb;
use dag_api::peer::v1::frame::Frame;
use dag_api::peer::v1::snapshot_done::Done;
use replication::MEMBERSHIP_KEY;

use crate::cluster::{Cluster, DB, Ground, replica};
use crate::refusals::{frame, group, hello, next, open};

/// The frame that ends a transfer of these rows.
fn end_of(rows: &[pb::Row]) -> pb::SnapshotEnd {
    let mut hasher = blake3::Hasher::new();
    let mut bytes = 0;
    for part in rows.iter().flat_map(|row| [&row.key, &row.value]) {
        hasher.update(&(part.len() as u32).to_le_bytes());
        hasher.update(part);
        bytes += part.len() as u64;
    }
    let digest = Bytes::copy_from_slice(&hasher.finalize().as_bytes()[..16]);
    pb::SnapshotEnd { rows: rows.len() as u64, bytes, digest }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_state_that_is_sent_whole_is_installed_unless_a_row_is_missing() {
    let mut cluster = Cluster::with_database(3, 3, Ground::Simulated).await;
    cluster.put("first", b"1").await;
    cluster.kill(1).await;
    cluster.put("second", b"2").await;
    cluster.has(2, "second", b"2").await;
    let view = cluster.group(2, DB).view();
    let (applied, _) = storage::state::applied(&*view).unwrap().expect("a position");
    let rows = view.scan(&[0], &[0xff], usize::MAX).unwrap();
    let rows: Vec<_> = rows.into_iter().map(|(key, value)| pb::Row { key, value }).collect();
    let begin = pb::SnapshotBegin {
        group: Some(group()),
        vote: Some(pb::Vote { term: applied.term + 9, replica: replica(2).0, committed: true }),
        applied: Some(pb::LogId { term: applied.term, index: applied.index }),
        membership: view.get(MEMBERSHIP_KEY).unwrap().expect("members"),
        position_only: false,
        by_difference: false,
    };
    drop(view);
    cluster.kill(2).await;
    cluster.kill(3).await;
    cluster.start_node(1).await;

    for sent in [&rows[..rows.len() - 1], &rows] {
        let (mut pipe, _) = open(&cluster, hello(pb::StreamKind::Bulk)).await;
        for part in [
            Frame::SnapshotBegin(begin.clone()),
            Frame::SnapshotRows(pb::SnapshotRows { rows: sent.to_vec(), crc: 0 }),
            Frame::SnapshotEnd(end_of(&rows)),
        ] {
            pipe.sender.send(frame(part)).await.expect("sent");
        }
        let Some(Frame::SnapshotDone(answer)) = next(&mut pipe).await else { panic!("no answer") };
        let is_complete = sent.len() == rows.len();
        assert_eq!(matches!(answer.done, Some(Done::Vote(_))), is_complete, "{answer:?}");
        assert_eq!(cluster.value(1, "second").is_some(), is_complete);
    }
    cluster.stop().await;
}
