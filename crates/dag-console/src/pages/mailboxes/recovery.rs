//! Recovers deleted messages into their own mailbox. The nodes tell a delegate nothing about their content.

use std::collections::{HashSet, VecDeque};

use dag_admin::admin::Admin;
use dag_admin::connect::{cannot, connect, rejected_plan};
use dag_admin::failure::Result;
use dag_admin::folders::path;
use dag_api::mailbox::v1::{
    Folder, ListRecoverableItemsRequest, PlanItemRestoreRequest, RecoverableItem,
    RestoreRecoverableItemsRequest,
};
use dag_client::Client;
use serde::Deserialize;
use units::show::bytes;

use super::lookup::SHOWN;
use super::story::Story;
use super::{TIMEOUT, show_result};
use crate::changes::proposal::{Consent, Proposal};
use crate::console::Visit;
use crate::web::{Outcome, Refusal, UserText};
use crate::words;

pub const ROUTE: &str = "/mailboxes/recover";
/// The method whose roles may recover.
pub const OBEYS: &str = "RestoreRecoverableItems";

/// A deleted message on the page of its mailbox.
pub struct Deleted {
    pub item: u64,
    pub time: String,
    pub folder: UserText,
    pub size: String,
    /// Its sender and Message-ID, if the trace has its arrival.
    pub arrival: UserText,
}

#[derive(Deserialize)]
struct Fields {
    address: String,
    /// Separated by commas.
    items: String,
}

/// The messages that were deleted last, newest first.
pub async fn list(
    address: &str,
    folders: &[Folder],
    stories: &[Story],
    admin: &Admin,
) -> Result<Vec<Deleted>> {
    let items = latest(&connect(admin).await?, address, |_| true).await?;
    let mut seen = HashSet::new();
    let line = |item: &RecoverableItem| {
        let first = stories.iter().map(|it| &it.first).find(|it| it.email_id == item.email_id);
        let arrival = first.map(|it| format!("{} {}", it.envelope_from, it.message_id));
        Deleted {
            item: item.item_id,
            time: words::moment(item.delete_time.map_or(0, |it| it.seconds.unsigned_abs() * 1_000)),
            folder: UserText::new(
                origin(item, folders).map_or("A deleted folder".into(), |it| path(it, folders)),
            ),
            size: bytes(item.size),
            arrival: UserText::new(arrival.unwrap_or_default()),
        }
    };
    // A message that was filed by a copy and a deletion has several items. It returns to the first folder that it left.
    let mut lines: Vec<Deleted> =
        items.iter().filter(|it| seen.insert(&it.email_id)).map(line).collect();
    lines.reverse();
    Ok(lines)
}

/// The last [`SHOWN`] of the selected items whose message is in no folder.
async fn latest(
    client: &Client,
    address: &str,
    is_selected: impl Fn(&RecoverableItem) -> bool,
) -> Result<VecDeque<RecoverableItem>> {
    let mut request = ListRecoverableItemsRequest { page_size: 1_000, ..Default::default() };
    let mut items = VecDeque::new();
    loop {
        let page = client.recoverable_items(address, request.clone()).await;
        let page = page.map_err(cannot("list the deleted messages"))?;
        items.extend(page.items.into_iter().filter(|it| !it.in_mailbox && is_selected(it)));
        items.drain(..items.len().saturating_sub(SHOWN));
        if page.next_page_token.is_empty() {
            return Ok(items);
        }
        request.page_token = page.next_page_token;
    }
}

fn origin<'a>(item: &RecoverableItem, folders: &'a [Folder]) -> Option<&'a Folder> {
    folders.iter().find(|it| it.folder_id == item.folder_id)
}

/// Shows the plan, or executes it.
pub async fn submit(visit: Visit) -> Outcome {
    let Fields { address, items: typed } = visit.form()?;
    let reason = Consent::of(&visit)?;
    let wanted: HashSet<u64> = typed.split(',').filter_map(|it| it.trim().parse().ok()).collect();
    let admin = visit.admin(TIMEOUT).because(reason.clone().unwrap_or_default());
    let client = connect(&admin).await?;
    let items = latest(&client, &address, |it| wanted.contains(&it.item_id)).await?;
    if items.is_empty() || items.len() < wanted.len() {
        return Err(Refusal::not_found("Nothing was recovered.")
            .why("A message has been recovered already, or its retention period has ended.")
            .next("Search for the address again."));
    }
    let folders = client.folders(&*address).await.map_err(cannot("read the folders"))?;
    let (homed, homeless): (Vec<_>, Vec<_>) =
        items.iter().partition(|it| origin(it, &folders).is_some());
    let mut routes = vec![(String::new(), homed)];
    if !homeless.is_empty() {
        let inbox = client.inbox(&*address).await.map_err(cannot("read the INBOX"))?;
        routes.push((inbox.folder_id, homeless));
    }
    for (folder_id, items) in routes.into_iter().filter(|(_, items)| !items.is_empty()) {
        let item_ids = items.iter().map(|it| it.item_id).collect();
        if reason.is_some() {
            let request =
                RestoreRecoverableItemsRequest { item_ids, folder_id, ..Default::default() };
            client
                .restore_items(&*address, request)
                .await
                .map_err(cannot("recover all of the messages"))?;
        } else {
            let request = PlanItemRestoreRequest { item_ids, folder_id, ..Default::default() };
            client.plan_restore(&*address, request).await.map_err(rejected_plan(&address))?;
        }
    }
    let headline = format!(
        "{address} gets {} back.",
        words::counted(items.len() as u64, "message", "messages")
    );
    if let Some(reason) = reason {
        return show_result(&visit, address, reason, headline);
    }
    let note =
        "Each returns to the folder from which it was deleted, or to the INBOX if that is gone.";
    let fields = vec![("address", address), ("items", typed)];
    Proposal { headline, consequences: vec![note.to_owned()], route: ROUTE, fields }
        .show(&visit, "Recover deleted messages")
}
