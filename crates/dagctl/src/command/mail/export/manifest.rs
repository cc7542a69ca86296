//! Exports what a mailbox has besides its messages: the manifest, and the content of its recoverable items.

use std::fs::File;
use std::io::{BufWriter, Write as _};
use std::path::Path;

use bytes::Bytes;
use dag_admin::manifest::{MANIFEST_FILE, Manifest, RECOVERABLE_FILE, fetch_item};
use futures::{StreamExt as _, stream};

use super::Source;
use crate::failure::Result;

/// The items that are read concurrently.
const READS: usize = 8;

impl Source<'_> {
    pub(super) async fn manifest(&self, address: &str) -> Result<Option<Manifest>> {
        match self {
            Self::Mailbox { client, .. } => Manifest::read(client, address).await.map(Some),
            Self::Snapshot { reader, mailbox_id, .. } => {
                reader.manifest(mailbox_id).await.map(Some)
            }
            Self::Stopped { node, mailbox } => node.manifest(mailbox),
            Self::Backup { saved, .. } => saved.manifest().map(Some),
        }
    }

    /// Writes both files. Returns the number of recoverable items whose content was exported.
    pub(super) async fn export_manifest(
        &self,
        address: &str,
        manifest: &Manifest,
        top: &Path,
    ) -> Result<u64> {
        let mut file = BufWriter::new(File::create_new(top.join(MANIFEST_FILE))?);
        serde_json::to_writer_pretty(&mut file, manifest).map_err(anyhow::Error::from)?;
        writeln!(file).and_then(|()| file.flush())?;
        if manifest.recoverable.is_empty() {
            return Ok(0);
        }
        let mut file = BufWriter::new(File::create_new(top.join(RECOVERABLE_FILE))?);
        let read = async |number: u64| (number, self.item(address, number).await);
        let numbers = manifest.recoverable.iter().map(|entry| entry.item);
        let (mut contents, mut count) = (stream::iter(numbers).map(read).buffered(READS), 0);
        while let Some((number, content)) = contents.next().await {
            if let Some(content) = content? {
                let content = data_encoding::BASE64.encode(&content);
                writeln!(file, r#"{{"item":{number},"content":"{content}"}}"#)?;
                count += 1;
            }
        }
        file.flush()?;
        Ok(count)
    }

    /// It is `None` if the item has left a live mailbox since, or if it is damaged, which is noted as a problem.
    async fn item(&self, address: &str, number: u64) -> Result<Option<Bytes>> {
        let (read, problems) = match self {
            Self::Stopped { node, mailbox } => return node.item(mailbox, number),
            Self::Mailbox { client, problems } => {
                (fetch_item(client, address, number).await.map(Ok), problems)
            }
            Self::Snapshot { reader, mailbox_id, problems } => {
                let fetched = reader.fetch_item(mailbox_id, number).await;
                (fetched.map(|fetched| Ok(Some(fetched.content))), problems)
            }
            Self::Backup { saved, problems } => (Ok(saved.item(number).await?.map(Some)), problems),
        };
        let why = match read {
            Ok(Ok(content)) => return Ok(content),
            Ok(Err(why)) => why,
            Err(failure) if failure.is_damaged_message() => failure.why.join("; "),
            Err(failure) => return Err(failure),
        };
        problems.borrow_mut().push(format!("recoverable item {number}: {why}"));
        Ok(None)
    }
}

/// The line that tells of a hidden file with expunged messages, unless there are none.
pub fn recoverable_note(count: u64) -> Option<String> {
    (count > 0).then(|| format!("Also exported, in {RECOVERABLE_FILE}: {count} recoverable items."))
}
