//! Compiled scripts, by the hashes of their texts. A changed script is another entry, so nothing is ever outdated.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};

use mail_sieve::{Error, Script};

/// When they take more, all are dropped.
const BYTES_MAX: usize = 32 << 20;

type Compiled = Result<Arc<Script>, Error>;

#[derive(Default)]
pub struct CompiledScripts(Mutex<(HashMap<blake3::Hash, Compiled>, usize)>);

impl CompiledScripts {
    /// None if the script is not known, and its text is longer than `compiles_up_to`.
    pub fn get(&self, text: &str, compiles_up_to: usize) -> Option<Compiled> {
        let lock = || self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let hash = blake3::hash(text.as_bytes());
        if let Some(known) = lock().0.get(&hash) {
            return Some(known.clone());
        }
        let compiled =
            (text.len() <= compiles_up_to).then(|| Script::compile(text).map(Arc::new))?;
        let bytes = 200 + compiled.as_ref().map_or(0, |it| it.bytes());
        let mut all = lock();
        let dropped = (all.1 + bytes > BYTES_MAX).then(|| std::mem::take(&mut *all));
        all.0.insert(hash, compiled.clone());
        all.1 += bytes;
        drop((all, dropped));
        Some(compiled)
    }
}
