//! A rejection that follows an attempt of unknown outcome.

use dag_client::v1::SetFolderRightsRequest;
use dag_client::{Append, Client, Delivery, Error, Problem, Reason};

use crate::fake::{Cluster, Fault, INBOX, link};
use crate::{client, content};

#[derive(Debug, Clone, Copy)]
enum Change {
    Append,
    Deliver,
    DeliverInSession,
}

async fn change(client: &Client, change: Change, id: &str) -> Result<(), Error> {
    let delivery = Delivery::new(id, ["ann@x"], content(9));
    let mut report = match change {
        Change::Append => {
            let append =
                Append { folder_id: INBOX.into(), content: content(9), ..Append::default() };
            return client.append("ann@x", append).await.map(drop);
        }
        Change::Deliver => client.deliver(delivery).await?,
        Change::DeliverInSession => client.session().deliver(delivery).await?,
    };
    report.recipients.remove(0).result.map(drop)
}

/// Node 0 has served the client. Then its next attempt meets these faults, and the last of them is final.
async fn reason(kind: Change, is_activated: bool, faults: Vec<Fault>) -> Reason {
    let cluster = Cluster::with_ann(1).await;
    let client = client(&cluster);
    change(&client, kind, "first").await.unwrap();
    if is_activated {
        cluster.lock().activate(2, &[]);
    }
    cluster.plant(0, faults);
    change(&client, kind, "second").await.unwrap_err().problem().unwrap().reason
}

fn refuse(reason: Reason) -> Fault {
    Fault::Refuse(Problem::new(reason, "planted"))
}

#[tokio::test]
async fn a_rejection_is_final_only_in_the_lineage_of_all_earlier_attempts() {
    for kind in [Change::Append, Change::Deliver, Change::DeliverInSession] {
        let doubtful = || vec![Fault::Break, refuse(Reason::OverQuota)];
        assert_eq!(reason(kind, false, doubtful()).await, Reason::OverQuota, "{kind:?}");
        assert_eq!(reason(kind, true, doubtful()).await, Reason::OutcomeUnknown, "{kind:?}");
        let certain = vec![refuse(Reason::NoQuorum), refuse(Reason::OverQuota)];
        assert_eq!(reason(kind, true, certain).await, Reason::OverQuota, "{kind:?}");
        let of_node = vec![Fault::Break, refuse(Reason::CheckFailed)];
        assert_eq!(reason(kind, false, of_node).await, Reason::OutcomeUnknown, "{kind:?}");
    }
}

#[tokio::test]
async fn the_rejection_of_a_dry_run_is_final() {
    for (dry_run, expected) in [(true, Reason::CheckFailed), (false, Reason::OutcomeUnknown)] {
        let cluster = Cluster::with_ann(1).await;
        let client = client(&cluster);
        change(&client, Change::Append, "first").await.unwrap();
        cluster.plant(0, [Fault::Break, refuse(Reason::CheckFailed)]);
        let request = SetFolderRightsRequest { dry_run, ..Default::default() };
        let error = client.set_folder_rights("ann@x", request).await.unwrap_err();
        assert_eq!(error.problem().unwrap().reason, expected);
    }
}

#[tokio::test]
async fn a_rejection_from_a_site_that_was_given_up_is_not_final() {
    for kind in [Change::Append, Change::Deliver, Change::DeliverInSession] {
        let cluster = Cluster::with_ann(2).await;
        let client = client(&cluster);
        change(&client, kind, "first").await.unwrap();
        // Node 0 is activated and may have stored the message. Node 1 does not know, and still serves.
        cluster.lock().activate(2, &[1]);
        cluster.lock().is_forked = true;
        cluster.plant(0, [Fault::Break]);
        cluster.plant(1, [refuse(Reason::OverQuota)]);
        let error = change(&client, kind, "second").await.unwrap_err();
        assert_eq!(error.problem().unwrap().reason, Reason::OutcomeUnknown, "{kind:?}");
    }
}

#[tokio::test]
async fn a_rejection_that_states_a_superseded_lineage_is_discarded() {
    for kind in [Change::Append, Change::Deliver, Change::DeliverInSession] {
        let cluster = Cluster::with_ann(1).await;
        let client = client(&cluster);
        change(&client, kind, "first").await.unwrap();
        cluster.lock().activate(2, &[]);
        change(&client, kind, "second").await.unwrap();
        let former = dag_api::convert::lineage(link(1, 1).lineage.as_ref()).unwrap();
        cluster.plant(0, [Fault::Refuse(Problem::new(Reason::OverQuota, "old").lineage(former))]);
        change(&client, kind, "third").await.unwrap();
    }
}

#[tokio::test]
async fn a_rejected_read_is_always_final() {
    let cluster = Cluster::with_ann(1).await;
    let client = client(&cluster);
    client.mailbox("ann@x").await.unwrap();
    cluster.lock().activate(2, &[]);
    cluster.plant(0, [Fault::Break, refuse(Reason::FolderNotFound)]);
    let error = client.mailbox("ann@x").await.unwrap_err();
    assert_eq!(error.problem().unwrap().reason, Reason::FolderNotFound);
}
