//! PostgreSQL with two standbys, of which any one must have a commit on disk. A delivery is one prepared `INSERT`.

use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::ensure;
use bytes::Bytes;
use tokio::net::TcpStream;
use tokio_postgres::{Client, Config, NoTls, Statement};

use super::servers::{self, COUNT, Servers};

const PORT: u16 = 27_540;
const USER: &str = "bench";
/// PostgreSQL refuses to run as root.
const NOBODY: u32 = 65_534;
const SETTINGS: [&str; 5] = [
    "--unix_socket_directories=",
    "--shared_buffers=256MB",
    "--max_wal_size=8GB",
    "--synchronous_commit=on",
    "--synchronous_standby_names=ANY 1 (*)",
];
/// Bodies are stored uncompressed, so PostgreSQL spends no processor time on compression.
const TABLE: &str = "CREATE TABLE mail (id bigserial PRIMARY KEY, body bytea); \
                     ALTER TABLE mail ALTER body SET STORAGE EXTERNAL";

/// The server program, if it is installed. Debian keeps it off the `PATH`.
pub fn find() -> Option<PathBuf> {
    servers::on_path("postgres").or_else(|| {
        let versions = std::fs::read_dir("/usr/lib/postgresql").ok()?.flatten();
        versions.map(|it| it.path().join("bin/postgres")).filter(|it| it.exists()).max()
    })
}

/// Starts the primary, which is server 0, and its standbys.
pub async fn start(program: &Path, folder: &Path) -> anyhow::Result<Servers> {
    let mut servers = Servers::new(folder, &[PORT])?;
    let owner = rustix::process::geteuid().is_root().then_some(NOBODY);
    std::os::unix::fs::chown(servers.folder(), owner, owner)?;
    let primary = format!("host={} port={PORT} user={USER}", servers.address(0));
    for number in 0..COUNT {
        let data = servers.data(number);
        let command = |name: &str| {
            let mut command = Command::new(program.with_file_name(name));
            command.arg("-D").arg(&data).current_dir("/").env_clear();
            if let Some(owner) = owner {
                command.uid(owner).gid(owner);
            }
            command
        };
        let made = match number {
            0 => command("initdb").args(["-A", "trust", "-U", USER]).output()?,
            _ => command("pg_basebackup").args(["-R", "-c", "fast", "-d", &primary]).output()?,
        };
        ensure!(
            made.status.success(),
            "PostgreSQL cannot make its data folder (under root it runs as `nobody`, who must be able to reach --folder): {}",
            String::from_utf8_lossy(&made.stderr)
        );
        let mut server = command("postgres");
        server
            .args(["-h", &servers.address(number).to_string(), "-p", &PORT.to_string()])
            .args(SETTINGS);
        servers.start(server)?;
        servers.retry(async || connect(&servers).await).await?;
    }
    let client = connect(&servers).await?;
    let standbys_count = async || {
        let query = "SELECT 1 FROM pg_stat_replication WHERE sync_state = 'quorum'";
        ensure!(client.query(query, &[]).await?.len() == COUNT - 1, "a standby is missing");
        Ok(())
    };
    servers.retry(standbys_count).await?;
    client.batch_execute(TABLE).await?;
    Ok(servers)
}

async fn connect(servers: &Servers) -> anyhow::Result<Client> {
    let stream = TcpStream::connect((servers.address(0), PORT)).await?;
    stream.set_nodelay(true)?;
    let (client, connection) =
        Config::new().user(USER).dbname("postgres").connect_raw(stream, NoTls).await?;
    tokio::spawn(connection);
    Ok(client)
}

/// A connection of one client.
pub struct Connection {
    client: Client,
    insert: Statement,
}

impl Connection {
    /// Connects to the primary.
    pub async fn open(servers: &Servers) -> anyhow::Result<Self> {
        let client = connect(servers).await?;
        let insert = client.prepare("INSERT INTO mail (body) VALUES ($1)").await?;
        Ok(Self { client, insert })
    }

    /// Stores a mail durably.
    pub async fn deliver(&self, mail: Bytes) -> anyhow::Result<()> {
        self.client.execute(&self.insert, &[&&mail[..]]).await?;
        Ok(())
    }
}
