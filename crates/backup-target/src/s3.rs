//! A repository in an S3 bucket. Requests are signed in their query string (Signature Version 4).

mod bucket;
mod credentials;
mod http;
mod lock;
mod policy;
mod rejection;
#[cfg(test)]
mod tests;
mod throttle;
mod xml;

use std::collections::BTreeSet;
use std::fmt;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, SystemTime};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use hyper::StatusCode;
use jiff::Timestamp;
use md5::{Digest as _, Md5};
use rusty_s3::{Bucket, Credentials, Method, UrlStyle};
use tokio::time::Instant;

pub use self::bucket::{Permission, Setting};
use self::http::{Client, Proxy, Response};
pub use self::lock::{Flaw, LOCK_TESTS, Verdict};
pub use self::policy::{LONGEST_LOCK_DAYS, Policy, Provider};
use self::throttle::Throttle;
use self::xml::{Next, Page};
use crate::error::Cause;
use crate::{Error, ErrorKind, Location, MAX_READ, Operation, Reply, Retention, Settings, Target};
use crate::{Version, VersionId, name};

/// How long a request may make no progress, and how long a call is repeated while it is throttled.
const PATIENCE: Duration = Duration::from_secs(20);
/// How often a request may fail in another way. The pause between two attempts doubles.
const ATTEMPTS: u32 = 5;
const FIRST_PAUSE: Duration = Duration::from_millis(200);
/// How many of the attempts may time out.
const TIMEOUTS: u32 = 2;
/// How long a signature is valid. It is also how far the server's clock may be ahead.
const SIGNATURE_SECONDS: u64 = 900;
/// The longest response other than an object. A page of 1,000 versions has about 500 KB.
const MAX_DOCUMENT: u64 = 16 << 20;

/// See the module.
pub struct S3 {
    location: String,
    bucket: Bucket,
    prefix: String,
    credentials_file: PathBuf,
    credentials: Mutex<Credentials>,
    client: Client,
    throttle: Throttle,
    first_pause: Duration,
    /// Set once the server has responded that it cannot list versions.
    is_unversioned: AtomicBool,
}

impl fmt::Debug for S3 {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("S3").field(&self.location).finish()
    }
}

/// A request that is not yet signed.
struct Request<'a> {
    method: Method,
    /// `None` addresses the bucket.
    name: Option<&'a str>,
    query: Vec<(&'static str, String)>,
    headers: Vec<(&'static str, String)>,
    body: Bytes,
    /// The longest response that is accepted.
    limit: u64,
}

impl<'a> Request<'a> {
    fn bucket(method: Method) -> Self {
        let (query, headers, body) = Default::default();
        Self { method, name: None, query, headers, body, limit: MAX_DOCUMENT }
    }

    fn object(method: Method, name: &'a str, version: &VersionId) -> Self {
        let request = Self { name: Some(name), ..Self::bucket(method) };
        if version.0.is_empty() { request } else { request.query("versionId", &version.0) }
    }

    fn query(mut self, name: &'static str, value: &str) -> Self {
        self.query.push((name, value.to_owned()));
        self
    }

    fn header(mut self, name: &'static str, value: &str) -> Self {
        self.headers.push((name, value.to_owned()));
        self
    }

    /// Adds a body with its `Content-MD5`, which Object Lock requires and the server verifies.
    fn body(self, body: impl Into<Bytes>) -> Self {
        let body = body.into();
        let sum = BASE64.encode(Md5::digest(&body));
        Self { body, ..self }.header("content-md5", &sum)
    }
}

impl S3 {
    /// Checks the settings and reads the files that they refer to. It does not contact the server.
    pub fn open(settings: &Settings) -> Result<Self, Error> {
        Self::configured(settings, PATIENCE).map_err(|detail| {
            let location = settings.location.to_string();
            Error::new(ErrorKind::Invalid, Operation::Open, &location, "", detail)
        })
    }

    fn configured(settings: &Settings, patience: Duration) -> Result<Self, String> {
        let Location::S3 { bucket, prefix } = &settings.location else {
            return Err("the location does not start with s3://".to_owned());
        };
        let example = "a URL such as https://s3.example.org";
        let endpoint = settings.endpoint.as_deref().map(str::trim);
        let endpoint = endpoint.ok_or_else(|| format!("S3 needs an `endpoint`, {example}"))?;
        // The text is not quoted, because it may contain a password.
        let invalid = || format!("the `endpoint` must be {example}, without a user or a query");
        if endpoint.contains(['@', '?', '#']) || !endpoint.contains("://") {
            return Err(invalid());
        }
        let region = settings.region.clone().unwrap_or_else(|| region_of(endpoint));
        let style = if settings.virtual_host { UrlStyle::VirtualHost } else { UrlStyle::Path };
        let url = endpoint.parse().map_err(|_| invalid())?;
        let bucket = Bucket::new(url, style, bucket.clone(), region).map_err(|_| invalid())?;
        let file = settings.credentials.clone();
        let file = file.ok_or("S3 needs `credentials`, the file with the access key")?;
        let is_https = bucket.base_url().scheme() == "https";
        if settings.ca.is_some() && !is_https {
            return Err("`ca` is set, but the endpoint does not start with https://".to_owned());
        }
        let proxy = match settings.proxy.as_deref() {
            Some(_) if !is_https => {
                return Err("`proxy` is set, but the endpoint does not start with https://".into());
            }
            Some(url) => Some(Proxy::new(url, credentials::proxy_login(&file)?.as_deref())?),
            None => None,
        };
        Ok(Self {
            location: settings.location.to_string(),
            bucket,
            prefix: prefix.clone(),
            credentials: Mutex::new(credentials::read(&file)?),
            credentials_file: file,
            client: Client::new(is_https, settings.ca.as_deref(), proxy, patience)?,
            throttle: Throttle::new(),
            first_pause: FIRST_PAUSE,
            is_unversioned: AtomicBool::new(false),
        })
    }

    fn sign(
        &self,
        request: &Request<'_>,
        credentials: &Credentials,
    ) -> Result<hyper::Request<Bytes>, Cause> {
        let url = match request.name {
            Some(name) => {
                name::check(name)?;
                self.bucket.object_url(&format!("{}{name}", self.prefix))
            }
            None => self.bucket.base_url().clone(),
        };
        fn sorted<'a>(pairs: &'a [(&'static str, String)]) -> BTreeSet<(&'a str, &'a str)> {
            pairs.iter().map(|(name, value)| (*name, value.as_str())).collect()
        }
        let Ok(now) = SystemTime::now().try_into() else {
            return Err(Cause::new(ErrorKind::ClockSkew, "this machine's clock is out of range"));
        };
        let url = rusty_s3::signing::sign(
            &now,
            request.method,
            url,
            credentials.key(),
            credentials.secret(),
            credentials.token(),
            self.bucket.region(),
            SIGNATURE_SECONDS,
            sorted(&request.query).iter().copied(),
            sorted(&request.headers).iter().copied(),
        );
        let mut signed = hyper::Request::builder()
            .method(request.method.to_str())
            .uri(url.as_str())
            .header("user-agent", concat!("holdfast/", env!("CARGO_PKG_VERSION")));
        if request.method == Method::Put {
            signed = signed.header("content-length", request.body.len());
        }
        for (name, value) in &request.headers {
            signed = signed.header(*name, value);
        }
        signed.body(request.body.clone()).map_err(|error| Cause::new(ErrorKind::Invalid, error))
    }

    /// Reads the credentials file again, so that a rotated key needs no restart. Returns whether it differs
    /// from the key that was `used`.
    fn reload_credentials(&self, used: &Credentials) -> bool {
        let Ok(new) = credentials::read(&self.credentials_file) else { return false };
        let differs = new != *used;
        *self.credentials.lock().unwrap_or_else(PoisonError::into_inner) = new;
        differs
    }

    /// Sends a request until the server accepts or rejects it. Every request of this module is safe to repeat.
    async fn exchange(&self, request: &Request<'_>) -> Result<Response, Cause> {
        let (mut attempts, mut timeouts, mut throttled) = (0, 0, 0);
        // It starts with the first rejection, because a large upload may take longer than that.
        let mut throttled_until = None;
        loop {
            let turn = self.throttle.turn(Instant::now() + self.client.patience).await?;
            let key = self.credentials.lock().unwrap_or_else(PoisonError::into_inner).clone();
            let sent = self.client.exchange(self.sign(request, &key)?, request.limit).await;
            let is_throttled = sent.as_ref().is_ok_and(rejection::is_throttling);
            match sent {
                Ok(_) => turn.end(is_throttled),
                Err(_) => drop(turn),
            }
            let cause = match sent {
                Ok(response) => match rejection::of(&response) {
                    Some(cause) if is_throttled && cause.kind == ErrorKind::Unavailable => {
                        let asked = throttle::retry_after(&response);
                        let until = Instant::now() + self.client.patience;
                        let until = *throttled_until.get_or_insert(until);
                        if !self.throttle.pause(throttled, asked, until).await {
                            return Err(cause);
                        }
                        throttled += 1;
                        continue;
                    }
                    Some(cause) if cause.kind == ErrorKind::Unavailable => cause,
                    Some(cause)
                        if cause.kind == ErrorKind::Denied && self.reload_credentials(&key) =>
                    {
                        cause
                    }
                    // Some of Hetzner's gateways respond like this while they do not know a new bucket yet.
                    Some(cause)
                        if attempts + 1 < ATTEMPTS
                            && rejection::is_bare(&response, &["AccessDenied", "NoSuchBucket"]) =>
                    {
                        cause
                    }
                    _ => return Ok(response),
                },
                Err(cause) if cause.kind.is_transient() => cause,
                Err(cause) => return Err(cause),
            };
            attempts += 1;
            timeouts += u32::from(cause.kind == ErrorKind::TimedOut);
            if attempts == ATTEMPTS || timeouts == TIMEOUTS {
                return Err(cause);
            }
            tracing::debug!(
                location = self.location,
                cause = cause.detail,
                "retrying an S3 request"
            );
            tokio::time::sleep(throttle::jittered(self.first_pause * (1 << (attempts - 1)))).await;
        }
    }

    /// The same, with a rejection as an error.
    async fn send(&self, request: &Request<'_>) -> Result<Response, Cause> {
        let response = self.exchange(request).await?;
        rejection::of(&response).map_or(Ok(response), Err)
    }

    fn call<'a, T>(
        &'a self,
        operation: Operation,
        name: &'a str,
        work: impl Future<Output = Result<T, Cause>> + Send + 'a,
    ) -> Reply<'a, T> {
        Box::pin(async move { work.await.map_err(|it| it.of(operation, &self.location, name)) })
    }

    async fn upload(&self, name: &str, content: Bytes) -> Result<(), Cause> {
        // The sum of 64 MiB takes too long for a thread of the runtime.
        let summing = tokio::task::spawn_blocking(|| Request::bucket(Method::Put).body(content));
        let request = summing.await.map_err(|it| Cause::new(ErrorKind::Unavailable, it))?;
        let response = self.send(&Request { name: Some(name), ..request }).await?;
        // A web server that is not an S3 API may respond with 200 to anything.
        match response.header("etag") {
            Some(_) => Ok(()),
            None => Err(Cause::new(ErrorKind::BadResponse, "the response has no ETag")),
        }
    }

    async fn download(
        &self,
        name: &str,
        version: &VersionId,
        range: Option<Range<u64>>,
    ) -> Result<Bytes, Cause> {
        let mut request =
            Request { limit: MAX_READ, ..Request::object(Method::Get, name, version) };
        if let Some(range) = &range {
            // HTTP has no empty range, so such a call reads a byte and drops it.
            let last = range.end.saturating_sub(1).max(range.start).min(i64::MAX as u64 - 1);
            request = request.header("range", &format!("bytes={}-{last}", range.start.min(last)));
        }
        let response = self.exchange(&request).await?;
        if response.status == StatusCode::RANGE_NOT_SATISFIABLE && range.is_some() {
            return Ok(Bytes::new());
        }
        rejection::of(&response).map_or(Ok(()), Err)?;
        let bad = |detail| Err(Cause::new(ErrorKind::BadResponse, detail));
        if !version.0.is_empty()
            && response.header("x-amz-version-id").is_some_and(|it| it != version.0)
        {
            return bad("the server sent another version than the requested one");
        }
        let range = match (response.status, range) {
            (StatusCode::OK, range) => range,
            (StatusCode::PARTIAL_CONTENT, Some(range)) if has_range(&response, &range) => {
                Some(0..range.end.saturating_sub(range.start))
            }
            _ => return bad("the server sent another range than the requested one"),
        };
        let range = crate::within(range, response.body.len() as u64);
        Ok(response.body.slice(range.start as usize..range.end as usize))
    }

    async fn page(&self, prefix: &str, next: &Next) -> Result<Page, Cause> {
        let request =
            || Request::bucket(Method::Get).query("prefix", prefix).query("encoding-type", "url");
        let with = |request: Request<'static>, name, value: &str| match value {
            "" => request,
            value => request.query(name, value),
        };
        if !self.is_unversioned.load(Ordering::Relaxed) {
            let versions = with(request().query("versions", ""), "key-marker", &next.key);
            let response =
                self.exchange(&with(versions, "version-id-marker", &next.version)).await?;
            if response.status != StatusCode::NOT_IMPLEMENTED {
                rejection::of(&response).map_or(Ok(()), Err)?;
                return xml::page(&response.body);
            }
            self.is_unversioned.store(true, Ordering::Relaxed);
        }
        let objects = with(request().query("list-type", "2"), "start-after", &next.key);
        xml::page(&self.send(&with(objects, "continuation-token", &next.token)).await?.body)
    }

    async fn versions(&self, prefix: &str, after: Option<&str>) -> Result<Vec<Version>, Cause> {
        name::check_prefix(prefix)?;
        let full = |name: &str| format!("{}{name}", self.prefix);
        let mut next = Some(Next { key: after.map(full).unwrap_or_default(), ..Next::default() });
        let (mut found, mut asked) = (Vec::new(), BTreeSet::new());
        while let Some(from) = next {
            let page = self.page(&full(prefix), &from).await?;
            if !asked.insert(from) {
                return Err(Cause::new(ErrorKind::BadResponse, "the listing does not advance"));
            }
            next = page.next;
            found.extend(page.versions.into_iter().filter_map(|version| {
                let name = version.name.strip_prefix(&self.prefix)?.to_owned();
                let is_wanted = name.starts_with(prefix) && Some(name.as_str()) > after;
                (is_wanted && name::is_valid(&name)).then_some(Version { name, ..version })
            }));
        }
        // The server lists the newest version first, which also orders those of the same second.
        found.reverse();
        found.sort_by(|a, b| (&a.name, a.received).cmp(&(&b.name, b.received)));
        found.dedup();
        Ok(found)
    }

    async fn remove(&self, name: &str, version: &VersionId) -> Result<(), Cause> {
        let response = self.exchange(&Request::object(Method::Delete, name, version)).await?;
        let Some(cause) = rejection::of(&response).filter(|it| it.kind != ErrorKind::NotFound)
        else {
            return Ok(());
        };
        // Servers have no common code for a lock.
        match self.lock_of(name, version).await {
            Ok(Some(Retention { until, .. })) if Some(until) > response.date() => {
                Err(Cause::new(ErrorKind::Locked, format!("it is locked until {until:.0}")))
            }
            _ => Err(cause),
        }
    }

    async fn lock_of(&self, name: &str, version: &VersionId) -> Result<Option<Retention>, Cause> {
        let request = Request::object(Method::Get, name, version).query("retention", "");
        let response = self.exchange(&request).await?;
        match rejection::of(&response) {
            None => xml::retention(&response.body),
            Some(cause) if cause.kind == ErrorKind::Unsupported => Ok(None),
            // SeaweedFS, and Ceph before release 16, do not say that the bucket has no Object Lock.
            Some(_) if rejection::is_bare(&response, &["InvalidRequest"]) => Ok(None),
            Some(cause) => Err(cause),
        }
    }

    async fn extend(&self, name: &str, version: &VersionId, until: Timestamp) -> Result<(), Cause> {
        let is_enough = |lock: Retention| lock.is_compliance && lock.until >= until;
        let present = self.lock_of(name, version).await?;
        if present.is_some_and(is_enough) {
            return Ok(());
        }
        let until = present.map_or(until, |lock| lock.until.max(until));
        let sent = self.send(&lock_request(name, version, until)).await;
        // A server may accept the request and ignore it, and a concurrent call may have set a later time.
        match self.lock_of(name, version).await?.is_some_and(is_enough) {
            true => Ok(()),
            false => {
                sent.and(Err(Cause::new(ErrorKind::Unsupported, "the server ignored the lock")))
            }
        }
    }

    /// A request for the server's headers. A user who is limited to a prefix may not ask about the bucket.
    fn probe(&self) -> Request<'static> {
        let name = (!self.prefix.is_empty()).then_some(crate::CONFIG);
        Request { name, ..Request::bucket(Method::Head) }
    }

    async fn clock(&self) -> Result<Timestamp, Cause> {
        // A rejection has a date too, so this also works when the clocks are too far apart for a signature.
        let response = self.exchange(&self.probe()).await?;
        response
            .date()
            .ok_or_else(|| Cause::new(ErrorKind::BadResponse, "the response has no date"))
    }
}

impl Target for S3 {
    fn location(&self) -> &str {
        &self.location
    }

    fn put<'a>(&'a self, name: &'a str, content: Bytes) -> Reply<'a, ()> {
        self.call(Operation::Put, name, self.upload(name, content))
    }

    fn get<'a>(
        &'a self,
        name: &'a str,
        version: &'a VersionId,
        range: Option<Range<u64>>,
    ) -> Reply<'a, Bytes> {
        self.call(Operation::Get, name, self.download(name, version, range))
    }

    fn list<'a>(&'a self, prefix: &'a str, after: Option<&'a str>) -> Reply<'a, Vec<Version>> {
        self.call(Operation::List, prefix, self.versions(prefix, after))
    }

    fn delete<'a>(&'a self, name: &'a str, version: &'a VersionId) -> Reply<'a, ()> {
        self.call(Operation::Delete, name, self.remove(name, version))
    }

    fn retention<'a>(
        &'a self,
        name: &'a str,
        version: &'a VersionId,
    ) -> Reply<'a, Option<Retention>> {
        self.call(Operation::Retention, name, self.lock_of(name, version))
    }

    fn retain<'a>(
        &'a self,
        name: &'a str,
        version: &'a VersionId,
        until: Timestamp,
    ) -> Reply<'a, ()> {
        self.call(Operation::Retain, name, self.extend(name, version, until))
    }

    fn now(&self) -> Reply<'_, Timestamp> {
        self.call(Operation::Now, "", self.clock())
    }
}

/// Sets a compliance lock, rounded up to a second.
fn lock_request<'a>(name: &'a str, version: &VersionId, until: Timestamp) -> Request<'a> {
    let seconds = until.as_second() + i64::from(until.subsec_nanosecond() > 0);
    let until = Timestamp::from_second(seconds).unwrap_or(until);
    let content = format!("<Mode>COMPLIANCE</Mode><RetainUntilDate>{until:.0}</RetainUntilDate>");
    Request::object(Method::Put, name, version)
        .query("retention", "")
        .body(xml::document("Retention", &content))
}

/// Whether a partial response has all of `range` that the object has.
fn has_range(response: &Response, range: &Range<u64>) -> bool {
    let span = || {
        let text = response.header("content-range")?.strip_prefix("bytes ")?;
        let (first, rest) = text.split_once('-')?;
        Some((first.parse::<u64>().ok()?, rest.split_once('/')?.1.parse::<u64>().ok()?))
    };
    span().is_some_and(|(first, size)| {
        first == range.start
            && first.saturating_add(response.body.len() as u64) >= range.end.min(size)
    })
}

/// The region in a host name of the form `s3.REGION.DOMAIN` or of Hetzner, or the one that servers without regions expect.
fn region_of(endpoint: &str) -> String {
    let host = endpoint.split('/').nth(2).unwrap_or_default();
    let labels: Vec<&str> = host.split('.').collect();
    let is_region = |it: &str| it.contains('-') && it.ends_with(|it: char| it.is_ascii_digit());
    match labels[..] {
        ["s3", region, _, _, ..] | ["s3", "dualstack", region, _, _, ..] if is_region(region) => {
            region
        }
        [region, "your-objectstorage", _] => region,
        _ => "us-east-1",
    }
    .to_owned()
}
