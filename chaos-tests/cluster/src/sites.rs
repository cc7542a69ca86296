//! Two sites with one mailbox, as the operators and front ends of each site see them.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use dag_client::v1::MessageMeta;
use dag_client::{Client, Options};
use serde_json::Value;
use testkit::scratch::ScratchCluster;

use crate::mail::deliver_one;
use crate::{ask, wait};

/// The mailbox, in DB1.
pub const ANNA: &str = "anna@example.org";
/// The site that serves at first.
pub const ALPHA: Site = Site { name: "alpha", nodes: ["a1", "a2"] };
/// The other one.
pub const BETA: Site = Site { name: "beta", nodes: ["b1", "b2"] };
const PATIENCE: Duration = Duration::from_secs(120);

/// Makes DB1, DB2 and the mailbox, and waits until every copy has them.
pub fn fill(cluster: &ScratchCluster) -> anyhow::Result<()> {
    cluster.dagctl(["db", "create", "DB1", "DB2"])?;
    cluster.dagctl(["mailbox", "create", ANNA, "--db", "DB1"])?;
    expect_whole(cluster)
}

/// Waits until the DAG is healthy; fails unless four copies of DB1 are equal then.
pub fn expect_whole(cluster: &ScratchCluster) -> anyhow::Result<()> {
    ask::wait_healthy(cluster, PATIENCE)?;
    ask::expect_equal(cluster, "DB1", 4)
}

/// Makes the loss of a site lose mail, and wait for an operator. Returns once that is recorded.
pub fn make_asynchronous(cluster: &ScratchCluster) -> anyhow::Result<()> {
    cluster.dagctl(["dag", "set", "--asynchronous", "true"])?;
    wait::until(PATIENCE, || {
        let sites = ask::json(cluster, "site status")?;
        let is_paired = |site: &Value| site["if_lost"]["is_lossless"] == true;
        wait::expect(!sites.as_array().into_iter().flatten().any(is_paired), || {
            format!("{sites:#}")
        })
    })
}

/// A site of the shapes `two-site` and `two-site-witness`.
#[derive(Debug, Clone, Copy)]
pub struct Site {
    /// As `dagctl` takes it.
    pub name: &'static str,
    /// Its data nodes.
    pub nodes: [&'static str; 2],
}

impl Site {
    /// Its nodes, to kill or start them.
    pub fn names(self) -> [String; 2] {
        self.nodes.map(str::to_owned)
    }

    /// A command that asks this site's nodes alone.
    pub fn command(self, cluster: &ScratchCluster, command: &str) -> anyhow::Result<String> {
        let [one, other] = self.nodes.map(|node| cluster.node(node).map(|node| node.admin));
        let tls = cluster.operator().map_or_else(String::new, |it| {
            let [authority, certificate, key] =
                [&it.authority, &it.certificate, &it.key].map(|it| it.display());
            format!(" --tls-authority {authority} --tls-certificate {certificate} --tls-key {key}")
        });
        Ok(format!("{command} --nodes {},{} --timeout 90{tls}", one?, other?))
    }

    /// Plans this site's activation with these options. Gives the plan, and the command that applies it.
    pub fn plan(self, cluster: &ScratchCluster, options: &str) -> anyhow::Result<(Value, String)> {
        let command = self.command(cluster, &format!("site activate {} {options}", self.name))?;
        let plan = ask::plan(cluster, &command)?;
        let apply = format!("{command} --apply {}", plan["token"].as_str().context("a token")?);
        Ok((plan, apply))
    }

    /// Plans and applies it. Gives the plan.
    pub fn activate(self, cluster: &ScratchCluster, options: &str) -> anyhow::Result<Value> {
        let (plan, apply) = self.plan(cluster, options)?;
        let done = ask::json(cluster, &apply)?;
        ensure!(done["active"] == true, "{done:#}");
        Ok(plan)
    }

    /// Waits until this site sees `other` in a state of `dagctl site status`. Gives that line.
    pub fn wait_until(
        self,
        cluster: &ScratchCluster,
        other: Site,
        state: &str,
    ) -> anyhow::Result<Value> {
        let command = self.command(cluster, "site status")?;
        wait::until(PATIENCE, || {
            let sites = ask::json(cluster, &command)?;
            let mut lines = sites.as_array().context("a list of sites")?.iter();
            match lines.find(|it| it["site"] == other.name && it["state"] == state) {
                Some(line) => Ok(line.clone()),
                None => wait::not_yet(format!("{} is not {state}: {sites:#}", other.name)),
            }
        })
    }

    /// Waits until `other` is ready again and its old copies are merged, which can end later. Gives its line.
    pub fn wait_for_return(self, cluster: &ScratchCluster, other: Site) -> anyhow::Result<Value> {
        wait::until(PATIENCE, || {
            let line = self.wait_until(cluster, other, "ready")?;
            match line["merged"]["pending"].as_array().is_none_or(Vec::is_empty) {
                true => Ok(line),
                false => wait::not_yet(format!("{} is not merged: {line:#}", other.name)),
            }
        })
    }

    /// A new front end that begins with this site's nodes.
    pub fn client(self, cluster: &ScratchCluster) -> anyhow::Result<Client> {
        let here = cluster.nodes().iter().filter(|node| self.nodes.contains(&node.name.as_str()));
        let endpoints = here.map(|node| format!("http://{}", node.clients));
        Ok(Client::connect(endpoints, Options { patience: PATIENCE / 2, ..Options::default() })?)
    }

    /// Delivers a mail for each subject, which is its delivery id too.
    pub async fn deliver(self, cluster: &ScratchCluster, subjects: &[&str]) -> anyhow::Result<()> {
        let client = self.client(cluster)?;
        for subject in subjects {
            let content = format!("Subject: {subject}\r\n\r\n");
            deliver_one(&client, subject.replace(' ', "-"), ANNA, content).await?;
        }
        Ok(())
    }

    /// Fails unless the inbox has these subjects, in the order of its UIDs.
    pub async fn expect_inbox(
        self,
        cluster: &ScratchCluster,
        subjects: &[&str],
    ) -> anyhow::Result<Vec<MessageMeta>> {
        let client = self.client(cluster)?;
        let inbox = client.inbox(ANNA).await?.folder_id;
        let (messages, mut found) = (client.list_all(ANNA, &inbox).await?, Vec::new());
        for message in &messages {
            let content = client.fetch(ANNA, &inbox, message.uid).await?.content;
            found.push(str::from_utf8(&content)?.trim_start_matches("Subject: ").trim().to_owned());
        }
        ensure!(found == subjects, "{found:?} instead of {subjects:?}");
        Ok(messages)
    }
}
