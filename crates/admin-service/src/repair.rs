//! What `dagctl mail repair` asks of an active copy: which messages are damaged, and to put a body back.

use std::collections::BTreeMap;
use std::sync::Arc;

use active_manager::damage::BodyVerdict;
use bytes::Bytes;
use dag_api::admin::v1 as api;
use dag_api::{BadMessage, Problem};
use dag_node::cluster::access::Caller;
use dag_node::copies::repair::census::PAGE_ROWS;
use dag_node::mailboxes::anywhere::Anywhere;
use dag_node::node::Node;
use dag_node::request::admission::Kind;
use dag_node::request::status;
use dag_node::store::bodies::compress_chunk;
use dag_node::store::machine::{ReadFault, View};
use dag_types::DatabaseId;
use mailbox::command::{Content, Parsed, id_bytes};
use mailbox::keys::{self, BodyDigest};
use mailbox::limits::BODY_CHUNK_BYTES;
use mailbox::query;
use tokio::time::Instant;

/// The pages of email rows that one call examines, unless it has found a message sooner.
const PAGES: usize = 16;

pub(super) async fn list_damaged_messages(
    node: &Arc<Node>,
    request: api::ListDamagedMessagesRequest,
    caller: &Caller,
    deadline: Instant,
) -> Result<api::ListDamagedMessagesResponse, Problem> {
    let database = mailbox_database(request.database_id)?;
    let _permit = node.admit(database, Kind::Read, 0)?;
    let mut repaired_bodies = 0;
    if request.ask_again && request.after.is_empty() {
        node.read(database, deadline).await?;
        node.audit_done(caller, "repair messages", &[audited_database(node, database)]).await;
        let verdicts = node.repair_all_bodies(database, deadline).await?;
        repaired_bodies = verdicts.values().filter(|it| **it == BodyVerdict::Whole).count() as u64;
    }
    let view = node.read(database, deadline).await?.view;
    let unexamined = |digest| (digest, BodyVerdict::Awaiting(Vec::new()));
    let mut bodies: BTreeMap<_, _> =
        node.bad_bodies.all(database).into_iter().map(unexamined).collect();
    bodies.extend(node.bad_bodies.verdicts(database));
    let found = node.background(move || list(View(&*view), &bodies, request.after)).await;
    let found =
        found.ok_or_else(status::shutting_down)?.map_err(|it| status::fault(&it, database))?;
    Ok(api::ListDamagedMessagesResponse { repaired_bodies, ..found })
}

pub(super) async fn put_body_back(
    node: &Arc<Node>,
    request: api::PutBodyBackRequest,
    caller: &Caller,
    deadline: Instant,
) -> Result<api::PutBodyBackResponse, Problem> {
    let (database, body) = (mailbox_database(request.database_id)?, request.body);
    let _permit =
        node.admit(database, Kind::Read, (body.len() as u64).min(node.settings.budget.message.0))?;
    let (view, whole) = (node.read(database, deadline).await?.view, body.clone());
    let owner = node.clone();
    let failed = move |fault| status::fault(&fault, database);
    let prepare = move || {
        let mut content = Content::new(body.clone(), crc32fast::hash(&body), Parsed::default());
        let digest = content.blake3[..].try_into().expect("it is a hash");
        let stored = query::get_body(&View(&*view), digest).map_err(failed)?;
        let stored = stored.filter(|_| owner.bad_bodies.contains(database, &digest));
        Ok::<_, Problem>(stored.map(|stored| {
            let mut chunks = content.stage_any_size();
            chunks.iter_mut().filter(|_| owner.settings.compression).for_each(compress_chunk);
            (stored, chunks)
        }))
    };
    let prepared = node.blocking(prepare).await.ok_or_else(status::shutting_down)??;
    let Some((stored, chunks)) = prepared else {
        return Ok(api::PutBodyBackResponse { replaced: false });
    };
    node.audit_done(caller, "put messages back", &[audited_database(node, database)]).await;
    match &stored.rows()[..] {
        // The first release stored even the largest body as one row, which no command can carry. The other copies
        // fetch it from this one.
        [row] if row.bytes > BODY_CHUNK_BYTES.max => {
            let copy = node.store.copy(database);
            let copy = copy.ok_or_else(|| status::not_active(database, node.hint(database)))?;
            let key = row.key.clone();
            let mended = node.blocking(move || copy.state().mend_body(key, whole)).await;
            mended.ok_or_else(status::shutting_down)?.map_err(|it| failed(it.into()))?;
            node.store.flush(database, Box::new(drop));
        }
        _ => Anywhere::new(node).put_body_back(database, &chunks).await?,
    }
    let verdicts = node.repair_bodies(database, [keys::body(&stored.digest, 0)], deadline).await?;
    match verdicts.get(&stored.digest) {
        Some(BodyVerdict::Whole | BodyVerdict::Removed) => {
            Ok(api::PutBodyBackResponse { replaced: true })
        }
        _ => Err(status::bad_body(database)),
    }
}

fn audited_database(node: &Node, database: DatabaseId) -> String {
    format!(
        "database {}",
        node.database(database).map_or_else(|| database.to_string(), |it| it.name)
    )
}

fn mailbox_database(id: u64) -> Result<DatabaseId, BadMessage> {
    let database = Some(DatabaseId(id)).filter(|it| *it >= DatabaseId::FIRST_MAILBOX_DATABASE);
    database.ok_or(BadMessage { field: "database_id", wanted: "a mailbox database" })
}

fn list(
    view: View<'_>,
    bodies: &BTreeMap<BodyDigest, BodyVerdict>,
    after: Bytes,
) -> Result<api::ListDamagedMessagesResponse, ReadFault> {
    let mut response = api::ListDamagedMessagesResponse::default();
    let mut after = Some(after).filter(|key| key.first() == Some(&keys::table::EMAIL));
    for _ in (0..PAGES).filter(|_| !bodies.is_empty()) {
        let is_damaged = |digest: &BodyDigest| bodies.contains_key(digest);
        let page = query::emails_with_bodies(&view, is_damaged, after.as_deref(), PAGE_ROWS)?;
        for email in page.items {
            let Some(mut owner) = query::body_owner(&view, email)? else { continue };
            let awaited = match &bodies[&owner.digest] {
                BodyVerdict::Awaiting(nodes) => Some(nodes),
                _ => None,
            };
            if owner.places.is_empty() {
                owner.places.push(Default::default());
            }
            response.messages.extend(owner.places.into_iter().map(|(folder, uid)| {
                api::DamagedMessage {
                    hash: Bytes::copy_from_slice(&owner.digest),
                    size: owner.size,
                    mailbox_id: id_bytes(email.0),
                    address: owner.address.clone(),
                    folder,
                    uid,
                    lost: awaited.is_none(),
                    awaited_nodes: awaited.into_iter().flatten().map(|node| node.0).collect(),
                }
            }));
        }
        (response.next, after) = (page.next.clone().unwrap_or_default(), page.next);
        if after.is_none() || !response.messages.is_empty() {
            break;
        }
    }
    Ok(response)
}
