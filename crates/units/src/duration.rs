//! Durations such as `150ms`, `90s`, `1h30m`, `7d` and `2 weeks`.
//!
//! A day has 24 hours. Months and years have no fixed length and are rejected. Case does not matter.

use std::fmt;
use std::marker::PhantomData;
use std::str::FromStr;
use std::time::Duration;

use jiff::{SignedDuration, SpanRelativeTo};
use serde::{Deserialize, Deserializer};

use crate::{NO_UNIT, ParseError, TOO_LARGE, TextVisitor, UNREADABLE};

const FORMS: &str = "a number with ms, s, m, h, d or w, such as 150ms, 90s, 1h30m or 7d; \
                     larger units come first, and days and weeks take no fraction";
const DAY_SECONDS: u64 = 86_400;

/// The longest duration that any release accepted.
const LONGEST: Duration = Duration::from_millis(u64::MAX);

/// A duration. Its text must have a unit, unless it is 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Span(pub Duration);

impl FromStr for Span {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        parse(text).map(Self).map_err(|cause| invalid(text, cause))
    }
}

impl fmt::Display for Span {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}ms", self.0.as_millis())
    }
}

impl<'de> Deserialize<'de> for Span {
    fn deserialize<D: Deserializer<'de>>(source: D) -> Result<Self, D::Error> {
        source.deserialize_any(TextVisitor(PhantomData))
    }
}

/// Parses the value of an option whose bare numbers are seconds.
pub fn seconds(text: &str) -> Result<Duration, ParseError> {
    with_default_unit(text, 1)
}

/// Parses the value of an option whose bare numbers are hours.
pub fn hours(text: &str) -> Result<Duration, ParseError> {
    with_default_unit(text, 3_600)
}

/// Parses the value of an option that counts whole days, and returns their number.
pub fn days(text: &str) -> Result<u64, ParseError> {
    if let Ok(days) = text.trim().parse() {
        return Ok(days);
    }
    let Span(duration) = text.parse()?;
    let days = duration.as_secs() / DAY_SECONDS;
    if duration != Duration::from_secs(days * DAY_SECONDS) {
        let error = invalid(text, "it is not a whole number of days");
        return Err(ParseError { forms: "days or weeks, such as 30, 30d or 2w", ..error });
    }
    Ok(days)
}

fn with_default_unit(text: &str, unit_seconds: u64) -> Result<Duration, ParseError> {
    let Ok(number) = text.trim().parse::<u64>() else {
        return text.parse().map(|Span(duration)| duration);
    };
    let seconds = number.checked_mul(unit_seconds).filter(|seconds| *seconds <= u32::MAX.into());
    seconds.map(Duration::from_secs).ok_or_else(|| invalid(text, TOO_LARGE))
}

fn invalid(text: &str, cause: &'static str) -> ParseError {
    ParseError { quantity: "duration", text: text.to_owned(), cause, forms: FORMS }
}

/// Parses numbers with units. The error is the cause.
fn parse(text: &str) -> Result<Duration, &'static str> {
    let words: Vec<&str> = text.split_whitespace().collect();
    let text = words.join(" ").to_lowercase();
    if text == "0" {
        return Ok(Duration::ZERO);
    }
    if !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.') {
        return Err(NO_UNIT);
    }
    // Releases accepted milliseconds up to `u64::MAX`, which is beyond what `jiff` reads.
    if let Some(Ok(millis)) = text.strip_suffix("ms").map(str::parse) {
        return Ok(Duration::from_millis(millis));
    }
    // `SignedDuration` has the larger range, and only `jiff::Span` knows days and weeks.
    let signed = text.parse::<SignedDuration>().or_else(|_| {
        let span: jiff::Span = text.parse().map_err(|_| UNREADABLE)?;
        span.to_duration(SpanRelativeTo::days_are_24_hours())
            .map_err(|_| "months and years have no fixed length")
    })?;
    let duration = Duration::try_from(signed).map_err(|_| UNREADABLE)?;
    if duration > LONGEST {
        return Err(TOO_LARGE);
    }
    Ok(duration)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_spelling_of_a_released_configuration_keeps_its_value() {
        for (unit, millis) in [("ms", 1), ("s", 1_000), ("m", 60_000), ("h", 3_600_000)] {
            for count in [0, 1, 150, 999_999_999, u64::MAX / millis] {
                let expected = Ok(Span(Duration::from_millis(count * millis)));
                assert_eq!(format!("{count}{unit}").parse(), expected, "{count}{unit}");
                assert_eq!(format!("{count:03}{unit}").parse(), expected, "{count:03}{unit}");
            }
        }
    }

    #[test]
    fn a_duration_has_the_same_value_everywhere() {
        for (text, expected) in [
            ("0", 0),
            ("90s", 90),
            ("90S", 90),
            (" 90 s ", 90),
            ("90\u{a0}s", 90),
            ("5m", 300),
            ("5min", 300),
            ("1h30m", 5_400),
            ("1.5h", 5_400),
            ("1,5h", 5_400),
            ("PT90M", 5_400),
            ("01:30:00", 5_400),
            ("2 days", 172_800),
            ("7d", 604_800),
            ("1w", 604_800),
        ] {
            let expected = Duration::from_secs(expected);
            assert_eq!(text.parse(), Ok(Span(expected)), "{text}");
            assert_eq!(seconds(text), Ok(expected), "{text}");
            assert_eq!(hours(text), Ok(expected), "{text}");
        }
    }

    #[test]
    fn a_bare_number_counts_in_the_unit_of_its_option() {
        assert_eq!(seconds("90"), Ok(Duration::from_secs(90)));
        assert_eq!(hours("2"), Ok(Duration::from_secs(7_200)));
        assert_eq!([days("30"), days("30d"), days("720h")], [Ok(30), Ok(30), Ok(30)]);
        assert!(days("36h").unwrap_err().to_string().contains("whole number of days"));
        for text in ["99999999999999999999", "18446744073709551615"] {
            assert!(seconds(text).is_err() && hours(text).is_err(), "{text}");
        }
    }

    #[test]
    fn an_invalid_duration_is_rejected_with_its_cause_and_the_accepted_forms() {
        for (text, cause) in [
            ("", UNREADABLE),
            ("s", UNREADABLE),
            ("soon", UNREADABLE),
            ("-5s", UNREADABLE),
            ("5s ago", UNREADABLE),
            ("5x", UNREADABLE),
            ("1.5d", "no fraction"),
            ("150", NO_UNIT),
            ("3 months", "no fixed length"),
            ("18446744073709552s", TOO_LARGE),
        ] {
            let message = text.parse::<Span>().unwrap_err().to_string();
            for part in [format!("{text:?}").as_str(), cause, "7d"] {
                assert!(message.contains(part), "{message}");
            }
        }
    }
}
