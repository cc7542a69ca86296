//! The console's sign-in and its safeguards, with bad input for each.

use std::collections::BTreeSet;
use std::io::{Read as _, Write as _};
use std::process::Command;
use std::time::{Duration, SystemTime};

use anyhow::{Context as _, ensure};
use certificates::authority::{Authority, TlsFiles};
use cluster::console::{Browser, Console, Page};
use cluster::secured::{CALM, Secured};
use cluster::{ANN, ask};
use rustix::process::{Resource, Rlimit, Signal, getrlimit, setrlimit};
use testkit::scratch::Scratch;

/// Each of these names has the role of the same name.
const ROLES: [&str; 11] = [
    "operator",
    "support",
    "viewer",
    "provisioner",
    "mail",
    "delivery",
    "creator",
    "backup",
    "delegate",
    "login",
    "recoverer",
];
/// A name without a grant, an operator who is blocked, and a browser without a certificate.
const OTHERS: [&str; 3] = ["stranger", "blocked", "nobody"];

const STATUS: &str = "operator support viewer provisioner recoverer";
const VIEWS: &str = "operator viewer";
const CHANGES: &str = "operator";
const MAILBOXES: &str = "operator support";
const ANYBODY: &str = "anybody";

/// Every route, and who may use it.
const ROUTES: &[(&str, &str)] = &[
    ("POST /sign-in/links", STATUS),
    ("POST /sign-in/again", ANYBODY),
    ("GET /sign-in/{token}", ANYBODY),
    ("POST /sign-in/{token}", ANYBODY),
    ("POST /sign-out", ANYBODY),
    ("GET /assets/{name}", ANYBODY),
    ("GET /", STATUS),
    ("GET /databases", STATUS),
    ("GET /databases/{name}", STATUS),
    ("GET /nodes/{name}", STATUS),
    ("GET /readiness", VIEWS),
    ("GET /service", STATUS),
    ("GET /service.json", STATUS),
    ("GET /graphs", VIEWS),
    ("GET /timeline", VIEWS),
    ("POST /timeline/notes", CHANGES),
    ("POST /peer/notes", "delegate"),
    ("GET /baselines", VIEWS),
    ("POST /baselines/reset", CHANGES),
    ("GET /notices", STATUS),
    ("POST /notices", "operator support"),
    ("GET /api/notices", STATUS),
    ("POST /api/notices", "operator support"),
    ("POST /api/notices/plan", "operator support"),
    ("POST /peer/notices", "delegate"),
    ("GET /plan/switchover", VIEWS),
    ("POST /plan/switchover", CHANGES),
    ("GET /plan/drain", VIEWS),
    ("POST /plan/drain", CHANGES),
    ("GET /plan/reseed", VIEWS),
    ("POST /plan/reseed", CHANGES),
    ("GET /plan/activation", VIEWS),
    ("POST /plan/activation", CHANGES),
    ("GET /plan/recovery", VIEWS),
    ("POST /plan/recovery", CHANGES),
    ("GET /operations", VIEWS),
    ("GET /operations/{number}", VIEWS),
    ("POST /operations/{number}/cancel", CHANGES),
    ("GET /operations/requests/{id}", VIEWS),
    ("GET /mailboxes", "operator support provisioner"),
    ("POST /mailboxes", "operator support provisioner"),
    ("POST /mailboxes/change", "operator provisioner"),
    ("POST /mailboxes/recover", "operator provisioner recoverer"),
    ("GET /manual/{*path}", STATUS),
    ("GET /plan/undrain", CHANGES),
    ("POST /plan/undrain", CHANGES),
    ("GET /reports", MAILBOXES),
    ("POST /reports", MAILBOXES),
    ("GET /reports/style.css", ANYBODY),
    ("POST /api/measurements", MAILBOXES),
    ("GET /links", MAILBOXES),
    ("POST /links", MAILBOXES),
    ("POST /links/revoke", MAILBOXES),
    ("GET /api/links", MAILBOXES),
    ("POST /api/links", MAILBOXES),
    ("POST /api/links/revoke", MAILBOXES),
];

const PROXY: &str = "[proxy]\nname = 'Proxy'";
const USER: &str = "X-Forwarded-User";

/// Requests a route with an empty form and names that do not exist, so that nothing changes.
fn try_route(browser: &Browser, route: &str) -> anyhow::Result<Page> {
    let (method, path) = route.split_once(' ').context("a method and a path")?;
    let path = path.split('/').map(|part| if part.starts_with('{') { "999" } else { part });
    browser.send(method, &path.collect::<Vec<_>>().join("/"), "")
}

fn is_admitted(page: &Page) -> bool {
    ![401, 403].contains(&page.status) || page.code() == Some("link-unknown")
}

#[track_caller]
pub fn expect(page: &Page, status: u16, code: &str) {
    assert_eq!((page.status, page.code()), (status, Some(code)), "{}", page.text());
}

fn wait_for_code(browser: &Browser, code: &str) -> anyhow::Result<Page> {
    browser.until(code, |browser| browser.get("/"), |page| page.code() == Some(code))
}

fn path_of(console: &Console, link: &str) -> String {
    link.strip_prefix(&console.url()).expect("the link is the console's").to_owned()
}

#[test]
fn every_route_is_listed() -> anyhow::Result<()> {
    let program = testkit::scratch::bins()?.join("holdfast-console");
    let printed = String::from_utf8(Command::new(program).arg("--routes").output()?.stdout)?;
    let served: BTreeSet<_> =
        printed.lines().filter_map(|it| Some(it.rsplit_once(' ')?.0)).collect();
    let listed: BTreeSet<_> = ROUTES.iter().map(|(route, _)| *route).collect();
    let differing: Vec<_> = served.symmetric_difference(&listed).collect();
    ensure!(differing.is_empty(), "ROUTES and the console's table differ in {differing:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn every_route_obeys_its_roles() -> anyhow::Result<()> {
    let granted: BTreeSet<_> = dag_types::Roles::GRANTABLE.iter().map(|it| it.name()).collect();
    assert_eq!(granted, ROLES.into(), "a new role needs its place in ROUTES");
    let cluster = Secured::single("").await?;
    let authority = cluster.authority()?;
    for name in ROLES[1..].iter().chain(&OTHERS) {
        authority.issue(name, &[])?.write(&cluster.certificates(), name)?;
    }
    let grants: Vec<_> = ROLES[1..].iter().map(|role| format!("{role}={role}")).collect();
    cluster.grant(&format!("{} blocked=operator exposed=delegate,viewer", grants.join(" ")))?;
    cluster.dagctl(["access", "block", "blocked"])?;
    cluster.grant("console-beta=delegate,provisioner,recoverer")?;
    let console = Console::service(&cluster, "console-beta", "")?;
    let node = cluster.names().remove(0);
    for name in ROLES.into_iter().chain(OTHERS).chain([node.as_str(), "console-beta"]) {
        let browser = match name {
            "nobody" => console.browser(),
            _ => console.browser().showing(&cluster.files(name))?,
        };
        // The console's own name is an operator too, but counts only as a delegate.
        let role = if name == "console-beta" { "delegate" } else { name };
        for (route, who) in ROUTES {
            let page = try_route(&browser, route)?;
            let may = *who == ANYBODY || who.split(' ').any(|allowed| allowed == role);
            let is_right = is_admitted(&page) == may && page.status < 500;
            ensure!(is_right, "{name}, {route}: {} {}", page.status, page.text());
            ensure!(may || !page.body.contains("DB1"), "{name} learns of DB1 from {route}");
        }
    }

    // Through a console that may only view, an operator is a viewer.
    let mut exposed = Console::without_grant(&cluster, "exposed")?;
    exposed.start()?;
    let operator = exposed.sign_in("operator")?;
    for (route, who) in ROUTES.iter().filter(|(_, who)| [VIEWS, CHANGES, MAILBOXES].contains(who)) {
        let page = try_route(&operator, route)?;
        match *who {
            VIEWS => ensure!(is_admitted(&page), "{route}: {}", page.text()),
            _ => expect(&page, 403, "console-role-missing"),
        }
    }

    // A personal console has its person's roles.
    let personal = Console::personal_as(&cluster, "support")?;
    let support = personal.sign_in("")?;
    ensure!(support.get("/mailboxes")?.is_ok());
    expect(&support.get("/timeline")?, 403, "ROLE_MISSING");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_link_works_once_and_a_block_ends_its_session() -> anyhow::Result<()> {
    let mut cluster = Secured::single("").await?;
    cluster.grant("ann=operator bob=viewer brief=viewer")?;
    let mut console = Console::service(&cluster, "console-beta", "")?;
    let stranger = console.browser();
    let page = stranger.get("/")?;
    expect(&page, 401, "not-signed-in");
    ensure!(page.text().contains(&format!("dagctl console --at {}", console.url())));

    // A preview spends nothing. Of simultaneous uses, one succeeds.
    let link = path_of(&console, &console.link("ann")?);
    ensure!(stranger.get(&link)?.text().contains("signs you in as ann"));
    let pages = std::thread::scope(|scope| {
        let uses = [(); 8].map(|()| scope.spawn(|| stranger.post(&link, &[]).unwrap()));
        uses.map(|thread| thread.join().unwrap())
    });
    let (won, lost): (Vec<_>, Vec<_>) = pages.iter().partition(|page| page.status == 303);
    assert_eq!(won.len(), 1);
    lost.iter().for_each(|page| expect(page, 401, "link-used"));
    expect(&stranger.get(&link[..link.len() - 1])?, 401, "link-unknown");
    let cookie = won[0].header("set-cookie").context("a cookie")?;
    for part in ["__Host-", "; Path=/;", "; HttpOnly", "; SameSite=Lax", "; Secure"] {
        ensure!(cookie.contains(part), "{cookie}");
    }
    let session = cookie.split(';').next().context("a value")?;
    let ann = stranger.with_header("Cookie", &format!("other=é; {session}"));
    ensure!(ann.get("/")?.is_ok());
    expect(&ann.post("/sign-in/links", &[])?, 401, "not-signed-in");
    ensure!(!console.log().contains(&link[9..]) && !console.log().contains(&session[24..]));

    // Neither a link, nor a session, nor an open connection outlasts its certificate.
    let end = SystemTime::now() + Duration::from_secs(8);
    cluster.authority()?.issue_until("brief", &[], end)?.write(&cluster.certificates(), "brief")?;
    let by_certificate = stranger.showing(&cluster.files("brief"))?;
    let mut open = by_certificate.connect()?;
    open.write_all(by_certificate.request("GET", "/", "").as_bytes())?;
    let (late, brief) = (path_of(&console, &console.link("brief")?), console.sign_in("brief")?);

    // Lifting a block revives neither sessions nor links.
    let (unused, bob) = (path_of(&console, &console.link("bob")?), console.sign_in("bob")?);
    cluster.dagctl(["access", "block", "bob"])?;
    expect(&wait_for_code(&bob, "NAME_BLOCKED")?, 403, "NAME_BLOCKED");
    cluster.dagctl(["access", "unblock", "bob"])?;
    wait_for_code(&bob, "session-ended")?;
    expect(&stranger.post(&unused, &[])?, 401, "link-expired");

    wait_for_code(&brief, "session-ended")?;
    stranger.until("expiry", |it| it.get(&late), |page| page.code() == Some("link-expired"))?;
    let last = by_certificate.with_header("Connection", "close").request("GET", "/", "");
    let mut both = Vec::new();
    // On a very slow machine, the idle connection has been closed by now, which is as good.
    let _ = open.write_all(last.as_bytes()).and_then(|()| open.read_to_end(&mut both));
    ensure!(String::from_utf8_lossy(&both).matches("HTTP/1.1 200").count() <= 1);

    ensure!(ann.post("/sign-out", &[])?.is_ok());
    expect(&ann.get("/")?, 401, "session-ended");

    // Without any node, the last known grants admit to views but not to changes, also after a restart.
    let bob = console.sign_in("bob")?;
    cluster.dagctl(["access", "block", "bob"])?;
    wait_for_code(&bob, "NAME_BLOCKED")?;
    let names = cluster.names();
    cluster.kill_all(&names)?;
    console.stop()?;
    console.start()?;
    let ann = console.sign_in("ann")?;
    ensure!(ann.get("/")?.is_ok());
    expect(&ann.post("/plan/drain", &[])?, 503, "no-node-responds");
    expect(&stranger.showing(&cluster.files("bob"))?.get("/")?, 403, "NAME_BLOCKED");

    // Torn grants admit nobody until a node responds.
    console.stop()?;
    let grants = console.directory().join("grants");
    std::fs::write(&grants, &std::fs::read(&grants)?[..100])?;
    console.start()?;
    let ann = stranger.showing(&cluster.files("ann"))?;
    expect(&ann.get("/")?, 503, "console-not-admitted");
    cluster.restart(&names).await?;
    ann.wait_for("/", "DB1").map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_proxys_certificate_may_name_a_person() -> anyhow::Result<()> {
    let cluster = Secured::single("").await?;
    cluster.certify("operator", &["proxy", "bob"])?;
    cluster.grant("jörg@example.org=support bob=viewer")?;
    let console = Console::service(&cluster, "console-beta", PROXY)?;
    let proxy = console.browser().showing(&cluster.files("proxy"))?;

    let person = proxy.with_header(USER, "Jörg@Example.org");
    ensure!(person.submit("/mailboxes", &[("q", ANN)])?.is_ok());
    ask::eventually("the audit names the person", CALM, || {
        Ok(ask::json(&cluster, "events")?.to_string().contains("jörg@example.org via console-beta"))
    })?;
    expect(&person.get("/timeline")?, 403, "ROLE_MISSING");
    let without_port = person.with_header("Host", &console.address().ip().to_string());
    let search = |origin: &str| {
        without_port.with_header("Origin", origin).submit("/mailboxes", &[("q", ANN)])
    };
    ensure!(search(&console.url())?.is_ok());
    expect(&search(&format!("https://{}:1", console.address().ip()))?, 403, "cross-site-request");

    let bob = console.browser().showing(&cluster.files("bob"))?;
    for forger in [console.browser(), bob, console.sign_in("bob")?] {
        expect(&forger.with_header(USER, "operator").get("/")?, 403, "proxy-not-trusted");
    }
    let appended = person.with_header(&USER.to_lowercase(), "operator");
    for unclear in [proxy.clone(), proxy.with_header(USER, ""), appended] {
        expect(&unclear.get("/")?, 401, "proxy-named-nobody");
    }
    expect(&proxy.with_header(USER, "console-beta").get("/")?, 403, "not-a-person");
    expect(&proxy.post("/sign-in/links", &[])?, 403, "not-a-person");
    let marked = proxy.with_header(USER, "<script>x</script>").get("/")?;
    ensure!(marked.text().contains("<script>x</script>") && !marked.body.contains("<script>x"));

    // The proxy's name, signed by another CA.
    Authority::new("Holdfast authority")?
        .issue("proxy", &[])?
        .write(console.folder(), "foreign")?;
    ensure!(person.showing(&TlsFiles::in_folder(console.folder(), "foreign"))?.get("/").is_err());

    cluster.dagctl(["access", "block", "proxy", "--skip", "name-known"])?;
    wait_for_code(&person, "proxy-not-trusted").map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn foreign_forms_hosts_and_malformed_requests_are_refused() -> anyhow::Result<()> {
    let cluster = Scratch::shape("single-node").formed().await?;
    let mut console = Console::personal(&cluster)?;
    let (address, browser) = (console.address(), console.sign_in("")?);
    let root = console.url().replace(&format!("http://{address}"), "");

    let link = path_of(&console, &console.link("")?);
    let forms = ROUTES.iter().filter(|(route, _)| route.starts_with("POST"));
    for (name, value) in [
        ("Sec-Fetch-Site", "cross-site"),
        ("Sec-Fetch-Site", "same-site"),
        ("Origin", "http://127.0.0.1:1"),
        ("Origin", "null"),
    ] {
        let foreign = browser.with_header(name, value);
        for (route, _) in forms.clone() {
            expect(&try_route(&foreign, route)?, 403, "cross-site-request");
        }
        expect(&foreign.post(&link, &[])?, 403, "cross-site-request");
    }
    let own = console.browser().with_header("Origin", &format!("http://{address}"));
    let signed_in = own.post(&link, &[])?;
    let cookie = signed_in.header("set-cookie").context("the link is unspent")?;
    ensure!(cookie.contains(&format!("; Path={root}/;")), "{cookie}");

    // None of these refusals gives the random path away.
    let outside = Browser::new(address, "", None);
    for (page, status, code) in [
        (browser.with_header("Host", "rebound.example").get("/")?, 421, "unknown-host"),
        (browser.with_header("host", "rebound.example").get("/")?, 421, "unknown-host"),
        (outside.get("http://rebound.example/")?, 421, "unknown-host"),
        (outside.get("/")?, 404, "not-found"),
        (outside.with_header("Origin", "null").post("/sign-out", &[])?, 404, "not-found"),
    ] {
        expect(&page, status, code);
        ensure!(!page.body.contains(&root[1..]));
    }
    ensure!(browser.with_header("Host", "localhost:8000").get("/")?.is_ok(), "through a tunnel");
    assert_eq!(browser.get("")?.location(), Some("/"));

    expect(&browser.get("/no-such-page")?, 404, "not-found");
    expect(&browser.get("/assets/..%2F..%2FCargo.toml")?, 404, "not-found");
    expect(&browser.get("/databases/%FF")?, 400, "invalid-request");
    expect(&browser.send("DELETE", "/", "")?, 405, "method-not-allowed");
    expect(&browser.get("/sign-out")?, 405, "method-not-allowed");
    expect(&browser.post("/mailboxes", &[("q", &"x".repeat(1 << 20))])?, 413, "too-large");
    let huge = browser.with_header("X-Huge", &"x".repeat(100_000)).get("/");
    ensure!(huge.is_err() || huge?.status == 431);
    let marked = browser.get("/databases/%3Cscript%3Ex%E2%80%AE")?;
    ensure!(!marked.body.contains("<script>x") && !marked.body.contains('\u{202e}'));

    for page in [browser.get("/")?, console.browser().get("/")?, outside.get("/")?] {
        let policy = page.header("content-security-policy").context("a policy")?;
        ensure!(policy.starts_with("default-src 'none';") && !policy.contains("unsafe"));
        assert_eq!(page.header("x-content-type-options"), Some("nosniff"));
        assert_eq!(page.header("cache-control"), Some("no-store"));
    }
    let (packed, mut text) =
        (browser.with_header("Accept-Encoding", "gzip").get("/")?, String::new());
    flate2::read::GzDecoder::new(&packed.bytes[..]).read_to_string(&mut text)?;
    ensure!(text.trim_end().ends_with("</html>"));

    let mut exposed = console.command();
    exposed.arg("--listen=0.0.0.0:0");
    let ending = ask::within(exposed, CALM)?;
    ensure!(ending.code == 2 && ending.words.contains("only on loopback"), "{ending:?}");
    console.stop()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_thousand_readers_who_never_read_keep_nobody_waiting() -> anyhow::Result<()> {
    let files = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: files.maximum, ..files })?;
    let cluster = Secured::single("").await?;
    let console = Console::service(&cluster, "console-beta", "")?;
    let browser = console.sign_in("operator")?;
    // More than the buffers of a connection hold.
    let requests = browser.request("GET", "/assets/console.css", "").repeat(40);
    let mut readers = Vec::new();
    for _ in 0..1_000 {
        let mut reader = browser.connect()?;
        reader.write_all(requests.as_bytes())?;
        readers.push(reader);
    }
    // These do not even begin a handshake, and together with the readers they exceed the limit.
    let silent = (0..2_100).map(|_| std::net::TcpStream::connect(console.address()));
    let silent = silent.collect::<Result<Vec<_>, _>>()?;
    browser.wait_for("/", "DB1")?;
    cluster.dagctl(["mailbox", "create", "bob@example.org"])?;
    ensure!(console.metric("evictions_total") > Some(0.0));
    ask::eventually(
        "they are all closed",
        CALM,
        || Ok(console.metric("connections") == Some(0.0)),
    )?;
    drop((readers, silent));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_service_needs_its_grant_and_renews_its_certificates() -> anyhow::Result<()> {
    let cluster = Secured::single("").await?;
    let mut console = Console::without_grant(&cluster, "console-beta")?;
    let ends = |console: &Console, options: &[&str], code: i32, words: &str| {
        let mut command = console.command();
        command.args(options);
        let ending = ask::within(command, CALM)?;
        ensure!(ending.code == code && ending.words.contains(words), "{words}: {ending:?}");
        Ok(())
    };
    ends(&console, &["--check"], 0, "the configuration is valid")?;
    ends(&console, &[], 2, "does not enforce roles")?;
    cluster.grant("console-beta=operator")?;
    ends(&console, &[], 2, "does not have the role `delegate`")?;
    cluster.grant("console-beta=delegate")?;

    let valid = std::fs::read(console.settings())?;
    let TlsFiles { authority, certificate, key } = cluster.files(&cluster.names()[0]);
    let of_node =
        format!("[tls]\nauthority = {authority:?}\ncertificate = {certificate:?}\nkey = {key:?}");
    for (settings, words) in [
        ("url = 'https://other.example.org'", "is not valid for other.example.org"),
        ("[https]\ncertificate = 'https.pem'\nkey = 'https.pem'", "https.key"),
        ("directory = 'https.pem'", "is not a directory"),
        (&of_node, "is a node's certificate"),
    ] {
        console.set(settings)?;
        ends(&console, &["--check"], 2, words)?;
        std::fs::write(console.settings(), &valid)?;
    }

    console.start()?;
    ends(&console, &[], 1, "another console is using")?;
    let browser = console.sign_in("operator")?;
    expect(&Browser::new(console.address(), "", None).get("/")?, 400, "https-required");

    // A renewal that is half done leaves the old certificate in use.
    let end = SystemTime::UNIX_EPOCH + Duration::from_secs(4_000_000_000);
    let hosts = vec![console.address().ip().to_string()];
    let renewed = cluster.authority()?.issue_for_server("console-beta", hosts, end)?;
    std::fs::write(console.folder().join("https.pem"), &renewed.certificate)?;
    let becomes = |series: &str, value: f64| {
        ask::eventually(series, CALM, || Ok(console.metric(series) == Some(value)))
    };
    console.signal(Signal::HUP)?;
    becomes("certificate_reload_failing", 1.0)?;
    ensure!(browser.get("/")?.is_ok());
    renewed.write(console.folder(), "https")?;
    console.signal(Signal::HUP)?;
    becomes("certificate_end_seconds", 4e9)?;
    ensure!(browser.get("/")?.is_ok());

    // Its expired certificate is named as the cause, until it is renewed.
    let search = |browser: &Browser| browser.post("/mailboxes", &[("q", ANN)]);
    for (end, code) in
        [(SystemTime::now() - CALM, Some("console-certificate-expired")), (end, None)]
    {
        let issued = cluster.authority()?.issue_until("console-beta", &[], end)?;
        issued.write(&cluster.certificates(), "console-beta")?;
        console.signal(Signal::HUP)?;
        browser.until("the certificate counts", search, |page| page.code() == code)?;
        if code.is_some() {
            ends(&console, &["--check"], 2, "tls.certificate expired at")?;
            browser.wait_for("/", "tls.certificate expired at")?;
        }
    }

    // A console whose own name is blocked shows nothing more, and recovers by itself.
    cluster.dagctl(["access", "block", "console-beta"])?;
    ensure!(!wait_for_code(&browser, "console-not-admitted")?.body.contains("DB1"));
    let metrics = console.metrics_address().context("it is a service")?;
    assert_eq!(testkit::http::get(metrics, "/readyz")?.0, 503);
    cluster.dagctl(["access", "unblock", "console-beta"])?;
    browser.wait_for("/", "DB1").map(drop)
}
