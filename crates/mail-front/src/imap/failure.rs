//! How a command ends. NO means that nothing was done; where that is not known, it gets no answer.

use std::io::{self, ErrorKind};

use super::code::Code;
use crate::account;
use crate::connection::{Connection, printable};

/// A command that succeeds may give a response code.
pub type Result<T = Option<Code>> = std::result::Result<T, Failure>;

#[derive(Debug)]
pub enum Failure {
    Bad(String),
    No(Code, String),
    /// The connection ends with these words.
    Bye(String),
    /// It ends without any.
    Broken(io::Error),
}

impl Failure {
    pub fn bad(why: &str) -> Self {
        Self::Bad(why.to_owned())
    }

    pub fn no(code: Code, why: &str) -> Self {
        Self::No(code, why.to_owned())
    }

    pub fn stopping() -> Self {
        Self::Bye("the gateway is shutting down".into())
    }

    /// For the metrics.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Bad(_) => "bad",
            Self::No(..) => "no",
            Self::Bye(_) | Self::Broken(_) => "closed",
        }
    }
}

impl From<account::Error> for Failure {
    fn from(error: account::Error) -> Self {
        match error {
            account::Error::Refused(refusal, why) => Self::No(refusal.into(), why),
            account::Error::UnknownOutcome { is_folder_gone } => {
                let why = if is_folder_gone { "the folder is gone, and " } else { "" };
                Self::Bye(format!("[UNAVAILABLE] {why}the outcome of the command is unknown"))
            }
        }
    }
}

/// Of a call that may have changed something.
impl From<dag_client::Error> for Failure {
    fn from(error: dag_client::Error) -> Self {
        account::Error::of_change(error).into()
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        if error.kind() == ErrorKind::InvalidData {
            Self::Bye(error.to_string())
        } else {
            Self::Broken(error)
        }
    }
}

/// Sends the tagged answer; gives back what ends the connection.
pub fn answer(connection: &mut Connection, tag: &str, result: Result) -> Result<()> {
    match result {
        Ok(None) => connection.line(format_args!("{tag} OK done")),
        Ok(Some(code)) => connection.line(format_args!("{tag} OK [{code}] done")),
        Err(Failure::No(code, why)) => {
            connection.line(format_args!("{tag} NO [{code}] {}", printable(why)))
        }
        Err(Failure::Bad(why)) => {
            tracing::info!(peer = %connection.peer, why, "responded with BAD");
            connection.line(format_args!("{tag} BAD {}", printable(why)));
        }
        Err(end) => return Err(end),
    }
    Ok(())
}
