//! Lists the changes that a merge has not applied.

use dag_api::Problem;
use dag_api::admin::v1 as api;
use dag_types::{DagVersion, DatabaseId, MailboxId};
use directory::{query, report};
use tokio::time::Instant;

use crate::node::Node;
use crate::request::admission::Kind;
use crate::request::{status, text};
use crate::store::machine::View;

/// A name can have 8 KiB.
const PAGE: usize = 250;

impl Node {
    pub(super) async fn list_unmerged_changes(
        &self,
        request: api::ListUnmergedChangesRequest,
        deadline: Instant,
    ) -> Result<api::ListUnmergedChangesResponse, Problem> {
        self.check_dag_version(DagVersion::PROPERTIES)?;
        let _permit = self.admit(DatabaseId::DIRECTORY, Kind::Read, 0)?;
        let reading = self.read(DatabaseId::DIRECTORY, deadline).await?;
        let (view, unreadable) = (View(&*reading.view), |fault| status::directory_fault(&fault));
        let page = report::page(&view, &request.page_token, PAGE).map_err(unreadable)?;
        let id = |bytes: &[u8]| MailboxId::from_slice(bytes).filter(|id| *id != MailboxId::NIL);
        let shown = |bytes: &[u8]| id(bytes).map(|id| id.to_string()).unwrap_or_default();
        let mut changes = Vec::new();
        for change in page.changes {
            let record =
                query::by_id(&view, id(&change.mailbox).unwrap_or_default()).map_err(unreadable)?;
            changes.push(api::UnmergedChange {
                mailbox_id: shown(&change.mailbox),
                deleted: record.as_ref().is_some_and(|record| !record.is_live()),
                address: record.map(|record| record.address).unwrap_or_default(),
                kind: change.kind().code().into(),
                folder_id: if change.folder == 0 {
                    String::new()
                } else {
                    text::folder_id(change.folder)
                },
                number: change.number,
                other_mailbox_id: shown(&change.other),
                text: change.text,
            });
        }
        Ok(api::ListUnmergedChangesResponse { changes, next_page_token: page.next })
    }
}
