//! The server of the status directory, with bad input for each of its safeguards. It needs no cluster.

use std::fs;
use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{IpAddr, Ipv4Addr, TcpStream};
use std::os::unix::fs::symlink;
use std::path::Path;
use std::time::SystemTime;

use anyhow::{Context as _, ensure};
use certificates::authority::Authority;
use cluster::ask;
use cluster::console::Browser;
use cluster::public::PublicServer;
use cluster::secured::CALM;
use rustix::fs::{CWD, Mode, mkfifoat};
use tempfile::TempDir;

use crate::operations::console_web::expect;

const HOST: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);
const SERVED: &str = "directory = 'www'\n";

fn site() -> anyhow::Result<TempDir> {
    let folder = tempfile::tempdir()?;
    let page = format!("<h1>Status</h1><!--lookup-->{}", "<p>All is well.</p>".repeat(200));
    for (name, content) in [
        ("www/index.html", page.as_str()),
        ("www/feed.atom", "<feed/>"),
        ("www/status.css", "p{}"),
        ("www/api/v2/summary.json", "{}"),
        ("www/links/a.html", "personal"),
        ("www/.index.html.new", "private"),
        ("www/.hidden/a.html", "private"),
        ("www/server.key", "private"),
        ("www/folder.html/a.txt", ""),
        ("outside/a.html", "private"),
    ] {
        let path = folder.path().join(name);
        fs::create_dir_all(path.parent().context("a parent")?)?;
        fs::write(path, content)?;
    }
    Ok(folder)
}

fn is_closed(stream: &mut TcpStream) -> bool {
    stream.set_nonblocking(true).expect("it is a socket");
    match stream.read_to_end(&mut Vec::new()) {
        Ok(_) => true,
        Err(error) => error.kind() != ErrorKind::WouldBlock,
    }
}

#[test]
fn it_serves_the_directory_and_nothing_else() -> anyhow::Result<()> {
    let folder = site()?;
    let www = folder.path().join("www");
    symlink("../outside/a.html", www.join("link.html"))?;
    symlink("../outside", www.join("linked"))?;
    mkfifoat(CWD, www.join("pipe.html"), Mode::RUSR | Mode::WUSR)?;
    let server = PublicServer::start(folder.path(), HOST, SERVED)?;
    let browser = server.browser();

    for (path, content_type, caching, origin) in [
        ("/?x=1", "text/html; charset=utf-8", "public, no-cache", None),
        ("/feed.atom", "application/atom+xml; charset=utf-8", "public, no-cache", Some("*")),
        ("/api/v2/summary.json", "application/json", "public, no-cache", Some("*")),
        ("/status.css", "text/css; charset=utf-8", "public, max-age=300", None),
        ("/links/a.html", "text/html; charset=utf-8", "private, no-cache", None),
    ] {
        let page = browser.get(path)?;
        let names = [
            "content-type",
            "cache-control",
            "access-control-allow-origin",
            "x-content-type-options",
        ];
        let expected = [Some(content_type), Some(caching), origin, Some("nosniff")];
        assert_eq!((page.status, names.map(|name| page.header(name))), (200, expected), "{path}");
        ensure!(
            page.header("content-security-policy")
                .is_some_and(|it| it.contains("default-src 'none'"))
        );
    }
    ensure!(browser.send("OPTIONS", "/api/v2/summary.json", "")?.status == 204);

    let long = format!("/{}.html", "a".repeat(5_000));
    let unserved = "/links /links/ /api/v2/ /folder.html /../outside/a.html /%2e%2e/outside/a.html \
        /links/../../outside/a.html /..%2foutside/a.html //index.html /index.html%00.html /link.html \
        /linked/a.html /pipe.html /.index.html.new /.hidden/a.html /server.key /index.html/a.html";
    for path in unserved.split(' ').chain([long.as_str()]) {
        let page = browser.get(path)?;
        ensure!((page.status, page.code()) == (404, Some("not-found")), "{path}: {page:?}");
    }
    for method in ["POST", "PUT", "DELETE"] {
        expect(&browser.send(method, "/", "")?, 405, "method-not-allowed");
    }
    ensure!(
        browser
            .with_header("Cookie", &"a".repeat(17_000))
            .get("/")
            .map_or(true, |it| it.status == 431)
    );

    let page = browser.get("/")?;
    ensure!(!page.body.contains("<form"), "the form is optional");
    let packed = browser.with_header("Accept-Encoding", "gzip").get("/")?;
    ensure!(
        packed.header("content-encoding") == Some("gzip")
            && packed.bytes.len() < page.bytes.len() / 10
    );
    let returning = browser.with_header("If-None-Match", page.header("etag").context("a tag")?);
    ensure!(returning.get("/")?.status == 304);
    fs::write(www.join("index.html"), "changed")?;
    ensure!(returning.get("/")?.body == "changed");
    fs::remove_file(www.join("links/a.html"))?;
    expect(&browser.get("/links/a.html")?, 404, "not-found");
    fs::remove_dir_all(&www)?;
    expect(&browser.get("/")?, 503, "page-unavailable");
    Ok(())
}

#[test]
fn floods_and_slow_clients_keep_nobody_out() -> anyhow::Result<()> {
    let folder = site()?;
    fs::write(folder.path().join("www/large.txt"), vec![b'a'; 12 << 20])?;
    let lookup = format!(
        "{SERVED}proxies = ['{HOST}']\n[lookup]\ndirectory = 'data'\nper_client = 3\ntotal = 8"
    );
    let behind_proxy = PublicServer::start(folder.path(), HOST, &lookup)?;
    let from = |client: u8| {
        behind_proxy.browser().with_header("X-Forwarded-For", &format!("192.0.2.{client}"))
    };
    let ask_as = |client: u8| from(client).post("/", &[("domain", "ann@example.org")]);
    let answered = |clients: Vec<u8>| -> anyhow::Result<usize> {
        let pages = clients.into_iter().map(ask_as).collect::<anyhow::Result<Vec<_>>>()?;
        Ok(pages.iter().filter(|page| page.is_ok()).count())
    };
    // No console has written anything.
    ensure!(ask_as(1)?.text().contains("We cannot tell at the moment"));
    ensure!(answered(vec![1; 100])? == 2);
    let refused = ask_as(1)?;
    expect(&refused, 429, "too-many-lookups");
    ensure!(refused.header("retry-after").is_some());
    ensure!(answered((2..100).collect())? == 5);
    ensure!(from(1).get("/")?.body.contains("<form"), "the page itself is not limited");
    expect(&from(200).post("/", &[("domain", &"a".repeat(9_000))])?, 413, "too-large");
    ensure!(!behind_proxy.log().contains("example.org"), "{}", behind_proxy.log());
    drop(behind_proxy);

    let server = PublicServer::start(folder.path(), HOST, SERVED)?;
    let browser = server.browser();
    let connect = |text: &str| -> anyhow::Result<TcpStream> {
        let mut stream = TcpStream::connect(server.address)?;
        stream.write_all(text.as_bytes())?;
        Ok(stream)
    };
    let mut idle = (0..300).map(|_| connect("GET / HT")).collect::<anyhow::Result<Vec<_>>>()?;
    ensure!(browser.get("/")?.is_ok());
    // A displaced connection is closed by its own task, a moment after its successor was accepted.
    ask::eventually("the oldest are displaced", CALM, || {
        Ok(idle[..300 - 128].iter_mut().all(is_closed))
    })?;
    let mut unread = connect(&browser.request("GET", "/large.txt", ""))?;
    ask::eventually("idle connections are closed", CALM, || Ok(idle.iter_mut().all(is_closed)))?;
    // Reading would let the response continue, whereas writing fails only once the server has closed.
    ask::eventually("a reader who does not read is dropped", CALM, || {
        Ok(unread.write_all(b"\r\n").is_err())
    })
}

#[test]
fn a_renewed_certificate_is_used_and_a_broken_one_is_not() -> anyhow::Result<()> {
    let folder = site()?;
    let issue = |name: &str| -> anyhow::Result<()> {
        let authority = Authority::new(name)?;
        authority.write(folder.path(), name)?;
        let end = SystemTime::now() + 100 * CALM;
        authority
            .issue_for_server("status", vec![HOST.to_string()], end)?
            .write(folder.path(), "status")
    };
    issue("old")?;
    let settings = format!("{SERVED}[https]\ncertificate = 'status.pem'\nkey = 'status.key'\n");
    let server = PublicServer::start(folder.path(), HOST, &settings)?;
    let trusting = |name: &str| Browser::new(server.address, "", Some(folder.path().join(name)));
    ensure!(trusting("old.pem").get("/")?.header("strict-transport-security").is_some());
    ensure!(check(folder.path())?.0 == Some(0));

    fs::write(folder.path().join("status.key"), "half a key")?;
    ask::eventually("the failure is logged", CALM, || Ok(server.log().contains("cannot reload")))?;
    ensure!(trusting("old.pem").get("/")?.is_ok());
    let (code, said) = check(folder.path())?;
    ensure!(code == Some(2) && said.contains("https.key"), "{said}");

    issue("new")?;
    ask::eventually("the new certificate is used", CALM, || {
        Ok(trusting("new.pem").get("/").is_ok())
    })
}

/// Checks as the present user, whether or not the service's user exists.
fn check(folder: &Path) -> anyhow::Result<(Option<i32>, String)> {
    let mut command = PublicServer::command(folder)?;
    command.arg("--check");
    if rustix::process::geteuid().is_root() {
        command.args(["--user", "root"]);
    }
    let output = command.output()?;
    Ok((output.status.code(), String::from_utf8(output.stderr)?))
}
