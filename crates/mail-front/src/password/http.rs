//! The HTTP exchange of a password change, as the `httpapi` driver of Roundcube's password plugin conducts it.

use std::future::pending;
use std::time::Duration;

use axum::body::to_bytes;
use axum::extract::Request;
use axum::response::{IntoResponse as _, Response};
use daemon::http::{Limits, Method, StatusCode, header};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::timeout;

/// For the handshake, the header and the body, each.
pub const PATIENCE: Duration = Duration::from_secs(10);
/// For the header and the body, each. Three fields of 1,024 bytes fit in any encoding.
const BYTES_MAX: usize = 16 << 10;
const LIMITS: Limits =
    Limits { head_bytes: BYTES_MAX, idle: PATIENCE, stall: PATIENCE, is_single_use: true };
const FORM_TYPE: &str = "application/x-www-form-urlencoded";

pub struct Form {
    pub user: String,
    pub old: String,
    pub new: String,
}

pub enum Reply {
    Changed,
    WrongPassword,
    /// The new password breaks this rule.
    Unsuitable(String),
    Overtaken,
    Unavailable,
    Unconfirmed,
    /// With the cause, which never repeats any part of the request.
    Malformed(StatusCode, &'static str),
}

/// Responds to one request. `change` runs to its end even if the client disconnects, so that no penalty is cut short.
pub async fn serve<F: Future<Output = Reply>>(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    change: impl Fn(Form) -> F,
) {
    let change = &change;
    let respond = move |request| async move {
        let reply = match read(request).await {
            Ok(form) => change(form).await,
            Err(reply) => reply,
        };
        reply.into_response()
    };
    if let Err(error) = daemon::http::serve(stream, LIMITS, pending(), respond).await {
        tracing::debug!(%error, "a connection ended");
    }
}

async fn read(request: Request) -> Result<Form, Reply> {
    let malformed = |status, cause| Err(Reply::Malformed(status, cause));
    if request.uri().path() != "/password" {
        return malformed(StatusCode::NOT_FOUND, "the only path is /password");
    }
    if request.method() != Method::POST {
        return malformed(StatusCode::METHOD_NOT_ALLOWED, "use POST, because URLs are logged");
    }
    let kind = request.headers().get(header::CONTENT_TYPE).and_then(|it| it.to_str().ok());
    let kind = kind.and_then(|it| it.split(';').next()).unwrap_or_default();
    if !kind.trim().eq_ignore_ascii_case(FORM_TYPE) {
        let cause = "send the fields as application/x-www-form-urlencoded";
        return malformed(StatusCode::UNSUPPORTED_MEDIA_TYPE, cause);
    }
    match timeout(PATIENCE, to_bytes(request.into_body(), BYTES_MAX)).await {
        Ok(Ok(body)) => parse(&body).map_err(|it| Reply::Malformed(StatusCode::BAD_REQUEST, it)),
        Ok(Err(_)) => {
            malformed(StatusCode::BAD_REQUEST, "the body is incomplete or exceeds 16 KiB")
        }
        Err(_) => malformed(StatusCode::REQUEST_TIMEOUT, "the body did not arrive in time"),
    }
}

fn parse(body: &[u8]) -> Result<Form, &'static str> {
    // A form encodes its line breaks, so one at the end was added by an editor or a shell.
    let fields: Vec<_> = form_urlencoded::parse(body.trim_ascii_end()).collect();
    let field = |name: &str| {
        let mut values = fields.iter().filter(|(key, _)| key == name);
        match (values.next(), values.next()) {
            // Invalid bytes are decoded as this character, which would set a password that nobody typed.
            (Some((_, value)), None) if value.contains(char::REPLACEMENT_CHARACTER) => {
                Err("the fields must be encoded in UTF-8")
            }
            (Some((_, value)), None) => Ok(value.to_string()),
            _ => Err("send each of the fields user, curpass and newpass exactly once"),
        }
    };
    let user = field("user")?.trim().to_owned();
    Ok(Form { user, old: field("curpass")?, new: field("newpass")? })
}

impl Reply {
    fn into_response(self) -> Response {
        let (status, text) = match self {
            Self::Changed => (StatusCode::OK, "ok".to_owned()),
            Self::WrongPassword => {
                (StatusCode::FORBIDDEN, "wrong-password: invalid user name or password".into())
            }
            Self::Unsuitable(rule) => {
                (StatusCode::UNPROCESSABLE_ENTITY, format!("unsuitable-password: {rule}"))
            }
            Self::Overtaken => (
                StatusCode::CONFLICT,
                "account-changed: the account was changed meanwhile; log in again".into(),
            ),
            Self::Unavailable => (
                StatusCode::SERVICE_UNAVAILABLE,
                "unavailable: the password was not changed; try again later".into(),
            ),
            Self::Unconfirmed => (
                StatusCode::SERVICE_UNAVAILABLE,
                "unconfirmed: the password may have been changed; if the old one fails, use the \
                 new one"
                    .into(),
            ),
            Self::Malformed(status, cause) => (status, format!("invalid-request: {cause}")),
        };
        let headers = [(header::ALLOW, "POST"), (header::CACHE_CONTROL, "no-store")];
        (status, headers, text + "\n").into_response()
    }
}
