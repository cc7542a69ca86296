//! Log lines for the journal, which reads a line's priority from a prefix and adds the time itself.

use tracing::Level;

/// Whether standard error goes to the journal. The variable alone may be inherited (systemd.exec(5)).
pub fn logs_to_journal() -> bool {
    let Ok(stream) = std::env::var("JOURNAL_STREAM") else { return false };
    rustix::fs::fstat(std::io::stderr())
        .is_ok_and(|it| stream == format!("{}:{}", it.st_dev, it.st_ino))
}

/// What marks a line that is printed to standard error as an error.
pub fn error_prefix() -> &'static str {
    if logs_to_journal() { prefix(Level::ERROR) } else { "" }
}

/// See sd-daemon(3).
pub fn prefix(level: Level) -> &'static str {
    match level {
        Level::ERROR => "<3>",
        Level::WARN => "<4>",
        Level::INFO => "<6>",
        _ => "<7>",
    }
}
