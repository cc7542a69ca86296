//! Which names an object can have. The rule keeps every name inside the repository, on every target.

use crate::error::{Cause, ErrorKind};

/// The longest file name on common file systems.
const MAX_PART: usize = 255;

fn is_part(part: &str) -> bool {
    (1..=MAX_PART).contains(&part.len())
        && !part.starts_with('.')
        && part.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.=@+".contains(&byte))
}

pub(crate) fn is_valid(name: &str) -> bool {
    name.split('/').all(is_part)
}

pub(crate) fn check(name: &str) -> Result<(), Cause> {
    if is_valid(name) {
        return Ok(());
    }
    Err(Cause::new(ErrorKind::Invalid, format!("{name:?} is not a valid object name")))
}

/// Checks the start of a name.
pub(crate) fn check_prefix(prefix: &str) -> Result<(), Cause> {
    if prefix.is_empty() { Ok(()) } else { check(prefix.strip_suffix('/').unwrap_or(prefix)) }
}
