//! Objects under `dag/`: the whole directory and list of mailboxes, with the DAG's definition, grants and audit log.

use std::sync::atomic::Ordering;

use anyhow::ensure;
use dag_types::{DagId, DatabaseId};
use prost::Message as _;

use crate::context::{Context, millis};
use crate::mirror::Saved;

/// What the last object of this run described, and when.
#[derive(Default)]
pub struct Description {
    last: Option<(DagId, Vec<DatabaseId>, u64)>,
}

impl Description {
    /// One is due at the start, every `dag_interval`, when the databases change, and after damage.
    pub async fn write_if_due(&mut self, context: &Context, saved: &Saved) -> anyhow::Result<()> {
        let Some(segment) = saved.segment else { return Ok(()) };
        let is_readable = context.repository.protection(saved.number()).has_directory();
        if context.needs_description.swap(false, Ordering::SeqCst) || !is_readable {
            self.last = None;
        }
        let (dag, now_ms) = (saved.ledger.dag, context.now_ms());
        let databases: Vec<DatabaseId> = saved.ledger.databases.keys().copied().collect();
        let is_current = self.last.as_ref().is_some_and(|(of, listed, written_ms)| {
            let is_recent = now_ms.abs_diff(*written_ms) < millis(context.settings.dag_interval);
            *of == dag && *listed == databases && is_recent
        });
        if is_current {
            return Ok(());
        }
        let description = context.source.describe().await?;
        ensure!(description.dag_id == dag.0[..], "the node that responded belongs to another DAG");
        let mut writer = context.repository.dag_writer(segment)?;
        saved.entries.values().for_each(|entry| writer.add_mailbox(*entry));
        writer.add_directory_rows(
            saved.directory.iter().map(|(key, value)| (key.clone(), value.clone())),
        );
        let objects = writer.finish(&description.encode_to_vec())?;
        context.upload_all(objects).await?;
        self.last = Some((dag, databases, now_ms));
        Ok(())
    }
}
