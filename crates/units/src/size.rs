//! Sizes such as `64MiB`, `5GB` and `1.5G`, and rates such as `100MB/s`.
//!
//! `KB`, `MB`, `GB` and `TB` are powers of 1,000. `KiB`, `MiB`, `GiB` and `TiB` are powers of 1,024, and so are
//! the single letters `K`, `M`, `G` and `T`: that is what they mean in Dovecot's quotas and in `df`, and a
//! quota that is copied from there must not shrink. Case does not matter.

use std::fmt;
use std::marker::PhantomData;
use std::str::FromStr;

use bytesize::ByteSize;
use serde::{Deserialize, Deserializer};

use crate::{NO_UNIT, ParseError, TOO_LARGE, TextVisitor, UNREADABLE};

const SIZE_FORMS: &str = "a number with B, KB, MB, GB or TB (powers of 1000), or with KiB, MiB, GiB, \
                          TiB, K, M, G or T (powers of 1024), such as 64MiB, 5GB or 1.5G";
const RATE_FORMS: &str = "a size per second, such as 100MB/s, 64MiB/s or 1G";

/// A number of bytes. Its text must have a unit, unless it is 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Size(pub u64);

impl Size {
    /// So many times 1,048,576 bytes.
    pub const fn mib(count: u64) -> Self {
        Self(count << 20)
    }
}

impl FromStr for Size {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        parse(text).map(Self).map_err(|cause| invalid_size(text, cause))
    }
}

/// Shows the exact value in the largest unit that divides it.
impl fmt::Display for Size {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        const UNITS: [(&str, u64); 8] = [
            ("TiB", bytesize::TIB),
            ("TB", bytesize::TB),
            ("GiB", bytesize::GIB),
            ("GB", bytesize::GB),
            ("MiB", bytesize::MIB),
            ("MB", bytesize::MB),
            ("KiB", bytesize::KIB),
            ("KB", bytesize::KB),
        ];
        let divides = |(_, factor): &(&str, u64)| self.0 > 0 && self.0.is_multiple_of(*factor);
        let (unit, factor) = UNITS.into_iter().find(divides).unwrap_or(("B", 1));
        write!(formatter, "{}{unit}", self.0 / factor)
    }
}

impl<'de> Deserialize<'de> for Size {
    fn deserialize<D: Deserializer<'de>>(source: D) -> Result<Self, D::Error> {
        source.deserialize_any(TextVisitor(PhantomData))
    }
}

/// Parses the value of an option whose bare numbers are bytes.
pub fn bytes(text: &str) -> Result<u64, ParseError> {
    text.trim().parse().or_else(|_| parse(text)).map_err(|cause| invalid_size(text, cause))
}

/// Bytes per second; never 0. The suffix `/s` is optional.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rate(pub u64);

impl FromStr for Rate {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        let lower_case = text.trim().to_ascii_lowercase();
        let cause = match parse(lower_case.strip_suffix("/s").unwrap_or(&lower_case)) {
            Ok(0) => "it must be greater than 0",
            Ok(rate) => return Ok(Self(rate)),
            Err(cause) => cause,
        };
        Err(ParseError { quantity: "rate", text: text.to_owned(), cause, forms: RATE_FORMS })
    }
}

fn invalid_size(text: &str, cause: &'static str) -> ParseError {
    ParseError { quantity: "size", text: text.to_owned(), cause, forms: SIZE_FORMS }
}

/// Parses a number with a unit. The error is the cause.
fn parse(text: &str) -> Result<u64, &'static str> {
    let text = text.trim();
    let text = text.strip_prefix('+').unwrap_or(text);
    let number = text.trim_end_matches(|letter: char| letter.is_ascii_alphabetic());
    let unit = &text[number.len()..];
    let number = number.trim_end();
    if number.is_empty() || !number.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.') {
        return Err(UNREADABLE);
    }
    let is_zero = number.bytes().all(|byte| matches!(byte, b'0' | b'.'));
    let spelled = match unit {
        "" if !is_zero => return Err(NO_UNIT),
        "" | "b" | "B" => format!("{number}B"),
        letter if letter.len() == 1 => format!("{number}{letter}iB"),
        unit => format!("{number}{unit}"),
    };
    let ByteSize(bytes) = spelled.parse().map_err(|_| UNREADABLE)?;
    // `bytesize` saturates and truncates silently, and 0 often means "no limit".
    match bytes {
        u64::MAX if !(unit.eq_ignore_ascii_case("b") && number.parse() == Ok(u64::MAX)) => {
            Err(TOO_LARGE)
        }
        0 if !is_zero => Err("it is less than one byte"),
        bytes => Ok(bytes),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NUMBERS: [&str; 7] = ["0", "1", "007", "64", "1000", "4096", "16777215"];

    #[test]
    fn every_spelling_of_a_release_keeps_its_value() {
        let binary = [("B", 0), ("KiB", 10), ("MiB", 20), ("GiB", 30), ("TiB", 40)];
        let decimal = [("KB", 1_000), ("MB", 1_000_000), ("GB", 1_000_000_000)];
        for number in NUMBERS {
            let count: u64 = number.parse().unwrap();
            assert_eq!(bytes(number), Ok(count));
            for (unit, shift) in binary {
                assert_eq!(format!("{number}{unit}").parse(), Ok(Size(count << shift)));
                assert_eq!(bytes(&format!("{number}{unit}")), Ok(count << shift));
            }
            let units = binary.map(|(unit, shift)| (unit, 1 << shift)).into_iter().chain(decimal);
            for (unit, factor) in units.filter(|_| count > 0) {
                for (sign, suffix) in [("", ""), ("", "/s"), ("+", "/s")] {
                    let text = format!("{sign}{number}{unit}{suffix}");
                    assert_eq!(text.parse(), Ok(Rate(count * factor)), "{text}");
                }
            }
        }
        assert_eq!("9007199254740993B".parse(), Ok(Size(9_007_199_254_740_993)));
        assert_eq!("18446744073709551615B".parse(), Ok(Size(u64::MAX)));
        assert_eq!(bytes("18446744073709551615"), Ok(u64::MAX));
    }

    #[test]
    fn a_size_has_the_same_value_everywhere() {
        for (text, expected) in [
            ("5GB", 5_000_000_000),
            ("5gb", 5_000_000_000),
            ("1G", 1 << 30),
            ("512m", 512 << 20),
            ("2Gi", 2 << 30),
            (" 64 MiB ", 64 << 20),
            ("64\u{a0}MiB", 64 << 20),
            ("1.5GiB", 3 << 29),
            ("2TB", 2_000_000_000_000),
        ] {
            assert_eq!(text.parse(), Ok(Size(expected)), "{text}");
            assert_eq!(bytes(text), Ok(expected), "{text}");
            assert_eq!(text.parse(), Ok(Rate(expected)), "{text}");
        }
    }

    #[test]
    fn an_invalid_size_is_rejected_with_its_cause_and_the_accepted_forms() {
        for (text, cause) in [
            ("", UNREADABLE),
            ("MiB", UNREADABLE),
            ("-1MiB", UNREADABLE),
            ("1,5GB", UNREADABLE),
            ("1.2.3GB", UNREADABLE),
            ("1e9B", UNREADABLE),
            ("5X", UNREADABLE),
            ("5GB/s", UNREADABLE),
            ("64", NO_UNIT),
            ("0.1B", "less than one byte"),
            ("16777216TiB", TOO_LARGE),
            ("18446744073709551616B", TOO_LARGE),
        ] {
            let message = text.parse::<Size>().unwrap_err().to_string();
            for part in [format!("{text:?}").as_str(), cause, "5GB"] {
                assert!(message.contains(part), "{message}");
            }
        }
        for text in ["", "MB", "0MB/s", "0", "fast", "10", "99999999999GB", "100Mbit/s"] {
            assert!(text.parse::<Rate>().is_err(), "{text}");
        }
    }

    #[test]
    fn a_size_is_shown_exactly() {
        for text in ["0B", "17B", "4KiB", "64MiB", "5GB", "1025B"] {
            assert_eq!(text.parse::<Size>().unwrap().to_string(), text);
        }
    }

    #[test]
    fn a_number_in_a_configuration_file_gets_the_accepted_forms() {
        let read = |value: &str| value.parse::<toml::Value>().unwrap().try_into::<Size>();
        assert_eq!(read("\"1G\"").unwrap(), Size(1 << 30));
        assert_eq!(read("0").unwrap(), Size(0));
        let message = read("4096").unwrap_err().to_string();
        assert!(message.contains("invalid size \"4096\": the unit is missing"), "{message}");
    }
}
