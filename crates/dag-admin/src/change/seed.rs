//! A seed: a copy is built from another copy.

use std::time::Duration;

use dag_api::admin::v1::{
    GetStatusResponse, PlanSeedRequest, SeedCopyRequest, SeedKind, StartSeedRequest,
};

use super::{Approval, command};
use crate::admin::{Admin, Client};
use crate::check::check;
use crate::failure::Result;
use crate::names::Names;
use crate::plan::Plan;

const ATTEMPT: Duration = Duration::from_secs(8);

/// Which copy is seeded, and how.
#[derive(Debug, Clone, Copy)]
pub struct Seed<'a> {
    /// Whether the copy is filled, rebuilt or added.
    pub kind: SeedKind,
    /// The database's name.
    pub database: &'a str,
    /// The name or number of the copy's node.
    pub node: &'a str,
    /// The source node. `None` selects the best one.
    pub from: Option<&'a str>,
    /// 0 means unlimited.
    pub bytes_per_second: u64,
    /// The directory for the copy. If it is empty, the copy stays where it is.
    pub path: &'a str,
    /// Nothing of the old copy is reused.
    pub whole: bool,
}

/// What a seed would do.
#[derive(Debug)]
pub struct SeedPlan {
    /// Its steps, checks and token.
    pub whole: Plan,
    /// The node from which the copy would be seeded now.
    pub from: Option<String>,
}

impl Seed<'_> {
    /// Plans it.
    pub async fn plan(self, status: &GetStatusResponse, admin: &Admin) -> Result<SeedPlan> {
        let names = Names::of(status);
        let request = PlanSeedRequest { request: Some(self.request(&names)?) };
        let admin = admin.clone().changing_nothing(true);
        let mut whole = Plan::new(format!("{}@{}", self.database, self.node), "be seeded");
        let planned = admin.change("Cannot make a plan.", ATTEMPT, &request, Client::plan_seed);
        let planned = match planned.await {
            Ok(planned) => planned,
            Err(failure) => return Ok(SeedPlan { whole: whole.judged(Err(failure))?, from: None }),
        };
        whole.checks = planned.checks.iter().map(check).collect();
        whole.steps = planned.steps;
        whole.token = Some(planned.token).filter(|token| !token.is_empty());
        Ok(SeedPlan {
            whole,
            from: (planned.from_node != 0).then(|| names.name(planned.from_node)),
        })
    }

    /// Starts it, and returns its operation.
    pub async fn start(self, approval: Approval, names: &Names, admin: &Admin) -> Result<u64> {
        let Approval { token, request_id, reason } = approval;
        let request = SeedCopyRequest { request_id, reason, ..self.request(names)? };
        let doing = format!("Cannot seed {}@{}.", self.database, self.node);
        let request = StartSeedRequest { request: Some(request), token };
        Ok(admin.change(&doing, ATTEMPT, &request, Client::start_seed).await?.operation)
    }

    /// The command that executes a plan.
    pub fn command(self, plan: &SeedPlan) -> String {
        let verb = match self.kind {
            SeedKind::Reseed => "reseed",
            SeedKind::Add => "add",
            SeedKind::Seed | SeedKind::Unspecified => "seed",
        };
        let copy = format!("{}@{}", self.database, self.node);
        let mut words = vec!["copy", verb, &copy];
        words.extend(self.whole.then_some("--whole"));
        let limit = (self.bytes_per_second > 0).then(|| format!("{}B/s", self.bytes_per_second));
        let options = [
            ("from", self.from),
            ("limit", limit.as_deref()),
            ("path", Some(self.path)),
            ("apply", plan.whole.token.as_deref()),
        ];
        command(&words, options.map(|(option, value)| (option, value.unwrap_or_default())))
    }

    fn request(self, names: &Names) -> Result<SeedCopyRequest> {
        Ok(SeedCopyRequest {
            database_name: self.database.to_owned(),
            node_id: names.number(self.node)?,
            kind: self.kind.into(),
            from_node: self.from.map_or(Ok(0), |node| names.number(node))?,
            bytes_per_second: self.bytes_per_second,
            path: self.path.to_owned(),
            whole: self.whole,
            ..SeedCopyRequest::default()
        })
    }
}
