//! Snapshots for tests, made of the statuses of [`testkit::status`].

use std::time::Instant;

use askama::Template;
use dag_admin::target::Known;
use dag_api::admin::v1::GetStatusResponse;
use testkit::status::identity;
pub use testkit::status::{healthy, lineage, without_alpha};

use super::Snapshot;
use super::poll::{Answer, Contact};

/// A node that has just given this status, or that refuses connections.
pub(super) fn contact(node: u64, status: Option<GetStatusResponse>) -> Contact {
    let known = Known::at(&format!("127.0.0.1:{node}").parse().unwrap());
    let known = Known { id: Some(node), name: identity(node).unwrap().name, ..known };
    Contact {
        failure: status.is_none().then(|| "is not responding: connection refused".to_owned()),
        answer: status.map(|status| Answer::whole(status, Instant::now())),
        ..Contact::new(known, true)
    }
}

/// What the console makes of these responses.
pub fn snapshot(responses: Vec<GetStatusResponse>) -> Snapshot {
    let contact =
        |it: GetStatusResponse| contact(it.answered_by.as_ref().unwrap().node_id, Some(it));
    let contacts: Vec<Contact> = responses.into_iter().map(contact).collect();
    Snapshot::at_start(None).next(&contacts, Instant::now())
}

/// The same after every node has stopped responding.
pub fn silenced(before: &Snapshot) -> Snapshot {
    let contacts: Vec<Contact> = (1..=5).map(|node| contact(node, None)).collect();
    before.next(&contacts, Instant::now())
}

/// What a reader sees of a page.
pub fn text(page: &impl Template) -> String {
    let html = page.render().unwrap();
    let pieces = html.split('<').map(|piece| piece.split_once('>').map_or(piece, |(_, text)| text));
    pieces.flat_map(str::split_whitespace).collect::<Vec<_>>().join(" ")
}
