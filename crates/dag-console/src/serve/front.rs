//! What every request passes before it is routed, and the headers that every response gets.

use std::sync::Arc;
use std::time::Instant;

use axum::Router;
use axum::extract::Request;
use axum::http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, HOST, HeaderName, REFERRER_POLICY,
    X_CONTENT_TYPE_OPTIONS, X_FRAME_OPTIONS,
};
use axum::http::{HeaderMap, HeaderValue, StatusCode};
use axum::response::Response;
use tower::{Layer as _, ServiceExt as _};
use tower_http::csrf::{Csrf, CsrfLayer, ProtectionError};

use super::dispatch;
use crate::console::{Console, Route};
use crate::web::{Refusal, Reply, link};

/// The headers of every response, here and at the public server.
const SAFEGUARDS: [(HeaderName, &str); 3] = [
    (
        CONTENT_SECURITY_POLICY,
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
         connect-src 'self'; form-action 'self'; frame-ancestors 'none'; base-uri 'none'",
    ),
    (X_CONTENT_TYPE_OPTIONS, "nosniff"),
    (X_FRAME_OPTIONS, "DENY"),
];
const HEADERS: [(HeaderName, &str); 3] = [
    // With `no-referrer`, browsers would send `Origin: null` with the console's own forms.
    (REFERRER_POLICY, "same-origin"),
    (HeaderName::from_static("cross-origin-opener-policy"), "same-origin"),
    (HeaderName::from_static("cross-origin-resource-policy"), "same-origin"),
];

#[derive(Clone)]
pub(super) struct Front {
    console: Arc<Console>,
    routes: Csrf<Router>,
}

impl Front {
    pub(super) fn new(console: Arc<Console>, routes: Vec<Route>) -> Self {
        // A proxy may drop the port from `Host`, which then differs from the `Origin` of the console's own forms.
        let own = console.settings.urls().filter(|_| !console.is_personal());
        let csrf = own.fold(CsrfLayer::new(), |csrf, url| {
            csrf.clone().add_trusted_origin(url.to_string()).unwrap_or(csrf)
        });
        Self { routes: csrf.layer(dispatch::router(&console, routes)), console }
    }

    pub(super) async fn respond(self, request: Request) -> Response {
        let (begun, console) = (Instant::now(), self.console.clone());
        let mut response = self.route(request).await;
        safeguard(&mut response, HEADERS);
        console.metrics.requests.observe(begun.elapsed().as_secs_f64());
        response
    }

    async fn route(self, request: Request) -> Response {
        let (console, path, root) = (&self.console, request.uri().path(), link(""));
        if !has_own_host(console, &request) {
            let what = "This console is not configured for the host name in this request. Open it \
                        at its `url`, or add this address to `other_urls`.";
            return plain(console, StatusCode::MISDIRECTED_REQUEST, "unknown-host", what);
        }
        match path.strip_prefix(&root) {
            Some("") => return Reply::redirect("/").into_response(request.headers()),
            Some(rest) if rest.starts_with('/') => {}
            _ => {
                let what = "There is no such page. Open the link that `dagctl console` printed.";
                return plain(console, StatusCode::NOT_FOUND, "not-found", what);
            }
        }
        let Ok(response) = self.routes.oneshot(request).await;
        if response.extensions().get::<ProtectionError>().is_none() {
            return response;
        }
        let what = "This form was sent by another site.";
        let refusal = Refusal::new(StatusCode::FORBIDDEN, "cross-site-request", what)
            .why("The console accepts only forms from its own pages. Nothing was changed.")
            .next("Open the console, and fill in the form there.");
        dispatch::refuse(console, &refusal, None).into_response(&HeaderMap::new())
    }
}

/// Adds these headers and those that every response gets. Nothing is cached unless the response allows it.
pub fn safeguard(
    response: &mut Response,
    more: impl IntoIterator<Item = (HeaderName, &'static str)>,
) {
    let headers = response.headers_mut();
    for (name, value) in SAFEGUARDS.into_iter().chain(more) {
        headers.insert(name, HeaderValue::from_static(value));
    }
    headers.entry(CACHE_CONTROL).or_insert(HeaderValue::from_static("no-store"));
}

/// A page of another site can make its own name resolve to this machine. Its requests then carry that name.
fn has_own_host(console: &Console, request: &Request) -> bool {
    let is_own = |host: &str| console.settings.is_own_host(host);
    let mut hosts = request.headers().get_all(HOST).iter();
    hosts.next().is_some_and(|host| host.to_str().is_ok_and(is_own))
        && hosts.next().is_none()
        && request.uri().authority().is_none_or(|target| is_own(target.as_str()))
}

/// A refusal without any link, because a link would give away a personal console's path.
fn plain(console: &Console, status: StatusCode, code: &'static str, what: &str) -> Response {
    console.metrics.refusals.get_or_create(&[("code", code)]).inc();
    let reply = Reply::bytes("text/plain; charset=utf-8", format!("{what}\nCode: {code}\n"));
    reply.with_status(status).into_response(&HeaderMap::new())
}
