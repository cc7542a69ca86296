//! Asks a console service for a one-time sign-in link. The caller's certificate says whom it is for.

use dag_admin::console::SignInLink;
use units::show::span;

use super::call::Caller;
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::output::Form;

/// Prints the link alone on standard output.
pub async fn print(caller: &Caller<'_>, form: Form) -> Result {
    let what = format!("Cannot get a sign-in link from {}.", caller.service);
    let link: SignInLink = caller.post(&what, "/sign-in/links", &()).await.map_err(|failure| {
        if failure.exit != Exit::Unreachable && failure.exit != Exit::Unknown {
            return failure;
        }
        // A link that nobody received changes nothing.
        Failure { exit: Exit::Unreachable, ..failure }
            .next("try the console of another site, or start a personal one without --at")
    })?;
    form.say(format!(
        "This link signs in as {}. It works once, within {}.",
        link.name,
        span(link.expires_in_seconds.saturating_mul(1_000))
    ));
    form.print(&link, |link| link.url.clone())
}
