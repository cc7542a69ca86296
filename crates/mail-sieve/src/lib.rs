//! Sieve (RFC 5228): a function from scripts, a message, its envelope and the time to a [`Plan`].
//!
//! Nothing is executed here. A script that fails leaves no action behind, and the message is kept. Every loop over
//! input is charged to a budget of work, so the time and memory of a run are bounded whatever the script and the
//! message are. [`limits`] has the other bounds.
//!
//! | module | job |
//! | --- | --- |
//! | [`syntax`], `grammar`, `script` | from text to a tree; what each command takes; checking the one against the other |
//! | `interpreter`, `conditions`, `actions` | control flow; tests; commands that add to the plan |
//! | `compare`, `pattern` | comparators and match types; regular expressions |
//! | `variables`, `header`, `body` | what tests read |
//! | `reply`, `notification`, `compose` | whether mail is sent, and its text |
//! | `address`, `date` | the forms of arguments |
#![no_std]
#![forbid(unsafe_code)]

extern crate alloc;

mod actions;
mod address;
mod body;
mod compare;
mod compose;
mod conditions;
mod date;
mod grammar;
mod header;
mod interpreter;
pub mod limits;
mod notification;
mod pattern;
mod plan;
mod reply;
mod script;
pub mod syntax;
mod variables;

use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;

pub use grammar::EXTENSIONS;
pub use header::REDIRECTED_FROM;
pub use interpreter::{Flow, Interpreter};
pub use plan::{Action, Folder, Mail, Mark, Plan, Step};
pub use script::Script;
pub use variables::Scope;

/// The circumstances of one delivery to one recipient.
#[derive(Debug, Clone, Default)]
pub struct Envelope {
    /// Empty for a bounce.
    pub sender: String,
    /// As the sender gave it, with any detail.
    pub recipient: String,
    /// The mailbox's address from which it sends, and then its other addresses.
    pub addresses: Vec<String>,
    /// The characters that start the detail of an address.
    pub delimiters: String,
    /// Seconds since 1970.
    pub now: i64,
    /// Differs between deliveries. The IDs of replies follow from it.
    pub delivery_id: String,
    /// A spam filter has marked the message.
    pub is_spam: bool,
    /// How certain that filter is, from 0 to 100. None if the message was not tested.
    pub spam_percent: Option<u8>,
    /// The account is disabled, so nothing is sent.
    pub is_disabled: bool,
}

/// Whose script is meant.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Owner {
    /// The mailbox's.
    User,
    /// The operator's.
    Operator,
}

/// What a script can find out about the mailbox.
pub trait Environment {
    /// The script of this name, if there is one.
    fn script(&mut self, owner: Owner, name: &str) -> Option<Result<Arc<Script>, Error>>;
    /// Whether a folder has this path, if one is given, and this special use, such as `\Junk`, if one is given.
    fn has_folder(&mut self, path: Option<&str>, special_use: Option<&str>) -> bool;
    /// Whether a [`Mark`] with this ID is set and has not expired.
    fn has_mark(&mut self, id: &[u8; 16]) -> bool;
    /// Whether a reply or a notification may have this address in its `From` field.
    fn may_send_as(&mut self, address: &str) -> bool;
}

/// Why a script is invalid, or has failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Error {
    /// Counted from 1. It is 0 if no line is at fault.
    pub line: u32,
    /// One line. It quotes the script at most, and never the message.
    pub text: String,
}

impl Error {
    fn at(line: u32, text: impl Into<String>) -> Self {
        Self { line, text: text.into() }
    }
}

impl From<&str> for Error {
    fn from(text: &str) -> Self {
        Self::at(0, text)
    }
}

impl fmt::Display for Error {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.line {
            0 => out.write_str(&self.text),
            line => write!(out, "line {line}: {}", self.text),
        }
    }
}

type Result<T, E = Error> = core::result::Result<T, E>;

/// Runs the scripts in order, for as long as each keeps the message. A script that does not exist is skipped.
pub fn filter(
    scripts: &[(Owner, &str)],
    message: &[u8],
    envelope: &Envelope,
    environment: &mut dyn Environment,
    work: u64,
) -> Plan {
    let mut interpreter = Interpreter::new(message, envelope, environment, work);
    for (owner, name) in scripts {
        if !interpreter.run(*owner, name) {
            break;
        }
    }
    interpreter.finish()
}
