//! Sizes, rates, durations and addresses as people write them, in configuration files and on the command line.
//!
//! There is one parser for sizes and one for durations, so a spelling that works in one place works in all.
//! Places differ only in what a number without a unit means: an option may give it a unit, and a
//! configuration file rejects it.

#![forbid(unsafe_code)]

pub mod duration;
mod host_port;
pub mod show;
pub mod size;

use std::fmt;
use std::marker::PhantomData;
use std::str::FromStr;

use serde::de::{self, Visitor};

pub use crate::duration::Span;
pub use crate::host_port::HostPort;
pub use crate::size::{Rate, Size};

/// A value that could not be parsed. Its text names the value, the cause and the accepted forms.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid {quantity} {text:?}: {cause}. Use {forms}.")]
pub struct ParseError {
    quantity: &'static str,
    text: String,
    cause: &'static str,
    forms: &'static str,
}

const NO_UNIT: &str = "the unit is missing";
const TOO_LARGE: &str = "it is too large";
const UNREADABLE: &str = "it is not in an accepted form";

/// Deserializes a value from its text. A number is parsed as text too, so that its error lists the accepted forms.
struct TextVisitor<T>(PhantomData<T>);

impl<T: FromStr<Err = ParseError>> Visitor<'_> for TextVisitor<T> {
    type Value = T;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a number with a unit, in quotes, such as \"64MiB\" or \"7d\"")
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<T, E> {
        text.parse().map_err(E::custom)
    }

    fn visit_i64<E: de::Error>(self, number: i64) -> Result<T, E> {
        self.visit_str(&number.to_string())
    }

    fn visit_f64<E: de::Error>(self, number: f64) -> Result<T, E> {
        self.visit_str(&number.to_string())
    }
}
