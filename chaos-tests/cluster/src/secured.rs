//! A cluster with TLS, and callers with names. Its own operator is called `operator`.

use std::net::{IpAddr, SocketAddr};
use std::ops::{Deref, DerefMut};
use std::path::PathBuf;
use std::process::{Command, Output};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use certificates::authority::{AUTHORITY, Authority, FOLDER, TlsFiles};
use dag_api::{Problem, Reason};
use dag_client::{Client, Options, Tls};
use serde_json::Value;
use testkit::scratch::{Scratch, ScratchCluster};
use tonic::Status;
use tonic::transport::{Channel, ClientTlsConfig, Endpoint};

use crate::{ANN, ask, setup, wait};

/// How long anything may take.
pub const CALM: Duration = Duration::from_secs(90);

/// A DAG with DB1 and one mailbox, and no grant yet.
pub struct Secured(pub ScratchCluster);

impl Secured {
    /// Starts it.
    pub async fn up(scratch: Scratch) -> anyhow::Result<Self> {
        setup::with_mailbox(scratch.tls(), ANN).await.map(Self)
    }

    /// One node, with this fault planted.
    pub async fn single(fault: &str) -> anyhow::Result<Self> {
        let mut cluster = Self::up(Scratch::shape("single-node")).await?;
        if !fault.is_empty() {
            let names = cluster.names();
            cluster.kill_all(&names)?;
            cluster.start_through(
                &names[0],
                vec!["env".into(), format!("HOLDFAST_PLANT={fault}").into()],
            );
            cluster.restart(&names).await?;
            ask::wait_healthy(&cluster, CALM)?;
        }
        Ok(cluster)
    }

    /// The folder of its certificates.
    pub fn certificates(&self) -> PathBuf {
        self.folder().join(FOLDER)
    }

    /// The DAG's authority.
    pub fn authority(&self) -> anyhow::Result<Authority> {
        Authority::read(&self.certificates(), AUTHORITY)
    }

    /// Makes a certificate with `dagctl cert KIND NAME` for each name.
    pub fn certify(&self, kind: &str, names: &[&str]) -> anyhow::Result<()> {
        let folder = self.certificates().display().to_string();
        names
            .iter()
            .try_for_each(|name| self.dagctl(["cert", kind, name, "--dir", &folder]).map(drop))
    }

    /// Grants, with the cluster's own operator among the names.
    pub fn grant(&self, grants: &str) -> anyhow::Result<()> {
        ask::json(self, &format!("access grant operator=operator {grants}")).map(drop)
    }

    /// Makes one certificate, and grants its name these roles.
    pub fn admit(&self, kind: &str, name: &str, roles: &str) -> anyhow::Result<()> {
        self.certify(kind, &[name])?;
        let prefix = if kind == "front-end" { "clients/" } else { "" };
        self.grant(&format!("{prefix}{name}={roles}"))
    }

    /// The files of a certificate.
    pub fn files(&self, name: &str) -> TlsFiles {
        TlsFiles::of(self.folder(), name)
    }

    /// A `dagctl` command that shows this certificate.
    pub fn command_as(&self, name: &str, command: &str) -> Command {
        let (mut command, files) = (self.command(command.split_whitespace()), self.files(name));
        command
            .env("HOLDFAST_TLS_AUTHORITY", files.authority)
            .env("HOLDFAST_TLS_CERTIFICATE", files.certificate);
        command.env("HOLDFAST_TLS_KEY", files.key);
        command
    }

    /// Runs a command that has to succeed, and reads its JSON.
    pub fn json_as(&self, name: &str, command: &str) -> anyhow::Result<Value> {
        let output = self.command_as(name, &format!("{command} -o json")).output()?;
        ensure!(
            output.status.success(),
            "{name}: {command}: {}",
            String::from_utf8_lossy(&output.stderr)
        );
        Ok(serde_json::from_slice(&output.stdout)?)
    }

    /// Runs a command that has to be refused for this reason; gives its words.
    pub fn refused_as(&self, name: &str, command: &str, reason: Reason) -> anyhow::Result<String> {
        let output = self.command_as(name, &format!("{command} -o json")).output()?;
        ensure!(
            reason_in(&output).as_deref() == Some(reason.as_str()),
            "{name}: {command}: not {reason}: {output:?}"
        );
        Ok(String::from_utf8(output.stderr)?)
    }

    /// A front end that shows this certificate.
    pub fn client_as(&self, name: &str) -> anyhow::Result<Client> {
        let files = self.files(name);
        let tls = Some(Tls::read(&files.authority, Some((&files.certificate, &files.key)))?);
        let endpoints = self
            .nodes()
            .iter()
            .filter(|node| !node.witness)
            .map(|node| format!("https://{}", node.clients));
        Ok(Client::connect(endpoints, Options { patience: CALM, tls, ..Options::default() })?)
    }

    /// A connection that shows this certificate.
    pub fn channel_as(&self, name: &str, to: SocketAddr) -> anyhow::Result<Channel> {
        channel(self.files(name).client()?, to, None)
    }

    /// Waits for events of one action, and gives them.
    pub fn events(&self, action: &str, count: usize) -> anyhow::Result<Vec<Value>> {
        wait::until(CALM, || {
            let all = ask::json(self, "events --last 10000")?;
            let all = all.as_array().context("events are a list")?;
            let found: Vec<Value> =
                all.iter().filter(|event| event["action"] == action).cloned().collect();
            if found.len() >= count {
                return Ok(found);
            }
            wait::not_yet(format!("fewer than {count} events `{action}`: {found:#?}"))
        })
    }

    /// Whether the status has a warning of this code.
    pub fn warns(&self, code: &str) -> anyhow::Result<bool> {
        Ok(ask::status(self)?["warnings"].to_string().contains(code))
    }
}

impl Deref for Secured {
    type Target = ScratchCluster;
    fn deref(&self) -> &ScratchCluster {
        &self.0
    }
}

impl DerefMut for Secured {
    fn deref_mut(&mut self) -> &mut ScratchCluster {
        &mut self.0
    }
}

/// A connection, from this address of the loopback if one is named.
pub fn channel(
    tls: ClientTlsConfig,
    to: SocketAddr,
    from: Option<IpAddr>,
) -> anyhow::Result<Channel> {
    Ok(Endpoint::from_shared(format!("https://{to}"))?
        .tls_config(tls)?
        .local_address(from)
        .timeout(CALM)
        .connect_lazy())
}

/// The stable reason that `dagctl -o json` ended with.
pub fn reason_in(output: &Output) -> Option<String> {
    Some(serde_json::from_slice::<Value>(&output.stderr).ok()?["reason"].as_str()?.to_owned())
}

/// Fails unless a call was refused for this reason, in words that name the caller, a role, and what shows more.
pub fn expect_refusal<T>(
    answer: Result<T, Status>,
    reason: Reason,
    caller: &str,
) -> anyhow::Result<()> {
    let status = answer.err().with_context(|| format!("{caller} is let in; wanted {reason}"))?;
    let problem = Problem::from_status(&status).with_context(|| format!("{status:?}"))?;
    let says_all = [caller, "role", "dagctl access whoami"]
        .iter()
        .all(|words| problem.message.contains(words));
    ensure!(problem.reason == reason && says_all, "wanted {reason} for {caller}: {problem}");
    Ok(())
}
