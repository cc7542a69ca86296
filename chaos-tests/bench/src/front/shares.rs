//! Shared folders: beside a user's own, beside Dovecot, and with many accounts.

use std::path::Path;
use std::time::Instant;

use anyhow::ensure;
use certificates::authority::Authority;
use dag_client::v1::{AccountChange, SetAccountsRequest};
use futures::future::try_join_all;
use local_cluster::mail::Pool;

use super::dovecot::{in_turn, start};
use super::{Gateway, ROUNDS, Server, fill};
use crate::arena::Arena;
use crate::front_client::{Wire, dial, user};
use crate::series::Series;

const OWNERS: usize = 100;
const READER: usize = OWNERS;
const SETTINGS: &str = "mail_plugins = zlib acl
protocol imap {
  mail_plugins = zlib acl imap_acl
}
namespace inbox {
  inbox = yes
  separator = /
}
namespace {
  type = shared
  separator = /
  prefix = Shared/%%u/
  location = mdbox:%%h/mdbox
  list = children
}
plugin {
  acl = vfile
  acl_shared_dict = file:FOLDER/shared
}
";

/// The milliseconds of some commands in a new session.
async fn time(
    imap: std::net::SocketAddr,
    number: usize,
    commands: &[String],
) -> anyhow::Result<f64> {
    let (mut wire, began) = (Wire::imap(dial(imap).await?, number).await?, Instant::now());
    for command in commands {
        wire.command(command).await?;
    }
    Ok(began.elapsed().as_secs_f64() * 1e3)
}

pub async fn measure(folder: &Path, authority: &Authority) -> anyhow::Result<Vec<Series>> {
    let arena = Arena::up(folder, "three-node", 10, 0).await?;
    let gateway = Gateway::start(&arena, authority).await?;
    let dovecot = start(folder, gateway.imap, SETTINGS).await?;
    let servers = [gateway.imap, dovecot.imap];
    for imap in servers {
        time(imap, READER, &[]).await?;
        for owner in 0..OWNERS {
            time(imap, owner, &[format!("SETACL INBOX {} lr", user(READER))]).await?;
        }
        let mut wire = Wire::imap(dial(imap).await?, READER).await?;
        wire.command(&format!("STATUS Shared/{}/INBOX (MESSAGES)", user(OWNERS - 1))).await?;
    }
    let (ours, pools) =
        (Server { name: String::new(), lmtp: gateway.lmtp, imap: None }, [Pool::new(64, 4_096)]);
    try_join_all((0..8).map(|run| fill(&ours, 0, run, 125, &pools))).await?;
    let mut all = Vec::new();
    for each in [50, 1] {
        let read = async |who: usize, _| {
            let name = ["Shared/user0@example.org/INBOX", "INBOX"][who];
            let fetch = |first| format!("FETCH {first}:{} BODY.PEEK[]", first + each - 1);
            let commands =
                [format!("EXAMINE {name}")].into_iter().chain((1..=1_000).step_by(each).map(fetch));
            time(gateway.imap, [READER, 0][who], &Vec::from_iter(commands)).await
        };
        let what = format!("ms to read 1,000 messages, {each} a command");
        all.extend(in_turn(["shared", "own"], &what, read).await?);
    }
    let lists = vec![r#"LIST "" *"#.to_owned(); ROUNDS as usize];
    let list =
        async |server: usize, _| Ok(time(servers[server], READER, &lists).await? / ROUNDS as f64);
    let client = arena.client()?;
    for accounts in [0..0, 0..10, 10..100] {
        for thousand in accounts.clone() {
            let account = |it| AccountChange {
                user: format!("a{thousand}-{it}@example.org"),
                ..<_>::default()
            };
            let changes = (0..1_000).map(account).collect();
            let request = SetAccountsRequest { changes, add_domains: true, dry_run: false };
            ensure!(
                client.set_accounts(request).await?.results.iter().all(|it| it.failure.is_none())
            );
        }
        let what =
            format!("ms for LIST with 100 owners and {},000 other accounts here", accounts.end);
        all.extend(in_turn(["Holdfast", "Dovecot"], &what, &list).await?);
    }
    Ok(all)
}
