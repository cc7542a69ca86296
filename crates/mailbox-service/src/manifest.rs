//! The rows from which `dagctl` makes the manifest of an export.

use dag_api::Problem;
use dag_api::mailbox::v1 as api;
use tokio::time::Instant;

use super::{MailboxServer, Seen, owned_mailbox, stored};

impl MailboxServer {
    pub(super) async fn manifest(
        &self,
        request: api::ReadManifestRequest,
        deadline: Instant,
    ) -> Result<api::ReadManifestResponse, Problem> {
        let place = self.database_of(request.mailbox.as_ref())?;
        let (actor, after) = (super::actor(request.mailbox.as_ref()), request.page_token);
        let read = self.read(place, request.read.as_ref(), deadline, move |view| {
            owned_mailbox(view, place, &actor)?;
            Ok(stored::manifest_page(view, place.mailbox, &after)?)
        });
        let Seen { value, token, staleness } = read.await?;
        Ok(api::ReadManifestResponse { page: Some(value), token, staleness })
    }
}
