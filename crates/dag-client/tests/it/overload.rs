//! Nodes that are busy or late get no more work because of it.

use std::time::Duration;

use dag_client::v1::DeliverCode;
use dag_client::{Client, Delivery, Error, Options, Outcome, Problem, Queue, Reason, Session};
use futures::future::join_all;
use tokio::time::{sleep, timeout};

use crate::fake::{Cluster, DB_A, Fault};
use crate::{ATTEMPT, client, content, options};

async fn node(faults: impl IntoIterator<Item = Fault>) -> Cluster {
    let cluster = Cluster::with_ann(1).await;
    cluster.lock().add_mailbox("bob@x", DB_A);
    cluster.plant(0, faults);
    cluster
}

fn delivery(number: usize, to: &str) -> Delivery {
    Delivery::new(format!("d{number}"), [to], content(100))
}

async fn deliver(session: &Session, number: usize, to: &str) -> Result<DeliverCode, Error> {
    let mut report = session.deliver(delivery(number, to)).await?;
    Ok(report.recipients.remove(0).result?.result.code())
}

async fn received(cluster: &Cluster, count: usize) {
    while cluster.lock().count("session") < count {
        sleep(Duration::from_millis(5)).await;
    }
}

#[tokio::test]
async fn retries_after_overloaded_become_rarer() {
    let busy = Problem::new(Reason::Overloaded, "enough").retry_after(Duration::from_millis(50));
    let cluster = node(vec![Fault::Refuse(busy); 1_000]).await;
    let options = Options { patience: ATTEMPT * 2, ..options() };
    let client = Client::connect(cluster.endpoints(), options).unwrap();
    let session = client.session();
    let (streamed, called) =
        tokio::join!(deliver(&session, 0, "ann@x"), client.deliver(delivery(1, "ann@x")));
    assert!(streamed.is_err() && !called.unwrap().all_stored());
    // The pauses last at least 50, 100, 200 and then 400 ms.
    let attempts = ["session", "deliver"].map(|method| cluster.lock().count(method));
    assert!(attempts.iter().all(|count| (1..=7).contains(count)), "{attempts:?}");
}

#[tokio::test]
async fn a_late_success_does_not_count_and_only_that_delivery_is_repeated() {
    let cluster = node([Fault::Delay(ATTEMPT * 3 / 2)]).await;
    let session = client(&cluster).session();
    let others = async {
        received(&cluster, 1).await;
        for number in 1.. {
            cluster.plant(0, [Fault::Delay(ATTEMPT / 16)]);
            assert_eq!(deliver(&session, number, "bob@x").await.unwrap(), DeliverCode::Stored);
        }
    };
    tokio::select! {
        late = deliver(&session, 0, "ann@x") => assert_eq!(late.unwrap(), DeliverCode::Duplicate),
        () = others => unreachable!("the other deliveries never end"),
    }
    assert_eq!(cluster.lock().streams, 1);
}

#[tokio::test]
async fn the_response_to_an_abandoned_delivery_does_not_count_for_its_retry() {
    let cluster = node([Fault::Delay(ATTEMPT * 3 / 4), Fault::DropAnswer]).await;
    let session = client(&cluster).session();
    tokio::select! {
        _ = deliver(&session, 0, "ann@x") => {}
        () = received(&cluster, 1) => {}
    }
    assert_eq!(deliver(&session, 0, "ann@x").await.unwrap(), DeliverCode::Duplicate);
}

#[tokio::test]
async fn a_flood_waits_in_the_queue_while_another_mailbox_is_served() {
    let cluster = node(vec![Fault::DropAnswer; 2]).await;
    let (queue, long) = (Queue::new(8, 4, 2), Duration::from_secs(60));
    let connect = |patience| {
        let options = Options { attempt: long, patience, ..options() };
        Client::connect(cluster.endpoints(), options).unwrap().with_queue(&queue)
    };
    let session = connect(long).session();
    let flood = join_all((0..50).map(|number| deliver(&session, number, "ann@x")));
    let others = async {
        received(&cluster, 2).await;
        deliver(&session, 50, "bob@x").await.unwrap();
        connect(ATTEMPT * 2).deliver(delivery(51, "ann@x")).await.unwrap().recipients.remove(0)
    };
    let unsent = tokio::select! {
        _ = flood => panic!("the flood has ended"),
        report = timeout(long / 2, others) => report.unwrap().result.unwrap_err(),
    };
    assert!(matches!(unsent, Error::TimedOut { outcome: Outcome::NotCarriedOut, .. }), "{unsent}");
    assert_eq!(cluster.lock().messages("ann@x").len(), 2);
}
