//! What a handler responds with, and its compression.

use std::io::Write as _;

use askama::Template;
use axum::body::Body;
use axum::http::header::{
    ACCEPT_ENCODING, CACHE_CONTROL, CONTENT_ENCODING, CONTENT_TYPE, ETAG, IF_NONE_MATCH, LOCATION,
    VARY,
};
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use axum::response::Response;
use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;

use super::{Outcome, link};

const HTML: &str = "text/html; charset=utf-8";
/// A smaller body fits into one packet anyway.
const COMPRESSED_FROM: usize = 1024;

/// A body that is compressed once and sent to many readers. Clones share the bytes.
#[derive(Debug, Clone)]
pub struct Prepared {
    content_type: &'static str,
    plain: Bytes,
    gzip: Bytes,
    tag: HeaderValue,
}

impl Prepared {
    pub fn new(content_type: &'static str, body: impl Into<Bytes>) -> Self {
        let plain = body.into();
        let tag = format!("W/\"{}\"", &blake3::hash(&plain).to_hex()[..24]);
        let tag = HeaderValue::try_from(tag).expect("hexadecimal digits fit in a header");
        Self { content_type, gzip: gzip(&plain), plain, tag }
    }

    pub fn html(template: &impl Template) -> askama::Result<Self> {
        Ok(Self::new(HTML, template.render()?))
    }
}

/// A response, before the headers that all responses have.
#[derive(Debug, Clone)]
pub struct Reply {
    status: StatusCode,
    headers: HeaderMap,
    plain: Bytes,
    gzip: Option<Bytes>,
}

impl Reply {
    /// A page or a fragment.
    pub fn html(template: &impl Template) -> Outcome {
        Ok(Self::bytes(HTML, template.render()?))
    }

    /// A document for programs.
    pub fn json(document: &impl serde::Serialize) -> Self {
        Self::bytes("application/json", serde_json::to_vec(document).expect("its keys are strings"))
    }

    pub fn bytes(content_type: &'static str, body: impl Into<Bytes>) -> Self {
        let headers =
            HeaderMap::from_iter([(CONTENT_TYPE, HeaderValue::from_static(content_type))]);
        Self { status: StatusCode::OK, headers, plain: body.into(), gzip: None }
    }

    /// A shared body. A request that names its `ETag` in `If-None-Match` gets 304.
    pub fn prepared(body: &Prepared) -> Self {
        let reply = Self::bytes(body.content_type, body.plain.clone());
        Self { gzip: Some(body.gzip.clone()), ..reply }.with_header(ETAG, body.tag.clone())
    }

    /// A shared body without anything private, which browsers may keep and revalidate.
    pub fn asset(body: &Prepared) -> Self {
        Self::prepared(body).with_header(CACHE_CONTROL, HeaderValue::from_static("no-cache"))
    }

    /// 303 to a path from the console's root, with any names in it encoded. This function applies [`link`].
    pub fn redirect(path: &str) -> Self {
        let target = HeaderValue::try_from(link(path)).or_else(|_| link("/").try_into());
        Self::bytes(HTML, "")
            .with_status(StatusCode::SEE_OTHER)
            .with_header(LOCATION, target.expect("the root is printable"))
    }

    pub fn with_status(self, status: StatusCode) -> Self {
        Self { status, ..self }
    }

    pub fn with_header(mut self, name: HeaderName, value: HeaderValue) -> Self {
        self.headers.append(name, value);
        self
    }

    /// The response to a request with these headers.
    pub fn into_response(mut self, request: &HeaderMap) -> Response {
        let tag = self.headers.get(ETAG).filter(|_| self.status == StatusCode::OK);
        let body = if tag.is_some() && tag == request.get(IF_NONE_MATCH) {
            self.status = StatusCode::NOT_MODIFIED;
            Bytes::new()
        } else if self.plain.len() >= COMPRESSED_FROM && accepts_gzip(request) {
            self.headers.insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
            self.gzip.unwrap_or_else(|| gzip(&self.plain))
        } else {
            self.plain
        };
        self.headers.insert(VARY, HeaderValue::from_static("accept-encoding"));
        let mut response = Response::new(Body::from(body));
        (*response.status_mut(), *response.headers_mut()) = (self.status, self.headers);
        response
    }
}

fn gzip(plain: &[u8]) -> Bytes {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::new(4));
    encoder.write_all(plain).and_then(|()| encoder.finish()).expect("a vector takes all").into()
}

/// RFC 9110, section 12.5.3: a weight of zero means "not acceptable".
fn accepts_gzip(request: &HeaderMap) -> bool {
    let lists = request.get_all(ACCEPT_ENCODING).iter().filter_map(|value| value.to_str().ok());
    lists.flat_map(|list| list.split(',')).any(|entry| {
        let (coding, weight) = entry.split_once(';').unwrap_or((entry, ""));
        let weight = weight.trim().strip_prefix("q=").and_then(|it| it.parse::<f32>().ok());
        coding.trim().eq_ignore_ascii_case("gzip") && weight.is_none_or(|weight| weight > 0.0)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(name: HeaderName, value: &str) -> HeaderMap {
        HeaderMap::from_iter([(name, value.parse().unwrap())])
    }

    #[test]
    fn only_a_reader_who_accepts_gzip_gets_it() {
        let page = Prepared::new(HTML, "x".repeat(5000));
        for (accepted, is_compressed) in
            [("br, GZIP", true), ("gzip;q=0.5", true), ("gzip; q=0", false), ("br", false)]
        {
            let response =
                Reply::prepared(&page).into_response(&request(ACCEPT_ENCODING, accepted));
            assert_eq!(response.headers().contains_key(CONTENT_ENCODING), is_compressed);
        }
    }

    #[test]
    fn an_unchanged_body_is_not_sent_again() {
        let (old, new) = (Prepared::new(HTML, "old"), Prepared::new(HTML, "new"));
        let request = request(IF_NONE_MATCH, old.tag.to_str().unwrap());
        assert_eq!(Reply::prepared(&old).into_response(&request).status(), 304);
        assert_eq!(Reply::prepared(&new).into_response(&request).status(), 200);
    }
}
