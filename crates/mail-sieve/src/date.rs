//! The parts of a date (RFC 5260 4.2).

use alloc::format;
use alloc::string::{String, ToString as _};

use mail_mime::fields::DateTime;

pub(crate) const PARTS: [&str; 13] = [
    "year", "month", "day", "date", "julian", "hour", "minute", "second", "time", "iso8601",
    "std11", "zone", "weekday",
];
const DAY: i64 = 24 * 60 * 60;

/// The minutes by which a zone such as `+0100` is ahead of UTC.
pub(crate) fn zone(text: &str) -> Option<i64> {
    let digits = text.strip_prefix(['+', '-'])?;
    let is_valid = digits.len() == 4 && digits.bytes().all(|it| it.is_ascii_digit());
    let number: i64 = digits.parse().ok().filter(|_| is_valid)?;
    Some((number / 100 * 60 + number % 100) * if text.starts_with('-') { -1 } else { 1 })
}

/// A part of a time in seconds since 1970, in a zone.
pub(crate) fn part(name: &str, time: i64, zone: i64) -> String {
    let local = time + 60 * zone;
    let DateTime { year, month, day, hour, minute, second, .. } = DateTime::from_timestamp(local);
    let (days, sign) = (local.div_euclid(DAY), if zone < 0 { '-' } else { '+' });
    let (weekday, hours, minutes) =
        ((days + 4).rem_euclid(7) as usize, zone.abs() / 60, zone.abs() % 60);
    let other = |name| part(name, time, zone);
    match &*name.to_ascii_lowercase() {
        "year" => format!("{year:04}"),
        "month" => format!("{month:02}"),
        "day" => format!("{day:02}"),
        "date" => format!("{year:04}-{month:02}-{day:02}"),
        "julian" => (days + 40_587).to_string(),
        "hour" => format!("{hour:02}"),
        "minute" => format!("{minute:02}"),
        "second" => format!("{second:02}"),
        "time" => format!("{hour:02}:{minute:02}:{second:02}"),
        "iso8601" if zone == 0 => format!("{}T{}Z", other("date"), other("time")),
        "iso8601" => format!("{}T{}{sign}{hours:02}:{minutes:02}", other("date"), other("time")),
        "zone" => format!("{sign}{hours:02}{minutes:02}"),
        "weekday" => weekday.to_string(),
        _ => {
            let weekday = &"SunMonTueWedThuFriSat"[3 * weekday..][..3];
            let month = &"JanFebMarAprMayJunJulAugSepOctNovDec"[3 * usize::from(month - 1)..][..3];
            format!("{weekday}, {day:02} {month} {year:04} {} {}", other("time"), other("zone"))
        }
    }
}
