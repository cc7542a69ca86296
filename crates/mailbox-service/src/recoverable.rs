//! What was expunged and can be restored.

use dag_api::mailbox::v1 as api;
use dag_api::{Problem, Reason};
use dag_node::cluster::access::Caller;
use dag_node::request::text::{PageToken, email_id, folder_id, page_size, parse_folder_id};
use dag_node::store::machine::{ReadFault, View};
use dag_types::Role;
use mailbox::Outcome;
use mailbox::command::{PurgeItems, RestoreItems, id_bytes};
use mailbox::query::{self, Item, Page};
use tokio::time::Instant;

use super::audit::object;
use super::{Carried, MailboxServer, Place, Seen, owned_mailbox, parse, unexpected};

impl MailboxServer {
    pub(super) async fn items(
        &self,
        request: api::ListRecoverableItemsRequest,
        caller: &Caller,
        deadline: Instant,
    ) -> Result<api::ListRecoverableItemsResponse, Problem> {
        let place = self.database_of(request.mailbox.as_ref())?;
        let actor = super::actor(request.mailbox.as_ref());
        let page = PageToken::of_query(&["items", &place.mailbox.to_string()]);
        let (after, size) = (page.read(&request.page_token)?, page_size(request.page_size));
        let reads_mail = caller.role != Some(Role::Provisioner) && !only_recovers(caller);
        let read = self.read(place, request.read.as_ref(), deadline, move |view| {
            owned_mailbox(view, place, &actor)?;
            let Page { items, next } = query::list_items(&view, place.mailbox, after, size)?;
            let present = query::items_in_mailbox(&view, place.mailbox, &items)?;
            let items = items.into_iter().map(|item| {
                let in_mailbox = present.contains(&item.id);
                api_item(view, place, item, reads_mail, in_mailbox)
            });
            Ok(Page { items: items.collect::<Result<_, ReadFault>>()?, next })
        });
        let Seen { value, token, staleness } = read.await?;
        Ok(api::ListRecoverableItemsResponse {
            next_page_token: page.write(value.next),
            items: value.items,
            token,
            staleness,
        })
    }

    pub(super) async fn restore(
        &self,
        request: api::RestoreRecoverableItemsRequest,
        caller: &Caller,
        deadline: Instant,
    ) -> Result<api::RestoreRecoverableItemsResponse, Problem> {
        let place = self.database_of(request.mailbox.as_ref())?;
        let restore = RestoreItems {
            mailbox_id: id_bytes(place.mailbox),
            items: request.item_ids.clone(),
            folder: parse_folder_id(&request.folder_id)?.unwrap_or(0),
        };
        if restore.folder != 0 && only_recovers(caller) {
            let folder = restore.folder;
            let read = self.read(place, None, deadline, move |view| {
                Ok(query::rights_table(&view, place.mailbox, folder)?.entries.is_empty())
            });
            if !read.await?.value {
                let text = "the target folder is shared, so others could read the messages there";
                let problem = Problem::new(Reason::CheckFailed, text).check("folder-private");
                return Err(problem.next("have an operator run `dagctl mail recover`"));
            }
        }
        let request_id = &request.request_id;
        let carried = self.carry_out_for(request.mailbox.as_ref(), request_id, restore, deadline);
        let Carried { outcome, token, replayed } = carried.await?;
        let Outcome::Restored(restored) = outcome else {
            return Err(unexpected(place.database));
        };
        let item = |(item_id, at): (&u64, &mailbox::response::StoredAt)| api::RestoredItem {
            item_id: *item_id,
            folder_id: folder_id(at.folder),
            uid_validity: at.uid_validity,
            uid: at.uid,
            email_id: email_id(place.mailbox, at.email_id),
            modseq: at.modseq,
        };
        Ok(api::RestoreRecoverableItemsResponse {
            items: request.item_ids.iter().zip(&restored.stored).map(item).collect(),
            token: Some(token.into()),
            replayed,
        })
    }

    pub(super) async fn purge(
        &self,
        request: api::PurgeRecoverableItemsRequest,
        caller: &Caller,
        deadline: Instant,
    ) -> Result<api::PurgeRecoverableItemsResponse, Problem> {
        self.check_known(&request, deadline).await?;
        let place = self.database_of(request.mailbox.as_ref())?;
        let (mailbox_id, items) = (id_bytes(place.mailbox), request.item_ids);
        let change = format!("{} items: recoverable -> gone", items.len());
        let begun =
            self.node.audit_change(caller, "purge items", object(place.mailbox), change).await;
        let (purge, request_id) = (PurgeItems { mailbox_id, items }, &request.request_id);
        let carried =
            self.carry_out_for(request.mailbox.as_ref(), request_id, purge, deadline).await;
        begun.end(&carried, deadline).await;
        let Carried { outcome, token, replayed } = carried?;
        let Outcome::ItemsPurged(purged) = outcome else {
            return Err(unexpected(place.database));
        };
        let (purged, token) = (purged.items, Some(token.into()));
        Ok(api::PurgeRecoverableItemsResponse { purged, token, replayed })
    }
}

/// Whether the caller must not learn what a message says, even by putting it where others can read it.
pub(super) fn only_recovers(caller: &Caller) -> bool {
    caller.role == Some(Role::Recoverer) || caller.delegate.is_some()
}

fn api_item(
    view: View<'_>,
    place: Place,
    item: Item,
    reads_mail: bool,
    in_mailbox: bool,
) -> Result<api::RecoverableItem, ReadFault> {
    let email = query::get_email(&view, place.mailbox, item.email_id)?.filter(|_| reads_mail);
    Ok(api::RecoverableItem {
        envelope: email.as_ref().and_then(parse::envelope),
        in_mailbox,
        item_id: item.id,
        email_id: email_id(place.mailbox, item.email_id),
        folder_id: folder_id(item.folder),
        uid: item.uid,
        system_flags: item.system_flags,
        keywords: item.keywords,
        size: item.size,
        delete_time: Some(dag_api::convert::timestamp(item.deleted)),
        deleted_by: item.deleted_by,
        purge_time: item.purge.map(dag_api::convert::timestamp),
        blake3: item.blake3,
    })
}
