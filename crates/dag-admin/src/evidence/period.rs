//! The time that a report covers.

use std::fmt;

use jiff::Timestamp;
use jiff::civil::{Date, DateTime};
use jiff::tz::TimeZone;
use serde::{Deserialize, Serialize, Serializer};

pub(super) const DAY: u64 = 86_400;
const DEFAULT_LENGTH: u64 = 30 * DAY;

/// A Unix time in seconds. JSON has it in the form of RFC 3339.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(try_from = "String")]
pub struct Time(pub u64);

impl Time {
    /// The end of the current second, so that a period up to now includes what has just happened.
    pub fn now() -> Self {
        Self(Timestamp::now().as_second().unsigned_abs() + 1)
    }

    /// Its day in UTC, such as `2 Dec 2026`.
    pub fn date(self) -> String {
        self.timestamp().strftime("%-d %b %Y").to_string()
    }

    fn timestamp(self) -> Timestamp {
        let seconds = i64::try_from(self.0).unwrap_or(i64::MAX);
        Timestamp::from_second(seconds).unwrap_or(Timestamp::MAX)
    }

    fn of(timestamp: Timestamp) -> Self {
        Self(timestamp.as_second().max(0).unsigned_abs())
    }

    /// A day without a time stands for `into_day` seconds after its start.
    fn parse(typed: &str, now: Self, into_day: u64) -> Result<Self, String> {
        let text = typed.trim_matches(|it: char| it.is_whitespace() || it == '\u{feff}');
        let text = text.strip_suffix("UTC").map_or(text, str::trim_end);
        let in_utc = |time: DateTime| TimeZone::UTC.to_timestamp(time).ok().map(Self::of);
        let day = Date::strptime("%Y-%m-%d", text).ok().and_then(|day| in_utc(day.into()));
        let ago = || text.parse::<units::Span>().ok().map(|span| span.0.as_secs());
        day.map(|start| Self(start.0 + into_day))
            .or_else(|| text.parse().ok().map(Self::of))
            .or_else(|| text.parse().ok().and_then(in_utc))
            .or_else(|| ago().map(|seconds| Self(now.0.saturating_sub(seconds))))
            .ok_or_else(|| {
                format!(
                    "Invalid time {typed:?}. Use a date such as 2026-12-01, a time such as \
                     2026-12-01T09:30Z, or an age such as 7d."
                )
            })
    }
}

impl TryFrom<String> for Time {
    type Error = jiff::Error;

    fn try_from(text: String) -> Result<Self, jiff::Error> {
        text.parse().map(Self::of)
    }
}

impl Serialize for Time {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&self.timestamp())
    }
}

/// In UTC, such as `2 Dec 2026, 09:41:05`.
impl fmt::Display for Time {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.timestamp().strftime("%-d %b %Y, %H:%M:%S").fmt(f)
    }
}

/// A time that is not empty.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct Period {
    /// Its first second.
    pub from: Time,
    /// The first second after it.
    pub until: Time,
}

impl Period {
    /// Reads the ends as people type them. A date includes its whole day in UTC. Empty texts give the last 30
    /// days, and the period never extends beyond `now`.
    pub fn parse(since: &str, until: &str, now: Time) -> Result<Self, String> {
        let until = match until.trim() {
            "" => now,
            text => Time::parse(text, now, DAY)?.min(now),
        };
        let from = match since.trim() {
            "" => Time(until.0.saturating_sub(DEFAULT_LENGTH)),
            text => Time::parse(text, now, 0)?,
        };
        if from >= until {
            return Err(format!("The period starts at {from} UTC, but ends at {until} UTC."));
        }
        Ok(Self { from, until })
    }

    pub(super) fn between(from: u64, until: u64) -> Self {
        Self { from: Time(from), until: Time(until) }
    }

    /// Its length.
    pub fn seconds(&self) -> u64 {
        self.until.0.saturating_sub(self.from.0)
    }

    pub(super) fn overlap(self, other: Self) -> Option<Self> {
        let both = Self { from: self.from.max(other.from), until: self.until.min(other.until) };
        (both.from < both.until).then_some(both)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 2026-12-10T12:00:00Z.
    const NOW: Time = Time(1_796_904_000);

    #[test]
    fn the_ends_are_dates_times_or_ages() {
        for (since, until, expected) in [
            ("", "", ["2026-11-10T12:00:00Z", "2026-12-10T12:00:00Z"]),
            ("2026-12-01", " 2026-12-01\n", ["2026-12-01T00:00:00Z", "2026-12-02T00:00:00Z"]),
            ("2D", "2027-01-01", ["2026-12-08T12:00:00Z", "2026-12-10T12:00:00Z"]),
            ("2026-12-01 09:30 UTC", "1h", ["2026-12-01T09:30:00Z", "2026-12-10T11:00:00Z"]),
            ("2026-12-01T09:30+01:00", "", ["2026-12-01T08:30:00Z", "2026-12-10T12:00:00Z"]),
        ] {
            let period = serde_json::to_value(Period::parse(since, until, NOW).unwrap()).unwrap();
            assert_eq!([&period["from"], &period["until"]], expected);
        }
        for (since, until) in [("7", ""), ("2026-02-30", ""), ("2027-01-01", ""), ("1d", "2d")] {
            assert!(Period::parse(since, until, NOW).is_err(), "{since} {until}");
        }
    }
}
