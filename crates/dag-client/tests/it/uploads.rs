//! Large messages over links that are slow, or that stop.

use std::time::Duration;

use dag_api::{Problem, Reason};
use dag_client::{Append, Client, Delivery, Error, Options, Outcome};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use crate::fake::{Cluster, Fault, INBOX};
use crate::{content, options};

const PATIENCE: Duration = Duration::from_secs(6);
/// At most 1.25 MiB a second, so that [`LARGE`] takes longer than the patience.
const PIECE: (usize, Duration) = (32 << 10, Duration::from_millis(25));
const LARGE: usize = 9 << 20;

/// One node behind a slow link, on which each connection stops after so many bytes.
async fn behind_slow_link(bytes_per_connection: u64) -> (Cluster, Client) {
    let cluster = Cluster::with_ann(1).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let link = format!("http://{}", listener.local_addr().unwrap());
    let node = std::mem::replace(&mut cluster.lock().endpoints[0], link).replace("http://", "");
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            let (from_client, mut to_client) = client.into_split();
            let (mut from_node, mut to_node) =
                TcpStream::connect(&node).await.unwrap().into_split();
            tokio::spawn(async move { tokio::io::copy(&mut from_node, &mut to_client).await });
            tokio::spawn(async move {
                let mut from_client = from_client.take(bytes_per_connection);
                let mut piece = vec![0; PIECE.0];
                while let Ok(count @ 1..) = from_client.read(&mut piece).await
                    && to_node.write_all(&piece[..count]).await.is_ok()
                {
                    tokio::time::sleep(PIECE.1).await;
                }
                std::future::pending::<()>().await;
            });
        }
    });
    let client = Client::connect(cluster.endpoints(), Options { patience: PATIENCE, ..options() });
    (cluster, client.unwrap())
}

fn append() -> Append {
    Append { folder_id: INBOX.into(), content: content(LARGE), ..Append::default() }
}

#[tokio::test]
async fn an_upload_may_outlast_the_patience_while_its_bytes_flow() {
    let (delivered, appended) =
        (behind_slow_link(u64::MAX).await, behind_slow_link(u64::MAX).await);
    let (delivery, append) = (Delivery::new("d1", ["ann@x"], content(LARGE)), append());
    let results = tokio::join!(delivered.1.deliver(delivery), appended.1.append("ann@x", append));
    results.0.unwrap().recipients.remove(0).result.unwrap();
    results.1.unwrap();
    for cluster in [delivered.0, appended.0] {
        let state = cluster.lock();
        assert!(matches!(state.messages("ann@x"), [only] if only.content == content(LARGE)));
    }
}

#[tokio::test]
async fn an_upload_whose_bytes_stop_ends_with_the_patience() {
    let (_cluster, client) = behind_slow_link(1 << 20).await;
    let ended = tokio::time::timeout(10 * PATIENCE, client.append("ann@x", append())).await;
    assert!(
        matches!(ended, Ok(Err(Error::TimedOut { outcome: Outcome::Unknown, .. }))),
        "{ended:?}"
    );
}

#[tokio::test]
async fn a_late_success_counts_only_if_the_node_still_serves() {
    for (refusals, deliveries) in [(0, 1), (3, 2)] {
        let cluster = Cluster::with_ann(1).await;
        let mut faults = vec![Fault::Delay(2 * options().attempt)];
        faults.resize(1 + refusals, Fault::Refuse(Problem::new(Reason::GateClosed, "closed")));
        cluster.lock().faults.insert(0, faults.into());
        let client = Client::connect(cluster.endpoints(), options()).unwrap();
        let report = client.deliver(Delivery::new("d1", ["ann@x"], content(100 << 10))).await;
        assert!(report.unwrap().all_stored());
        assert_eq!(cluster.lock().count("deliver"), deliveries);
    }
}
