//! The gateway before three copies, in turn with other servers.

mod batch;
mod dovecot;
mod logins;
mod shares;

use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use certificates::authority::{Authority, TlsFiles};
use certificates::{client, pem};
use futures::future::try_join_all;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use local_cluster::Lifetime;
use local_cluster::figures::Figures;
use local_cluster::mail::Pool;
use testkit::process::TestProcess;
use tokio::sync::Mutex;
use tokio_rustls::TlsConnector;

use crate::arena::Arena;
use crate::front_client::{PASSWORD, Wire, dial, free_addresses, user, wait_listening};
use crate::load::{self, Supply, Window};
use crate::report::{Line, Report};
use crate::series::Series;
use crate::statistics::{millis, quantile};

const ROUNDS: u64 = 5;
/// The users of each part begin at these numbers.
const READERS: usize = 100;
const LARGE: usize = 200;
const IDLERS: usize = 1_000;
/// The users who can log in.
const USERS_MAX: usize = 10_000;
/// As Thunderbird asks for them.
const FIELDS: &str = "From To Cc Bcc Subject Date Message-ID Priority X-Priority References Newsgroups In-Reply-To Content-Type Reply-To";

/// What is measured, and beside whom.
#[derive(Debug, clap::Args)]
pub struct Options {
    /// What of it
    #[arg(value_enum, default_values = ["lmtp", "mails", "idle", "large", "failover"])]
    parts: Vec<Part>,
    /// An empty server of yours that takes any user, with the password "pw"
    #[arg(long, value_name = "NAME,LMTP[,IMAP]", value_parser = Server::parse)]
    peer: Vec<Server>,
}

#[derive(Debug, Clone, Copy, clap::ValueEnum)]
enum Part {
    Lmtp,
    Mails,
    Idle,
    Large,
    Failover,
    /// This and the next four start their own Dovecot, and ignore `--peer`
    Logins,
    Filters,
    Pop3,
    Shares,
    Batch,
}

#[derive(Debug, Clone)]
struct Server {
    name: String,
    lmtp: SocketAddr,
    imap: Option<SocketAddr>,
}

impl Server {
    fn parse(text: &str) -> anyhow::Result<Self> {
        let words: Vec<&str> = text.split(',').collect();
        ensure!(words.len() >= 2, "as in Dovecot,127.0.0.1:24,127.0.0.1:143");
        Ok(Self {
            name: words[0].into(),
            lmtp: words[1].parse()?,
            imap: words.get(2).map(|it| it.parse()).transpose()?,
        })
    }
}

struct Bench {
    arena: Arena,
    /// Ours first.
    servers: Vec<Server>,
    imap: SocketAddr,
    seconds: Duration,
    results: Vec<Series>,
}

/// A `holdfast-front` that creates the mailbox of any user. It ends with this value.
pub struct Gateway {
    process: TestProcess,
    /// Its LMTP address.
    pub lmtp: SocketAddr,
    /// Its IMAP address.
    pub imap: SocketAddr,
    /// The same with implicit TLS.
    pub imaps: SocketAddr,
}

impl Gateway {
    /// Starts it on the address of `n1`, and waits until it listens.
    pub async fn start(arena: &Arena, authority: &Authority) -> anyhow::Result<Self> {
        Self::with_users(arena, authority, "auth.passwd_file = 'users'").await
    }

    /// The same with settings that name the source of its users, and possibly the nodes.
    pub async fn with_users(
        arena: &Arena,
        authority: &Authority,
        source: &str,
    ) -> anyhow::Result<Self> {
        let host = arena.cluster.nodes()[0].peers.ip();
        let [lmtp, imap, imaps] = free_addresses(host)?;
        let (issued, folder) = (authority.issue("front", &[host])?, arena.cluster.folder());
        let nodes: Vec<String> =
            arena.cluster.nodes().iter().map(|node| node.clients.to_string()).collect();
        let mut nodes =
            if source.starts_with("nodes") { String::new() } else { format!("nodes = {nodes:?}") };
        if let Some(TlsFiles { authority, certificate, key }) = arena.cluster.operator() {
            nodes += &format!(
                "\nnodes_tls = {{ authority = {authority:?}, certificate = {certificate:?}, key = {key:?} }}"
            );
        }
        issued.write(folder, "front")?;
        fs::write(
            folder.join("users"),
            (0..USERS_MAX).map(|it| user(it) + ":{PLAIN}" + PASSWORD + "\n").collect::<String>(),
        )?;
        fs::set_permissions(folder.join("users"), fs::Permissions::from_mode(0o600))?;
        fs::write(
            folder.join("front.toml"),
            format!(
                "{nodes}\ninsecure = true\nlog_level = 'warn'\n{source}\nimap.create_mailboxes = true\n\
         lmtp.create_mailboxes_in = ['example.org']\ntls = {{ certificate = 'front.pem', key = 'front.key' }}\n\
         listen.lmtp = '{lmtp}'\nlisten.imap = '{imap}'\nlisten.imaps = '{imaps}'"
            ),
        )?;
        let mut command =
            Command::new(testkit::scratch::bins()?.canonicalize()?.join("holdfast-front"));
        command.args(["--config", "front.toml"]).current_dir(folder);
        let process = TestProcess::start(command)?;
        let gateway = Self { process, lmtp, imap, imaps };
        wait_listening(gateway.lmtp).await.context("holdfast-front did not start")?;
        wait_listening(gateway.imap).await.context("holdfast-front did not start")?;
        Ok(gateway)
    }

    /// Its process ID.
    pub fn pid(&self) -> i32 {
        self.process.id() as i32
    }
}

/// Measures these parts.
pub async fn run(
    folder: &Path,
    options: &Options,
    seconds: Duration,
    report: &mut Report,
) -> anyhow::Result<()> {
    let arena = Arena::up(folder, "three-node", 1, 1).await?;
    let authority = Authority::new("bench")?;
    let gateway = Gateway::start(&arena, &authority).await?;
    let imap = gateway.imap;
    let ours = Server { name: "Holdfast".into(), lmtp: gateway.lmtp, imap: Some(imap) };
    let mut bench = Bench {
        arena,
        servers: [&[ours], &options.peer[..]].concat(),
        imap,
        seconds,
        results: Vec::new(),
    };
    for part in &options.parts {
        match part {
            Part::Lmtp => bench.lmtp().await?,
            Part::Mails => bench.mails().await?,
            Part::Idle => bench.idle(&authority, &gateway).await?,
            Part::Large => bench.large().await?,
            Part::Failover => bench.failover().await?,
            Part::Filters => {
                bench.results = dovecot::filters(&bench.arena, &gateway, folder, seconds).await?;
            }
            Part::Pop3 => bench.results = dovecot::pop3(&bench.arena, &authority, folder).await?,
            Part::Shares => bench.results = shares::measure(folder, &authority).await?,
            Part::Batch => bench.results = batch::measure(&bench.arena, &gateway, folder).await?,
            Part::Logins => {
                bench.results = logins::measure(&bench.arena, &authority, folder, seconds).await?;
            }
        }
        bench.results.drain(..).try_for_each(|series| report.add(Line::Series(series)))?;
    }
    Ok(())
}

impl Bench {
    fn note(&mut self, server: usize, what: &str, value: f64) {
        let name = format!("{}, {what}", self.servers[server].name);
        match self.results.iter_mut().find(|series| series.name == name) {
            Some(series) => series.values.push(value),
            None => self.results.push(Series { name, values: vec![value] }),
        }
    }

    async fn lmtp(&mut self) -> anyhow::Result<()> {
        for (run, sessions) in (1..=2 * ROUNDS).zip([64, 1].into_iter().cycle()) {
            for (at, server) in self.servers.clone().into_iter().enumerate() {
                let rate = lmtp_rate(server.lmtp, sessions, run, self.seconds).await?;
                self.note(at, &format!("4 KB mails a second by {sessions} LMTP sessions"), rate);
            }
        }
        Ok(())
    }

    async fn mails(&mut self) -> anyhow::Result<()> {
        let pools = [4_096, 51_200].map(|size| Pool::new(64, size));
        for round in 0..ROUNDS {
            for (at, server) in self.servers.clone().into_iter().enumerate() {
                let Some(imap) = server.imap else { continue };
                if round == 0 {
                    try_join_all(
                        (0..16).map(|it| fill(&server, READERS + it, it as u64, 200, &pools)),
                    )
                    .await?;
                }
                let mut wires = try_join_all(
                    (0..16).map(async |it| Wire::imap(dial(imap).await?, READERS + it).await),
                )
                .await?;
                for each in [1, 50] {
                    let begin = Instant::now();
                    let read = async |wire: &mut Wire| {
                        let mut count = 0;
                        while begin.elapsed() < self.seconds {
                            count += wire
                                .command(&format!(
                                    "FETCH {}:{} BODY.PEEK[]",
                                    count % 200 + 1,
                                    count % 200 + each
                                ))
                                .await?;
                        }
                        anyhow::Ok(count)
                    };
                    let count: u64 = try_join_all(wires.iter_mut().map(read)).await?.iter().sum();
                    self.note(
                        at,
                        &format!("whole mails a second by 16 sessions, {each} a command"),
                        count as f64 / begin.elapsed().as_secs_f64(),
                    );
                }
            }
        }
        Ok(())
    }

    async fn large(&mut self) -> anyhow::Result<()> {
        let (mut wire, pools) =
            (Wire::imap(dial(self.imap).await?, LARGE).await?, [Pool::new(64, 4_096)]);
        try_join_all((100..200).map(|run| fill(&self.servers[0], LARGE, run, 1_000, &pools)))
            .await?;
        wire.command("NOOP").await?;
        self.time(
            &mut wire,
            &format!("UID FETCH 1:* (FLAGS RFC822.SIZE BODY.PEEK[HEADER.FIELDS ({FIELDS})])"),
            "seconds for the headers of 100,000",
        )
        .await?;
        // A gap at the end, so that every UID has to be read.
        for command in
            ["COPY 1:100000 INBOX"; 9].into_iter().chain(["COPY 1 INBOX", "MOVE * Trash"])
        {
            wire.command(command).await?;
        }
        self.time(&mut wire, "SELECT INBOX", "seconds for SELECT of 1,000,000").await
    }

    async fn time(&mut self, wire: &mut Wire, command: &str, what: &str) -> anyhow::Result<()> {
        for _ in 0..3 {
            let begin = Instant::now();
            wire.command(command).await?;
            self.note(0, what, begin.elapsed().as_secs_f64());
        }
        Ok(())
    }

    async fn idle(&mut self, authority: &Authority, gateway: &Gateway) -> anyhow::Result<()> {
        let (imaps, gateway) = (gateway.imaps, gateway.pid());
        let roots = pem::roots(authority.pem().as_bytes()).map_err(anyhow::Error::msg)?;
        let tls = TlsConnector::from(Arc::new(client::trusting(roots).with_no_client_auth()));
        let host = self.imap.ip();
        let open = async |number: usize| {
            let mut wire = Wire::imap(
                tls.connect(host.into(), dial(imaps).await?).await?,
                IDLERS + number % IDLERS,
            )
            .await?;
            wire.ask(b"t IDLE\r\n", "+").await.map(|_| wire)
        };
        let mut first: Vec<_> =
            stream::iter(0..IDLERS).map(&open).buffered(32).try_collect().await?;
        let (mut lmtp, pool, mut waits) =
            (Wire::lmtp(dial(self.servers[0].lmtp).await?).await?, Pool::new(1, 4_096), Vec::new());
        for (number, wire) in first.iter_mut().enumerate() {
            lmtp.deliver(IDLERS + number, &pool.mail(number as u64)).await?;
            let accepted = Instant::now();
            wire.ask(b"", "* 1 EXISTS").await?;
            waits.push(millis(accepted.elapsed()));
        }
        self.note(0, "ms from 250 to EXISTS, p99 of 1,000 sessions", quantile(&waits, 99));
        let _more: Vec<_> =
            stream::iter(IDLERS..10 * IDLERS).map(&open).buffered(32).try_collect().await?;
        // Each gets one sign of life meanwhile.
        let (before, rest) = (Figures::of(gateway)?, Duration::from_secs(121));
        tokio::time::sleep(rest).await;
        let after = Figures::of(gateway)?;
        self.note(
            0,
            "resident KiB for each of 10,000 idle TLS sessions",
            after.resident_bytes as f64 / 1_024e4,
        );
        self.note(0, "% of a core for them", (after - before).cpu.div_duration_f64(rest) * 100.0);
        Ok(())
    }

    async fn failover(&mut self) -> anyhow::Result<()> {
        let mut wire = Wire::imap(dial(self.imap).await?, 0).await?;
        for trial in 0..ROUNDS as u32 {
            let victim = self.arena.active(self.arena.databases[0].database).await?;
            let own = async {
                crate::gap::one(&mut self.arena, &victim, trial).await.map(|_| Instant::now())
            };
            let command = async {
                tokio::time::sleep(Duration::from_millis(200)).await;
                wire.command("APPEND Sent {1+}\r\nx").await.map(|_| Instant::now())
            };
            let (served, answered) = tokio::try_join!(own, command)?;
            self.note(
                0,
                "seconds that a command waits beyond the database's gap",
                (answered - served).as_secs_f64(),
            );
            self.arena.cluster.start(&victim, Lifetime::WithParent).await?;
            self.arena.dagctl(&["status", "--wait-healthy", "--timeout", "90"])?;
        }
        Ok(())
    }
}

async fn lmtp_rate(
    server: SocketAddr,
    sessions: usize,
    run: u64,
    seconds: Duration,
) -> anyhow::Result<f64> {
    let open = async |_| Wire::lmtp(dial(server).await?).await.map(Mutex::new);
    let wires = try_join_all((0..sessions).map(open)).await?;
    let deliver = async |client: usize, mail: bytes::Bytes| {
        wires[client].lock().await.deliver(client, &mail).await
    };
    let (supply, window) = (Supply::new(4_096, run), Window::after_warm_up(seconds));
    let tally = load::closed_by(&supply, sessions, window, deliver).await?;
    Ok(tally.acknowledged as f64 / seconds.as_secs_f64())
}

async fn fill(
    server: &Server,
    user: usize,
    run: u64,
    mails: u64,
    pools: &[Pool],
) -> anyhow::Result<()> {
    let mut wire = Wire::lmtp(dial(server.lmtp).await?).await?;
    for (number, pool) in (0..mails).zip(pools.iter().cycle()) {
        wire.deliver(user, &pool.mail(run << 32 | number)).await?;
    }
    Ok(())
}
