//! Decides whether a read that fails concerns its object or the whole target.
//!
//! No response says which it is: a server denies one object as it denies all, and a bad sector gives the same error as
//! a lost disk. An object is therefore unreadable only if it keeps failing while others are read in between.

use std::hash::{BuildHasher as _, RandomState};
use std::ops::Range;

use backup_target::{ErrorKind, Target};
use bytes::Bytes;

use super::{Object, Repository};
use crate::{Damage, Error, ObjectName};

/// The other objects that are tried before the target is taken to be down.
const WITNESSES: usize = 8;
/// It is also taken to be down when this many of them have failed for a transient reason. One may be a second bad file.
const OUTAGES: usize = 2;
/// How often a read that fails for a transient reason is repeated, each time after another object was read.
const TRANSIENT_REPEATS: usize = 6;

impl Repository {
    /// Reads a range of an object as it is stored.
    pub(super) async fn read_stored(
        &self,
        object: &Object,
        range: Range<u64>,
    ) -> Result<Bytes, Error> {
        let target = &*self.shared.target;
        let is_suspect =
            matches!(self.listing().damage.get(&object.name), Some(Damage::Unreadable(_)));
        // Nobody waits twice for the same object, but an outage that has started since is waited for.
        if let Some(direct) = target.without_waiting().filter(|_| is_suspect) {
            match self.read_from(direct, object, &range).await {
                Err(Error::Target(_)) => {}
                result => return result,
            }
        }
        self.read_from(target, object, &range).await
    }

    async fn read_from(
        &self,
        target: &dyn Target,
        object: &Object,
        range: &Range<u64>,
    ) -> Result<Bytes, Error> {
        // A witness that is waited for would make throttling look like damage.
        let direct = target.without_waiting().unwrap_or(target);
        let name = object.name.to_string();
        let (mut witnesses, mut failures, mut outages) = (None, 0, 0);
        loop {
            let from = if failures == 0 { target } else { direct };
            let error = match from.get(&name, &object.version, Some(range.clone())).await {
                Ok(bytes) => return Ok(bytes),
                Err(error) if error.kind == ErrorKind::NotFound => {
                    return Err(self.found(object.name, Damage::Missing));
                }
                Err(error) => error,
            };
            let is_transient = error.kind.is_transient();
            let witnesses = witnesses.get_or_insert_with(|| self.witnesses(object, is_transient));
            if !read_any(direct, witnesses, &mut outages).await {
                return Err(error.into());
            }
            failures += 1;
            if failures > if is_transient { TRANSIENT_REPEATS } else { 1 } {
                return Err(self.found(object.name, Damage::Unreadable(error.into())));
            }
        }
    }

    /// Other objects from all over the repository, the first to try last. They are chosen at random, because this
    /// machine may have cached those that it has read. A definite refusal does not come from a lost disk, so the latest
    /// segment counts too: a rule that archives old objects reaches it last.
    fn witnesses(&self, suspect: &Object, is_transient: bool) -> Vec<Object> {
        let latest = self.latest().map(|point| point.segment).filter(|_| !is_transient);
        let listing = self.listing();
        let is_fit =
            |name: &ObjectName| *name != suspect.name && !listing.damage.contains_key(name);
        let others = || listing.names().filter(is_fit);
        let step = others().count().div_ceil(WITNESSES).max(1);
        let first = RandomState::new().hash_one(0) as usize % step;
        let names = others().skip(first).step_by(step).chain(latest.filter(is_fit));
        names.filter_map(|name| listing.object(name)).filter(|it| it.size > 0).collect()
    }
}

/// Whether the last byte of one of these objects can be read. Those that fail are removed, and the one that succeeds
/// goes behind the others. `outages` counts the transient failures.
async fn read_any(target: &dyn Target, witnesses: &mut Vec<Object>, outages: &mut usize) -> bool {
    while *outages < OUTAGES
        && let Some(witness) = witnesses.pop()
    {
        let (name, end) = (witness.name.to_string(), witness.size);
        match target.get(&name, &witness.version, Some(end - 1..end)).await {
            Ok(_) => {
                witnesses.insert(0, witness);
                return true;
            }
            Err(error) => *outages += usize::from(error.kind.is_transient()),
        }
    }
    false
}
