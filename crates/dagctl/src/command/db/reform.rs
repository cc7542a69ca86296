//! `dagctl db reform`: a database that lost its majority goes on from the best copy that is left.
//! Many of them at once, as after the loss of a site: [`reform_all`]. `dagctl db salvage` is the same
//! from a failed copy.

use std::time::{Duration, Instant};

use active_manager::sources::Source;
use dag_admin::plan::{ACCOUNTS_RETURN, RECENT_RIGHTS_RETURN, RIGHTS_RETURN};
use dag_admin::recoveries::{better, is_unmeasured, lines};
use dag_api::admin::v1::{
    GetStatusResponse, LossVerdict, ReformDatabaseRequest, ReformDatabaseResponse,
};
use serde::Serialize;

use crate::admin::{Admin, Client};
use crate::change::{Change, ChangeArgs, Object};
use crate::command::db::arrivals::{self, Arrival};
use crate::command::db::reform_all;
use crate::command::db::reform_source::SourceFindings;
use crate::failure::Result;
use crate::names::Names;
use crate::operation::ATTEMPT;
use crate::output::Form;
use crate::time::moment;

/// How long it may take until every node has heard the reports of the others.
const HEARD: Duration = Duration::from_secs(5);

/// Which databases, and what is accepted.
#[derive(Debug, clap::Args)]
pub struct ReformArgs {
    /// Databases to recover
    #[arg(required_unless_present = "all", conflicts_with = "all", value_name = "DATABASE")]
    pub(super) databases: Vec<String>,
    /// Recover every database that has lost quorum, for example after a site outage
    #[arg(long)]
    pub(super) all: bool,
    /// Execute the plan that --plan printed with this token, and accept the possible data loss that
    /// it reported
    #[arg(long, value_name = "TOKEN", conflicts_with = "plan")]
    pub(super) apply: Option<String>,
    #[command(flatten)]
    pub(super) how: ChangeArgs,
}

/// Which database, and what is accepted.
#[derive(Debug, clap::Args)]
pub struct SalvageArgs {
    /// Database to salvage
    database: String,
    /// Execute the plan that --plan printed with this token, and accept the data loss that it
    /// reported
    #[arg(long, value_name = "TOKEN", conflicts_with = "plan")]
    apply: Option<String>,
    #[command(flatten)]
    how: ChangeArgs,
}

/// The database that goes on in a new generation.
#[derive(Debug, Serialize)]
pub(super) struct Forming {
    pub(super) database: String,
    pub(super) formed: bool,
    pub(super) generation: u32,
    /// The node whose copy it goes on from.
    pub(super) node: Option<String>,
    pub(super) verdict: &'static str,
    pub(super) verdict_reason: String,
    /// A salvage has read every copy and found nothing missing.
    no_loss_found: bool,
    /// Entries that its copy lacks of what any copy was last heard to have; null: nobody knows.
    pub(super) estimated_loss: Option<u64>,
    /// Everything that was acknowledged before is there, where something may be lost; null: not known.
    pub(super) missing_after: Option<String>,
    missing: Vec<String>,
    pub(super) token: String,
    /// The sources that lose less, for people.
    pub(super) better_sources: Vec<String>,
    /// The mailboxes that were moved into the database too late to be in its source; null: not known.
    pub(super) emptied_mailboxes: Option<Vec<Arrival>>,
    /// Null if the source was not read.
    source: Option<SourceFindings>,
    /// For people: when the snapshot was taken that it goes on from.
    #[serde(skip)]
    pub(super) taken: Option<String>,
}

impl Forming {
    /// A line for the plan, unless nothing is lost.
    pub(super) fn caveat(&self) -> String {
        let goes_back = !self.formed && (self.verdict != "ZERO" || self.taken.is_some());
        let is_directory = self.database.eq_ignore_ascii_case("directory");
        let caveat = match self.taken {
            _ if is_directory => ACCOUNTS_RETURN,
            Some(_) => RECENT_RIGHTS_RETURN,
            None => RIGHTS_RETURN,
        };
        if goes_back { format!("\n{caveat}") } else { String::new() }
    }

    /// Looks for sources that lose less than the copy.
    pub(super) fn compare(&mut self, status: &GetStatusResponse) {
        if self.verdict != "ZERO" {
            self.better_sources = better(status, &self.database, Source::Copy, None);
        }
    }
}

impl Object for Forming {
    fn name(&self) -> &str {
        &self.database
    }

    fn mark_changed(&mut self) {
        self.formed = true;
    }

    fn headline(&self) -> String {
        let Self { database, generation, verdict, verdict_reason, .. } = self;
        let emptied = match self.verdict == "ZERO" || self.no_loss_found {
            true => String::new(),
            false => arrivals::lines(self.emptied_mailboxes.as_deref()),
        };
        let better = match self.formed {
            true => emptied,
            false => emptied + &self.caveat() + &lines(&self.better_sources),
        };
        let source = self.source.as_ref().map(SourceFindings::lines).unwrap_or_default();
        match (&self.taken, self.formed) {
            (Some(taken), true) => {
                format!(
                    "{database} was restored to its state at {taken}; its other copies are \
                     reseeded from it{better}"
                )
            }
            (Some(taken), false) => {
                format!(
                    "{database} continues from its state at {taken}: {verdict_reason}{source}{better}"
                )
            }
            (None, _) => {
                let node = self.node.as_deref().unwrap_or("no copy");
                let after = self.missing_after.as_ref().map_or_else(String::new, |after| {
                    format!("\neverything acknowledged before {after} is preserved")
                });
                let loss = match self.no_loss_found {
                    true => "no loss was found".into(),
                    false => format!("what may be lost: {verdict}"),
                };
                format!(
                    "{database}: generation {generation}, from {node}\n\
                     {loss}: {verdict_reason}{after}{source}{better}"
                )
            }
        }
    }
}

/// Forms databases anew, and waits until they serve.
pub async fn run(args: ReformArgs, admin: &Admin, form: Form) -> Result {
    let [database] = args.databases.as_slice() else {
        return reform_all::run(&args, admin, form).await;
    };
    let request = ReformDatabaseRequest { database_name: database.clone(), ..Default::default() };
    run_one(request, args.apply, args.how, admin, form).await
}

/// Forms a database anew from what is readable of its failed copies, and waits until it serves.
pub async fn salvage(args: SalvageArgs, admin: &Admin, form: Form) -> Result {
    let database_name = args.database;
    let request = ReformDatabaseRequest { database_name, salvage: true, ..Default::default() };
    let plan =
        ask(ReformDatabaseRequest { plan_only: true, ..request.clone() }, admin, form).await?;
    // The plan names the better sources by the status, whose node hears of the findings a moment later.
    let end = Instant::now() + HEARD;
    while plan.source.is_some()
        && Instant::now() < end
        && is_unmeasured(&admin.get_status().await?, &request.database_name)
    {
        tokio::time::sleep(HEARD / 25).await;
    }
    run_one(request, args.apply, args.how, admin, form).await
}

async fn run_one(
    request: ReformDatabaseRequest,
    token: Option<String>,
    how: ChangeArgs,
    admin: &Admin,
    form: Form,
) -> Result {
    let (status, is_salvage) = (admin.get_status().await?, request.salvage);
    let (database, verb) = (request.database_name.clone(), verb(&request));
    let done = if request.salvage { "be salvaged" } else { "be reformed" };
    let (plan_only, token, reason) = (how.plan, token.unwrap_or_default(), how.reason);
    let answer =
        ask(ReformDatabaseRequest { plan_only, token, reason, ..request }, admin, form).await?;
    let mut change = change(&database, &answer, &Names::of(&status));
    match is_salvage {
        true => change.object.better_sources = better(&status, &database, Source::Salvage, None),
        false => change.object.compare(&status),
    }
    if change.object.emptied_mailboxes.is_none() {
        let salvaged = answer.source.as_ref().filter(|it| is_salvage && it.lost_entries == 0);
        let since_ms = salvaged.map_or(answer.missing_after_ms, |it| it.changed_at_ms);
        change.object.emptied_mailboxes =
            arrivals::since(since_ms, &database, &status, admin).await;
    }
    let again = format!("dagctl db {verb} {database}");
    change.apply = format!("{again} --apply {}", answer.token);
    change.look = format!("{again} --plan");
    change.end(answer.operation, done, admin, form).await
}

fn verb(request: &ReformDatabaseRequest) -> &'static str {
    if request.salvage { "salvage" } else { "reform" }
}

/// Has one database formed anew, or only planned. Waits while its source is read and that makes progress; otherwise
/// the answer has a failed check that says so.
pub(super) async fn ask(
    mut request: ReformDatabaseRequest,
    admin: &Admin,
    form: Form,
) -> Result<ReformDatabaseResponse> {
    request.request_id = uuid::Uuid::new_v4().to_string();
    let doing = format!("Cannot {} {}.", verb(&request), request.database_name);
    let (mut read, mut since) = (None, Instant::now());
    loop {
        let answer = admin.change(&doing, ATTEMPT, &request, Client::reform_database).await?;
        match answer.examined_bytes {
            Some(bytes) if read != Some(bytes) => {
                (read, since) = (Some(bytes), Instant::now());
                form.say(format!("{}: {} MiB read", request.database_name, bytes >> 20));
            }
            Some(_) if since.elapsed() < admin.patience() => {}
            _ => return Ok(answer),
        }
    }
}

/// An answer as people see it, before anything has come of it.
pub(super) fn change(
    database: &str,
    answer: &ReformDatabaseResponse,
    names: &Names,
) -> Change<Forming> {
    let forming = Forming {
        database: database.to_owned(),
        formed: false,
        generation: answer.generation,
        node: (answer.node_id != 0).then(|| names.name(answer.node_id)),
        verdict: verdict(answer.verdict()),
        verdict_reason: answer.verdict_reason.clone(),
        no_loss_found: answer.no_loss_found,
        estimated_loss: answer.estimated_loss,
        missing_after: moment(answer.missing_after_ms),
        missing: names.list(&answer.missing),
        token: answer.token.clone(),
        better_sources: Vec::new(),
        emptied_mailboxes: (answer.verdict() == LossVerdict::Zero).then(Vec::new),
        source: answer.source.as_ref().map(SourceFindings::of),
        taken: None,
    };
    Change::new(forming, answer.steps.clone(), &answer.checks)
}

fn verdict(verdict: LossVerdict) -> &'static str {
    match verdict {
        LossVerdict::Zero => "ZERO",
        LossVerdict::AtMost => "AT_MOST",
        // Of what nobody says nothing is hoped.
        LossVerdict::Unknown | LossVerdict::Unspecified => "UNKNOWN",
    }
}

#[cfg(test)]
pub(super) mod tests {
    use dag_api::admin::v1::MoveCheck;

    use super::*;

    pub(in super::super) fn plan(passed: bool) -> Change<Forming> {
        let check = MoveCheck {
            name: "takeover-wait".into(),
            value: "5.2 s left for n1".into(),
            limit: "closed".into(),
            passed,
            ..MoveCheck::default()
        };
        let answer = ReformDatabaseResponse {
            generation: 2,
            node_id: 3,
            verdict: LossVerdict::Unknown.into(),
            verdict_reason: "2 of 3 voters are missing".into(),
            estimated_loss: Some(0),
            missing: vec![1],
            token: "r1-00".into(),
            checks: vec![check],
            ..ReformDatabaseResponse::default()
        };
        change("DB1", &answer, &Names::default())
    }

    #[test]
    fn a_plan_says_what_may_be_lost() {
        let said = plan(true).object.headline();
        assert!(said.contains("may be lost: UNKNOWN: 2 of 3 voters are missing"), "{said}");
        let said = Forming { no_loss_found: true, ..plan(true).object }.headline();
        assert!(said.contains("no loss was found: ") && !said.contains("UNKNOWN"), "{said}");
    }
}
