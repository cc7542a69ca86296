//! Lists the changes that a merge has not applied.

use active_manager::control::activation::{Hook, Settings};
use active_manager::control::lost_settings;
use dag_api::Problem;
use dag_api::admin::v1 as api;
use dag_node::node::Node;
use dag_node::request::admission::Kind;
use dag_node::request::{status, text};
use dag_node::store::machine::View;
use dag_types::{DatabaseId, MailboxId};
use directory::address::Address;
use directory::report::{ChangeKind, UnmergedChange};
use directory::{accounts, placing, query, report, stamps};
use mailbox::limits::HELD_UNTIL_MS;
use tokio::time::Instant;

/// A name can have 8 KiB.
const PAGE: usize = 250;

pub async fn list_unmerged_changes(
    node: &Node,
    request: api::ListUnmergedChangesRequest,
    deadline: Instant,
) -> Result<api::ListUnmergedChangesResponse, Problem> {
    let _permit = node.admit(DatabaseId::DIRECTORY, Kind::Read, 0)?;
    let reading = node.read(DatabaseId::DIRECTORY, deadline).await?;
    let (view, unreadable) = (View(&*reading.view), |fault| status::directory_fault(&fault));
    let page = report::page(&view, &request.page_token, PAGE).map_err(unreadable)?;
    let (control, now_ms) = (node.control(), node.expiry_horizon().0);
    let mut changes = Vec::new();
    for change in page.changes {
        if !control.as_ref().is_some_and(|state| is_set(&change, &state.settings)) {
            changes.push(show(view, change, now_ms)?);
        }
    }
    Ok(api::ListUnmergedChangesResponse { changes, next_page_token: page.next })
}

/// Whether this is a change of the DAG's settings that has been made.
fn is_set(change: &UnmergedChange, settings: &Settings) -> bool {
    let is_it = |hook: &&Hook| change.text.split_once(' ') == Some((&hook.event, &hook.program));
    let value = match change.kind() {
        ChangeKind::DagSetting => lost_settings::value_of(settings, &change.text),
        ChangeKind::DagHook => {
            Some(settings.hooks.iter().find(is_it).map_or(0, |it| it.timeout_ms))
        }
        _ => None,
    };
    value == Some(change.number)
}

/// An entry, with the present facts of the directory that decide which command repeats it.
fn show(
    view: View<'_>,
    change: UnmergedChange,
    now_ms: u64,
) -> Result<api::UnmergedChange, Problem> {
    let (kind, unreadable) = (change.kind(), |fault| status::directory_fault(&fault));
    let source = change.text.lines().next().unwrap_or_default().to_ascii_lowercase();
    let forward = accounts::forward(&view, &source).map_err(unreadable)?;
    let id = MailboxId::from_slice(&change.mailbox).filter(|id| *id != MailboxId::NIL);
    let record = placing::listed(&view, id.unwrap_or_default(), now_ms).map_err(unreadable)?;
    let owner = match (kind, Address::parse(&change.text)) {
        (ChangeKind::Address | ChangeKind::AddressRemoval, Ok(address)) => {
            query::by_address(&view, &address).map_err(unreadable)?
        }
        _ => None,
    };
    let other = owner.as_ref().filter(|owner| owner.mailbox != change.mailbox);
    let is_held = stamps::of(&view, &change.mailbox).map_err(unreadable)?.is_held;
    let is_other = |text: &&str| !text.eq_ignore_ascii_case(&change.text);
    let preceding = record.as_ref().map_or(0, |it| it.texts().take_while(is_other).count());
    Ok(api::UnmergedChange {
        mailbox_id: id.map(|id| id.to_string()).unwrap_or_default(),
        deleted: record.as_ref().is_some_and(|record| !record.is_live()),
        on_hold: is_held || record.as_ref().is_some_and(|it| it.deleted_until_ms == HELD_UNTIL_MS),
        address: record.map(|record| record.address).unwrap_or_default(),
        kind: kind.code().into(),
        folder_id: if change.folder == 0 { String::new() } else { text::folder_id(change.folder) },
        number: match kind {
            ChangeKind::Address => u64::from(owner.is_none() && forward.is_some()),
            ChangeKind::PrimaryAddress => preceding as u64,
            _ => change.number,
        },
        text: change.text,
        other_mailbox_id: other.map(|other| other.id().to_string()).unwrap_or_default(),
        other_deleted: other.is_some_and(|other| !other.is_live()),
        only_address: owner.as_ref().is_some_and(|owner| owner.other_addresses.is_empty()),
        old_copy: change.old_copy.map(|place| api::OldCopyPlace {
            node_name: place.node,
            data_directory: place.data_directory,
            directory: place.directory,
        }),
    })
}
