//! The `Date` field (RFC 5322 3.3, 4.3), with the defaults of RFC 5256 2.2.

use mail_parser::DateTime;

use crate::address::enclosed;

const MONTHS: [&str; 12] =
    ["jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"];
/// Hours behind UTC. Any other name counts as UTC.
const ZONES: [(&str, u8); 8] = [
    ("edt", 4),
    ("est", 5),
    ("cdt", 5),
    ("cst", 6),
    ("mdt", 6),
    ("mst", 7),
    ("pdt", 7),
    ("pst", 8),
];
/// A date is far shorter.
const BYTES_MAX: usize = 256;

/// None without a valid day. An invalid time counts as midnight, and an invalid zone as UTC.
pub(crate) fn parse(value: &[u8]) -> Option<DateTime> {
    let text = without_comments(&value[..value.len().min(BYTES_MAX)]);
    let text = text.replace(" :", ":").replace(": ", ":");
    let (mut month, mut time, mut zone, mut numbers) = (None, None, None, Vec::new());
    let mut is_afternoon = None;
    for word in text.split([' ', ',']).filter(|word| !word.is_empty()) {
        if time.is_none() && word.contains(':') {
            let end = word.find(|it: char| !it.is_ascii_digit() && it != ':').unwrap_or(word.len());
            time = Some(&word[..end]);
            zone = Some(&word[end..]).filter(|it| !it.is_empty());
        } else if time.is_some() && matches!(word, "am" | "pm") {
            is_afternoon = Some(word == "pm");
        } else if time.is_some() && !word.starts_with(|it: char| it.is_ascii_digit()) {
            zone = zone.or(Some(word));
        } else {
            for piece in word.split('-') {
                month = month.or(MONTHS.iter().position(|name| piece.starts_with(name)));
                numbers.extend(piece.parse::<u16>().ok().map(|number| (number, piece.len())));
            }
        }
    }
    let (day, year) = match numbers[..] {
        [(day, _), (year @ ..50, ..=2), ..] => (day, year + 2000),
        [(day, _), (year, ..=3), ..] => (day, year + 1900),
        [(day, _), (year, _), ..] => (day, year),
        _ => return None,
    };
    let month = month? as u8 + 1;
    if !(1900..=9999).contains(&year) || !(1..=days_of(month, year)).contains(&day) {
        return None;
    }
    let [mut hour, minute, second] = time.and_then(time_of_day).unwrap_or_default();
    if let Some(is_afternoon) = is_afternoon.filter(|_| (1..=12).contains(&hour)) {
        hour = hour % 12 + if is_afternoon { 12 } else { 0 };
    }
    let (tz_before_gmt, tz_hour, tz_minute) = zone.and_then(offset).unwrap_or_default();
    let day = day as u8;
    Some(DateTime { year, month, day, hour, minute, second, tz_before_gmt, tz_hour, tz_minute })
}

/// In lower case, with single spaces.
fn without_comments(mut value: &[u8]) -> String {
    let mut text = String::with_capacity(value.len());
    while let Some(&byte) = value.first() {
        let length = if byte == b'(' { enclosed(value, b')').len() + 2 } else { 1 };
        if byte != b'(' && byte.is_ascii_graphic() {
            text.push(byte.to_ascii_lowercase().into());
        } else if !text.ends_with(' ') {
            text.push(' ');
        }
        value = value.get(length..).unwrap_or_default();
    }
    text
}

fn days_of(month: u8, year: u16) -> u16 {
    let is_leap = year.is_multiple_of(4) && (!year.is_multiple_of(100) || year.is_multiple_of(400));
    match month {
        2 => 28 + u16::from(is_leap),
        4 | 6 | 9 | 11 => 30,
        _ => 31,
    }
}

fn time_of_day(text: &str) -> Option<[u8; 3]> {
    let numbers: Vec<u8> = text.split(':').map(|it| it.parse().ok()).collect::<Option<_>>()?;
    match numbers[..] {
        [hour @ ..24, minute @ ..60] => Some([hour, minute, 0]),
        // A leap second belongs to its day.
        [hour @ ..24, minute @ ..60, second @ ..=60] => Some([hour, minute, second.min(59)]),
        _ => None,
    }
}

/// Whether it is behind UTC, and by how many hours and minutes.
fn offset(zone: &str) -> Option<(bool, u8, u8)> {
    if let Some((_, hours)) = ZONES.iter().find(|(name, _)| *name == zone) {
        return Some((true, *hours, 0));
    }
    let zone = zone.trim_start_matches("gmt").replace(':', "");
    let digits = zone.strip_prefix(['+', '-'])?;
    let is_valid = digits.len() == 4 && digits.bytes().all(|byte| byte.is_ascii_digit());
    let number: u16 = digits.parse().ok().filter(|number| is_valid && number % 100 < 60)?;
    Some((zone.starts_with('-'), (number / 100) as u8, (number % 100) as u8))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dates_are_read_in_all_their_forms() {
        for (value, expected) in [
            // RFC 5322 3.3
            ("Fri, 21 Nov 1997 09:55:06 -0600", "1997-11-21T15:55:06Z"),
            ("Tue, 1 Jan 2002 10:00 +0530", "2002-01-01T04:30:00Z"),
            ("31 Dec 2016 23:59:60 +0000", "2016-12-31T23:59:59Z"),
            ("29 Feb 2000 00:00:00 +0000 (UTC)", "2000-02-29T00:00:00Z"),
            // RFC 5322 4.3
            ("Tue, 1 Jan 2002 10:00 GMT", "2002-01-01T10:00:00Z"),
            ("21 Nov 97 09:55:06 EST", "1997-11-21T14:55:06Z"),
            ("1 JAN 49 00:00 Z", "2049-01-01T00:00:00Z"),
            ("1 Jan 102 00:00 CET", "2002-01-01T00:00:00Z"),
            ("Fri,\r\n 21 Nov 1997 09(a (b)):   55  :  06 -0600", "1997-11-21T15:55:06Z"),
            // RFC 5256 2.2
            ("Tue, 1 Jan 2002 10:00:01", "2002-01-01T10:00:01Z"),
            ("Tue, 1 Jan 2002 10:00:01 +-0500", "2002-01-01T10:00:01Z"),
            ("Tue, 1 Jan 2002 25:00:01 +0000", "2002-01-01T00:00:00Z"),
            ("Tue, 1 Jan 2002", "2002-01-01T00:00:00Z"),
            // What programs write instead.
            ("Sat Sep 21 08:18:08 2002", "2002-09-21T08:18:08Z"),
            ("21-Sep-2002 8:18:08+02:00", "2002-09-21T06:18:08Z"),
            ("September 21, 2002 12:18 AM -0100", "2002-09-21T01:18:00Z"),
        ] {
            let time = parse(value.as_bytes()).expect(value).to_timestamp();
            assert_eq!(DateTime::from_timestamp(time).to_rfc3339(), expected, "{value}");
        }
        for value in ["", "today", "30 Feb 2002 10:00", "1 Jan 0102 10:00", "2002/09/14 02:29:32"] {
            assert_eq!(parse(value.as_bytes()), None, "{value}");
        }
    }

    mod fuzz {
        use super::*;

        #[test]
        fn any_bytes_are_a_date_or_none() {
            let samples = vec![b"Fri, 21 Nov 1997 09:55:06 -0600 (a)".to_vec()];
            let words: [&[u8]; 6] = [b":", b"(", b" pm", b"65535", b"+9959", b" est"];
            let target = fuzzing::Target { name: "date", samples, words: &words, longest: 80 };
            fuzzing::run(target, |value| {
                parse(value).map_or(0, |date| date.to_timestamp().unsigned_abs() % 64)
            });
        }
    }
}
