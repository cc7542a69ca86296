//! The views that a backup reads, and the keys that changed between two of them.

use dag_types::NodeId;
use replication::{Cursor, PinnedView};

use crate::cluster::{Cluster, DB, Ground, options};
use crate::machine::value;
use crate::snapshot::{eager_purge, is_given_a_state, purge_beyond};

async fn journaling(ground: Ground, options: replication::Options) -> Cluster {
    let mut cluster = Cluster::new(3, ground, options).await;
    for id in cluster.living() {
        cluster.life(id).registry.journal_changes(1 << 20);
    }
    cluster.create_database(DB, 3, 3).await;
    cluster.put("first", b"1").await;
    cluster.has(3, "first", b"1").await;
    cluster
}

fn changed(view: &PinnedView, since: Cursor) -> Option<Vec<String>> {
    let keys = view.changed_keys(since, <[u8]>::cmp).expect("the view lasts")?;
    Some(keys.iter().map(|key| String::from_utf8_lossy(&key[1..]).into_owned()).collect())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cursor_of_one_copy_is_accepted_by_every_copy_unless_its_digest_is_another() {
    let cluster = journaling(Ground::Simulated, options()).await;
    let before = cluster.group(3, DB).pin_view(1).unwrap();
    for (key, value) in [("b", b"1"), ("a", b"1"), ("b", b"2")] {
        cluster.put(key, value).await;
    }
    for id in cluster.living() {
        cluster.has(id, "b", b"2").await;
        let view = cluster.group(id, DB).pin_view(2).unwrap();
        let keys = changed(&view, before.cursor()).expect("accepted");
        // A copy may have applied the first key in one batch with the next.
        assert!(keys == ["a", "b"] || keys == ["a", "b", "first"], "{keys:?}");
        assert_eq!(changed(&view, view.cursor()), Some(Vec::new()));
        assert_eq!(changed(&view, Cursor { digest: [9; 16], ..before.cursor() }), None);
        assert_eq!(changed(&before, view.cursor()), None, "a view that is behind the cursor");
    }
    assert_eq!(value(&*before, "a"), None);
    cluster.stop().await;
    assert!(before.has_ended());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_ends_the_views_of_the_old_state_and_empties_the_journal() {
    let cluster = journaling(Ground::Simulated, eager_purge()).await;
    let has = cluster.status(3).last.expect("a log").index;
    let before = cluster.group(3, DB).pin_view(1).unwrap();
    cluster.network.cut(NodeId(1), NodeId(3));
    cluster.network.cut(NodeId(2), NodeId(3));
    purge_beyond(&cluster, 3, has).await;
    cluster.network.heal();
    is_given_a_state(&cluster, 3).await;
    assert!(before.has_ended());
    assert_eq!(cluster.status(3).failed, None);

    let installed = cluster.group(3, DB).pin_view(2).unwrap();
    cluster.put("after", b"2").await;
    cluster.has(3, "after", b"2").await;
    let after = cluster.group(3, DB).pin_view(3).unwrap();
    assert_eq!(changed(&after, before.cursor()), None);
    assert!(changed(&after, installed.cursor()).unwrap().contains(&"after".to_owned()));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn after_a_restart_only_a_cursor_with_the_same_content_is_accepted() {
    let mut cluster = journaling(Ground::Simulated, options()).await;
    let old = cluster.group(3, DB).pin_view(1).unwrap().cursor();
    cluster.put("second", b"2").await;
    cluster.has(3, "second", b"2").await;
    let last = cluster.group(3, DB).pin_view(2).unwrap().cursor();
    cluster.nodes[&3].flush(DB).await;
    cluster.kill(3).await;
    cluster.start_node(3).await;
    cluster.life(3).registry.journal_changes(1 << 20);
    let view = cluster.group(3, DB).pin_view(3).unwrap();
    assert_eq!((changed(&view, old), changed(&view, last)), (None, Some(Vec::new())));
    cluster.stop().await;
}
