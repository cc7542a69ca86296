//! `make bench`: how fast a local cluster of three voting copies is, beside what the disk allows.
//!
//! Every figure is of real processes with real fsync on this machine; client, nodes and disk share
//! it. Each result is a line of JSON on standard output and in a file; tables follow on standard
//! error. It can be run in parts; `bench merge` makes one JSON and the tables of all parts.
//!
//! | module | what it measures |
//! | --- | --- |
//! | [`limits`] | the disk and the loopback by themselves, in the same minute as each cell |
//! | [`load`] | closed and open loops of deliveries |
//! | [`cells`] | durable deliveries a second, latency, processor time, memory, bytes to disk |
//! | [`compare`] | the same beside PostgreSQL, etcd or another build, as ratios |
//! | [`gap`] | from the kill of the active node to the next acknowledged write |
//! | [`flat`] | memory while mails come in for a long time |
//! | [`hundred`] | a hundred databases: made, written, idle, killed, opened again |
//! | [`mailboxes`] | a mailbox of a million messages beside one of a thousand, change feed, fetch |
//! | [`moves`] | planned switchovers and drains: the longest wait of a client's delivery |
//! | [`outages`] | power off and back, a silent site, failovers under full load for a long time |
//! | [`overload`] | floods, pauses, distance and crashes, through the gateway |
//! | [`seeds`] | a large copy built beside `cp`, clients meanwhile, path moves, a long log replayed |
//! | [`site_loss`] | the active site killed, the other one activated, and the way back |
//! | [`watching`] | from a change to its notification; memory with many watchers |
//! | [`witness`], [`slow_link`] | two servers and a witness: pauses after kills, and what it costs |
//! | [`front`], [`front_client`] | LMTP and IMAP, beside other servers |
//! | [`api_socket`] | deliveries through the gateway's socket, beside `dag-client` |
//! | [`read`] | listing, sorting and searching real mail over IMAP, beside Dovecot |
//! | [`scale`] | large stores, disk space, distant nodes and idle databases, as ratios |
//! | [`scale::backup`] | the age, cost and size of backups, and the speed of restores, beside restic |
//! | [`sync`] | `dagctl user sync` with many accounts |
//! | [`access`] | what roles cost a delivery; how soon a block holds |
//! | [`console`] | how soon the web console shows the truth, and what it costs |

mod access;
mod api_socket;
mod arena;
mod cells;
mod compare;
mod console;
mod disk;
mod flat;
mod front;
mod front_client;
mod gap;
mod hundred;
mod limits;
mod load;
mod mailboxes;
mod moves;
mod outages;
mod overload;
mod read;
mod report;
mod scale;
mod seeds;
mod series;
mod site_loss;
mod slow_link;
mod statistics;
mod sync;
mod traffic;
mod watching;
mod witness;

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Parser, Subcommand};
use dag_admin::dag_file::Timeouts;
use local_cluster::shape::Setting;

use crate::cells::{Cells, Grid};
use crate::report::{Line, Report};

#[derive(Debug, Parser)]
#[command(name = "bench", version, about = "Measures a local cluster beside the disk's limit")]
struct Cli {
    /// Length of a cell in seconds
    #[arg(long, global = true, default_value_t = 30)]
    seconds: u64,
    /// Folder for the clusters; it must lie on the disk to be measured [default: data/bench]
    #[arg(long, global = true, default_value = "data/bench")]
    folder: PathBuf,
    /// Results are added to this file [default: results.jsonl in the folder]
    #[arg(long, global = true)]
    json: Option<PathBuf>,
    #[command(subcommand)]
    what: What,
}

#[derive(Debug, Subcommand)]
enum What {
    /// Everything below, one after the other
    All {
        /// Kills per set of timeouts
        #[arg(long, default_value_t = 30)]
        trials: u32,
    },
    /// Deliveries: a closed loop for each size, number of clients and number of databases
    Cells {
        #[command(flatten)]
        grid: Grid,
        /// fast, default
        #[arg(long, default_value = "default", value_parser = timeouts)]
        timeouts: Timeouts,
        /// Change a setting of every node, for instance --set budget.memory=1GiB
        #[arg(long = "set", value_name = "NAME=VALUE")]
        settings: Vec<Setting>,
    },
    /// Deliveries beside PostgreSQL and etcd, where they are installed
    Compare(compare::Options),
    /// Deliveries at a fixed rate, whatever the answers do
    Open {
        /// Deliveries a second
        #[arg(long)]
        rate: u64,
        /// Bytes of a mail
        #[arg(long, default_value_t = 4_096)]
        size: usize,
        /// Databases
        #[arg(long, default_value_t = 1)]
        databases: usize,
    },
    /// kill -9 of the active node to the next acknowledged write
    Gap {
        /// Kills
        #[arg(long, default_value_t = 30)]
        trials: u32,
        /// fast, default
        #[arg(long, default_value = "default", value_parser = timeouts)]
        timeouts: Timeouts,
        /// A folder of `cluster-configs`
        #[arg(long, default_value = "three-node")]
        shape: String,
    },
    /// Planned switchovers under load
    Moves {
        /// Moves
        #[arg(long, default_value_t = 100)]
        trials: u32,
    },
    /// A node with many active databases is drained under load
    Drain {
        /// How many
        #[arg(long, default_value_t = 100)]
        databases: usize,
    },
    /// All nodes killed and started again: all, and all but one
    Power {
        /// How often
        #[arg(long, default_value_t = 5)]
        trials: u32,
    },
    /// The active site killed, and back after --seconds
    Site {
        /// two-site-witness or two-site
        #[arg(long, default_value = "two-site-witness")]
        shape: String,
    },
    /// The passive site silent
    Silence {
        /// How often
        #[arg(long, default_value_t = 5)]
        trials: u32,
    },
    /// Full load, and failovers that nobody asked for
    Steady,
    /// A large copy is built beside `cp`, from the active copy under load, and moved to another path
    Seed {
        /// MiB of mail
        #[arg(long, default_value_t = 2_048)]
        mib: u64,
        /// How often it is built
        #[arg(long, default_value_t = 3)]
        trials: u32,
    },
    /// All nodes killed with a log that no flush has written
    Replay {
        /// MiB of mail
        #[arg(long, default_value_t = 512)]
        mib: u64,
    },
    /// Many databases: made, written, idle, killed, opened again
    Hundred {
        /// How many
        #[arg(long, default_value_t = 100)]
        databases: usize,
    },
    /// What the disk and the loopback do by themselves
    Limits,
    /// Memory while mails come in at a fixed rate
    Flat {
        /// Deliveries a second
        #[arg(long, default_value_t = 500)]
        rate: u64,
        /// Bytes of a mail
        #[arg(long, default_value_t = 4_096)]
        size: usize,
    },
    /// A large mailbox beside one of a thousand messages: select, newest flags, change feed
    Mailbox {
        /// Messages of the large one
        #[arg(long, default_value_t = 1_000_000)]
        messages: u64,
    },
    /// Whole messages of 50 KB
    Fetch {
        /// Clients, each with one call at a time
        #[arg(long, default_value_t = 16)]
        clients: usize,
    },
    /// From a change to its notification, and memory meanwhile
    Watch(watching::Wanted),
    /// LMTP and IMAP through the gateway; no part of `all`
    Front(front::Options),
    /// Deliveries through the gateway's listen.api, beside dag-client; no part of `all`
    Socket,
    /// Floods, pauses, distance and crashes, through the gateway; no part of `all`
    Overload(overload::Options),
    /// Listing, sorting and searching real mail, beside Dovecot; no part of `all`
    Read(read::Options),
    /// Two servers and a witness, in a network namespace; no part of `all`
    Witness {
        /// What of it
        #[arg(value_enum, default_values = ["kills", "slow-kills", "bytes", "memory", "site", "rate"])]
        parts: Vec<witness::Part>,
        /// Kills of each kind
        #[arg(long, default_value_t = 30)]
        trials: u32,
    },
    /// Roles under TLS: processor time of a delivery, and blocks; no part of `all`
    Access {
        /// Folder with the programs of a build that has no roles
        #[arg(long)]
        against: Option<PathBuf>,
    },
    /// `dagctl user sync`: new, unchanged and changed accounts; no part of `all`
    Sync {
        /// Accounts in the file
        #[arg(long, default_value_t = 100_000)]
        accounts: usize,
        /// Rounds, each with a new cluster
        #[arg(long, default_value_t = 3)]
        rounds: u32,
    },
    /// The web console, in a network namespace; no part of `all`
    Console(console::Options),
    /// Large stores, disk space, distant nodes and idle databases, as ratios; no part of `all`
    Scale(scale::Options),
    /// The age, cost and size of backups and the speed of restores; no part of `all`
    Backup(scale::backup::Options),
    /// One JSON array and the tables from the results of several runs; later ones count
    Merge {
        /// Files of results
        files: Vec<PathBuf>,
        /// Where the array is written
        #[arg(long)]
        into: Option<PathBuf>,
    },
}

fn main() -> anyhow::Result<()> {
    let cli = Cli::parse();
    // One thread for the client: the nodes need the processors.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(run(cli))
}

async fn run(cli: Cli) -> anyhow::Result<()> {
    if let What::Merge { files, into } = &cli.what {
        return merge(files, into.as_deref());
    }
    std::fs::create_dir_all(&cli.folder)?;
    let file = cli.json.clone().unwrap_or_else(|| cli.folder.join("results.jsonl"));
    let mut report = Report::into_file(&file);
    let outcome = measure(cli, &mut report).await;
    eprint!("\n{}", report.tables());
    outcome
}

fn merge(files: &[PathBuf], into: Option<&Path>) -> anyhow::Result<()> {
    let report = Report::read(files)?;
    if let Some(into) = into {
        std::fs::write(into, report.json()? + "\n")?;
    }
    print!("{}", report.tables());
    Ok(())
}

async fn measure(cli: Cli, report: &mut Report) -> anyhow::Result<()> {
    let (folder, seconds) = (cli.folder.as_path(), Duration::from_secs(cli.seconds.max(1)));
    match cli.what {
        What::Limits => report.add(Line::Limits(limits::measure(folder)?)),
        What::Cells { grid, timeouts, settings } => {
            Cells { folder, seconds, timeouts, settings }.run(&grid, report).await
        }
        What::Compare(options) => compare::run(folder, seconds, &options, report).await,
        What::Open { rate, size, databases } => {
            let cells =
                Cells { folder, seconds, timeouts: Timeouts::Default, settings: Vec::new() };
            cells.open(rate, size, databases, report).await
        }
        What::Gap { trials, timeouts, shape } => {
            gap::run(folder, &shape, trials, timeouts, report).await
        }
        What::Moves { trials } => moves::switchovers(folder, trials, report).await,
        What::Drain { databases } => moves::drain(folder, databases, report).await,
        What::Power { trials } => outages::power(folder, trials, report).await,
        What::Silence { trials } => outages::silence(folder, trials, report).await,
        What::Site { shape } => site_loss::run(folder, &shape, seconds, report).await,
        What::Steady => outages::steady(folder, seconds, report).await,
        What::Seed { mib, trials } => seeds::run(folder, mib, trials, report).await,
        What::Replay { mib } => seeds::replay(folder, mib, report).await,
        What::Hundred { databases } => hundred::run(folder, databases, seconds, report).await,
        What::Mailbox { messages } => mailboxes::sizes(folder, messages, seconds, report).await,
        What::Fetch { clients } => mailboxes::fetches(folder, clients, seconds, report).await,
        What::Watch(wanted) => watching::run(folder, wanted, seconds, report).await,
        What::Witness { parts, trials } => {
            witness::run(folder, &parts, trials, seconds, report).await
        }
        What::Access { against } => access::run(folder, against, seconds, report).await,
        What::Sync { accounts, rounds } => sync::run(folder, accounts, rounds, report).await,
        What::Console(options) => console::run(folder, &options, seconds, report).await,
        What::Front(options) => front::run(folder, &options, seconds, report).await,
        What::Socket => api_socket::run(folder, seconds, report).await,
        What::Overload(options) => overload::run(folder, &options, seconds, report).await,
        What::Read(options) => read::run(folder, &options, report).await,
        What::Scale(options) => scale::run(folder, &options, report).await,
        What::Backup(options) => scale::backup::run(folder, options, report).await,
        What::Flat { rate, size } => flat::run(folder, size, rate, seconds, report).await,
        What::All { trials } => everything(folder, seconds, trials, report).await,
        What::Merge { .. } => unreachable!("merging measures nothing"),
    }
}

async fn everything(
    folder: &Path,
    seconds: Duration,
    trials: u32,
    report: &mut Report,
) -> anyhow::Result<()> {
    report.add(Line::Limits(limits::measure(folder)?))?;
    let cells = Cells { folder, seconds, timeouts: Timeouts::Default, settings: Vec::new() };
    cells.run(&Grid::all(), report).await?;
    compare::run(folder, seconds, &compare::Options::default(), report).await?;
    for (rate, size) in [(2_000, 4_096), (500, 51_200)] {
        cells.open(rate, size, 1, report).await?;
    }
    for timeouts in [Timeouts::Default, Timeouts::Fast] {
        gap::run(folder, "three-node", trials, timeouts, report).await?;
    }
    moves::switchovers(folder, 100, report).await?;
    moves::drain(folder, 100, report).await?;
    outages::power(folder, 5, report).await?;
    outages::silence(folder, 5, report).await?;
    for shape in ["two-site-witness", "two-site"] {
        site_loss::run(folder, shape, seconds, report).await?;
    }
    outages::steady(folder, 20 * seconds, report).await?;
    seeds::run(folder, 2_048, 3, report).await?;
    seeds::replay(folder, 512, report).await?;
    mailboxes::sizes(folder, 1_000_000, seconds, report).await?;
    mailboxes::fetches(folder, 16, seconds, report).await?;
    // The same mails without a watcher say what of the memory is the mails'.
    for (watchers, rate) in [(1_000, 200), (10_000, 20), (0, 20)] {
        let wanted = watching::Wanted { watchers, mailboxes: 1_000, rate };
        watching::run(folder, wanted, seconds, report).await?;
    }
    hundred::run(folder, 100, seconds, report).await?;
    flat::run(folder, 4_096, 500, 10 * seconds, report).await
}

fn timeouts(name: &str) -> anyhow::Result<Timeouts> {
    [Timeouts::Fast, Timeouts::Default, Timeouts::Wan]
        .into_iter()
        .find(|timeouts| timeouts.name() == name)
        .ok_or_else(|| anyhow::anyhow!("there are no timeouts `{name}`: fast, default, wan"))
}
