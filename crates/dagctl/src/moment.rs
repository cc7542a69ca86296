//! Points in time and periods as they are typed.

use jiff::Timestamp;

/// Parses an age, or a date with an optional time and offset.
pub fn moment(text: &str) -> Result<Timestamp, String> {
    let text = text.trim();
    let in_utc = || jiff::tz::Offset::UTC.to_timestamp(text.parse().ok()?).ok();
    let ago = || {
        let units::duration::Span(age) = text.parse().ok()?;
        Some(Timestamp::now().checked_sub(age).unwrap_or(Timestamp::MIN))
    };
    text.parse().ok().or_else(ago).or_else(in_utc).ok_or_else(|| {
        "expected an age such as 90m or 2d, or a date such as 2026-12-24, \"2026-12-24 09:30\" \
         or 2026-12-24T09:30+01:00"
            .into()
    })
}

/// Parses for how many days a certificate is valid.
pub fn validity_days(text: &str) -> Result<u64, String> {
    match units::duration::days(text).map_err(|error| error.to_string())? {
        days @ 1..=36_500 => Ok(days),
        _ => Err("a certificate must be valid for 1 to 36500 days".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_is_an_age_or_a_date() {
        for (text, expected) in [
            ("2026-12-24", "2026-12-24T00:00:00Z"),
            (" 2026-12-24 09:30", "2026-12-24T09:30:00Z"),
            ("2026-12-24T09:30:05Z", "2026-12-24T09:30:05Z"),
            ("2026-12-24T09:30+01:00", "2026-12-24T08:30:00Z"),
        ] {
            assert_eq!(moment(text).unwrap().to_string(), expected);
        }
        let age = Timestamp::now().as_second() - moment("2d").unwrap().as_second();
        assert!(age.abs_diff(2 * 86_400) < 600, "{age}");
        for text in ["", "7", "yesterday", "24.12.2026", "2026-13-01"] {
            assert!(moment(text).is_err(), "{text}");
        }
    }
}
