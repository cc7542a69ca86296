//! `[baselines]`: the calendar that people's mail follows.

use std::time::Duration;

use jiff::Timestamp;
use jiff::civil::{Date, DateTime};
use jiff::tz::TimeZone;
use serde::Deserialize;
use units::Span;

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Settings {
    time_zone: Zone,
    holidays: Vec<Holiday>,
    quiet_after: QuietAfter,
}

impl Settings {
    pub fn zone_name(&self) -> &str {
        self.time_zone.0.iana_name().unwrap_or("UTC")
    }

    /// The seconds for which deliveries must be missing.
    pub fn quiet_after(&self) -> u64 {
        self.quiet_after.0.as_secs()
    }

    /// The hours from 1970 to a Unix time, by the local calendar.
    pub fn hour(&self, time: u64) -> u64 {
        local_hour(&self.time_zone.0, time)
    }

    pub fn is_holiday(&self, time: u64) -> bool {
        let local: DateTime = self.time_zone.0.to_datetime(timestamp(time));
        self.holidays.iter().any(|Holiday { date, is_yearly }| {
            (date.month(), date.day()) == (local.month(), local.day())
                && (*is_yearly || date.year() == local.year())
        })
    }
}

pub fn local_hour(zone: &TimeZone, time: u64) -> u64 {
    time.saturating_add_signed(zone.to_offset(timestamp(time)).seconds().into()) / 3_600
}

fn timestamp(time: u64) -> Timestamp {
    Timestamp::from_second(time.cast_signed()).unwrap_or(Timestamp::MAX)
}

#[derive(Debug, Clone, Deserialize)]
#[serde(try_from = "String")]
struct Zone(TimeZone);

impl Default for Zone {
    fn default() -> Self {
        Self(TimeZone::UTC)
    }
}

impl TryFrom<String> for Zone {
    type Error = String;

    fn try_from(name: String) -> Result<Self, String> {
        TimeZone::get(name.trim()).map(Self).map_err(|_| {
            format!(
                "unknown time zone {name:?}. Use a name such as \"Europe/Berlin\", and check that \
                 the package tzdata is installed"
            )
        })
    }
}

#[derive(Debug, Clone, Deserialize)]
#[serde(try_from = "toml::Value")]
struct Holiday {
    date: Date,
    is_yearly: bool,
}

impl TryFrom<toml::Value> for Holiday {
    type Error = String;

    fn try_from(value: toml::Value) -> Result<Self, String> {
        let text = match &value {
            toml::Value::String(text) => text.trim().to_owned(),
            toml::Value::Datetime(date) => date.to_string(),
            _ => String::new(),
        };
        let is_yearly = text.len() == "12-25".len();
        // 2000 has a 29 February.
        let dated = if is_yearly { format!("2000-{text}") } else { text.clone() };
        let date = dated.parse().ok().filter(|_| dated.len() == "2000-12-25".len());
        date.map(|date| Self { date, is_yearly }).ok_or_else(|| {
            format!("invalid holiday {text:?}. Use \"2027-03-26\", or \"12-25\" for every year")
        })
    }
}

#[derive(Debug, Clone, Deserialize)]
#[serde(try_from = "Span")]
struct QuietAfter(Duration);

impl Default for QuietAfter {
    fn default() -> Self {
        Self(Duration::from_secs(600))
    }
}

impl TryFrom<Span> for QuietAfter {
    type Error = &'static str;

    fn try_from(Span(duration): Span) -> Result<Self, Self::Error> {
        let is_valid = (30..=6 * 3_600).contains(&duration.as_secs());
        is_valid.then_some(Self(duration)).ok_or("quiet_after must be between 30s and 6h")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn time(text: &str) -> u64 {
        text.parse::<Timestamp>().unwrap().as_second().cast_unsigned()
    }

    #[test]
    fn hours_and_holidays_follow_the_local_calendar() {
        let text = "time_zone = ' europe/berlin'\nholidays = ['12-25', 2027-03-26, '2027-03-29 ']";
        let settings: Settings = toml::from_str(text).unwrap();
        assert_eq!(settings.zone_name(), "Europe/Berlin");
        let winter = settings.hour(time("2027-03-22T08:00Z"));
        assert_eq!(settings.hour(time("2027-03-29T07:00Z")), winter + 7 * 24);
        for (moment, expected) in [
            ("2031-12-24T23:00Z", true),
            ("2031-12-25T23:00Z", false),
            ("2027-03-26T12:00Z", true),
            ("2027-03-29T12:00Z", true),
            ("2028-03-26T12:00Z", false),
        ] {
            assert_eq!(settings.is_holiday(time(moment)), expected, "{moment}");
        }
    }

    #[test]
    fn mistakes_are_rejected_with_their_cause() {
        for (text, cause) in [
            ("time_zone = 'Berlin'", "unknown time zone"),
            ("holidays = ['25-12']", "invalid holiday"),
            ("holidays = ['2027-02-30']", "invalid holiday"),
            ("holidays = [1225]", "invalid holiday"),
            ("quiet_after = '1s'", "between 30s and 6h"),
        ] {
            let error = toml::from_str::<Settings>(text).unwrap_err().to_string();
            assert!(error.contains(cause), "{error}");
        }
    }
}
