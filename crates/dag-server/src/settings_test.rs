//! Tables for [`super`].

use super::*;

const LEAST: &str = r#"
node_id = 3
name = "b1"
root = "/var/lib/holdfast/b1"
[listen]
peers = "127.0.0.3:7401"
clients = "127.0.0.3:7402"
admin = "127.0.0.3:7403"
"#;

fn parse(text: &str) -> Result<Settings, String> {
    toml::from_str(text).map_err(|e| e.to_string())
}

#[test]
fn the_shortest_file_is_complete() {
    let settings = parse(LEAST).unwrap();
    assert_eq!(settings.problems(), Vec::<String>::new());
    assert_eq!(settings.worker_threads, 0);
    assert!(!settings.insecure);
}

#[test]
fn a_key_that_is_set_keeps_its_value_on_any_machine() {
    let fitted = |text: &str| {
        let mut settings = parse(text).unwrap();
        settings.fit(Capacity { cores: 16, memory: 64 << 30 }, &text.parse().unwrap());
        (settings.worker_threads, settings.budget.cache)
    };
    assert_eq!(fitted(LEAST), (8, Size::mib(8 << 10)));
    let set = format!("worker_threads = 0\nbudget.cache = \"64MiB\"\n{LEAST}");
    assert_eq!(fitted(&set), (0, Size::mib(64)));
}

#[test]
fn an_unknown_key_is_refused_by_name() {
    for (place, text) in [
        ("node", format!("databases = 3\n{LEAST}")),
        ("listen", format!("{LEAST}\nmetrics = \"127.0.0.3:1\"")),
        ("budget", format!("{LEAST}\n[budget]\nram = \"1GiB\"")),
    ] {
        let error = parse(&text).expect_err(place);
        assert!(error.contains("unknown field"), "{place}: {error}");
    }
}

#[test]
fn every_problem_is_named_at_once() {
    let settings = parse(
        r#"
        node_id = 0
        name = "a b"
        root = "relative"
        attempt = "1ms"
        [listen]
        peers = "10.0.0.1:7401"
        clients = "127.0.0.1:0"
        admin = "10.0.0.1:7401"
        [budget]
        memory = "1MiB"
        requests = 0
        message = "65MiB"
        cache = "1MiB"
        in_flight_per_database = "32MiB"
        in_flight = "16MiB"
        "#,
    )
    .unwrap();
    let problems = settings.problems();
    for start in [
        "node_id:",
        "name:",
        "root:",
        "attempt:",
        "listen.peers: 10.0.0.1:7401 is not loopback",
        "listen.clients: a fixed port is required",
        "listen.admin: 10.0.0.1:7401 is already used by listen.peers",
        "budget.memory:",
        "budget.requests:",
        "budget.cache:",
        "budget.message:",
        "budget.in_flight_per_database: must not exceed",
        "budget.in_flight_per_database: the largest message",
    ] {
        assert!(problems.iter().any(|p| p.starts_with(start)), "{start} not in {problems:#?}");
    }
}

#[test]
fn an_address_beyond_loopback_needs_the_word_insecure() {
    let open = LEAST.replace("127.0.0.3:7402", "0.0.0.0:7402");
    assert_eq!(parse(&open).unwrap().problems().len(), 1);
    let said = format!("insecure = true\n{open}");
    assert_eq!(parse(&said).unwrap().problems(), Vec::<String>::new());
}

#[test]
fn an_address_beyond_loopback_is_fine_with_tls() {
    let open = LEAST.replace("127.0.0.3:7402", "0.0.0.0:7402");
    let secured = format!("{open}\n[tls]\ncertificate = \"c\"\nkey = \"k\"\nauthority = \"a\"");
    assert_eq!(parse(&secured).unwrap().problems(), Vec::<String>::new());
}

#[test]
fn files_of_tls_that_are_missing_are_named_with_everything_else() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("b1.toml");
    let wrong = LEAST.replace("node_id = 3", "node_id = 0");
    std::fs::write(&file, format!("{wrong}\n[tls]\ncertificate = \"gone.pem\"")).unwrap();
    let problems = Settings::load(&file).unwrap_err().to_string();
    for part in ["node_id: must be at least 1", "tls.key: not set", "tls.authority: not set"] {
        assert!(problems.contains(part), "{problems}");
    }
}

#[test]
fn sizes_and_durations_are_accepted_as_people_write_them() {
    let written = "budget.disk_reserve = \"5GB\"\nbudget.cache = \"1G\"\nscrub.every = \"7d\"\n";
    let settings = parse(&format!("{written}{LEAST}")).unwrap();
    assert_eq!(settings.budget.disk_reserve, Size(5_000_000_000));
    assert_eq!(settings.budget.cache, Size(1 << 30));
    assert_eq!(settings.scrub.every, Span(Duration::from_secs(604_800)));
}

#[test]
fn every_settings_file_of_every_shape_can_be_used() {
    let shapes = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../cluster-configs");
    let mut files = 0;
    for shape in std::fs::read_dir(shapes).unwrap().map(|entry| entry.unwrap().path()) {
        if !shape.is_dir() {
            continue;
        }
        for file in std::fs::read_dir(shape).unwrap().map(|entry| entry.unwrap().path()) {
            if file.file_name().is_some_and(|name| name != "dag.toml") {
                Settings::load(&file).unwrap_or_else(|error| panic!("{error}"));
                files += 1;
            }
        }
    }
    assert!(files >= 15, "only {files} settings files were found");
}

#[test]
fn an_address_without_a_port_is_refused_with_the_right_form() {
    let error = parse(&LEAST.replace("127.0.0.3:7402", "127.0.0.3")).unwrap_err();
    assert!(error.contains("has no port") && error.contains("192.0.2.1:7401"), "{error}");
}

#[test]
fn the_listener_for_http_is_off_unless_set_and_beyond_loopback_it_needs_a_certificate() {
    assert_eq!(parse(LEAST).unwrap().listen.web, None);
    let with = |web: &str, more: &str| {
        let settings = parse(&format!("{more}{LEAST}web = \"{web}\"\n")).unwrap();
        settings.problems().join("\n")
    };
    assert_eq!(with("127.0.0.3:7404", ""), "");
    assert!(with("192.0.2.1:7404", "").starts_with("listen.web: 192.0.2.1:7404 is not loopback"));
    assert_eq!(with("192.0.2.1:7404", "web.certificate = \"c\"\nweb.key = \"k\"\n"), "");
    assert_eq!(with("192.0.2.1:7404", "insecure = true\n"), "");
    // The certificate of nodes is not shown to browsers.
    let tls = "tls.certificate = \"c\"\ntls.key = \"k\"\ntls.authority = \"a\"\n";
    assert!(with("192.0.2.1:7404", tls).contains("set the certificate and key in [web]"));
    assert!(with("127.0.0.3:7402", "").contains("is already used by listen.clients"));
    assert!(with("127.0.0.3:0", "").contains("a fixed port"));
    let alone = parse(&format!("web.certificate = \"c\"\nweb.key = \"k\"\n{LEAST}")).unwrap();
    assert!(alone.problems()[0].starts_with("web: a certificate is configured, but listen.web"));
}

#[test]
fn a_journal_as_earlier_versions_wrote_it_is_kept_and_bounded() {
    let settings = parse(&format!("journal = \"journal.jsonl\"\n{LEAST}")).unwrap();
    assert_eq!(settings.problems(), Vec::<String>::new());
    assert_eq!(settings.journal_path().unwrap(), Path::new("/var/lib/holdfast/b1/journal.jsonl"));
    assert_eq!(settings.journal_limit, Size::mib(256));
    assert!(parse(LEAST).unwrap().journal_path().is_none());
}
