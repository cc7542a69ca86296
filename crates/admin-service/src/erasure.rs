//! The two calls of an erasure on demand: one removes what has expired, and the other cleans a node's files.

use std::sync::Arc;

use dag_api::admin::v1 as api;
use dag_api::admin::v1::erase_copy_request::Target;
use dag_api::{BadMessage, Problem};
use dag_node::cluster::access::Caller;
use dag_node::copies::erasure::{Subject, leftovers};
use dag_node::mailboxes::sweep;
use dag_node::node::Node;
use dag_node::request::named::named;
use dag_node::request::status;
use dag_node::store::bodies::damaged;
use dag_node::store::machine::ReadFault;
use dag_types::DatabaseId;
use mailbox::keys::table;
use mailbox::records::MailboxRecord;
use prost::Message as _;
use storage::state::StateRead;
use tokio::time::Instant;

/// The mailbox records that are read at a time.
const PAGE_ROWS: usize = 1_024;

pub(super) async fn prepare_erasure(
    node: &Arc<Node>,
    request: api::PrepareErasureRequest,
    caller: &Caller,
    deadline: Instant,
) -> Result<api::PrepareErasureResponse, Problem> {
    let record = named(&*node.control_state()?, &request.database_name)?.clone();
    let database = record.id();
    let mut reading = node.read(database, deadline).await?;
    let group = node.group(database)?;
    if !request.plan_only {
        let object = [format!("database {}", record.name)];
        node.audit_done(caller, "erase database", &object).await;
        if record.is_mailbox_database() {
            drop(reading);
            if !sweep::remove_expired_content(node, &group, deadline).await? {
                return Ok(api::PrepareErasureResponse { more: true, ..Default::default() });
            }
            reading = node.read(database, Instant::now() + node.settings.attempt).await?;
        }
    }
    let point = api::ErasurePoint {
        database_id: database.0,
        generation: group.spec().generation.0.into(),
        log_index: reading.token.log_index,
    };
    let mut response = api::PrepareErasureResponse::default();
    if record.is_mailbox_database() {
        let counting = node.blocking(move || count_spared(&*reading.view));
        let counted = counting.await.ok_or_else(status::shutting_down)?;
        response = counted.map_err(|fault| status::fault(&fault, database))?;
    }
    Ok(api::PrepareErasureResponse { point: Some(point), ..response })
}

pub(super) async fn erase_copy(
    node: &Arc<Node>,
    request: api::EraseCopyRequest,
    caller: &Caller,
) -> Result<api::EraseCopyResponse, Problem> {
    let state = node.control_state()?;
    let (subject, point) = match request.target {
        Some(Target::RemovedDatabases(true)) => {
            (Subject::RemovedDatabases, api::ErasurePoint::default())
        }
        Some(Target::Point(point))
            if let Some(record) = state.database(DatabaseId(point.database_id))
                && record.id() != DatabaseId::CONTROL =>
        {
            (Subject::Database(record.id()), point)
        }
        _ => {
            let wanted = "a point in an existing database, or the removed databases";
            return Err(BadMessage { field: "target", wanted }.into());
        }
    };
    let mut response = api::EraseCopyResponse::default();
    if !request.plan_only {
        let (phase, detail, is_new) = node.erasures.request(subject, point);
        // The record names no database, so that hundreds of them do not fill the audit log.
        if is_new {
            node.audit_done(caller, "erase copies", &[format!("node {}", node.id())]).await;
        }
        (response.phase, response.detail) = (phase.into(), detail);
        if !matches!(phase, api::ErasurePhase::Done | api::ErasurePhase::Failed) {
            return Ok(response);
        }
    }
    let owner = node.clone();
    let listed = node.blocking(move || leftovers::list(&owner, subject)).await;
    let listed = listed.ok_or_else(status::shutting_down)?;
    (response.snapshot_ids, response.trash_copies) =
        listed.map_err(|fault| dag_node::copies::snapshots::failed(&fault))?;
    Ok(response)
}

fn count_spared(view: &dyn StateRead) -> Result<api::PrepareErasureResponse, ReadFault> {
    let (mut spared, mut from) = (api::PrepareErasureResponse::default(), vec![table::MAILBOX]);
    loop {
        let rows = view.scan(&from, &[table::MAILBOX + 1], PAGE_ROWS)?;
        let Some((last, _)) = rows.last() else { return Ok(spared) };
        from = [last, &[0][..]].concat();
        for (_, value) in rows {
            let mailbox = MailboxRecord::decode(value).map_err(|it| damaged(&it.to_string()))?;
            match (mailbox.deleted_ms, mailbox.moving_to) {
                (Some(_), 0) => spared.deleted_mailboxes += 1,
                (Some(_), _) => spared.moved_mailboxes += 1,
                (None, _) => {
                    spared.held_mailboxes += u64::from(mailbox.settings().litigation_hold);
                    spared.recoverable_messages += mailbox.items;
                }
            }
        }
    }
}
