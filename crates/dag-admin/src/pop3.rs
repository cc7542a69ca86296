//! The IDs that POP3 clients know messages by, where they come from another server.

use std::collections::BTreeMap;

use dag_client::v1::{Folder, ScanMessagesRequest};
use dag_client::{Client, Error};
pub use mailbox::limits::is_pop3_id;

/// A message as POP3 lists it.
pub struct ListedMessage {
    /// With CRLF line ends.
    pub size: u64,
    /// None if the ID follows from the UID.
    pub id: Option<String>,
}

/// The messages of a folder by their UIDs.
pub async fn list(
    client: &Client,
    address: &str,
    folder: &Folder,
) -> Result<BTreeMap<u32, ListedMessage>, Error> {
    let mut request = ScanMessagesRequest {
        folder_id: folder.folder_id.clone(),
        expected_uid_validity: folder.uid_validity,
        with_dates_and_sizes: true,
        skip_damaged: true,
        ..Default::default()
    };
    let mut all = BTreeMap::new();
    loop {
        let page = client.scan_messages(address, request.clone()).await?;
        let listed = |(uid, size)| (uid, ListedMessage { size, id: None });
        all.extend(page.uids.into_iter().zip(page.sizes).map(listed));
        for known in page.pop3_ids {
            all.entry(known.uid).and_modify(|it| it.id = Some(known.id));
        }
        request.after_uid = page.next_after_uid;
        if request.after_uid == 0 {
            return Ok(all);
        }
    }
}
