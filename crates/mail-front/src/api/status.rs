//! The status that a caller gets: `UNAVAILABLE` for every temporary cause, and any other code only for a final one.

use dag_api::Retry;
use dag_client::v1::Failure;
use dag_client::{Error, Outcome, Problem, Reason};
use tonic::{Code, Status};
use tonic_types::StatusExt as _;

pub fn of_error(error: Error) -> Status {
    match error {
        _ if is_temporary(&error) => unavailable(error),
        Error::Failed(problem) => problem.into(),
        Error::Foreign { status, .. } => {
            Status::with_details(status.code(), status.message(), status.details().to_vec().into())
        }
        Error::TimedOut { .. } => unavailable(error),
    }
}

/// A fault of a node or of the gateway's setup is no fault of the request, and an operator can repair it.
pub fn is_temporary(error: &Error) -> bool {
    match error {
        Error::Failed(problem) => {
            error.is_retryable() || matches!(problem.reason, Reason::Internal | Reason::WrongDag)
        }
        Error::Foreign { status, .. } => !matches!(
            status.code(),
            Code::Unimplemented
                | Code::InvalidArgument
                | Code::OutOfRange
                | Code::NotFound
                | Code::AlreadyExists
        ),
        Error::TimedOut { .. } => true,
    }
}

/// The reason is always one that calls for a repetition at the same place. Any other goes into `check`.
pub fn unavailable(error: impl Into<Error>) -> Status {
    let error = error.into();
    let text = error.to_string();
    let problem = match error {
        Error::Failed(problem)
            if matches!(problem.reason.retry(), Retry::Later | Retry::SameId) =>
        {
            problem
        }
        Error::Failed(Problem { reason, retry_after, .. }) => Problem {
            retry_after,
            ..Problem::new(Reason::OutcomeUnknown, text).check(reason.as_str())
        },
        Error::TimedOut { outcome: Outcome::NotCarriedOut, .. } => {
            Problem::new(Reason::DeadlineExceeded, text)
        }
        Error::TimedOut { .. } | Error::Foreign { .. } => {
            Problem::new(Reason::OutcomeUnknown, text)
        }
    };
    let status = Status::from(problem);
    let (details, metadata) = (status.get_error_details(), status.metadata().clone());
    Status::with_error_details_and_metadata(Code::Unavailable, status.message(), details, metadata)
}

pub fn task_failed() -> Status {
    unavailable(Problem::new(Reason::Internal, "the gateway failed; its log has the cause"))
}

/// The final status for a field that is missing or malformed.
pub fn invalid(field: &'static str, wanted: &'static str) -> Status {
    Problem::from(dag_api::BadMessage { field, wanted }).into()
}

/// Fails with a final status if there is more of something than allowed.
pub fn check_limit(what: &str, value: usize, limit: usize) -> Result<(), Status> {
    if value <= limit {
        return Ok(());
    }
    let text = format!("the request has {value} {what} and the limit is {limit}");
    let problem = Problem::new(Reason::LimitExceeded, text).check(what.replace(' ', "_"));
    Err(problem.limit(value as u64, limit as u64).into())
}

/// The same status for one message of a session.
pub fn to_failure(status: &Status) -> Failure {
    let failure = Problem::from_status(status).map(|it| it.to_failure()).unwrap_or_default();
    Failure { code: status.code() as u32, message: status.message().into(), ..failure }
}

/// The error of one item in a response.
pub fn from_failure(failure: &Failure) -> Error {
    let foreign = |status| Error::Foreign { endpoint: "a node".into(), status: Box::new(status) };
    Problem::from_failure(failure).map_or_else(foreign, Error::Failed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_temporary_reason_is_unavailable_and_every_other_keeps_its_status() {
        for &reason in Reason::ALL {
            let status = of_error(Problem::new(reason, "why").into());
            let problem = Problem::from_status(&status).unwrap();
            let is_repairable = matches!(reason, Reason::Internal | Reason::WrongDag);
            if reason.is_retryable() || reason.is_about_caller() || is_repairable {
                assert_eq!(status.code(), Code::Unavailable, "{reason}");
                assert!(problem.is_retryable(), "{reason}");
                let check = problem.facts.check.as_deref();
                assert!(problem.reason == reason || check == Some(reason.as_str()), "{reason}");
            } else {
                assert_ne!(status.code(), Code::Unavailable, "{reason}");
                assert_eq!((status.code(), problem.reason), (reason.code(), reason));
            }
            assert_eq!(to_failure(&status).code, status.code() as u32);
        }
    }

    #[test]
    fn a_reason_of_a_newer_release_is_final_only_if_its_code_says_so() {
        for (code, expected) in [
            (Code::ResourceExhausted, Code::Unavailable),
            (Code::FailedPrecondition, Code::Unavailable),
            (Code::Unimplemented, Code::Unimplemented),
        ] {
            let failure =
                Failure { code: code as u32, reason: "NEWER".into(), ..Failure::default() };
            assert_eq!(of_error(from_failure(&failure)).code(), expected);
        }
    }
}
