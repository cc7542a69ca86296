//! Closing a copy while its node goes on: its log is written by others, and waited for here.

use dag_types::{DatabaseId, Generation, ReplicaId};
use storage::copy_directory::CopyDirectory;
use storage::log::LogFault;
use tokio::sync::oneshot;

use crate::copies::CopyNode;
use crate::journal::{CopyOf, Event};
use crate::store::Held;

type Done = Box<dyn FnOnce(Result<(), LogFault>) + Send>;

/// What is called when something is done, and what waits for that.
fn waiting() -> (Done, oneshot::Receiver<Result<(), LogFault>>) {
    let (done, result) = oneshot::channel();
    (Box::new(move |ended| drop(done.send(ended))), result)
}

impl CopyNode {
    /// Closes a copy whose group was stopped. Its directory is unlocked even if the last write fails.
    pub async fn close_copy(&self, database: DatabaseId) {
        let Some(Held { copy, index, attached, identity, path }) = self.store.release(database)
        else {
            return;
        };
        drop(attached);
        let (done, closed) = waiting();
        let closing = self.blocking(move || {
            if let Some(index) = index {
                index.close();
            }
            copy.close(done);
        });
        closing.await;
        match closed.await {
            Ok(Ok(())) => {}
            Ok(Err(fault)) => tracing::warn!(db = %database, %fault, "failed to close a copy"),
            Err(_) => return tracing::warn!(db = %database, "a copy was not closed cleanly"),
        }
        let copy = CopyOf::new(database, identity.generation, identity.replica);
        self.journal.write(&Event::ReplicaClosed { copy, path: &path });
    }

    /// Has the closed copy of the control group follow its leader from the beginning again: of its log only
    /// what lies before `index` stays, and its state is made anew of that.
    pub async fn renew_control(
        &self,
        (generation, replica): (Generation, ReplicaId),
        index: u64,
    ) -> Result<(), String> {
        let place = self.store.place(DatabaseId::CONTROL, "");
        let identity = self.store.root.copy_identity(DatabaseId::CONTROL, generation, replica);
        let (opened, engine) = (place.clone(), self.store.engine());
        let opening = self.blocking(move || CopyDirectory::open(&opened, identity, &*engine));
        let copy = opening
            .await
            .ok_or("the process is shutting down")?
            .map_err(|fault| fault.to_string())?;
        if copy.log.bounds().purged.is_some() {
            return Err("its log does not reach back to its first entry".into());
        }
        let (done, cut) = waiting();
        copy.log.save_committed(None);
        copy.log.truncate_after(index.checked_sub(1), done);
        let cut = cut.await.map_err(|_| "the log was closed".to_owned())?;
        cut.map_err(|fault| fault.to_string())?;
        let (done, closed) = waiting();
        self.blocking(move || copy.close(done)).await;
        drop(closed.await);
        let engine = self.store.engine();
        let emptying =
            self.blocking(move || CopyDirectory::empty_state(&place, &identity, &*engine));
        emptying.await.ok_or("the process is shutting down")?.map_err(|fault| fault.to_string())
    }
}
