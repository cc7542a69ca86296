//! S3 servers of the test's own, on loopback and without telemetry: SeaweedFS (`weed`), whose Object Lock holds, and
//! Garage (`garage`), which has none. Both are packages of conda-forge.

use std::fs::{self, File, OpenOptions};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use rustix::process::Signal;
use serde_json::json;
use tempfile::TempDir;
use testkit::process::TestProcess;

use crate::ask;

/// The bucket of every test.
pub const BUCKET: &str = "mail";
/// How SeaweedFS names the agent's user in a policy.
pub const AGENT_ARN: &str = "arn:aws:iam::000000000000:user/agent";

const PORT: u16 = 8333;
const PATIENCE: Duration = Duration::from_secs(120);

/// Who sends a request. Garage knows only the agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum User {
    /// May do everything.
    Admin,
    /// May read, list and write.
    Agent,
    /// May read and list.
    Reader,
    /// May do nothing until a policy permits it.
    Newcomer,
}

impl User {
    /// The access key's id and its secret, in the form that Garage requires.
    fn key(self) -> (String, String) {
        let digit = (self as u8 + 1).to_string();
        (format!("GK{}", digit.repeat(24)), format!("5ec4e7{digit}0").repeat(8))
    }

    /// The secret, which no output may contain.
    pub fn secret(self) -> String {
        self.key().1
    }
}

/// A server; it ends with this value.
#[derive(Debug)]
pub struct S3Server {
    process: Option<TestProcess>,
    folder: TempDir,
    host: Ipv4Addr,
    is_garage: bool,
    /// SeaweedFS names Unix sockets in /tmp by their ports alone, so two servers would answer each other's calls.
    turn: Option<File>,
}

impl S3Server {
    fn new(is_garage: bool) -> anyhow::Result<Self> {
        // Each test has a process of its own, and no cluster uses this range.
        let [_, _, high, low] = std::process::id().to_be_bytes();
        let folder = tempfile::Builder::new().prefix("holdfast-s3-").tempdir()?;
        let host = Ipv4Addr::new(127, 254, high, low);
        let server = Self { folder, host, is_garage, process: None, turn: None };
        for user in [User::Admin, User::Agent, User::Reader, User::Newcomer] {
            let (id, secret) = user.key();
            let text = format!("access_key_id = {id:?}\nsecret_access_key = {secret:?}\n");
            fs::write(server.credentials(user), text)?;
        }
        Ok(server)
    }

    /// Starts SeaweedFS without a bucket.
    pub fn seaweed() -> anyhow::Result<Self> {
        let mut server = Self::new(false)?;
        server
            .turn
            .insert(File::create("/tmp/holdfast-seaweedfs.lock")?)
            .lock()
            .context("wait for another SeaweedFS")?;
        let identity = |name: &str, user: User, actions: &[&str]| {
            let (id, secret) = user.key();
            json!({"name": name, "credentials": [{"accessKey": id, "secretKey": secret}], "actions": actions})
        };
        let identities = [
            identity("admin", User::Admin, &["Admin", "Read", "List", "Write"]),
            identity("agent", User::Agent, &["Read", "List", "Write"]),
            identity("reader", User::Reader, &["Read", "List"]),
            identity("newcomer", User::Newcomer, &[]),
        ];
        fs::write(server.path("s3.json"), json!({ "identities": identities }).to_string())?;
        server.start()?;
        Ok(server)
    }

    /// Starts Garage with [`BUCKET`], which the agent owns.
    pub fn garage() -> anyhow::Result<Self> {
        let mut server = Self::new(true)?;
        let (host, secret) = (server.host, User::Admin.secret());
        let settings = format!(
            "metadata_dir = 'meta'\ndata_dir = 'data'\ndb_engine = 'sqlite'\nreplication_factor = 1\n\
             rpc_bind_addr = '{host}:3901'\nrpc_public_addr = '{host}:3901'\nrpc_secret = '{secret}'\n\
             [s3_api]\ns3_region = 'us-east-1'\napi_bind_addr = '{host}:{PORT}'\n"
        );
        fs::write(server.path("garage.toml"), settings)?;
        server.start()?;
        let node = server.garage_admin("node id -q")?;
        let node = node.split('@').next().unwrap_or_default();
        let (id, secret) = User::Agent.key();
        for command in [
            format!("layout assign -z site -c 1G {node}"),
            "layout apply --version 1".to_owned(),
            format!("key import --yes {id} {secret}"),
            format!("bucket create {BUCKET}"),
            format!("bucket allow --read --write --owner {BUCKET} --key {id}"),
        ] {
            server.garage_admin(&command)?;
        }
        Ok(server)
    }

    /// Runs a command of `garage`, such as `bucket info mail`.
    pub fn garage_admin(&self, words: &str) -> anyhow::Result<String> {
        let mut command = self.command("garage");
        let output = command.args(["-c", "garage.toml"]).args(words.split(' ')).output()?;
        ensure!(output.status.success(), "garage {words}: {output:?}");
        Ok(String::from_utf8(output.stdout)?)
    }

    fn command(&self, program: &str) -> Command {
        let mut command = Command::new(program);
        command
            .current_dir(self.folder.path())
            .env("HOME", self.folder.path())
            .stdin(Stdio::null());
        command
    }

    /// Starts the server, also again after [`Self::kill`], and waits until it listens.
    pub fn start(&mut self) -> anyhow::Result<()> {
        let (host, folder) = (self.host, self.folder.path().display());
        let line = match self.is_garage {
            true => "garage -c garage.toml server".to_owned(),
            false => format!(
                "weed server -dir=. -ip={host} -ip.bind={host} -master.telemetry=false \
                 -master.volumeSizeLimitMB=64 -volume.max=64 -volume.minFreeSpace=0 -s3 \
                 -s3.config=s3.json -s3.port={PORT} -s3.port.iceberg=0 \
                 -s3.localSocket={folder}/s3.sock -filer.localSocket={folder}/filer.sock"
            ),
        };
        let words: Vec<&str> = line.split(' ').collect();
        let log = OpenOptions::new().create(true).append(true).open(self.path("log"))?;
        let mut command = self.command(words[0]);
        command.args(&words[1..]).stdout(log.try_clone()?).stderr(log);
        let started = TestProcess::start(command);
        let process = self.process.insert(started.with_context(|| format!("start {}", words[0]))?);
        let listening = ask::eventually("the S3 server listens", PATIENCE, || {
            ensure!(process.try_wait()?.is_none(), "the S3 server has exited");
            Ok(TcpStream::connect((host, PORT)).is_ok())
        });
        listening.with_context(|| fs::read_to_string(self.path("log")).unwrap_or_default())
    }

    /// Kills the server. Its data stays.
    pub fn kill(&mut self) {
        self.process = None;
    }

    /// Sends the server a signal, such as one that freezes it.
    pub fn signal(&self, signal: Signal) -> anyhow::Result<()> {
        self.process.as_ref().context("the S3 server is not running")?.signal(signal)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// A directory that ends with the server.
    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// Where the server listens.
    pub fn address(&self) -> SocketAddr {
        (self.host, PORT).into()
    }

    /// The server's URL.
    pub fn endpoint(&self) -> String {
        format!("http://{}", self.address())
    }

    /// A user's credentials file.
    pub fn credentials(&self, user: User) -> PathBuf {
        self.path(&format!("{user:?}.credentials"))
    }

    /// Sends any request with `curl`, which shares no code with the product. `path` follows the bucket's name, with
    /// a sorted query in which every name has a `=`. Returns the status and the body.
    pub fn request(
        &self,
        user: User,
        method: &str,
        path: &str,
        headers: &[&str],
        body: &str,
    ) -> anyhow::Result<(u16, String)> {
        let (id, secret) = user.key();
        let mut command = self.command("curl");
        command.args(["-sS", "--noproxy", "*", "-m", "60", "-w", "%{http_code}", "-X", method]);
        command.args(["--aws-sigv4", "aws:amz:us-east-1:s3", "-u", &format!("{id}:{secret}")]);
        command.args(["-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD"]);
        command.args(headers.iter().flat_map(|header| ["-H", header]));
        if !body.is_empty() {
            command.args(["-H", "content-type: application/xml", "--data-raw", body]);
        }
        let output = command.arg(format!("{}/{BUCKET}{path}", self.endpoint())).output()?;
        ensure!(output.status.success(), "curl {method} {path}: {output:?}");
        let (body, status) = output.stdout.split_at(output.stdout.len() - 3);
        let body = String::from_utf8_lossy(body).into_owned();
        // A test would take this for a refusal by the lock or the policy.
        ensure!(!body.contains("SignatureDoesNotMatch"), "{method} {path}: {body}");
        Ok((std::str::from_utf8(status)?.parse()?, body))
    }
}
