//! The line that begins a mail in an mbox: `From ann@example.org Tue Mar 12 09:14:02 2024`.

use jiff::Timestamp;
use jiff::civil::{Date, Time};
use jiff::tz::{Offset, TimeZone};

const MONTHS: [&[u8]; 12] = [
    b"Jan", b"Feb", b"Mar", b"Apr", b"May", b"Jun", b"Jul", b"Aug", b"Sep", b"Oct", b"Nov", b"Dec",
];

/// The date of such a line; none where it is text that begins alike. Programs put the zone before the year,
/// behind it or nowhere, and leave out the seconds.
pub fn date(line: &[u8]) -> Option<Timestamp> {
    let words = line.strip_prefix(b"From ")?;
    let words: Vec<&[u8]> =
        words.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty()).collect();
    // The sender may have spaces in it.
    let at = (0..words.len()).rev().find(|at| month(words[*at]).is_some())?;
    let month = month(words[at])?;
    let day: i8 = number(words.get(at + 1)?)?;
    let time = clock(words.get(at + 2)?)?;
    let (mut year, mut offset) = (None, Offset::UTC);
    for word in &words[at + 3..] {
        match word {
            [b'+' | b'-', digits @ ..] if digits.len() == 4 => {
                let zone: i32 = number(digits)?;
                let seconds = (zone / 100 * 60 + zone % 100) * 60;
                offset =
                    Offset::from_seconds(if word[0] == b'-' { -seconds } else { seconds }).ok()?;
            }
            _ => {
                year =
                    year.or_else(|| number::<i16>(word).filter(|year| (1970..=2200).contains(year)))
            }
        }
    }
    let date = Date::new(year?, month, day).ok()?;
    let zoned = date.to_datetime(time).to_zoned_datetime(TimeZone::fixed(offset)).ok()?;
    Some(zoned.timestamp())
}

/// Whether such a line has nothing but a sender and perhaps a time in another notation, unlike a
/// sentence that begins alike.
pub fn has_only_envelope(line: &[u8]) -> bool {
    let mut words = line.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty()).skip(1);
    let Some(sender) = words.next() else { return true };
    let rest: Vec<&[u8]> = words.collect();
    let is_time =
        |word: &&[u8]| word.first().is_some_and(u8::is_ascii_digit) && word.contains(&b':');
    let is_sender = sender.contains(&b'@') || matches!(sender, b"-" | b"MAILER-DAEMON" | b"nobody");
    is_sender
        && !line.trim_ascii_end().ends_with(b":")
        && (rest.is_empty() || rest.iter().any(is_time))
}

fn month(word: &[u8]) -> Option<i8> {
    let at = MONTHS.iter().position(|month| word == *month)?;
    i8::try_from(at + 1).ok()
}

fn number<N: std::str::FromStr>(word: &[u8]) -> Option<N> {
    let digits = word.iter().all(u8::is_ascii_digit);
    digits.then(|| std::str::from_utf8(word).ok()?.parse().ok()).flatten()
}

fn clock(word: &[u8]) -> Option<Time> {
    let mut parts = word.split(|byte| *byte == b':');
    let (hour, minute) = (number(parts.next()?)?, number(parts.next()?)?);
    let second = parts.next().map_or(Some(0), number)?;
    Time::new(hour, minute, second, 0).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_date_is_read_in_each_of_its_forms() {
        for line in [
            "From ann@example.org Tue Mar 12 09:14:02 2024",
            "From - Tue Mar 12 09:14:02 2024\r\n",
            "From ann@example.org  Tue Mar 12 09:14:02 2024",
            "From 17934@xxx Tue Mar 12 09:14:02 +0000 2024",
            "From Ann Lee Tue Mar 12 10:14:02 2024 +0100",
            "From \"May be\"@example.org Tue Mar 12 09:14:02 2024 remote from a",
        ] {
            let date = date(line.as_bytes()).map(|date| date.to_string());
            assert_eq!(date.as_deref(), Some("2024-03-12T09:14:02Z"), "{line}");
        }
        assert!(date(b"From a Sat Jan  3 01:05 1996").is_some());
    }

    #[test]
    fn a_sentence_is_no_such_line() {
        for line in [
            "From my side two remarks;",
            "From Mar 12 on we are in the new house.",
            "From June 1 2024",
            "From a Tue Mar 42 09:14:02 2024",
            " From a Tue Mar 12 09:14:02 2024",
            "From ",
        ] {
            assert_eq!(date(line.as_bytes()), None, "{line}");
        }
    }
}
