//! Unix times in seconds, and their dates in UTC.

use jiff::Timestamp;
use jiff::tz::TimeZone;

pub use crate::watch::now_ms;

pub const MINUTE: u64 = 60;
pub const HOUR: u64 = 60 * MINUTE;
pub const DAY: u64 = 24 * HOUR;
pub const WEEK: u64 = 7 * DAY;
/// The start of the year 9000. No later time is stored, so every stored time has a date.
pub const END: u64 = 221_845_392_000;

/// The wall clock.
pub fn now() -> u64 {
    now_ms() / 1_000
}

/// A time in a `strftime` format.
pub fn format(time: u64, pattern: &str) -> String {
    let moment = Timestamp::from_second(time.min(END) as i64).unwrap_or(Timestamp::MAX);
    moment.strftime(pattern).to_string()
}

/// The start of a day such as `2026-12-27`.
pub fn start_of(date: &str) -> Option<u64> {
    let start = date.parse::<jiff::civil::Date>().ok()?.to_zoned_datetime(TimeZone::UTC).ok()?;
    u64::try_from(start.timestamp().as_second()).ok().filter(|time| *time < END)
}

/// The time of day, with the date unless it is that of `now`.
pub fn moment(time: u64, now: u64) -> String {
    format(time, if time / DAY == now / DAY { "%H:%M:%S" } else { "%-d %b %H:%M" })
}
