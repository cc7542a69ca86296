//! Whole logins against passwd files and a scripted Dovecot, and the end of their sessions.

use std::fs;
use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use base64::prelude::*;
use dag_client::{Client, Options};
use ring::{digest, hmac, pbkdf2};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::UnixListener;
use tokio_util::sync::CancellationToken;

use super::{Attempt, Authenticator, Denied, Identity, Listing, Service, Step};

const PEER: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 7));
const IMAP: Attempt = Attempt { service: Service::Imap, peer: PEER, is_reading_room: false };
const ANN: &str = "ann@example.org";

struct Stage {
    folder: tempfile::TempDir,
    authenticator: Authenticator,
}

impl Stage {
    /// `source` is the key of `[auth]` that names the path `users`.
    fn new(source: &str, users: Option<&str>) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().display();
        if let Some(users) = users {
            fs::write(folder.path().join("users"), users).unwrap();
        }
        fs::write(folder.path().join("masters"), "boss:{PLAIN}pw").unwrap();
        let settings = format!(
            "[auth]\n{source} = '{path}/users'\nmaster_file = '{path}/masters'\ndomain = 'example.org'"
        );
        // These sources never use the client, so it never connects.
        let client = Client::connect(["http://node.invalid"], Options::default()).unwrap();
        let authenticator =
            Authenticator::new(&toml::from_str(&settings).unwrap(), &client).unwrap();
        Self { folder, authenticator }
    }

    fn with_users(users: &str) -> Self {
        Self::new("passwd_file", Some(users))
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    async fn plain(&self, message: &str) -> Result<Identity, Denied> {
        let mut exchange = self.authenticator.begin("PLAIN", IMAP).await?;
        exchange.step(Some(message.as_bytes())).await.map(done)
    }

    /// Logs in, and returns the token that ends the session.
    async fn session(&self, message: &str) -> CancellationToken {
        let end = CancellationToken::new();
        self.authenticator.watch(
            &self.plain(message).await.unwrap(),
            Attempt::new(Service::Imap, PEER),
            &end,
        );
        end
    }

    /// A client of RFC 5802 3. Returns the salt and iteration count of the challenge, and the outcome.
    async fn scram(
        &self,
        user: &str,
        password: &str,
    ) -> ((Vec<u8>, u32), Result<Identity, Denied>) {
        let mut exchange = self.authenticator.begin("SCRAM-SHA-256", IMAP).await.unwrap();
        let first = format!("n={user},r=abcdefgh");
        let challenge = text(exchange.step(Some(format!("n,,{first}").as_bytes())).await);
        let fields: Vec<&str> = challenge.split(',').map(|field| &field[2..]).collect();
        let salt = BASE64_STANDARD.decode(fields[1]).unwrap();
        let iterations = fields[2].parse().unwrap();
        let mut salted = [0; 32];
        pbkdf2::derive(
            pbkdf2::PBKDF2_HMAC_SHA256,
            iterations,
            &salt,
            password.as_bytes(),
            &mut salted,
        );
        let sign = |key: &[u8], text: &str| {
            hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), text.as_bytes()).as_ref().to_vec()
        };
        let key = sign(&salted, "Client Key");
        let last = format!("c=biws,r={}", fields[0]);
        let stored = digest::digest(&digest::SHA256, &key);
        let signature = sign(stored.as_ref(), &format!("{first},{challenge},{last}"));
        let proof: Vec<u8> = key.iter().zip(signature).map(|(one, other)| one ^ other).collect();
        let last = format!("{last},p={}", BASE64_STANDARD.encode(proof));
        ((salt, iterations.get()), exchange.step(Some(last.as_bytes())).await.map(done))
    }
}

fn done(step: Step) -> Identity {
    let Step::Done(identity, _) = step else { panic!("another challenge") };
    identity
}

fn text(step: Result<Step, Denied>) -> String {
    let Ok(Step::Challenge(bytes)) = step else { panic!("no challenge") };
    String::from_utf8(bytes).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn plain_adds_the_domain_before_the_lookup() {
    let stage = Stage::with_users("ann@example.org:{PLAIN}pw\nbob:{PLAIN}pw");
    for (message, user) in [
        ("\0ann\0pw", Some(ANN)),
        ("\0ANN@example.org\0pw", Some(ANN)),
        ("ann@example.org\0ann\0pw", Some(ANN)),
        ("\0bob@example.org\0pw", Some("bob@example.org")),
        ("ann\0boss\0pw", Some(ANN)),
        ("\0ann@example.net\0pw", None),
        ("ann\0bob\0pw", None),
        ("\0boss\0pw", None),
        ("\0ann\0", None),
        ("\0ann\0pw\0", None),
    ] {
        assert_eq!(
            stage.plain(message).await.ok().map(|it| it.user).as_deref(),
            user,
            "{message:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_master_user_cannot_send_mail() {
    let stage = Stage::with_users("ann:{PLAIN}pw");
    let smtp = Attempt::new(Service::Smtp, PEER);
    assert!(stage.authenticator.plain(b"\0ann\0pw", smtp).await.is_ok());
    let master = stage.authenticator.plain(b"ann\0boss\0pw", smtp).await;
    assert_eq!(master.err(), Some(Denied::Wrong("boss".into())));
}

#[tokio::test(flavor = "multi_thread")]
async fn login_asks_for_the_name_and_then_the_password() {
    let stage = Stage::with_users("ann:{PLAIN}pw");
    assert!(stage.authenticator.mechanisms().contains(&"LOGIN".to_owned()));
    for (has_initial_response, name, password, user) in [
        (false, "ann", "pw", Some(ANN)),
        (true, "ann", "pw", Some(ANN)),
        (false, "ann", "wrong", None),
        (false, "ann\0boss", "pw", None),
    ] {
        let mut exchange = stage.authenticator.begin("LOGIN", IMAP).await.unwrap();
        if !has_initial_response {
            assert_eq!(text(exchange.step(None).await), "Username:");
        }
        assert_eq!(text(exchange.step(Some(name.as_bytes())).await), "Password:");
        let identity = exchange.step(Some(password.as_bytes())).await.map(done);
        assert_eq!(identity.ok().map(|it| it.user).as_deref(), user, "{name} {password}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn scram_challenges_do_not_show_who_exists() {
    let keys = "eWAdi3l9nrGTJ4v+z7uvfzTx/Hq2nrCPfQ/pizCSzFw=";
    let stage = Stage::with_users(&format!(
        "ann:{{PLAIN}}pw\nbob:{{SCRAM-SHA-256}}5000,AAAAAAAAAAAAAAAA,{keys},{keys}\ncat:!"
    ));
    let mut salts = std::collections::HashSet::new();
    for user in ["ann", "bob", "cat", "nobody", "nobody2"] {
        let ((salt, iterations), outcome) = stage.scram(user, "wrong").await;
        assert_eq!((salt.len(), iterations), (12, 5_000), "{user}");
        assert_eq!(outcome.err(), Some(Denied::Wrong(String::new())), "{user}");
        let other_spelling = format!("{}@example.org", user.to_uppercase());
        assert_eq!(stage.scram(&other_spelling, "wrong").await.0.0, salt, "{user}");
        assert!(salts.insert(salt), "{user}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn scram_normalises_the_password_and_its_session_can_be_ended() {
    let stage = Stage::with_users("a=b:{PLAIN}m²x::::::user=ann");
    let identity = stage.scram("a=3Db", "m2x").await.1.unwrap();
    assert_eq!(identity.user, ANN);
    let end = CancellationToken::new();
    stage.authenticator.watch(&identity, Attempt::new(Service::Imap, PEER), &end);
    stage.authenticator.review_files().await;
    assert!(!end.is_cancelled());
    fs::write(stage.path("users"), "").unwrap();
    stage.authenticator.review_files().await;
    assert!(end.is_cancelled());
}

#[tokio::test(flavor = "multi_thread")]
async fn sessions_end_when_their_line_no_longer_admits_them() {
    let changes = [
        ("same", "same:{PLAIN}pw:::Another Name:::userdb_quota=1", false),
        ("nearby", "nearby:{PLAIN}pw::::::allow_nets=192.0.2.0/24", false),
        ("removed", "", true),
        ("changed", "changed:{PLAIN}PW", true),
        ("locked", "locked:!{PLAIN}pw", true),
        ("disabled", "disabled:{PLAIN}pw::::::nologin", true),
        ("far", "far:{PLAIN}pw::::::allow_nets=198.51.100.0/24", true),
        ("moved", "moved:{PLAIN}pw::::::user=other", true),
        ("broken", "broken:{PLAIN}pw::::::unknown", true),
    ];
    let stage = Stage::with_users(&changes.map(|it| format!("{}:{{PLAIN}}pw\n", it.0)).concat());
    let mut sessions = Vec::new();
    for (user, ..) in changes {
        sessions.push(stage.session(&format!("\0{user}\0pw")).await);
    }
    let master = stage.session("same\0boss\0pw").await;
    fs::write(stage.path("users"), changes.map(|it| it.1).join("\n")).unwrap();
    fs::write(stage.path("masters"), "boss:{PLAIN}PW").unwrap();
    stage.authenticator.review_files().await;
    for ((user, _, ends), session) in changes.iter().zip(sessions) {
        assert_eq!(session.is_cancelled(), *ends, "{user}");
    }
    assert!(master.is_cancelled());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_that_cannot_be_read_admits_nobody_but_a_brief_gap_ends_no_session() {
    let stage = Stage::with_users("ann:{PLAIN}pw");
    let session = stage.session("\0ann\0pw").await;
    fs::rename(stage.path("users"), stage.path("saved")).unwrap();
    // `join` polls in order, so the review takes its first look before the file is back.
    let restore = async { fs::rename(stage.path("saved"), stage.path("users")).unwrap() };
    futures::future::join(stage.authenticator.review_files(), restore).await;
    assert!(!session.is_cancelled());

    fs::remove_file(stage.path("users")).unwrap();
    assert!(matches!(stage.plain("\0ann\0pw").await, Err(Denied::Unavailable(_))));
    assert_eq!(stage.authenticator.listing(ANN), Listing::Unknown);
    stage.authenticator.review_files().await;
    assert!(session.is_cancelled());
}

#[tokio::test(flavor = "multi_thread")]
async fn dovecot_is_asked_again_about_open_sessions() {
    let stage = Stage::new("dovecot_socket", None);
    assert!(stage.authenticator.problems().await[0].contains("unix_listener"));
    let listener = UnixListener::bind(stage.path("users")).unwrap();
    let reply = Arc::new(Mutex::new(""));
    let script = reply.clone();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let greeting =
                "VERSION\t1\t2\nMECH\tPLAIN\tplaintext\nMECH\tANONYMOUS\tanonymous\nDONE";
            let text = format!("{greeting}\n{}\n", script.lock().unwrap());
            stream.write_all(text.as_bytes()).await.unwrap();
            let mut lines = BufReader::new(stream).lines();
            while let Ok(Some(_)) = lines.next_line().await {}
        }
    });
    assert_eq!(stage.authenticator.problems().await, [""; 0]);
    assert_eq!(stage.authenticator.mechanisms(), ["PLAIN", "LOGIN"]);
    for (later, ends) in [
        ("OK\t1\tuser=ann", false),
        ("FAIL\t1\ttemp", false),
        ("FAIL\t1", true),
        ("OK\t1\tuser=ann\tnologin", true),
        ("OK\t1\tuser=ann\tproxy", true),
        ("OK\t1\tuser=bob", true),
    ] {
        *reply.lock().unwrap() = "OK\t1\tuser=ann";
        let session = stage.session("\0ann\0pw").await;
        *reply.lock().unwrap() = later;
        stage.authenticator.review_dovecot().await;
        assert_eq!(session.is_cancelled(), ends, "{later}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_probe_password_opens_only_probe_mailboxes() {
    const PROBE: &str = "db-16@probe.holdfast.invalid";
    const PASSWORD: &str = "sixteen letters.";
    let mut stage = Stage::with_users(&format!("ann:{{PLAIN}}pw\n{PROBE}:{{PLAIN}}pw"));
    let login = format!("\0{}\0{PASSWORD}", PROBE.to_uppercase());
    assert_eq!(stage.plain(&login).await.err(), Some(Denied::Wrong(PROBE.into())));

    let file = stage.path("probe-password");
    let open = |text: &str| {
        fs::write(&file, text).unwrap();
        super::ProbePassword::open(Some(&file)).map_err(|error| format!("{error:#}"))
    };
    assert!(open("").is_err_and(|why| why.contains("shorter than 16")));
    assert!(open("sixteen letters.\nand more").is_err_and(|why| why.contains("several lines")));
    stage.authenticator.probe_password = open(&format!("\u{feff} {PASSWORD}\r\n")).unwrap();
    let identity = stage.plain(&login).await.unwrap();
    assert!(identity.is_probe && identity.user == PROBE);
    for message in [
        format!("\0ann\0{PASSWORD}"),
        format!("ann\0{PROBE}\0{PASSWORD}"),
        format!("\0ann@probe.holdfast.invalid\0{PASSWORD}"),
        format!("\0{PROBE}\0pw"),
    ] {
        assert!(matches!(stage.plain(&message).await, Err(Denied::Wrong(_))), "{message:?}");
    }
    fs::write(&file, "").unwrap();
    for message in [login, format!("\0{PROBE}\0")] {
        assert!(matches!(stage.plain(&message).await, Err(Denied::Wrong(_))), "{message:?}");
    }
}
