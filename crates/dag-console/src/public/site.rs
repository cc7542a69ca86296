//! The response to a request from anybody.

use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use askama::Template;
use axum::body::Body;
use axum::extract::Request;
use axum::http::header::{
    ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_ORIGIN, ALLOW, CACHE_CONTROL,
    REFERRER_POLICY, RETRY_AFTER, STRICT_TRANSPORT_SECURITY,
};
use axum::http::request::Parts;
use axum::http::{HeaderValue, Method, StatusCode};
use axum::response::Response;
use http_body_util::{BodyExt as _, LengthLimitError, Limited};
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::client::Client;
use super::files::{Files, HTML, INDEX, Name};
use super::form::{Form, Section};
use super::settings::Settings;
use crate::lock;
use crate::serve::safeguard;
use crate::web::Reply;

const FORM_BYTES_MAX: usize = 8 << 10;
const FORM_WITHIN: Duration = Duration::from_secs(10);
/// Requests that may use the disk at once, and how long one may take with its wait.
const DISK: (usize, Duration) = (4, Duration::from_secs(10));
/// The path of a request must not make its error page large.
const DEPTH_MAX: usize = 8;
const LOG_EVERY: Duration = Duration::from_secs(60);

/// A status, a stable code and a sentence.
#[derive(Clone, Copy)]
struct Refusal {
    status: StatusCode,
    code: &'static str,
    text: &'static str,
}

#[derive(Template)]
#[template(path = "customers/refusal.html")]
struct RefusalPage {
    refusal: Refusal,
    /// Leads to the top of the directory, also if a proxy serves that below a path.
    root: String,
}

impl Refusal {
    const NOT_FOUND: Self = Self {
        status: StatusCode::NOT_FOUND,
        code: "not-found",
        text: "There is no such page. If you followed a personal link, it may have been revoked.",
    };
    const WRONG_METHOD: Self = Self {
        status: StatusCode::METHOD_NOT_ALLOWED,
        code: "method-not-allowed",
        text: "This page cannot be opened that way.",
    };
    const INCOMPLETE: Self = Self {
        status: StatusCode::BAD_REQUEST,
        code: "invalid-request",
        text: "The form did not arrive completely. Please try again.",
    };
    const TOO_LARGE: Self = Self {
        status: StatusCode::PAYLOAD_TOO_LARGE,
        code: "too-large",
        text: "This is too long for a domain.",
    };
    const TOO_MANY: Self = Self {
        status: StatusCode::TOO_MANY_REQUESTS,
        code: "too-many-lookups",
        text: "There have been too many lookups. Please try again in a minute.",
    };
    const UNAVAILABLE: Self = Self {
        status: StatusCode::SERVICE_UNAVAILABLE,
        code: "page-unavailable",
        text: "The status page is not available at the moment. This says nothing about your mail.",
    };

    fn reply(self, head: &Parts) -> Reply {
        let depth = head.uri.path().matches('/').skip(1).take(DEPTH_MAX).count();
        let page = RefusalPage { refusal: self, root: "../".repeat(depth) };
        Reply::bytes(HTML, page.to_string()).with_status(self.status)
    }
}

pub struct Site {
    files: Files,
    form: Option<Form>,
    pub proxies: Vec<IpAddr>,
    is_secure: bool,
    disk: Arc<Semaphore>,
    logged: Mutex<Option<Instant>>,
}

impl Site {
    pub fn new(settings: Settings) -> Self {
        Self {
            files: Files::new(settings.directory),
            form: settings.lookup.map(Form::new),
            proxies: settings.proxies,
            is_secure: settings.https.is_some(),
            disk: Arc::new(Semaphore::new(DISK.0)),
            logged: Mutex::default(),
        }
    }

    pub async fn respond(self: Arc<Self>, peer: IpAddr, request: Request) -> Response {
        let (head, body) = request.into_parts();
        let reply = self.route(peer, &head, body).await.unwrap_or_else(|it| it.reply(&head));
        let mut response = reply.into_response(&head.headers);
        let headers = [
            Some((REFERRER_POLICY, "no-referrer")),
            self.is_secure.then_some((STRICT_TRANSPORT_SECURITY, "max-age=31536000")),
            is_for_programs(head.uri.path()).then_some((ACCESS_CONTROL_ALLOW_ORIGIN, "*")),
        ];
        safeguard(&mut response, headers.into_iter().flatten());
        response
    }

    async fn route(
        self: &Arc<Self>,
        peer: IpAddr,
        head: &Parts,
        body: Body,
    ) -> Result<Reply, Refusal> {
        let name = Name::parse(head.uri.path()).ok_or(Refusal::NOT_FOUND)?;
        let form = self.form.as_ref().filter(|_| name.as_str() == INDEX);
        match (&head.method, form) {
            (&Method::GET | &Method::HEAD, _) => self.file(name).await,
            (&Method::POST, Some(form)) => {
                // Otherwise a refusal would close the connection while the client is still sending.
                let body = timeout(FORM_WITHIN, Limited::new(body, FORM_BYTES_MAX).collect()).await;
                let body = body.map_err(|_| Refusal::INCOMPLETE)?.map_err(|error| {
                    if error.is::<LengthLimitError>() {
                        Refusal::TOO_LARGE
                    } else {
                        Refusal::INCOMPLETE
                    }
                })?;
                match form.admit(Client::of_request(peer, &head.headers, &self.proxies)) {
                    Ok(()) => self.look_up(name, &body.to_bytes()).await,
                    Err(wait) => {
                        Ok(Refusal::TOO_MANY.reply(head).with_header(RETRY_AFTER, wait.into()))
                    }
                }
            }
            (&Method::OPTIONS, _) if is_for_programs(head.uri.path()) => {
                let reply = Reply::bytes(HTML, "").with_status(StatusCode::NO_CONTENT);
                Ok(reply.with_header(ACCESS_CONTROL_ALLOW_HEADERS, HeaderValue::from_static("*")))
            }
            _ => {
                let allowed = if form.is_some() { "GET, HEAD, POST" } else { "GET, HEAD" };
                Ok(Refusal::WRONG_METHOD
                    .reply(head)
                    .with_header(ALLOW, HeaderValue::from_static(allowed)))
            }
        }
    }

    async fn file(self: &Arc<Self>, name: Name) -> Result<Reply, Refusal> {
        let is_index = name.as_str() == INDEX;
        // A note must be visible within seconds, and a revoked link must not live on in a shared cache.
        let caching = match name.as_str().rsplit('.').next() {
            _ if name.as_str().starts_with("links/") => "private, no-cache",
            Some("html" | "json" | "atom") => "public, no-cache",
            _ => "public, max-age=300",
        };
        let read = move |site: &Self| {
            let has_form = is_index && site.form.is_some();
            let edit =
                |page: Vec<u8>| if has_form { Section::default().insert_into(&page) } else { page };
            site.files.prepared(&name, edit)
        };
        let missing = if is_index { Refusal::UNAVAILABLE } else { Refusal::NOT_FOUND };
        let body = self.on_disk(read).await?.ok_or(missing)?;
        Ok(Reply::prepared(&body).with_header(CACHE_CONTROL, HeaderValue::from_static(caching)))
    }

    async fn look_up(self: &Arc<Self>, index: Name, body: &[u8]) -> Result<Reply, Refusal> {
        let domain = Form::domain(body);
        let status = if domain.is_some() { StatusCode::OK } else { StatusCode::BAD_REQUEST };
        let read = move |site: &Self| {
            let section = match site.form.as_ref().zip(domain) {
                Some((form, domain)) => {
                    form.answer(&domain, |error| site.log(format!("{error:#}")))
                }
                None => Section::invalid(),
            };
            Ok(site.files.read(&index)?.map(|page| section.insert_into(&page)))
        };
        let page = self.on_disk(read).await?.ok_or(Refusal::UNAVAILABLE)?;
        Ok(Reply::bytes(HTML, page).with_status(status))
    }

    /// A file system that hangs holds a bounded number of threads, and no request for long.
    async fn on_disk<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self) -> std::io::Result<T> + Send + 'static,
    ) -> Result<T, Refusal> {
        let site = self.clone();
        let done = async move {
            let turn = site.disk.clone().acquire_owned().await?;
            let task = tokio::task::spawn_blocking(move || {
                let _turn = turn;
                work(&site)
            });
            anyhow::Ok(task.await??)
        };
        let result = timeout(DISK.1, done).await.unwrap_or_else(|late| Err(late.into()));
        result.inspect_err(|error| self.log(format!("{error:#}"))).map_err(|_| Refusal::UNAVAILABLE)
    }

    /// Strangers decide how often this is called, so it logs rarely.
    fn log(&self, error: String) {
        let mut logged = lock(&self.logged);
        if logged.is_none_or(|at| at.elapsed() >= LOG_EVERY) {
            *logged = Some(Instant::now());
            tracing::warn!(error, "cannot read a file of the status page");
        }
    }
}

/// Other sites' scripts may read these.
fn is_for_programs(path: &str) -> bool {
    path.ends_with(".json") || path.ends_with(".atom")
}
