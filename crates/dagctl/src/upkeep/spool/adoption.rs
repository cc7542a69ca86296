//! Gives a shadow to each entry that has none: the one that it had under another queue ID, or a new one.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use daemon::queue_files::new_id;
use dag_client::v1::Shadow;
use mailbox::spool::Adoption;

use super::entries::Entry;
use super::reconcile::{Findings, REMEMBERED_MAX, Reconciler, WORK_TIME};
use super::survey::{Pair, Pairs};

/// Entries without a shadow, by the ID that their shadow has or should get. A shadow covers one entry, so any other
/// that names it gets a random ID. It may then be sent twice, but is never deleted in place of the first.
type Claims = HashMap<Bytes, Arc<Entry>>;

fn add_claim(claims: &mut Claims, shadow_id: Bytes, entry: Arc<Entry>) {
    let shadow_id = if claims.contains_key(&shadow_id) { new_id() } else { shadow_id };
    claims.insert(shadow_id, entry);
}

impl Reconciler {
    /// Also returns the shadows that now belong to another entry than the survey says.
    pub async fn adopt(
        &mut self,
        pairs: &Pairs,
        findings: &mut Findings,
    ) -> anyhow::Result<(Adoption, HashSet<Bytes>)> {
        let mut adoption = Adoption::Complete;
        let mut claims = self.claim(pairs.clone(), &mut adoption, findings).await?;
        let relinked = self.relink(pairs.clone(), &mut claims, findings)?;
        let start = Instant::now();
        for (shadow_id, entry) in claims {
            if start.elapsed() > WORK_TIME / 2 {
                self.postpone(&entry, findings);
                continue;
            }
            match self.store(shadow_id, &entry).await {
                Ok(false) if entry.has_left() => adoption = Adoption::Uncertain,
                Ok(_) => {}
                Err(error) => self.note_unshadowed(&entry, error, findings)?,
            }
        }
        Ok((if findings.has_more_work { Adoption::Unfinished } else { adoption }, relinked))
    }

    async fn claim(
        &mut self,
        pairs: Pairs,
        adoption: &mut Adoption,
        findings: &mut Findings,
    ) -> anyhow::Result<Claims> {
        let earlier = std::mem::take(&mut self.unshadowed);
        let mut claims = Claims::new();
        let start = Instant::now();
        for pair in pairs {
            let Pair::Unshadowed { entry, is_marked } = pair? else { continue };
            if !is_marked && entry.has_left() {
                *adoption = Adoption::Uncertain;
                continue;
            }
            if !entry.is_accepted() {
                continue;
            }
            // The milter may have stored its shadow since they were listed.
            let must_wait = is_marked && !earlier.contains(&entry.id);
            if self.failures.contains_key(entry.id.as_bytes()) {
                findings.unshadowed += 1;
            } else if must_wait && self.unshadowed.len() < REMEMBERED_MAX {
                self.unshadowed.insert(entry.id.clone());
            } else if must_wait || start.elapsed() > WORK_TIME / 2 {
                self.postpone(&entry, findings);
            } else {
                match entry.message(&self.queue_directory).await {
                    Ok(Some(message)) => add_claim(&mut claims, message.shadow_id, entry),
                    Ok(None) if entry.has_left() => *adoption = Adoption::Uncertain,
                    Ok(None) => {}
                    Err(error) => self.note_unshadowed(&entry, error, findings)?,
                }
            }
        }
        Ok(claims)
    }

    /// Moves the marks of the claimed shadows that exist. The claims that remain need a new shadow.
    fn relink(
        &mut self,
        pairs: Pairs,
        claims: &mut Claims,
        findings: &mut Findings,
    ) -> anyhow::Result<HashSet<Bytes>> {
        let mut relinked = HashSet::new();
        for pair in pairs {
            if claims.is_empty() {
                break;
            }
            let Pair::Shadow(known, old) = pair? else { continue };
            let Some(new) = claims.remove(&known.shadow.shadow_id) else { continue };
            if old.path.is_none() || old.has_left() {
                self.files.mark(&known.shadow.shadow_id, &new.id)?;
                self.unmark(&known)?;
                relinked.insert(known.shadow.shadow_id);
                findings.has_more_work = true;
            } else if !old.is_accepted() {
                // Postfix is still picking it up.
                self.postpone(&new, findings);
            } else {
                claims.insert(new_id(), new);
            }
        }
        Ok(relinked)
    }

    /// False if the entry needs no shadow now.
    async fn store(&self, shadow_id: Bytes, entry: &Entry) -> anyhow::Result<bool> {
        let Some(message) = entry.message(&self.queue_directory).await? else { return Ok(false) };
        self.files.mark(&shadow_id, &entry.id)?;
        let envelope = Some(message.envelope);
        let shadow = Shadow { shadow_id, entry: entry.id.clone(), envelope, ..Shadow::default() };
        self.client.store_shadow(&self.queue_id, shadow, &message.content).await?;
        Ok(true)
    }

    /// Leaves an entry to the next round.
    fn postpone(&mut self, entry: &Entry, findings: &mut Findings) {
        findings.unshadowed += 1;
        findings.has_more_work = true;
        if self.unshadowed.len() < REMEMBERED_MAX {
            self.unshadowed.insert(entry.id.clone());
        }
    }

    fn note_unshadowed(
        &mut self,
        entry: &Entry,
        error: anyhow::Error,
        findings: &mut Findings,
    ) -> anyhow::Result<()> {
        findings.unshadowed += 1;
        let what = format!("message {} has no shadow", entry.id);
        self.note_failure(entry.id.clone().into(), what, error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_that_name_the_same_shadow_each_get_one() {
        let shadow_id = new_id();
        let mut claims = Claims::new();
        for id in ["4Q", "5Q", "6Q"] {
            let entry = Entry { id: id.into(), ..Entry::default() };
            add_claim(&mut claims, shadow_id.clone(), entry.into());
        }
        assert_eq!((claims.len(), &*claims[&shadow_id].id), (3, "4Q"));
    }
}
