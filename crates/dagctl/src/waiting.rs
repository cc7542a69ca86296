//! What a command waits for, said while it waits: a database without a majority, a control group without a
//! leader, nodes that have just started.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use dag_admin::deadline::{Deadline, GRACE};
use dag_admin::obstacles::obstacles;

use crate::admin::Admin;
use crate::change::typed_command;
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::invocation::Invocation;
use crate::output::{Form, span};

/// A command that is carried out sooner says nothing.
const SILENCE: Duration = Duration::from_secs(2);
/// Between two words about it.
const LOOK: Duration = Duration::from_secs(5);
/// Between two looks at what goes on by itself.
const PAUSE: Duration = Duration::from_millis(500);

/// How long a command may take to report on the calls that its deadline ended.
const LAST_WORDS: Duration = Duration::from_millis(200);

/// Ends a short command soon after its deadline, whatever it is waiting for. Its calls end first, and say more.
pub async fn limit<T>(deadline: &Deadline, work: impl Future<Output = Result<T>>) -> Result<T> {
    let mut work = std::pin::pin!(work);
    // The command may raise its default time while it runs.
    let left = || deadline.left_with(GRACE + LAST_WORDS);
    while !left().is_zero() {
        if let Ok(done) = tokio::time::timeout(left(), &mut work).await {
            return done;
        }
    }
    let what =
        format!("The command did not finish within {}.", span(deadline.span().as_millis() as u64));
    let failure = match Invocation::current().changes_nothing {
        true => Failure::new(Exit::Unknown, what),
        false => Failure::new(Exit::Unknown, what).why("the change may still be applied"),
    };
    Err(Failure { gave_up: true, ..failure.next("dagctl status") })
}

/// Carries `work` out. What stands in its way is told after a moment, and ends a failure for want of time.
pub async fn tell<T>(
    admin: &Admin,
    form: Form,
    work: impl Future<Output = Result<T>>,
) -> Result<T> {
    let mut work = std::pin::pin!(work);
    let mut told = Vec::new();
    let mut pause = SILENCE;
    let failure = loop {
        let looking = async {
            tokio::time::sleep(pause).await;
            admin.get_status().await.map(|status| obstacles(&status))
        };
        tokio::select! {
            biased;
            done = &mut work => match done {
                Ok(done) => return Ok(done),
                Err(failure) => break failure,
            },
            found = looking => {
                let found = found.unwrap_or_default();
                if found != told {
                    found.iter().for_each(|obstacle| form.say(format!("waiting: {obstacle}")));
                    told = found;
                }
            }
        }
        pause = LOOK;
    };
    // What a node refused has its own reason.
    let gave_up = matches!(failure.exit, Exit::Unknown | Exit::Unreachable) || failure.gave_up;
    match gave_up && !told.is_empty() {
        true => Err(Failure { why: told.into_iter().chain(failure.why).collect(), ..failure }),
        false => Err(failure),
    }
}

/// Looks again and again at what goes on by itself, until nothing is `left` of it, and tells now and then how
/// far it is. Each new description of what is left counts as progress.
pub async fn wait_until_over<S>(
    mut state: S,
    left: impl Fn(&S) -> Option<String>,
    look: impl AsyncFn() -> Result<S>,
    admin: &Admin,
    form: Form,
) -> Result<S> {
    let (mut end, mut told) = (Instant::now(), Instant::now());
    let mut seen = BTreeSet::new();
    while let Some(left) = left(&state) {
        if seen.insert(left.clone()) {
            end = Instant::now() + admin.patience();
        }
        if Instant::now() >= end {
            let what = "The operation has not finished yet; it continues in the background.";
            return Err(Failure::new(Exit::Unknown, what).why(left).next(typed_command()));
        }
        if told.elapsed() >= LOOK {
            form.say(left);
            told = Instant::now();
        }
        tokio::time::sleep(PAUSE).await;
        state = look().await?;
    }
    Ok(state)
}
