//! Exports what a mailbox has besides its messages: the manifest, and the content of its recoverable items.

use std::fs::File;
use std::io::{BufWriter, Write as _};
use std::path::Path;

use dag_admin::manifest::{MANIFEST_FILE, Manifest, RECOVERABLE_FILE};
use futures::{StreamExt as _, stream};

use super::Exporter;
use crate::failure::Result;

/// The items that are read concurrently.
const READS: usize = 8;

impl Exporter<'_> {
    /// Writes both files. Returns the number of recoverable items whose content was exported.
    pub(super) async fn export_manifest(&self, manifest: &Manifest, top: &Path) -> Result<u64> {
        let mut file = BufWriter::new(File::create_new(top.join(MANIFEST_FILE))?);
        serde_json::to_writer_pretty(&mut file, manifest).map_err(anyhow::Error::from)?;
        writeln!(file).and_then(|()| file.flush())?;
        if manifest.recoverable.is_empty() {
            return Ok(0);
        }
        let mut file = BufWriter::new(File::create_new(top.join(RECOVERABLE_FILE))?);
        let read = async |number: u64| (number, self.source.item(number).await);
        let numbers = manifest.recoverable.iter().map(|entry| entry.item);
        let (mut contents, mut count) = (stream::iter(numbers).map(read).buffered(READS), 0);
        while let Some((number, content)) = contents.next().await {
            let part = format_args!("recoverable item {number}");
            if let Some(content) = self.unless_lost(part, content)?.flatten() {
                let content = data_encoding::BASE64.encode(&content);
                writeln!(file, r#"{{"item":{number},"content":"{content}"}}"#)?;
                count += 1;
            }
        }
        file.flush()?;
        Ok(count)
    }
}
