//! The two set-ups of a provider's day. Each has two copies of the mail, TLS for its users, and a script for each.

use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use certificates::authority::Authority;
use dag_client::v1::{ChangeScriptRequest, ScriptChange};
use dag_types::DatabaseId;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use rustix::process::{Pid, Signal, kill_process};

use crate::arena::{Arena, Layout};
use crate::front::Gateway;
use crate::front_client::{Wire, dial, free_addresses, user};
use crate::read::index;
use crate::scale::backup::agent::Agent;
use crate::scale::dovecot::{self, Dovecot};

const DATABASES: usize = 20;
/// No message of the corpus matches, so all stay in the INBOX.
const SCRIPT: &str = r#"require ["fileinto", "mailbox"];
if header :is "x-spam-flag" "certain" { fileinto :create "Junk"; }
elsif address :domain :is "from" "shop.example" { fileinto :create "Orders"; }
elsif header :contains "list-id" "announce.example" { fileinto :create "Lists"; }
"#;

pub enum System {
    Holdfast(Box<Holdfast>),
    Dovecot(Box<Dovecots>),
}

/// Two servers, a witness, a gateway and the backup's agent.
pub struct Holdfast {
    pub gateway: Gateway,
    agent: Agent,
    arena: Arena,
}

/// The first one gets all clients. Each has its address for IMAP with TLS.
pub struct Dovecots([(Dovecot, SocketAddr); 2]);

impl Holdfast {
    pub async fn start(folder: &Path, authority: &Authority, users: u64) -> anyhow::Result<Self> {
        let layout = Layout { tls: true, ..Layout::new("two-servers", DATABASES, 0)? };
        let arena = Arena::of(folder, layout).await?;
        let (gateway, client) = (Gateway::start(&arena, authority).await?, arena.client()?);
        let create = async |number: usize| {
            let database = DatabaseId(arena.databases[number % DATABASES].database);
            client
                .create_mailbox_in(&user(number), Some(database), format!("day-{number}"))
                .await?;
            let (change, name, text) = (ScriptChange::Save.into(), "rules".into(), SCRIPT.into());
            let request =
                ChangeScriptRequest { change, name, text, activate: true, ..<_>::default() };
            client.change_script(&user(number), request).await?;
            // The first login creates the usual folders.
            Wire::imap(dial(gateway.imap).await?, number).await.map(drop)
        };
        stream::iter(0..users as usize)
            .map(create)
            .buffer_unordered(32)
            .try_collect::<()>()
            .await?;
        Ok(Self { gateway, agent: Agent::new(&arena, folder)?, arena })
    }
}

impl Dovecots {
    pub async fn start(folder: &Path, authority: &Authority, host: IpAddr) -> anyhow::Result<Self> {
        let program = dovecot::find().context("it needs Dovecot 2.3 with LMTP and Sieve")?;
        let [a, b, imaps_a, imaps_b] = free_addresses(host)?;
        let start = async |own: SocketAddr, other: SocketAddr, imaps: SocketAddr| {
            let settings = |folder: &Path| {
                authority.issue("dovecot", &[host])?.write(folder, "dovecot")?;
                fs::write(folder.join("rules.sieve"), SCRIPT)?;
                Ok(dovecot::any_user() + &settings(folder, own.port(), other, imaps.port()))
            };
            anyhow::Ok((Dovecot::with_logins(&program, folder, host, settings).await?, imaps))
        };
        Ok(Self([start(a, b, imaps_a).await?, start(b, a, imaps_b).await?]))
    }

    /// Whether no replicator has a request queued or in progress.
    fn are_level(&self) -> anyhow::Result<bool> {
        let mut are_level = true;
        for (server, _) in &self.0 {
            let queues = server.doveadm(&["replicator", "status"])?;
            let mut queues =
                queues.lines().filter(|it| it.starts_with("Queued") || it.starts_with("Waiting"));
            are_level &= queues.all(|line| line.split_whitespace().last() == Some("0"));
            are_level &= !server.doveadm(&["replicator", "dsync-status"])?.contains('@');
        }
        Ok(are_level)
    }
}

/// Processes are reused, as Dovecot's manual advises for performance.
fn settings(folder: &Path, doveadm: u16, other: SocketAddr, imaps: u16) -> String {
    let folder = folder.display();
    format!(
        "ssl = yes
ssl_cert = <{folder}/dovecot.pem
ssl_key = <{folder}/dovecot.key
mail_fsync = always
mail_plugins = zlib notify replication
doveadm_password = bench
namespace inbox {{
  inbox = yes
  mailbox Trash {{
    auto = subscribe
  }}
}}
protocol lmtp {{
  mail_plugins = zlib notify replication sieve
}}
plugin {{
  sieve_default = {folder}/rules.sieve
  mail_replica = tcp:{other}
}}
service imap-login {{
  service_count = 0
  process_min_avail = 2
  inet_listener imaps {{
    port = {imaps}
  }}
}}
service imap {{
  service_count = 0
}}
service doveadm {{
  service_count = 0
  inet_listener {{
    port = {doveadm}
  }}
}}
service aggregator {{
  chroot =
}}
service replicator {{
  process_min_avail = 1
  unix_listener replicator-doveadm {{
    mode = 0600
  }}
}}
"
    )
}

impl System {
    pub fn lmtp(&self) -> SocketAddr {
        match self {
            Self::Holdfast(it) => it.gateway.lmtp,
            Self::Dovecot(it) => it.0[0].0.lmtp,
        }
    }

    pub fn imaps(&self) -> SocketAddr {
        match self {
            Self::Holdfast(it) => it.gateway.imaps,
            Self::Dovecot(it) => it.0[0].1,
        }
    }

    /// The processes of all servers, without their children.
    pub fn pids(&self) -> anyhow::Result<Vec<i32>> {
        match self {
            Self::Holdfast(it) => {
                let nodes = it.arena.cluster.nodes().iter().map(|node| it.arena.pid(&node.name));
                nodes.chain([Ok(it.gateway.pid()), it.agent.pid()]).collect()
            }
            Self::Dovecot(it) => Ok(it.0.iter().map(|(server, _)| server.pid()).collect()),
        }
    }

    pub async fn prepare(&mut self) -> anyhow::Result<()> {
        match self {
            Self::Holdfast(it) => it.agent.start().await,
            Self::Dovecot(_) => Ok(()),
        }
    }

    /// Waits for replication, the index and the backup, and returns how long they took.
    pub async fn finish(&mut self) -> anyhow::Result<Duration> {
        let began = Instant::now();
        match self {
            Self::Holdfast(it) => {
                // The running agent would idle until its next round.
                it.agent.kill();
                let backup = async { it.agent.once().await.map(|()| Instant::now()) };
                let (saved, (_, indexed)) = tokio::try_join!(backup, index::settled(&it.arena))?;
                Ok(saved.max(indexed) - began)
            }
            Self::Dovecot(it) => {
                while !it.are_level()? {
                    tokio::time::sleep(Duration::from_millis(250)).await;
                }
                let [(first, _), (second, _)] = &it.0;
                ensure!(first.users()? == second.users()?, "{}", first.log());
                Ok(began.elapsed())
            }
        }
    }

    /// Kills the processes of one server, and returns the address at which the other one serves.
    pub fn kill_one(&mut self) -> anyhow::Result<SocketAddr> {
        match self {
            Self::Holdfast(it) => {
                it.arena.cluster.kill_all(&["n1".to_owned()]).map(|_| it.gateway.imaps)
            }
            Self::Dovecot(it) => {
                for pid in with_children(&[it.0[0].0.pid()]).into_iter().filter_map(Pid::from_raw) {
                    // A child may have ended by itself.
                    let _ = kill_process(pid, Signal::KILL);
                }
                Ok(it.0[1].1)
            }
        }
    }
}

fn with_children(parents: &[i32]) -> Vec<i32> {
    let children = |pid: &i32| fs::read_to_string(format!("/proc/{pid}/task/{pid}/children"));
    let children = Vec::from_iter(parents.iter().flat_map(children)).join(" ");
    parents.iter().copied().chain(children.split_whitespace().flat_map(str::parse::<i32>)).collect()
}

/// The proportional set size of these processes and their children, in bytes. Shared pages count once.
pub fn memory(pids: &[i32]) -> u64 {
    let kibibytes = |pid: i32| -> Option<u64> {
        let sums = fs::read_to_string(format!("/proc/{pid}/smaps_rollup")).ok()?;
        sums.lines()
            .find_map(|line| line.strip_prefix("Pss:"))?
            .split_whitespace()
            .next()?
            .parse()
            .ok()
    };
    with_children(pids).into_iter().filter_map(kibibytes).sum::<u64>() << 10
}
