//! All five programs of the last release are upgraded under load, rolled back and upgraded again, in the order of
//! `docs/runbooks/upgrade.md`.

use std::fs;
use std::net::IpAddr;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use anyhow::{Context as _, ensure};
use cluster::backup_agent::Backup;
use cluster::console::Probed;
use cluster::front::Wire;
use cluster::secured::{CALM, Secured};
use cluster::{ANN, ask, wait};
use testkit::scratch::{self, Scratch};

use super::sent::insist;
use super::upgrade::released;

const PROGRAMS: [&str; 5] =
    ["holdfastd", "holdfast-front", "holdfast-console", "holdfast-backup", "dagctl"];

/// Like a package, this replaces a program without restarting it.
fn install(program: &str, from: &Path, installed: &Path) -> anyhow::Result<()> {
    let _ = fs::remove_file(installed.join(program));
    Ok(symlink(from.canonicalize()?.join(program), installed.join(program))?)
}

#[derive(Default)]
struct Sender {
    accepted: AtomicU64,
    is_over: AtomicBool,
}

impl Sender {
    /// Repeats each message at both gateways in turn until it is accepted.
    fn work(&self, gateways: [IpAddr; 2]) {
        for gateway in gateways.into_iter().cycle() {
            let id = format!("m{}", self.accepted.load(Relaxed));
            let sent = Wire::lmtp(gateway)
                .and_then(|mut it| it.deliver(&id, ANN, &format!("Subject: {id}\r\n")));
            self.accepted.fetch_add(sent.is_ok().into(), Relaxed);
            if sent.is_ok() && self.is_over.load(Relaxed) {
                return;
            }
            std::thread::sleep(std::time::Duration::from_millis(10));
        }
    }
}

struct Service {
    backup: Backup,
    probed: Probed,
    sender: Arc<Sender>,
}

impl Service {
    async fn replace(&mut self, program: &str, from: &Path) -> anyhow::Result<()> {
        let Probed { console, gateways, cluster } = &mut self.probed;
        install(program, from, cluster.bins())?;
        match program {
            "holdfastd" => {
                cluster.use_daemons(from)?;
                for node in cluster.names() {
                    ensure!(cluster.stop(&node)?, "{node} had to be killed");
                    cluster.restart(&[node]).await?;
                    ask::wait_healthy(cluster, CALM)?;
                }
            }
            "holdfast-front" => gateways.iter_mut().try_for_each(|it| {
                it.kill();
                it.start()
            })?,
            "holdfast-console" => console.stop().and_then(|()| console.start())?,
            "holdfast-backup" => self.backup.stop().and_then(|()| self.backup.start())?,
            _ => {}
        }
        self.expect_working().with_context(|| format!("with {program} from {}", from.display()))
    }

    fn expect_working(&mut self) -> anyhow::Result<()> {
        let wanted = self.sender.accepted.load(Relaxed) + 20;
        ask::eventually("mail flows", CALM, || Ok(self.sender.accepted.load(Relaxed) >= wanted))?;
        for gateway in &self.probed.gateways {
            wait::for_success(CALM, || gateway.login(ANN)?.ok("SELECT INBOX"))?;
        }
        self.probed.wait_good()?;
        self.backup.wait_complete()
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs release-95e3d34e"]
async fn accounts_the_backup_and_the_console_work_at_every_step() -> anyhow::Result<()> {
    let old = released()?;
    let new = scratch::bins()?;
    let installed = tempfile::tempdir()?;
    PROGRAMS.iter().try_for_each(|it| install(it, &old, installed.path()))?;
    let mut cluster = Scratch::shape("two-servers").tls().daemons(&old).up().await?;
    cluster.use_programs(installed.path());
    let passwd = cluster.folder().join("passwd");
    fs::write(&passwd, format!("{ANN}:{{PLAIN}}secret\n"))?;
    for command in ["dag create", "db create DB1 DB2", &format!("user sync {}", passwd.display())] {
        insist(&cluster, command)?;
    }
    let mut probed = Probed::with_directory(Secured(cluster), 2)?;
    probed.start()?;
    let (mut backup, sender) = (Backup::init(&probed.cluster)?, Arc::<Sender>::default());
    backup.start()?;
    let sending = std::thread::spawn({
        let (sender, gateways) = (sender.clone(), [0, 1].map(|it| probed.gateways[it].host));
        move || sender.work(gateways)
    });
    let mut service = Service { backup, probed, sender };
    service.expect_working()?;

    for (release, is_rollback) in [(&new, false), (&old, true), (&new, false)] {
        for step in 0..PROGRAMS.len() {
            let program = PROGRAMS[if is_rollback { PROGRAMS.len() - 1 - step } else { step }];
            service.replace(program, release).await?;
        }
    }
    insist(&service.probed.cluster, "dag version --raise")?;
    service.expect_working()?;

    let Service { mut backup, probed, sender } = service;
    sender.is_over.store(true, Relaxed);
    sending.join().ok().context("the sender has panicked")?;
    let all = format!("(MESSAGES {})", sender.accepted.load(Relaxed));
    probed.gateways[0].login(ANN)?.expect("STATUS INBOX (MESSAGES)", &all)?;
    backup.wait_complete()?;
    backup.stop()?;
    drop(probed);
    let cluster = Scratch::shape("single-node").tls().up().await?;
    backup.dagctl_on(&cluster, "dag restore --apply")?;
    Probed::with_directory(Secured(cluster), 1)?.gateways[0]
        .login(ANN)?
        .expect("STATUS INBOX (MESSAGES)", &all)
}
