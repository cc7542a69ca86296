//! Deliveries through a script, and POP3, in turn with Dovecot and Pigeonhole.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use certificates::authority::Authority;
use dag_client::v1::{ChangeScriptRequest, ScriptChange};
use futures::future::try_join_all;
use local_cluster::mail::Pool;

use super::{Gateway, ROUNDS, Server, fill, lmtp_rate};
use crate::arena::Arena;
use crate::front_client::{PASSWORD, Wire, dial, free_addresses, user};
use crate::scale::dovecot::{self, Dovecot};
use crate::series::Series;

const RIVALS: [&str; 2] = ["Holdfast", "Dovecot"];
const SESSIONS: usize = 64;
/// The users with 10,000 and with 100,000 messages.
const DOWNLOADER: usize = 300;
const KEEPER: usize = 301;

/// Twenty rules of the kinds that Roundcube writes. Only the last one matches.
fn script() -> String {
    let rule = |number: usize| {
        let test = match number % 4 {
            _ if number == 20 => r#"address :domain :is "from" "example.net""#.into(),
            0 => format!(r#"header :contains "subject" "topic {number}""#),
            1 => format!(r#"address :is ["to", "cc"] "list{number}@example.com""#),
            2 => format!(r#"header :matches "list-id" "*<list{number}.*>""#),
            _ => format!(r#"allof (header :contains "from" "shop{number}", size :over 1K)"#),
        };
        format!("if {test} {{ fileinto :create \"Folder {number}\"; stop; }}\n")
    };
    format!("require [\"fileinto\", \"mailbox\"];\n{}", String::from_iter((1..=20).map(rule)))
}

/// Takes a figure of two rivals in each round, and their ratio.
pub(super) async fn in_turn(
    [one, other]: [&str; 2],
    what: &str,
    take: impl AsyncFn(usize, u64) -> anyhow::Result<f64>,
) -> anyhow::Result<[Series; 3]> {
    let mut all = [one, other, &format!("{one} / {other}")]
        .map(|name| Series { name: format!("{name}, {what}"), values: Vec::new() });
    for round in 1..=ROUNDS {
        let (ours, theirs) = (take(0, round).await?, take(1, round).await?);
        all.iter_mut().zip([ours, theirs, ours / theirs]).for_each(|(to, it)| to.values.push(it));
    }
    Ok(all)
}

pub(super) async fn start(
    folder: &Path,
    gateway: SocketAddr,
    more: &str,
) -> anyhow::Result<Dovecot> {
    let program = dovecot::find().context("it needs Dovecot 2.3 with Sieve and POP3")?;
    let settings = |folder: &Path| {
        fs::write(folder.join("rules.sieve"), script())?;
        Ok(dovecot::any_user() + &more.replace("FOLDER", &folder.to_string_lossy()))
    };
    Dovecot::with_logins(&program, folder, gateway.ip(), settings).await
}

pub async fn filters(
    arena: &Arena,
    gateway: &Gateway,
    folder: &Path,
    seconds: Duration,
) -> anyhow::Result<Vec<Series>> {
    let more = "mail_fsync = always\nprotocol lmtp {\n  mail_plugins = zlib sieve\n}\n\
                plugin {\n  sieve_default = FOLDER/rules.sieve\n}\n";
    let (dovecot, client) = (start(folder, gateway.imap, more).await?, arena.client()?);
    for number in 0..SESSIONS {
        Wire::imap(dial(gateway.imap).await?, number).await?;
        let (change, name, text) = (ScriptChange::Save.into(), "rules".into(), script());
        let request = ChangeScriptRequest { change, name, text, activate: true, ..<_>::default() };
        client.change_script(&user(number), request).await?;
    }
    let rate = async |server: usize, round| {
        lmtp_rate([gateway.lmtp, dovecot.lmtp][server], SESSIONS, 100 + round, seconds).await
    };
    let rates =
        in_turn(RIVALS, "4 KB mails a second through 20 rules by 64 LMTP sessions", rate).await?;
    for imap in [gateway.imap, dovecot.imap] {
        let mut wire = Wire::imap(dial(imap).await?, 0).await?;
        wire.command("SELECT \"Folder 20\"").await.context("the script has not run")?;
    }
    Ok(rates.into())
}

pub async fn pop3(arena: &Arena, by: &Authority, folder: &Path) -> anyhow::Result<Vec<Series>> {
    let addresses: [_; 2] = free_addresses(arena.cluster.node("n1")?.peers.ip())?;
    let settings = format!("auth.passwd_file = 'users'\nlisten.pop3 = '{}'", addresses[0]);
    let gateway = Gateway::with_users(arena, by, &settings).await?;
    let more = format!(
        "protocols = imap lmtp pop3\nservice pop3-login {{\n  chroot =\n  \
         inet_listener pop3 {{\n    port = {}\n  }}\n  inet_listener pop3s {{\n    port = 0\n  }}\n}}\n",
        addresses[1].port()
    );
    let (dovecot, pools) = (start(folder, gateway.imap, &more).await?, [Pool::new(64, 4_096)]);
    for (lmtp, imap) in [(gateway.lmtp, gateway.imap), (dovecot.lmtp, dovecot.imap)] {
        let server = Server { name: String::new(), lmtp, imap: None };
        let fill = |user, mails| (0..8).map(move |run| (user, run, mails));
        let parts = fill(DOWNLOADER, 1_250).chain(fill(KEEPER, 125));
        try_join_all(parts.map(|(user, run, mails)| self::fill(&server, user, run, mails, &pools)))
            .await?;
        let mut wire = Wire::imap(dial(imap).await?, KEEPER).await?;
        for _ in 0..99 {
            wire.command("COPY 1:1000 INBOX").await?;
        }
    }
    // A client asks for one message after the other.
    let session = async |server: usize, number: usize, held: u32, taken: u32| {
        let (began, mut wire) = (Instant::now(), Wire::new(dial(addresses[server]).await?));
        wire.ask(b"", "+OK").await?;
        wire.ask(format!("USER {}\r\n", user(number)).as_bytes(), "+OK").await?;
        wire.ask(format!("PASS {PASSWORD}\r\n").as_bytes(), "+OK").await?;
        wire.ask(b"STAT\r\n", &format!("+OK {held} ")).await?;
        wire.ask(b"UIDL\r\n", ".\r\n").await?;
        for message in 1..=taken {
            wire.ask(format!("RETR {message}\r\n").as_bytes(), ".\r\n").await?;
        }
        wire.ask(b"QUIT\r\n", "+OK").await.map(|_| began.elapsed().as_secs_f64() * 1e3)
    };
    let download = async |server, _| session(server, DOWNLOADER, 10_000, 10_000).await;
    let login = async |server, _| session(server, KEEPER, 100_000, 0).await;
    let download = in_turn(RIVALS, "ms to download 10,000 messages by POP3", download).await?;
    let login =
        in_turn(RIVALS, "ms for a login with STAT and UIDL of 100,000 messages", login).await?;
    Ok([download, login].concat())
}
