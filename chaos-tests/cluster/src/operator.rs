//! An operator who types what `dagctl status` advises first, and then the command that its plan ends with.

use std::time::{Duration, Instant, SystemTime};

use anyhow::Context as _;
use serde_json::Value;
use testkit::scratch::ScratchCluster;

use crate::backup_agent::Backup;
use crate::{ask, damage, wait};

/// A copy whose rebuild fails is begun again after a minute.
const PATIENCE: Duration = Duration::from_secs(150);
/// An outage that no command has changed for this long is a dead end. Plans wait for leases to expire.
const DEAD_END: Duration = Duration::from_secs(40);

/// The operator of a cluster, on the machine of its backup agent.
#[derive(Debug)]
pub struct Operator<'a> {
    cluster: &'a ScratchCluster,
    backup: Option<&'a Backup>,
    /// The advice and the plans that were accepted, as they were shown before anything was applied.
    pub accepted: String,
    /// The last finding of lost messages whose advice was followed. It stays until they are expunged.
    lost: Value,
    /// What the last command printed.
    answer: String,
}

impl<'a> Operator<'a> {
    /// An operator who has not looked yet.
    pub fn of(cluster: &'a ScratchCluster, backup: Option<&'a Backup>) -> Self {
        Self { cluster, backup, accepted: String::new(), lost: Value::Null, answer: String::new() }
    }

    /// Follows the advice until every copy is well and has been scrubbed, and returns that status.
    pub fn recover(&mut self) -> anyhow::Result<Value> {
        let (begun, mut progress) = (SystemTime::now(), Instant::now());
        wait::until(PATIENCE, || {
            let status = ask::status(self.cluster)?;
            let verdict = &status["verdict"];
            let is_settled = |cause: &Value| cause["message"] == self.lost && !self.lost.is_null();
            let mut open = ask::items(&verdict["causes"]).filter(|cause| !is_settled(cause));
            let (first, advice) = match is_settled(&verdict["causes"][0]) {
                true => open.next().map_or((&Value::Null, &Value::Null), |cause| (cause, cause)),
                false => (&verdict["causes"][0], verdict),
            };
            let is_served = verdict["state"] == "well" || verdict["state"] == "at_risk";
            // A repair that is in progress is no finding yet.
            let is_well = |it: &Value| {
                (it["status"] == "Healthy" || it["status"] == "Mounted")
                    && it["damage"]["unrepaired_bodies"].as_u64().unwrap_or(0) == 0
            };
            if is_served && first["severity"] != "ERROR" {
                if ask::items(&status["copies"]).all(is_well) && damage::is_scrubbed(&status, begun)
                {
                    return Ok(status.clone());
                }
            } else if let Some(command) =
                advice["command"].as_str().filter(|_| advice["wait"] != true)
            {
                if self.obey(command, &advice["advice"])? {
                    progress = Instant::now();
                }
                if first["code"] == "MESSAGE_LOST" {
                    self.lost = first["message"].clone();
                }
            }
            if is_served {
                progress = Instant::now();
            }
            let copies = ask::items(&status["copies"]).filter(|it| !is_well(it));
            let copies: String = copies
                .map(|it| format!("\n{} on {}: {}", it["database"], it["node"], it["message"]))
                .collect();
            let seen =
                format!("{}: {}{copies}\n{}", verdict["summary"], verdict["advice"], self.answer);
            anyhow::ensure!(progress.elapsed() < DEAD_END, "the advice leads nowhere: {seen}");
            wait::not_yet(seen)
        })
    }

    /// Types a command, and applies it if it is a plan. Returns whether a plan was applied.
    fn obey(&mut self, command: &str, advice: &Value) -> anyhow::Result<bool> {
        if self.enter(command)? != 10 {
            return Ok(false);
        }
        // What a plan has found can change the advice.
        let status = ask::status(self.cluster)?;
        if !ask::items(&status["verdict"]["causes"]).any(|cause| cause["command"] == command) {
            return Ok(false);
        }
        let plan = self.answer.clone();
        let next = plan.lines().find_map(|line| line.strip_prefix("Next: "));
        let code = self.enter(next.with_context(|| format!("a plan names no command: {plan}"))?)?;
        self.accepted += &format!("{advice}\n{plan}");
        Ok(code == 0)
    }

    fn enter(&mut self, line: &str) -> anyhow::Result<i32> {
        let words = line.strip_prefix("dagctl ").with_context(|| format!("no command: {line}"))?;
        let mut command = self.cluster.command(words.split_whitespace());
        command.envs(self.backup.map(|it| ("HOLDFAST_BACKUP_SETTINGS", it.settings())));
        let ending = ask::within(command, PATIENCE)?;
        let is_repeated = self.answer.starts_with(&format!("$ {line}\n"));
        self.answer = format!("$ {line}\n{}", ending.words);
        if !is_repeated || ending.code == 10 {
            eprintln!("{}(exit code {})", self.answer, ending.code);
        }
        Ok(ending.code)
    }
}
