//! Repeated logins with the directory's accounts, in turn with Dovecot and its auth cache.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use certificates::authority::Authority;
use dag_client::v1::{AccountChange, SetAccountsRequest};
use futures::future::try_join_all;

use super::{Gateway, ROUNDS};
use crate::arena::Arena;
use crate::front_client::{Wire, dial, user};
use crate::scale::dovecot::{self, Dovecot};
use crate::series::Series;

const USERS: usize = 256;
const FIRST_USER: usize = 5_000;
const PASSWORD: &str = "repeated-password";

/// What Dovecot's manual calls the high-performance mode, and the same for the processes behind the login.
const REUSED_PROCESSES: &str = "service imap-login {
  service_count = 0
  process_min_avail = 2
}
service imap {
  service_count = 0
  process_min_avail = 32
  process_limit = 256
}
";

pub async fn measure(
    arena: &Arena,
    authority: &Authority,
    folder: &Path,
    seconds: Duration,
) -> anyhow::Result<Vec<Series>> {
    add_accounts(arena).await?;
    let gateway = Gateway::with_users(arena, authority, "auth.directory = true").await?;
    let program = dovecot::find().context("the comparison needs Dovecot 2.3")?;
    let host = gateway.imap.ip();
    let usual = Dovecot::with_logins(&program, folder, host, cached_users).await?;
    let reusing = |folder: &Path| Ok(cached_users(folder)? + REUSED_PROCESSES);
    let tuned = Dovecot::with_logins(&program, folder, host, reusing).await?;
    let servers = [
        ("Holdfast", gateway.imap),
        ("Dovecot", usual.imap),
        ("Dovecot with reused processes", tuned.imap),
    ];
    for (name, address) in servers {
        for number in 0..USERS {
            log_in(address, number).await.context(name)?;
        }
    }
    let mut results = Vec::new();
    for clients in [16, 1] {
        let mut rates = servers.map(|(name, _)| Series {
            name: format!("{name}, repeated logins a second by {clients} clients"),
            values: Vec::new(),
        });
        for _ in 0..ROUNDS {
            for (series, (name, address)) in rates.iter_mut().zip(servers) {
                series.values.push(rate(address, clients, seconds).await.context(name)?);
            }
        }
        let ratios = [1, 2].map(|peer| Series {
            name: format!("Holdfast / {}", rates[peer].name),
            values: rates[0].values.iter().zip(&rates[peer].values).map(|(a, b)| a / b).collect(),
        });
        results.extend(rates.into_iter().chain(ratios));
    }
    for dovecot in [usual, tuned] {
        ensure!(dovecot.flush_auth_cache()? >= USERS, "Dovecot has not used its auth cache");
    }
    Ok(results)
}

/// Dovecot does not cache a passwd file, so its users are in SQLite. Its cache holds the stored hash, which it
/// verifies at every login, so clear text is its best case.
fn cached_users(folder: &Path) -> anyhow::Result<String> {
    let rows: Vec<_> = (0..USERS).map(|it| format!("('{}')", user(FIRST_USER + it))).collect();
    let rows = rows.join(",");
    let fill =
        format!("CREATE TABLE users (name TEXT PRIMARY KEY); INSERT INTO users VALUES {rows}");
    let status = Command::new("sqlite3").arg(folder.join("users.db")).arg(fill).status();
    ensure!(status.context("the comparison needs sqlite3 and dovecot-sqlite")?.success());
    let path = folder.display();
    let query = format!(
        "driver = sqlite\nconnect = {path}/users.db\ndefault_pass_scheme = PLAIN\n\
         password_query = SELECT '{PASSWORD}' AS password FROM users WHERE name = '%u'\n"
    );
    fs::write(folder.join("sql.conf"), query)?;
    Ok(format!("auth_cache_size = 10M\npassdb {{\n  driver = sql\n  args = {path}/sql.conf\n}}\n"))
}

async fn add_accounts(arena: &Arena) -> anyhow::Result<()> {
    let hash = credentials::hash(PASSWORD.as_bytes()).map_err(anyhow::Error::msg)?;
    let account = |number| AccountChange {
        user: user(FIRST_USER + number),
        password_hash: Some(hash.clone()),
        ..AccountChange::default()
    };
    let changes = (0..USERS).map(account).collect();
    let request = SetAccountsRequest { changes, add_domains: true, dry_run: false };
    let results = arena.client()?.set_accounts(request).await?.results;
    let failure = results.into_iter().find_map(|it| it.failure);
    ensure!(failure.is_none(), "cannot add an account: {failure:?}");
    Ok(())
}

async fn rate(address: SocketAddr, clients: usize, seconds: Duration) -> anyhow::Result<f64> {
    let began = Instant::now();
    let client = async |first: usize| {
        let mut count = 0;
        while began.elapsed() < seconds {
            log_in(address, (first + count * clients) % USERS).await?;
            count += 1;
        }
        anyhow::Ok(count)
    };
    let count: usize = try_join_all((0..clients).map(client)).await?.iter().sum();
    Ok(count as f64 / began.elapsed().as_secs_f64())
}

/// A whole connection, as webmail makes one for each click.
async fn log_in(address: SocketAddr, number: usize) -> anyhow::Result<()> {
    let mut wire = Wire::greeted(dial(address).await?).await?;
    wire.command(&format!("LOGIN {} {PASSWORD}", user(FIRST_USER + number))).await?;
    wire.command("LOGOUT").await.map(drop)
}
