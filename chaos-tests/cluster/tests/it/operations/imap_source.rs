//! What the tests of imports from a scripted IMAP server share.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::ensure;
use cluster::scripted_imap::Account;
use cluster::{setup, trial};
use dag_client::Client;
use dag_client::v1::SystemFlag;
use serde_json::Value;
use testkit::scratch::{Scratch, ScratchCluster};

/// The folder, the content hash and the flags of each message, sorted.
pub type Contents = Vec<(String, String, String)>;

/// A cluster to import into.
pub struct Destination {
    pub cluster: ScratchCluster,
    pub client: Client,
    /// Contains the file `password`.
    pub scratch: tempfile::TempDir,
}

/// How an import ended.
#[derive(Debug)]
pub struct Ending {
    pub code: Option<i32>,
    /// Null if the import did not start.
    pub report: Value,
    pub errors: String,
}

impl Destination {
    pub async fn start() -> anyhow::Result<Self> {
        let cluster = setup::with_database(Scratch::shape("single-node")).await?;
        let client = trial::client(&cluster, Duration::from_secs(20))?;
        let scratch = tempfile::tempdir()?;
        std::fs::write(scratch.path().join("password"), "secret")?;
        Ok(Self { cluster, client, scratch })
    }

    /// Imports with these options, in the scratch directory.
    pub fn run(&self, port: u16, options: &[&str]) -> anyhow::Result<Ending> {
        let server = format!("imap://127.0.0.1:{port}");
        let mut command =
            self.cluster.command(["mail", "import", &server, "--create", "-o", "json"]);
        let output = command.args(options).current_dir(self.scratch.path()).output()?;
        let report = serde_json::from_slice(&output.stdout).unwrap_or_default();
        let errors = String::from_utf8_lossy(&output.stderr).into_owned();
        Ok(Ending { code: output.status.code(), report, errors })
    }

    /// Imports one account with its password, and checks the exit code if one is given.
    pub fn import(
        &self,
        port: u16,
        address: &str,
        options: &str,
        code: Option<i32>,
    ) -> anyhow::Result<Ending> {
        let options = format!("--to {address} --password-file password {options}");
        let ending = self.run(port, &options.split_whitespace().collect::<Vec<_>>())?;
        ensure!(code.is_none() || ending.code == code, "{options}: expected {code:?}: {ending:?}");
        Ok(ending)
    }

    /// What a mailbox has; nothing if it does not exist.
    pub async fn contents(&self, address: &str) -> anyhow::Result<Contents> {
        let folders = match self.client.folders(address).await {
            Err(error) if error.problem().is_some() => return Ok(Vec::new()),
            folders => folders?,
        };
        let mut contents = Vec::new();
        for folder in &folders {
            for message in self.client.list_all(address, &folder.folder_id).await? {
                let is_seen = message.system_flags & SystemFlag::Seen as u32 != 0;
                let seen = is_seen.then(|| "\\Seen".to_owned());
                let flags: Vec<String> = seen.into_iter().chain(message.keywords).collect();
                let hash = blake3::Hash::from_slice(&message.blake3)?.to_string();
                contents.push((folder.display_name.clone(), hash, flags.join(" ")));
            }
        }
        contents.sort();
        Ok(contents)
    }

    /// The number of messages in each folder that has some.
    pub async fn counts(&self, address: &str) -> anyhow::Result<Value> {
        let mut counts = BTreeMap::<String, u32>::new();
        for (folder, ..) in self.contents(address).await? {
            *counts.entry(folder).or_default() += 1;
        }
        Ok(serde_json::to_value(counts)?)
    }
}

/// What the user's own folders have.
pub fn contents_of(account: &Account) -> Contents {
    let mut contents = Vec::new();
    for (name, folder) in account.0.iter().filter(|(name, _)| !name.starts_with("Shared.")) {
        for message in folder.messages.values() {
            let hash = blake3::hash(message.content.as_bytes()).to_string();
            contents.push((name.clone(), hash, message.flags.clone()));
        }
    }
    contents.sort();
    contents
}
