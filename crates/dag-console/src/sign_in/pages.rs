//! Issuing and redeeming links, and signing out.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use askama::Template;
use axum::http::HeaderValue;
use axum::http::header::SET_COOKIE;
use dag_admin::console::SignInLink;

use super::{cookie, cookie_name, person, unknown, url_of, with_way_in};
use crate::console::{Call, Console};
use crate::layout::Frame;
use crate::lock;
use crate::state::sessions::{Lapse, Moment};
use crate::web::{Outcome, Refusal, Reply, UserText, link, segment};

/// A personal console prints links no more often than this.
const PRINTED_EVERY: Duration = Duration::from_millis(200);

#[derive(Template)]
#[template(path = "web/sign_in.html")]
struct Offer {
    frame: Frame,
    name: UserText,
    action: String,
}

#[derive(Template)]
#[template(path = "web/message.html")]
struct Message {
    frame: Frame,
    heading: &'static str,
    text: &'static str,
}

fn message(heading: &'static str, text: &'static str) -> Outcome {
    Reply::html(&Message { frame: Frame::bare(heading), heading, text })
}

/// For `dagctl console --at`. Only a certificate gets a link, so that a session cannot prolong itself.
pub async fn issue_link(call: Call) -> Outcome {
    let console = &*call.console;
    let (name, end) = call.presented.holder()?.ok_or_else(|| {
        unknown("not-signed-in", "A sign-in link needs a client certificate.")
            .next("Specify yours with --tls-certificate and --tls-key.")
    })?;
    // Every role that has a page may read the status.
    person(console, name, false)?.admit(crate::web::api_method("GetStatus"), &console.name)?;
    let (token, lasts) = console.sessions.issue_link(name, Some(end), Moment::now());
    tracing::info!(name, "issued a sign-in link");
    let url = url_of(console, &token);
    Ok(Reply::json(&SignInLink { url, name: name.into(), expires_in_seconds: lasts.as_secs() }))
}

/// Whoever can read a personal console's terminal is its person.
pub async fn print_link(call: Call) -> Outcome {
    static PRINTED: Mutex<Option<Instant>> = Mutex::new(None);
    if !call.console.is_personal() {
        return Err(Refusal::not_found("There is no such page."));
    }
    let mut printed = lock(&PRINTED);
    if printed.is_none_or(|at| at.elapsed() >= PRINTED_EVERY) {
        super::print_link(&call.console).map_err(Refusal::internal)?;
        *printed = Some(Instant::now());
    }
    message("A new link is waiting", "Open it from the terminal in which the console runs.")
}

/// Opening a link only shows a button, because chat programs and mail filters open links too.
pub async fn offer(call: Call) -> Outcome {
    let token = call.parameter("token");
    let name = UserText::new(holder(&call.console, token)?);
    let action = link(&format!("/sign-in/{}", segment(token)));
    Reply::html(&Offer { frame: Frame::bare("Sign in"), name, action })
}

pub async fn redeem(call: Call) -> Outcome {
    let (console, token) = (&*call.console, call.parameter("token"));
    let name = holder(console, token)?;
    let redeemed = console.sessions.redeem(token, Moment::now());
    let (session, lasts) = redeemed.map_err(|lapse| lapsed(console, &lapse))?;
    if let Some(previous) = cookie(&call) {
        console.sessions.end(previous);
    }
    tracing::info!(name, "signed in with a link");
    Ok(Reply::redirect("/").with_header(SET_COOKIE, set_cookie(console, &session, lasts)))
}

pub async fn sign_out(call: Call) -> Outcome {
    if let Some(session) = cookie(&call) {
        call.console.sessions.end(session);
    }
    let reply = message("You have signed out", "To sign in again, you need a new link.")?;
    Ok(reply.with_header(SET_COOKIE, set_cookie(&call.console, "", Duration::ZERO)))
}

/// The name that a link signs in, if both still count.
fn holder(console: &Console, token: &str) -> Result<String, Refusal> {
    let name = console.sessions.inspect_link(token, Moment::now());
    Ok(person(console, &name.map_err(|lapse| lapsed(console, &lapse))?, true)?.name)
}

fn lapsed(console: &Console, lapse: &Lapse) -> Refusal {
    let refusal = match lapse {
        Lapse::Used => unknown("link-used", "This link has already been used.")
            .why("A link works once. If you did not use it, have an operator block your name."),
        Lapse::Expired => unknown("link-expired", "This link has expired.")
            .why("A link lasts ten minutes, and never longer than your certificate."),
        Lapse::Revoked(_) => unknown("link-expired", "This link has been withdrawn.")
            .why("Its name was blocked after it was issued."),
        Lapse::Unknown => unknown("link-unknown", "This link is not known here.")
            .why("It is incomplete, is for another console, or the console has restarted."),
    };
    with_way_in(console, refusal)
}

fn set_cookie(console: &Console, token: &str, lasts: Duration) -> HeaderValue {
    let (name, path, seconds) = (cookie_name(console), link("/"), lasts.as_secs());
    let secure = if console.is_personal() { "" } else { "; Secure" };
    format!("{name}={token}; Path={path}; Max-Age={seconds}; HttpOnly; SameSite=Lax{secure}")
        .try_into()
        .expect("tokens and the root are printable")
}
