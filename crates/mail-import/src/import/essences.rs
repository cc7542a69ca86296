//! The stored messages that contain a mail program's flags.
//!
//! Thunderbird and mutt rewrite those fields in their mbox files, so a message that was read between two imports has
//! another content. Only its [essence](super::forms::essence) is the same.

use dag_client::{Client, Error};

use super::forms::{essence, has_flags};
use super::known::content_of;
use super::table::Table;

/// Where those messages are.
#[derive(Debug, Default)]
pub struct Essences {
    folders: Vec<String>,
    /// By essence: the position of a folder, and a UID.
    places: Table,
}

impl Essences {
    /// Downloads every message that no delivery has brought.
    pub async fn read(client: &Client, address: &str) -> anyhow::Result<Self> {
        let mut all = Self::default();
        for (position, folder) in (0..).zip(client.folders(address).await?) {
            let mut token = String::new();
            loop {
                let page = client.list(address, &folder.folder_id, None, &token).await?;
                for message in page.messages.iter().filter(|it| it.delivery_id.is_empty()) {
                    let content = fetch(client, address, &folder.folder_id, message.uid).await?;
                    if let Some(content) = content.filter(|it| has_flags(it)) {
                        let place = [position, message.uid, 0, 0];
                        all.places.update(content_of(&essence(&content)), |it| *it = place)?;
                    }
                }
                token = page.next_page_token;
                if token.is_empty() {
                    break;
                }
            }
            all.folders.push(folder.folder_id);
        }
        Ok(all)
    }

    /// The stored form of a message.
    pub async fn find(
        &mut self,
        client: &Client,
        address: &str,
        content: &[u8],
    ) -> anyhow::Result<Option<Vec<u8>>> {
        Ok(match self.places.update(content_of(&essence(content)), |it| *it)? {
            [_, 0, ..] => None,
            [folder, uid, ..] => {
                fetch(client, address, &self.folders[folder as usize], uid).await?
            }
        })
    }
}

/// Nothing if the message is damaged or has just been removed.
pub async fn fetch(
    client: &Client,
    address: &str,
    folder_id: &str,
    uid: u32,
) -> Result<Option<Vec<u8>>, Error> {
    match client.fetch(address, folder_id, uid).await {
        Ok(fetched) => Ok(Some(fetched.content.into())),
        Err(error) if error.problem().is_some() && !error.is_retryable() => Ok(None),
        Err(error) => Err(error),
    }
}
