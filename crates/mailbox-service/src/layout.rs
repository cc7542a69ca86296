//! What has been computed from the bytes of large messages, so that fetching one in pieces reads it only once.
//!
//! A layout is a function of the content alone and is found by its digest, so it is never out of date. It holds
//! offsets, not content: about 24 bytes for every 64 KiB.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use dag_api::mailbox::v1::BodyPart;
use mail_mime::Conversion;
use mailbox::query::Email;

/// Smaller messages are read again instead.
pub(super) const SMALL_BYTES: u64 = 256 << 10;
/// The layouts that were used last are kept.
const LAYOUTS_MAX: usize = 256;

/// The digest, and whether line ends are converted.
type Key = ([u8; 32], bool);

static RECENT: Mutex<VecDeque<(Key, Arc<Layout>)>> = Mutex::new(VecDeque::new());

#[derive(Default)]
pub(super) struct Layout {
    pub line_ends: Memo<Conversion>,
    pub tree: Memo<BodyPart>,
    decodings: Mutex<Vec<(Range<u64>, Arc<Memo<Conversion>>)>>,
}

impl Layout {
    pub fn of(email: &Email, is_converted: bool) -> Arc<Self> {
        if email.size <= SMALL_BYTES {
            return Arc::default();
        }
        let (key, mut recent) = ((email.digest, is_converted), lock(&RECENT));
        let known = recent.iter().position(|(it, _)| *it == key).and_then(|at| recent.remove(at));
        let layout = known.map(|(_, layout)| layout).unwrap_or_default();
        recent.truncate(LAYOUTS_MAX - 1);
        recent.push_front((key, Arc::clone(&layout)));
        layout
    }

    /// The decoding of the part whose body has this range.
    pub fn decoding(&self, body: &Range<u64>) -> Arc<Memo<Conversion>> {
        let mut all = lock(&self.decodings);
        if let Some((_, known)) = all.iter().find(|(range, _)| range == body) {
            return known.clone();
        }
        let new = Arc::<Memo<Conversion>>::default();
        all.push((body.clone(), new.clone()));
        new
    }
}

/// A value that is computed once. The retry of a slow read waits for it instead of computing it a second time.
pub(super) struct Memo<T>(Mutex<Option<Arc<T>>>);

impl<T> Default for Memo<T> {
    fn default() -> Self {
        Self(Mutex::new(None))
    }
}

impl<T> Memo<T> {
    pub fn get<E>(&self, compute: impl FnOnce() -> Result<T, E>) -> Result<Arc<T>, E> {
        let mut value = lock(&self.0);
        match &*value {
            Some(known) => Ok(known.clone()),
            None => Ok(value.insert(Arc::new(compute()?)).clone()),
        }
    }

    pub fn forget(&self) {
        *lock(&self.0) = None;
    }
}

/// A panic leaves none of these values half changed.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
