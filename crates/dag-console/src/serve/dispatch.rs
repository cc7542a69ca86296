//! From a routed request to its handler: the body, who is asking, and whether their roles allow it.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use askama::Template;
use axum::Router;
use axum::body::Body;
use axum::extract::rejection::RawPathParamsRejection;
use axum::extract::{RawPathParams, Request};
use axum::http::request::Parts;
use axum::http::{HeaderMap, Method, StatusCode};
use axum::response::Response;
use axum::routing::{MethodFilter, on};
use bytes::Bytes;
use http_body_util::BodyExt as _;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::listener::Connection;
use crate::console::peer::PEER_BYTES_MAX;
use crate::console::{Call, Console, Handler, Route, Target, Visit};
use crate::layout::Frame;
use crate::sign_in;
use crate::web::{Markup, Outcome, Refusal, Reply, UserText, link};
use crate::words::prose;

const FORM_BYTES_MAX: usize = 64 << 10;
/// So much more of a body is read and dropped, so that the sender gets to read the refusal.
const DRAINED_BYTES_MAX: usize = 4 << 20;
const BODY_WITHIN: Duration = Duration::from_secs(20);
/// Handlers that may run at once, and how long a request waits for its turn.
const HANDLERS: (usize, Duration) = (1_024, Duration::from_secs(5));
/// Every call has a shorter deadline of its own.
const PAGE_WITHIN: Duration = Duration::from_secs(60);
const FORM_WITHIN: Duration = Duration::from_secs(300);

type Parameters = Result<RawPathParams, RawPathParamsRejection>;

struct Dispatcher {
    console: Arc<Console>,
    route: Route,
    turns: Arc<Semaphore>,
}

pub(super) fn router(console: &Arc<Console>, routes: Vec<Route>) -> Router {
    let turns = Arc::new(Semaphore::new(HANDLERS.0));
    let mut router = Router::new();
    for route in routes {
        let path = link(route.path);
        let method = MethodFilter::try_from(route.method.clone()).expect("GET or POST");
        let dispatcher =
            Arc::new(Dispatcher { console: console.clone(), route, turns: turns.clone() });
        let handler = move |parameters: Parameters, request: Request| {
            dispatcher.clone().respond(parameters, request)
        };
        router = router.route(&path, on(method, handler));
    }
    let always = |refusal: Refusal| {
        let console = console.clone();
        move |headers: HeaderMap| {
            std::future::ready(refuse(&console, &refusal, None).into_response(&headers))
        }
    };
    let what = "This page cannot be opened that way.";
    let wrong_method = Refusal::new(StatusCode::METHOD_NOT_ALLOWED, "method-not-allowed", what);
    router
        .method_not_allowed_fallback(always(wrong_method.next("Go back, and use the page's form.")))
        .fallback(always(Refusal::not_found("There is no such page.")))
}

impl Dispatcher {
    async fn respond(self: Arc<Self>, parameters: Parameters, request: Request) -> Response {
        let ((parts, body), mut visit) = (request.into_parts(), None);
        let reply = match self.handle(parameters, &parts, body, &mut visit).await {
            Ok(reply) => reply,
            Err(refusal) if self.route.is_for_programs => {
                self.console.metrics.refusals.get_or_create(&[("code", refusal.code)]).inc();
                refusal.json()
            }
            Err(refusal) => refuse(&self.console, &refusal, visit.as_ref()),
        };
        reply.into_response(&parts.headers)
    }

    /// Sets `visit` once the person is known.
    async fn handle(
        &self,
        parameters: Parameters,
        parts: &Parts,
        body: Body,
        visit: &mut Option<Visit>,
    ) -> Outcome {
        let connection: &Connection =
            parts.extensions.get().expect("the listener adds it to every request");
        let parameters =
            parameters.map_err(|_| Refusal::invalid("The address of this page is not UTF-8."))?;
        let limit = match self.route.target {
            Target::Peer(_) => {
                sign_in::admit_peer(&self.console, &connection.presented)?;
                connection.seat.is_known.store(true, Relaxed);
                PEER_BYTES_MAX
            }
            _ => FORM_BYTES_MAX,
        };
        let call = Call {
            console: self.console.clone(),
            path: parts.uri.path()[link("").len()..].to_owned(),
            raw_query: parts.uri.query().unwrap_or_default().to_owned(),
            headers: parts.headers.clone(),
            body: read(body, limit).await?,
            presented: connection.presented.clone(),
            parameters: parameters.iter().map(|(key, value)| (key.into(), value.into())).collect(),
        };
        let (method, handler) = match &self.route.target {
            Target::Open(handler) | Target::Peer(handler) => return self.run(handler, call).await,
            Target::Person(method, handler) => (*method, handler),
        };
        let person = sign_in::identify(&call)?;
        connection.seat.is_known.store(true, Relaxed);
        let visit = visit.insert(Visit { call, person });
        visit.person.admit(method, &self.console.name)?;
        let expired = self.console.credentials.expired().map(|why| {
            let what = "This console's certificate has expired, so nodes refuse it.";
            Refusal::new(StatusCode::SERVICE_UNAVAILABLE, "console-certificate-expired", what)
                .why(why)
                .next("Until then, use another console, or `dagctl`.")
        });
        if let Some(expired) = expired {
            if self.route.needs_nodes {
                return Err(expired);
            }
            // What the console knows can still be shown. A page that needs a new connection fails for this reason.
            let is_unreached = |it: &Refusal| it.status == StatusCode::SERVICE_UNAVAILABLE;
            let outcome = self.run(handler, visit.clone()).await;
            return outcome
                .map_err(|refusal| if is_unreached(&refusal) { expired } else { refusal });
        }
        if self.route.needs_nodes && !visit.person.is_current {
            let what = "No node responds to this console.";
            return Err(Refusal::new(StatusCode::SERVICE_UNAVAILABLE, "no-node-responds", what)
                .why("This request needs a node, so it was not sent.")
                .next("Try again when the overview shows a node, or use another site's console."));
        }
        self.run(handler, visit.clone()).await
    }

    /// The handler runs in a task of its own, so it finishes without the browser, and its panic harms nobody else.
    async fn run<Input: Send + 'static>(&self, handler: &Handler<Input>, input: Input) -> Outcome {
        let Ok(Ok(turn)) = timeout(HANDLERS.1, self.turns.clone().acquire_owned()).await else {
            let what = "The console has too many requests.";
            let refusal = Refusal::new(StatusCode::SERVICE_UNAVAILABLE, "busy", what);
            return Err(refusal.next("Nothing was changed. Try again in a moment."));
        };
        let (handler, is_form) = (handler.clone(), self.route.method == Method::POST);
        let task = self.console.spawn(move |_| async move {
            let _turn = turn;
            timeout(if is_form { FORM_WITHIN } else { PAGE_WITHIN }, handler(input)).await
        });
        let refusal = match task.await {
            Ok(Ok(outcome)) => return outcome,
            Ok(Err(_)) => Refusal::internal(format!("{} did not finish in time", self.route.path)),
            Err(_) => Refusal::internal(format!("{} ended unexpectedly", self.route.path)),
        };
        Err(match is_form {
            true => refusal.next("A change may have been made. Look at the page Operations."),
            false => refusal,
        })
    }
}

/// The error page, with the navigation if the person is known.
pub(super) fn refuse(console: &Console, refusal: &Refusal, visit: Option<&Visit>) -> Reply {
    console.metrics.refusals.get_or_create(&[("code", refusal.code)]).inc();
    let title = refusal.status.canonical_reason().unwrap_or("Error");
    // The frame shows the DAG's name and verdict.
    let frame = match visit.filter(|visit| visit.person.may("GetStatus")) {
        Some(visit) => Frame::new(visit, title),
        None => Frame::bare(title),
    };
    page(refusal, frame, console.is_personal() && refusal.status == StatusCode::UNAUTHORIZED)
}

/// The page, within this frame. A personal console `offers_link` to somebody who has not signed in.
fn page(refusal: &Refusal, frame: Frame, offers_link: bool) -> Reply {
    let page = Page {
        frame,
        code: refusal.code,
        what: UserText::new(&refusal.what),
        why: refusal.why.iter().flat_map(|why| why.lines()).map(prose).collect(),
        next: refusal.next.as_deref().map(prose),
        next_is_command: refusal.next.as_ref().is_some_and(|next| next.starts_with("dagctl ")),
        offers_link,
        offers_overview: refusal.status != StatusCode::UNAUTHORIZED,
    };
    Reply::html(&page).unwrap_or_else(|_| refusal.json()).with_status(refusal.status)
}

#[derive(Template)]
#[template(path = "web/refusal.html")]
struct Page {
    frame: Frame,
    code: &'static str,
    what: UserText,
    why: Vec<Markup>,
    next: Option<Markup>,
    next_is_command: bool,
    offers_link: bool,
    offers_overview: bool,
}

async fn read(mut body: Body, limit: usize) -> Result<Bytes, Refusal> {
    let (mut bytes, mut size) = (Vec::new(), 0);
    let reading = async {
        while size <= limit + DRAINED_BYTES_MAX
            && let Some(frame) = body.frame().await
        {
            let data = frame?.into_data().unwrap_or_default();
            size += data.len();
            if size <= limit {
                bytes.extend_from_slice(&data);
            }
        }
        Ok::<(), axum::Error>(())
    };
    match timeout(BODY_WITHIN, reading).await {
        _ if size > limit => {
            let what = format!("The request is larger than {} KiB.", limit >> 10);
            Err(Refusal::new(StatusCode::PAYLOAD_TOO_LARGE, "too-large", what))
        }
        Ok(Ok(())) => Ok(bytes.into()),
        Ok(Err(_)) | Err(_) => Err(Refusal::invalid("The request did not arrive completely.")),
    }
}
