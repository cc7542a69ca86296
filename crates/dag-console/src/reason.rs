//! The reason that a person gives for the audit log.

/// The audit log keeps a reason of this length whole.
pub const REASON_BYTES_MAX: usize = 500;

/// Why this cannot be the reason for a change.
pub fn reason_fault(reason: &str) -> Option<String> {
    match reason.trim().len() {
        0 => Some("Give a reason for the audit log.".to_owned()),
        1..=REASON_BYTES_MAX => None,
        length => {
            Some(format!("Shorten the reason: it has {length} bytes, and {REASON_BYTES_MAX} fit."))
        }
    }
}
