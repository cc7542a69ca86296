//! Who is asking: by an authenticating proxy's header, by a session, or by a client certificate, in this order.
//!
//! Roles come from the nodes ([`grants`]). They decide which cached views a person sees. Whatever needs a call is
//! decided again by the node that receives it.

mod grants;
pub mod pages;

use std::io::Write as _;

use active_manager::access::Name;
use axum::http::header::COOKIE;

pub use grants::follow_grants;

use crate::console::{Call, Console, Mode};
use crate::state::sessions::{Lapse, Moment};
use crate::web::person::{Person, Presented, forbidden, not_a_person, unknown};
use crate::web::{Refusal, link};

/// The person who makes a request, with the roles that the name has now.
pub fn identify(call: &Call) -> Result<Person, Refusal> {
    let console = &*call.console;
    if let Some(name) = named_by_proxy(call)? {
        return person(console, name.as_str(), false);
    }
    let session = cookie(call).map(|token| console.sessions.find(token, Moment::now()));
    if let Some(Ok(name)) = &session {
        return person(console, name, true);
    }
    if let Some((name, _)) = call.presented.holder()? {
        return person(console, name, false);
    }
    let refusal = match session {
        Some(Err(Lapse::Revoked(name))) => {
            person(console, &name, true)?;
            unknown("session-ended", "Your session has ended.")
                .why("Your name was blocked while it was open.")
        }
        Some(_) => unknown("session-ended", "Your session has ended.").why(
            "A session lasts eight hours at most. It also ends with your certificate, and when the \
             console restarts.",
        ),
        None => unknown("not-signed-in", "You are not signed in."),
    };
    Err(with_way_in(console, refusal))
}

/// Admits another console.
pub fn admit_peer(console: &Console, presented: &Presented) -> Result<(), Refusal> {
    match presented.holder()? {
        Some((name, _)) if console.grants.is_delegate(name) => Ok(()),
        _ => Err(forbidden("not-a-console", "Only other consoles may use this address.")
            .why("It needs a client certificate whose name has the role `delegate`.")),
    }
}

/// Prints a new sign-in link of a personal console.
pub fn print_link(console: &Console) -> std::io::Result<()> {
    let url = url_of(console, &console.sessions.issue_link("", None, Moment::now()).0);
    let mut out = std::io::stdout().lock();
    match console.mode {
        Mode::Personal { prints_json: true } => {
            writeln!(out, "{}", serde_json::json!({"url": url}))
        }
        _ => writeln!(
            out,
            "Open this link within ten minutes. It works once.\n\n  {url}\n\nPress Ctrl-C to stop \
             the console."
        ),
    }
}

fn url_of(console: &Console, token: &str) -> String {
    format!("{}{}", console.settings.url, link(&format!("/sign-in/{token}")))
}

/// A personal console has only one person, so its links and sessions carry no name.
fn person(console: &Console, name: &str, has_session: bool) -> Result<Person, Refusal> {
    let mut person = match console.mode {
        Mode::Personal { .. } => console.grants.own_person()?,
        Mode::Service if is_proxy(console, name) => return Err(not_a_person(name)),
        Mode::Service => console.grants.person(name, &console.name)?,
    };
    person.has_session = has_session;
    // A node that has just come back counts before the grants have been read from it.
    person.is_current |= console.watch.current().is_live();
    Ok(person)
}

fn is_proxy(console: &Console, name: &str) -> bool {
    console.settings.proxy.as_ref().is_some_and(|proxy| proxy.name == name)
}

/// The header counts only on a connection with the proxy's certificate, and there nothing else counts.
fn named_by_proxy(call: &Call) -> Result<Option<Name>, Refusal> {
    let console = &*call.console;
    let Some(proxy) = &console.settings.proxy else { return Ok(None) };
    let header = proxy.header.as_str();
    let values: Vec<_> = call.headers.get_all(header).iter().collect();
    let is_from_proxy =
        matches!(call.presented.holder(), Ok(Some((name, _))) if is_proxy(console, name));
    if !is_from_proxy && values.is_empty() {
        return Ok(None);
    }
    let untrusted = || forbidden("proxy-not-trusted", "This request's claim to a name is refused.");
    if !is_from_proxy {
        return Err(untrusted().why(format!(
            "The header {header} counts only on a connection with the proxy's valid certificate."
        )));
    }
    if console.grants.is_blocked(&proxy.name) {
        return Err(untrusted().why("The proxy's name is blocked."));
    }
    let why = match values[..] {
        [value] => match std::str::from_utf8(value.as_bytes()).map(Name::parse) {
            Ok(Ok(name)) if !name.is_of_clients() => return Ok(Some(name)),
            _ => format!("The header {header} is empty, or not a valid name."),
        },
        [] => format!("The header {header} is missing."),
        _ => format!("The header {header} is repeated. The proxy must replace what browsers send."),
    };
    Err(unknown("proxy-named-nobody", "The proxy did not say who you are.").why(why))
}

/// `__Host-` requires HTTPS and the path `/`, and a personal console has neither.
fn cookie_name(console: &Console) -> &'static str {
    if console.is_personal() { "holdfast-session" } else { "__Host-holdfast-session" }
}

/// Browsers send the cookie with the longest path first.
fn cookie(call: &Call) -> Option<&str> {
    let lines = call.headers.get_all(COOKIE).iter();
    // Cookies of other programs on this host need not be text.
    let pairs = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
    let name = cookie_name(&call.console);
    let mut pairs = pairs.filter_map(|pair| std::str::from_utf8(pair).ok());
    pairs.find_map(|pair| pair.trim().strip_prefix(name)?.strip_prefix('='))
}

/// A personal console's error page has a button instead.
fn with_way_in(console: &Console, refusal: Refusal) -> Refusal {
    match console.mode {
        Mode::Personal { .. } => refusal,
        Mode::Service => refusal
            .why("To get a sign-in link, run this command with your certificate:")
            .next(format!("dagctl console --at {}", console.settings.url)),
    }
}
