//! The client against a scripted server on loopback. The process tests use real servers.

mod providers;

use std::sync::Arc;

use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWrite};
use tokio::io::{AsyncWriteExt as _, BufReader};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::pki_types::PrivatePkcs8KeyDer;

use super::*;

const NONE: &VersionId = &VersionId(String::new());
/// In a scripted response: the server stops here and keeps the connection open.
const HANG: &str = "<hang>";

/// Turns a request, as text, into a response.
type Script = Arc<Mutex<dyn FnMut(&str) -> String + Send>>;

struct Server {
    settings: Settings,
    requests: Arc<Mutex<Vec<String>>>,
    folder: TempDir,
}

impl Server {
    async fn start(script: impl FnMut(&str) -> String + Send + 'static) -> Self {
        Self::start_with(None, script).await
    }

    /// Responds with these in turn, and then repeats the last.
    async fn responding(responses: impl Into<Vec<String>>) -> Self {
        let mut responses = responses.into();
        Self::start(move |_| match responses.len() {
            1 => responses[0].clone(),
            _ => responses.remove(0),
        })
        .await
    }

    async fn start_with(
        tls: Option<TlsAcceptor>,
        mut script: impl FnMut(&str) -> String + Send + 'static,
    ) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let scheme = if tls.is_some() { "https" } else { "http" };
        let folder = tempfile::tempdir().unwrap();
        let settings = Settings {
            endpoint: Some(format!("{scheme}://{}", listener.local_addr().unwrap())),
            credentials: Some(folder.path().join("credentials")),
            ..Settings::at("s3://mail/p".parse().unwrap())
        };
        let requests: Arc<Mutex<Vec<String>>> = Arc::default();
        let seen = requests.clone();
        let script: Script = Arc::new(Mutex::new(move |request: &str| {
            seen.lock().unwrap().push(request.to_owned());
            script(request)
        }));
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let (script, tls) = (script.clone(), tls.clone());
                tokio::spawn(async move {
                    match tls {
                        Some(tls) => serve(tls.accept(stream).await?, script).await,
                        None => serve(stream, script).await,
                    }
                });
            }
        });
        let server = Self { settings, requests, folder };
        server.set_key("first");
        server
    }

    fn set_key(&self, id: &str) {
        let text = format!("access_key_id = {id}\nsecret_access_key = hush");
        std::fs::write(self.folder.path().join("credentials"), text).unwrap();
    }

    fn client(&self) -> S3 {
        self.client_with(PATIENCE)
    }

    fn client_with(&self, patience: Duration) -> S3 {
        S3 { first_pause: Duration::ZERO, ..S3::configured(&self.settings, patience).unwrap() }
    }

    fn requests(&self) -> Vec<String> {
        self.requests.lock().unwrap().clone()
    }
}

async fn serve(stream: impl AsyncRead + AsyncWrite + Unpin, script: Script) -> std::io::Result<()> {
    let (mut stream, mut request) = (BufReader::new(stream), String::new());
    while !request.ends_with("\r\n\r\n") && stream.read_line(&mut request).await? > 0 {}
    let length = request.lines().find_map(|it| it.strip_prefix("content-length: ")?.parse().ok());
    (&mut stream).take(length.unwrap_or(0)).read_to_string(&mut request).await?;
    let response = script.lock().unwrap()(&request);
    stream.write_all(response.split(HANG).next().unwrap().as_bytes()).await?;
    if response.contains(HANG) {
        std::future::pending::<()>().await;
    }
    stream.shutdown().await
}

fn response(status: u16, headers: &str, body: &str) -> String {
    let length = body.len();
    format!(
        "HTTP/1.1 {status} X\r\nconnection: close\r\n{headers}content-length: {length}\r\n\r\n{body}"
    )
}

fn ok(body: &str) -> String {
    response(200, "etag: \"e\"\r\n", body)
}

fn complaint(code: &str, message: &str) -> String {
    format!(
        "<?xml version=\"1.0\"?>\n<Error><Code>{code}</Code><Message>{message}</Message></Error>"
    )
}

fn rejected(status: u16, code: &str) -> String {
    response(status, "", &complaint(code, "text"))
}

fn entry(kind: &str, key: &str, id: &str) -> String {
    format!(
        "<{kind}><Key>{key}</Key><VersionId>{id}</VersionId><Size>1</Size><Owner><ID>o</ID></Owner>\
         <LastModified>2027-02-08T14:00:00.000Z</LastModified></{kind}>\n"
    )
}

fn listing(entries: &[String], next: &str) -> String {
    let (is_truncated, entries) = (!next.is_empty(), entries.concat());
    let content = format!(
        "<Name>mail</Name><KeyMarker/>{next}<IsTruncated>{is_truncated}</IsTruncated>{entries}\
         <EncodingType>url</EncodingType>"
    );
    xml::document("ListVersionsResult", &content)
}

fn lock(mode: &str, until: &str) -> String {
    let content = format!("<Mode>{mode}</Mode><RetainUntilDate>{until}</RetainUntilDate>");
    xml::document("Retention", &content)
}

#[tokio::test]
async fn an_upload_is_signed_with_its_sum_and_retried() {
    let cut_off = String::new();
    let failures = [rejected(503, "SlowDown"), cut_off, rejected(400, "BadDigest"), ok("")];
    let server = Server::responding(failures).await;
    server.client().put("a/b", "hello".into()).await.unwrap();
    let requests = server.requests();
    assert_eq!(requests.len(), 4);
    for part in [
        "PUT /mail/p/a/b?X-Amz-Algorithm=",
        "X-Amz-SignedHeaders=content-md5%3Bhost&",
        "\r\ncontent-md5: XUFAKrxLKna5cZ2REBfFkg==\r\n",
        "\r\n\r\nhello",
    ] {
        assert!(requests[3].contains(part), "{part} in {}", requests[3]);
    }
}

#[tokio::test]
async fn each_rejection_has_its_kind_and_no_error_shows_a_signature() {
    let quoting = complaint("SignatureDoesNotMatch", "bad&#27;[2J ?X-Amz-Signature=abc");
    let past = "date: Mon, 01 Jan 2001 00:00:00 GMT\r\n";
    let moved = "location: http://127.0.0.1:1/\r\nx-amz-bucket-region: eu-west-1\r\n";
    for (response, kind, text, requests) in [
        (rejected(404, "NoSuchBucket"), ErrorKind::NoRepository, "NoSuchBucket", 1),
        (response(404, "", "<html>"), ErrorKind::BadResponse, "404", 1),
        (response(200, "", "<html>"), ErrorKind::BadResponse, "no ETag", 1),
        (response(403, "", &quoting), ErrorKind::Denied, "SignatureDoesNotMatch", 1),
        (response(403, past, ""), ErrorKind::ClockSkew, "ahead of the server's", 1),
        (response(307, moved, ""), ErrorKind::Invalid, "`region` is eu-west-1", 1),
        (rejected(507, "XMinioStorageFull"), ErrorKind::Full, "Add space", 1),
        (rejected(403, "QuotaExceeded"), ErrorKind::Full, "QuotaExceeded", 1),
        (rejected(500, "InternalError"), ErrorKind::Unavailable, "500", ATTEMPTS as usize),
    ] {
        let server = Server::responding([response]).await;
        let error = server.client().put("a", "x".into()).await.unwrap_err();
        let shown = error.to_string();
        assert_eq!((error.kind, server.requests().len()), (kind, requests), "{shown}");
        assert!(
            shown.starts_with("Cannot write s3://mail/p/a: ") && shown.contains(text),
            "{shown}"
        );
        assert!(!shown.contains("X-Amz-") && !shown.contains('\x1b'), "{shown}");
    }
}

#[tokio::test]
async fn a_server_that_stalls_or_sends_too_much_is_given_up() {
    let unfinished = "HTTP/1.1 200 OK\r\ncontent-length: 9\r\n\r\nabc";
    let endless = "HTTP/1.1 200 OK\r\ncontent-length: 99999999999\r\n\r\n";
    for (response, patience, kind) in [
        (HANG.to_owned(), Duration::from_millis(200), ErrorKind::TimedOut),
        (format!("{unfinished}{HANG}"), Duration::from_millis(200), ErrorKind::TimedOut),
        (unfinished.to_owned(), PATIENCE, ErrorKind::Unavailable),
        (format!("{endless}{HANG}"), PATIENCE, ErrorKind::BadResponse),
    ] {
        let server = Server::responding([response]).await;
        let error = server.client_with(patience).get("a", NONE, None).await.unwrap_err();
        assert_eq!(error.kind, kind, "{error}");
    }
}

#[tokio::test]
async fn a_read_returns_exactly_the_requested_range_and_version() {
    let part =
        |range: &str, body| response(206, &format!("content-range: bytes {range}\r\n"), body);
    for (response, expected) in [
        (part("2-4/10", "234"), Ok("234")),
        (part("2-3/4", "23"), Ok("23")),
        (ok("0123456789"), Ok("234")),
        (rejected(416, "InvalidRange"), Ok("")),
        (part("2-3/10", "23"), Err(ErrorKind::BadResponse)),
        (part("0-2/10", "012"), Err(ErrorKind::BadResponse)),
        (response(200, "x-amz-version-id: w\r\n", "01234"), Err(ErrorKind::BadResponse)),
        (rejected(404, "NoSuchVersion"), Err(ErrorKind::NotFound)),
    ] {
        let server = Server::responding([response]).await;
        let read = server.client().get("a", &VersionId("v+".into()), Some(2..5)).await;
        assert_eq!(read.map_err(|it| it.kind), expected.map(Bytes::from));
        let request = &server.requests()[0];
        assert!(request.contains("versionId=v%2B") && request.contains("range: bytes=2-4\r"));
    }
}

#[tokio::test]
async fn a_listing_follows_its_pages_and_puts_the_oldest_version_first() {
    let next =
        "<NextKeyMarker>p%2Fs%2Fa</NextKeyMarker><NextVersionIdMarker>3</NextVersionIdMarker>";
    let first = [entry("Version", "p/s/a", "4"), entry("DeleteMarker", "p%2Fs%2Fa", "3")];
    let second = [
        entry("Version", "p/s/a", "2"),
        entry("DeleteMarker", "p/s/a", "1"),
        entry("Version", "p/s/a%2Bb", "5"),
        entry("Version", "p/s/foreign+%00", "6"),
    ];
    let server = Server::responding([ok(&listing(&first, next)), ok(&listing(&second, ""))]).await;
    let found = server.client().list("s/", Some("s/0")).await.unwrap();
    let ids = |found: &[Version]| found.iter().map(|it| it.id.0.as_str()).collect::<String>();
    assert_eq!(ids(&found), "12345");
    assert_eq!(found[4].name, "s/a+b");
    assert_eq!(ids(&crate::oldest(found)), "25");
    let requests = server.requests();
    assert!(requests[0].contains("key-marker=p%2Fs%2F0&prefix=p%2Fs%2F&versions="));
    assert!(requests[1].contains("key-marker=p%2Fs%2Fa&prefix=p%2Fs%2F&version-id-marker=3"));
}

#[tokio::test]
async fn a_doubtful_listing_is_an_error_and_not_an_empty_one() {
    let whole = listing(&[entry("Version", "p/a", "1")], "");
    for body in [
        "",
        "<html><IsTruncated>false</IsTruncated></html>",
        "<ListVersionsResult/>",
        &whole[..whole.find("<Version>").unwrap()],
        &listing(&[], "<NextKeyMarker/>"),
        &listing(&[], "<NextKeyMarker>p/a</NextKeyMarker>"),
    ] {
        let server = Server::responding([ok(body)]).await;
        let listed = server.client().list("", None).await;
        assert_eq!(listed.map_err(|it| it.kind), Err(ErrorKind::BadResponse), "{body}");
    }
}

#[tokio::test]
async fn a_rotated_key_is_used_without_a_restart() {
    let server = Server::start(|request| match request.contains("Credential=second") {
        true => ok(""),
        false => rejected(403, "InvalidAccessKeyId"),
    })
    .await;
    let client = server.client();
    assert_eq!(client.put("a", "x".into()).await.unwrap_err().kind, ErrorKind::Denied);
    server.set_key("second");
    let (a, b) = tokio::join!(client.put("a", "x".into()), client.put("b", "x".into()));
    assert_eq!((a, b), (Ok(()), Ok(())));
}

#[tokio::test]
async fn the_clock_is_read_even_from_a_rejection() {
    let server =
        Server::responding([response(403, "date: Mon, 01 Jan 2001 00:00:07 GMT\r\n", "")]).await;
    assert_eq!(server.client().now().await.unwrap().to_string(), "2001-01-01T00:00:07Z");
}

#[tokio::test]
async fn a_lock_is_never_shortened_and_an_ignored_extension_is_an_error() {
    let server = Server::responding([ok(&lock("COMPLIANCE", "2027-03-01T00:00:00Z"))]).await;
    let client = server.client();
    client.retain("a", NONE, "2027-02-01T00:00Z".parse().unwrap()).await.unwrap();
    assert_eq!(server.requests().len(), 1);
    let ignored = client.retain("a", NONE, "2027-04-01T00:00:00.1Z".parse().unwrap()).await;
    assert_eq!(ignored.unwrap_err().kind, ErrorKind::Unsupported);
    assert!(server.requests()[2].ends_with(&lock("COMPLIANCE", "2027-04-01T00:00:01Z")));
}

#[tokio::test]
async fn the_lock_test_believes_only_what_remains_after_its_attempts() {
    let day = Verdict::Locked(Duration::from_secs(86_400));
    for (mode, obeys, expected) in [
        ("COMPLIANCE", "nothing", day),
        ("", "nothing", Verdict::NotLocked(Flaw::NoRetention)),
        ("GOVERNANCE", "nothing", Verdict::NotLocked(Flaw::Governance)),
        ("COMPLIANCE", "<Retention", Verdict::NotLocked(Flaw::Shortened)),
        ("COMPLIANCE", "overwritten", Verdict::NotLocked(Flaw::Destroyed)),
        ("COMPLIANCE", "DELETE", Verdict::NotLocked(Flaw::Destroyed)),
    ] {
        let (mut content, mut until) = (String::new(), "2027-02-09T14:00:00Z");
        // It reports success for everything, and executes the one kind of attempt that it obeys.
        let server = Server::start(move |request| {
            if request.contains("Holdfast tested") {
                content = request.split_once("\r\n\r\n").unwrap().1.to_owned();
            } else if request.contains(obeys) && obeys == "<Retention" {
                until = "2027-02-09T13:00:00Z";
            } else if request.contains(obeys) {
                content.clear();
            }
            match request {
                _ if !request.starts_with("GET") => ok(""),
                _ if request.contains("&retention=") => ok(&lock(mode, until)),
                _ if request.contains("&versions=") => {
                    ok(&listing(&[entry("Version", "p/lock-tests/1", "v")], ""))
                }
                _ => ok(&content),
            }
        })
        .await;
        assert_eq!(server.client().test_lock("1").await, Ok(expected), "{mode} {obeys}");
    }
}

#[tokio::test]
async fn a_throttled_call_continues_for_a_while_and_honours_retry_after() {
    let mut often = vec![rejected(503, "SlowDown"); ATTEMPTS as usize];
    often.extend([rejected(429, "TooManyRequests"), ok("")]);
    Server::responding(often).await.client().put("a", "x".into()).await.unwrap();

    let date = "date: Mon, 01 Jan 2001 00:00:00 GMT\r\n";
    for asked in ["1", "Mon, 01 Jan 2001 00:00:01 GMT"] {
        let busy = response(503, &format!("{date}retry-after: {asked}\r\n"), "");
        let (server, started) = (Server::responding([busy, ok("")]).await, Instant::now());
        server.client().put("a", "x".into()).await.unwrap();
        assert!(started.elapsed() >= Duration::from_secs(1), "{asked}");
    }

    let server = Server::responding([rejected(503, "SlowDown")]).await;
    let error = server.client_with(Duration::from_millis(300)).get("a", NONE, None).await;
    assert!(error.is_err_and(|error| error.kind.is_transient()));

    let server = Server::responding([response(429, "retry-after: 99999999999999\r\n", "")]).await;
    let client = server.client();
    for _ in 0..2 {
        assert!(client.get("a", NONE, None).await.is_err_and(|error| error.kind.is_transient()));
    }
    assert_eq!(server.requests().len(), 1);
}

fn certificate() -> rcgen::CertifiedKey<rcgen::KeyPair> {
    rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap()
}

/// A server with TLS that accepts everything, and settings that trust it.
async fn trusted_server() -> Server {
    let own = certificate();
    let key = PrivatePkcs8KeyDer::from(own.signing_key.serialize_der());
    let tls = ServerConfig::builder_with_provider(certificates::provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![own.cert.der().clone()], key.into())
        .unwrap();
    let mut server = Server::start_with(Some(Arc::new(tls).into()), |_| ok("")).await;
    let ca = server.folder.path().join("ca.pem");
    std::fs::write(&ca, own.cert.pem()).unwrap();
    server.settings.ca = Some(ca);
    server
}

#[tokio::test]
async fn a_server_is_trusted_only_with_a_certificate_of_the_configured_ca() {
    let server = trusted_server().await;
    server.client().put("a", "x".into()).await.unwrap();

    std::fs::write(server.folder.path().join("ca.pem"), certificate().cert.pem()).unwrap();
    let error = server.client().put("a", "x".into()).await.unwrap_err().to_string();
    assert!(
        error.contains("certificate is not trusted") && server.requests().len() == 1,
        "{error}"
    );
}

#[tokio::test]
async fn a_configured_proxy_carries_every_request_and_gets_its_login() {
    let mut server = trusted_server().await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    server.settings.proxy = Some(format!("http://{}", listener.local_addr().unwrap()));
    let behind = server.settings.endpoint.clone().unwrap().replace("https://", "");
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let (mut stream, mut head) = (BufReader::new(stream), String::new());
            while !head.ends_with("\r\n\r\n") && stream.read_line(&mut head).await.unwrap() > 0 {}
            assert!(head.starts_with(&format!("CONNECT {behind} ")), "{head}");
            if !head.contains(&format!(": Basic {}\r", BASE64.encode("ann:secret"))) {
                stream.write_all(response(407, "", "").as_bytes()).await.unwrap();
                continue;
            }
            stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await.unwrap();
            let mut onward = tokio::net::TcpStream::connect(&behind).await.unwrap();
            let _ = tokio::io::copy_bidirectional(&mut stream, &mut onward).await;
        }
    });

    let error = server.client().put("a", "x".into()).await.unwrap_err().to_string();
    assert!(error.contains("`proxy_login`") && server.requests().is_empty(), "{error}");
    server.set_key("first\nproxy_login = 'ann:secret'");
    server.client().put("a", "x".into()).await.unwrap();

    for url in ["proxy.example.org:3128", "socks5://example.org", "http://ann:secret@example.org"] {
        server.settings.proxy = Some(url.to_owned());
        let error = S3::open(&server.settings).unwrap_err().to_string();
        assert!(error.contains("`proxy` must be") && !error.contains("secret"), "{error}");
    }
}

#[test]
fn the_region_is_taken_from_the_host_name() {
    for (endpoint, region) in [
        ("https://s3.eu-central-1.example.org", "eu-central-1"),
        ("https://s3.dualstack.us-west-004.example.org/", "us-west-004"),
        ("https://fsn1.your-objectstorage.com", "fsn1"),
        ("https://s3.eu-central-2.wasabisys.com", "eu-central-2"),
        ("https://s3.us-west-004.backblazeb2.com", "us-west-004"),
        ("https://0123abcd.r2.cloudflarestorage.com", "us-east-1"),
        ("https://s3.backup.example.org", "us-east-1"),
        ("http://127.0.0.1:8333", "us-east-1"),
    ] {
        assert_eq!(region_of(endpoint), region);
    }
}

mod fuzz {
    use super::*;

    #[test]
    fn responses_and_credentials() {
        let entries = [entry("Version", "a%2F", "1"), entry("DeleteMarker", "b", "2")];
        let samples = [
            listing(&entries, "<NextKeyMarker>b</NextKeyMarker>"),
            lock("COMPLIANCE", "2027-02-08T14:00:00Z"),
            complaint("NoSuchKey", "a &amp; b"),
            "[a]\naccess_key_id = 'a'\nsecret_access_key = b # c".to_owned(),
        ];
        let target = fuzzing::Target {
            name: "s3",
            samples: samples.map(String::into_bytes).into(),
            words: &[b"<![CDATA[", b"<!DOCTYPE a>", b"&#0;", b"<a/>", b"<!--", b"%", b"xsi:nil"],
            longest: 2_048,
        };
        fuzzing::run(target, |input| {
            let page = xml::page(input).map(|it| it.versions.len()).map_err(|it| it.kind);
            let lock = xml::retention(input).is_ok();
            let has_code = xml::complaint(input).code.is_empty();
            let key = credentials::parse(&String::from_utf8_lossy(input)).map(drop);
            fuzzing::answer(&(page, lock, has_code, key))
        });
    }
}
