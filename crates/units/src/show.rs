//! Amounts as people read them. Text that is stored keeps its own formatting, and must not use this module.

const DAY_MS: u64 = 86_400_000;

/// A size in binary units: `12 B`, `1.5 KiB`.
pub fn bytes(count: u64) -> String {
    const UNITS: [&str; 5] = ["B", "KiB", "MiB", "GiB", "TiB"];
    let mut value = count as f64;
    let mut unit = 0;
    while value >= 1024.0 && unit + 1 < UNITS.len() {
        (value, unit) = (value / 1024.0, unit + 1);
    }
    if unit == 0 { format!("{count} B") } else { format!("{value:.1} {}", UNITS[unit]) }
}

/// A duration: `15 ms`, `1.5 s`, `10 min`, `36 h`, `3 days`.
pub fn span(millis: u64) -> String {
    match millis / DAY_MS {
        0 | 1 => span_in_hours(millis),
        days => format!("{} days", count(days)),
    }
}

/// Like [`span`], without days. Sentences that are part of JSON output use it, because they must not change.
pub fn span_in_hours(millis: u64) -> String {
    match millis {
        0..1_000 => format!("{millis} ms"),
        1_000..120_000 => format!("{:.1} s", millis as f64 / 1_000.0),
        120_000..7_200_000 => format!("{} min", millis / 60_000),
        _ => format!("{} h", millis / 3_600_000),
    }
}

/// Like [`span`], without fractions of a second.
pub fn whole_span(millis: u64) -> String {
    if millis < 120_000 { format!("{} s", millis / 1_000) } else { span(millis) }
}

/// A number with its thousands apart: `12,300`.
pub fn count(number: u64) -> String {
    match number {
        0..1_000 => number.to_string(),
        _ => format!("{},{:03}", count(number / 1_000), number % 1_000),
    }
}

/// A number with its noun: `1 database`, `1,200 databases`.
pub fn counted(number: u64, one: &str, several: &str) -> String {
    format!("{} {}", count(number), if number == 1 { one } else { several })
}

/// A share as a percentage. It is rounded down, so that it never promises more than was measured.
pub fn percent(share: f64, decimals: u8) -> String {
    let scale = 10_f64.powi(decimals.into());
    format!("{} %", (share * 100.0 * scale + 1e-6).floor() / scale)
}

/// `a, b and c`. If at least two names follow the first `named`, they are only counted.
pub fn listed(names: &[impl AsRef<str>], named: usize) -> String {
    let mut shown: Vec<String> =
        names.iter().take(named + 1).map(|it| it.as_ref().to_owned()).collect();
    if names.len() > named + 1 {
        shown[named] = format!("{} more", names.len() - named);
    }
    match shown.split_last() {
        Some((last, [])) => last.clone(),
        Some((last, before)) => format!("{} and {last}", before.join(", ")),
        None => String::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn amounts_read_as_people_write_them() {
        assert_eq!([12, 1_536].map(bytes), ["12 B", "1.5 KiB"]);
        assert_eq!(
            [15, 1_500, 600_000, 3 * DAY_MS].map(span),
            ["15 ms", "1.5 s", "10 min", "3 days"]
        );
        assert_eq!([span_in_hours(3 * DAY_MS), whole_span(1_500)], ["72 h", "1 s"]);
        assert_eq!([999, 1_005, 12_300_040].map(count), ["999", "1,005", "12,300,040"]);
    }

    #[test]
    fn one_failed_second_in_a_year_is_less_than_all() {
        assert_eq!([percent(1.0 - 1.0 / 31_536_000.0, 3), percent(1.0, 3)], ["99.999 %", "100 %"]);
    }
}
