//! The errors of a repository, as failures.

use std::fmt::Display;

use backup_target::ErrorKind;
use dag_admin::exit::Exit;
use dag_admin::failure::Failure;

/// Turns an error of the repository into a failure. `what` is a verb and its object, such as `read mailbox ann`.
pub fn cannot_use<E: Into<backup::Error>>(what: impl Display) -> impl FnOnce(E) -> Failure {
    move |error| {
        let error: backup::Error = error.into();
        let exit = match &error {
            backup::Error::Target(error) if error.kind == ErrorKind::TimedOut => Exit::Unknown,
            _ => Exit::Failed,
        };
        let failure = Failure::new(exit, format!("Cannot {what}.")).why(&error);
        Failure { reason: Some(error.code()), ..failure }
    }
}
