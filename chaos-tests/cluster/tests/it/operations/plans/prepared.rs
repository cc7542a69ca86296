//! Commands that are accepted only after a failure, or with a new node or deleted mail to work on.

use anyhow::{Context as _, ensure};
use cluster::secured::CALM;
use cluster::states::{ASKED, State};
use cluster::{ANN, ask, wait};
use dag_client::Expunge;
use dag_client::v1::UidSet;
use serde_json::Value;

use super::{Trial, told};

const RECOVER: &str = "mail recover ann@example.org --all --to Found/Again";
const MOVE_PATH: &str = "db move-path DB1 --node b2 --to ELSEWHERE --follow";
const CANCEL: &str = "ops cancel OPERATION";
const SEED: &str = "copy seed DB1@b2 --follow";
const RESTORE: &str = "db restore DB4 --from-snapshot LONELY";
const SALVAGE: &str = "db salvage DB4";
const JOIN: &str = "node join b3 --address THIRD --site beta";
const REMOVE: &str = "node remove b3";
const WITNESS: &str = "witness replace --to SUCCESSOR";
const REPLACE: &str = "node replace b1";
const REFORM: &str = "db reform DB1";

/// The lines that this module has approved and then executed.
pub const ACCEPTED: [&str; 11] =
    [RECOVER, MOVE_PATH, CANCEL, SEED, SALVAGE, RESTORE, JOIN, REMOVE, WITNESS, REPLACE, REFORM];

impl Trial {
    /// Waits until the plan approves, as it does once the nodes have noticed the preparation, and executes it.
    fn accept(&self, line: &'static str) -> anyhow::Result<()> {
        wait::until(CALM, || {
            let plan = self.plan(line)?;
            if plan.status.code() == Some(10) {
                return self.compare((line, true), &plan).context(line);
            }
            wait::not_yet(format!("{line}: {}", told(&plan)))
        })
    }

    fn json(&self, line: &str) -> anyhow::Result<Value> {
        ask::json(&self.stage.cluster, &self.filled(line))
    }

    fn wait_healthy(&self) -> anyhow::Result<()> {
        ask::wait_healthy(&self.stage.cluster, CALM).map(drop)
    }

    /// Deletes the files of b2's copy of a database, but not its snapshots.
    async fn destroy_copy(&mut self, database: &str) -> anyhow::Result<()> {
        let cluster = &mut self.stage.cluster;
        let id = cluster::work::database_id(&ask::status(cluster)?, database)?;
        cluster.kill("b2")?;
        for entry in cluster.node("b2")?.folder.join("copies").join(id.to_string()).read_dir()? {
            let entry = entry?;
            if entry.file_name().to_string_lossy().starts_with("gen-")
                && entry.path().join("state").exists()
            {
                std::fs::remove_dir_all(entry.path().join("state"))?;
            }
        }
        cluster.restart(&["b2".into()]).await
    }

    /// Starts an empty node, whose address then stands for `placeholder`.
    async fn start_new(
        &mut self,
        placeholder: &'static str,
        (like, name, id): (&str, &str, u64),
    ) -> anyhow::Result<()> {
        let admin = cluster::node::start_new(&mut self.stage.cluster, like, name, id).await?;
        self.values.push((placeholder, admin.to_string()));
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn repairs_of_mail_and_copies() -> anyhow::Result<()> {
    let mut trial = Trial::up(State::Healthy).await?;
    let client = trial.stage.cluster.client_as("operator")?;
    let folder_id = client.inbox(ANN).await?.folder_id;
    let uids = UidSet::range(1, 1);
    client.expunge(ANN, Expunge { folder_id, uids, ..Expunge::default() }).await?;
    trial.json("mailbox set-quota ann@example.org --folders 2")?;
    // Only the node knows the rules for names, and that the second new folder exceeds the quota.
    let rejected = [("mail recover ann@example.org --all --to a//b", false), (RECOVER, false)];
    for case in rejected {
        let plan = trial.plan(case.0)?;
        ensure!(plan.status.code() == Some(1), "{}", told(&plan));
        ensure!(client.folders(ANN).await?.iter().all(|it| it.display_name != "Found"));
        trial.compare(case, &plan)?;
    }
    trial.json("mailbox set-quota ann@example.org --folders 0")?;
    trial.accept(RECOVER)?;

    trial.json("copy reseed DB1@b2 --whole --limit 1KB/s").map(|begun| {
        trial.values.push(("OPERATION", begun["operation"].to_string()));
    })?;
    trial.accept(CANCEL)?;
    trial.wait_healthy()?;
    trial.destroy_copy("DB1").await?;
    trial.accept(SEED)?;
    trial.wait_healthy()?;
    let elsewhere = trial.stage.cluster.folder().join("elsewhere");
    trial.values.push(("ELSEWHERE", elsewhere.display().to_string()));
    trial.accept(MOVE_PATH)?;

    trial.json("db create DB4 --copies b2 --skip both-sites")?;
    trial.wait_healthy()?;
    trial.destroy_copy("DB4").await?;
    trial.accept(SALVAGE)?;
    trial.wait_healthy()?;
    let taken = trial.json("snapshot create DB4 --node b2")?;
    trial.values.push(("LONELY", taken["snapshot_id"].as_str().context("an id")?.to_owned()));
    trial.destroy_copy("DB4").await?;
    trial.accept(RESTORE)?;
    trial.wait_healthy()
}

#[tokio::test(flavor = "multi_thread")]
async fn changes_of_nodes_and_a_reform() -> anyhow::Result<()> {
    let mut trial = Trial::up(State::Healthy).await?;
    trial.start_new("THIRD", ("b2", "b3", 6)).await?;
    trial.accept(JOIN)?;
    trial.wait_healthy()?;
    trial.stage.cluster.kill("b3")?;
    trial.accept(REMOVE)?;
    trial.start_new("SUCCESSOR", ("w", "w2", 7)).await?;
    trial.accept(WITNESS)?;
    trial.stage.cluster.kill("w")?;
    trial.wait_healthy()?;

    let cluster = &mut trial.stage.cluster;
    cluster.kill(ASKED)?;
    std::fs::remove_dir_all(&cluster.node(ASKED)?.folder)?;
    cluster.restart(&[ASKED.into()]).await?;
    trial.accept(REPLACE)?;
    trial.wait_healthy()?;

    trial.stage.enter(State::SiteFrozen).await?;
    trial.accept(REFORM)
}
