//! A site activation or a recovery: a site becomes the one that serves, or every database serves again.

use std::time::{Duration, Instant};

use active_manager::sources::Source;
use dag_api::admin::v1::{
    ActivateSiteRequest, ActivateSiteResponse, Database, GetStatusResponse, LossVerdict,
    PlanSiteActivationRequest, SiteDatabase, SiteFate,
};
use serde::Serialize;

use super::{Approval, command};
use crate::admin::{Admin, Client};
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::names::Names;
use crate::operation::ATTEMPT;
use crate::recoveries::better;
use crate::time::moment;
use crate::view::sites::Missing;

/// Between two looks at sites that are not settled.
const LOOK: Duration = Duration::from_millis(500);
/// The check that fails only for a moment.
const SETTLED: &str = "sites-settled";
/// The checks that a plan waits for.
const PASSING: [&str; 3] = [SETTLED, "survivor-gate", "source-being-read"];

/// What is asked for.
#[derive(Debug, Clone, Copy)]
pub struct Goal<'a> {
    /// The nodes choose the site of a recovery that names none.
    pub site: &'a str,
    /// The sites and nodes that are declared lost.
    pub lost: &'a [String],
    /// Every database is to serve, wherever that is.
    pub is_recovery: bool,
}

impl Goal<'_> {
    /// The command that executes the plan with this token.
    pub fn command(self, token: &str) -> String {
        let lost = self.lost.join(",");
        let options = [("lost", &*lost), ("apply", token)];
        match self.is_recovery {
            true => command(&["recover", "--site", self.site], options),
            false => command(&["site", "activate", self.site], options),
        }
    }

    fn request(self) -> ActivateSiteRequest {
        let (site, lost) = (self.site.to_owned(), self.lost.to_vec());
        ActivateSiteRequest { site, lost, recover: self.is_recovery, ..Default::default() }
    }

    fn failure(self) -> String {
        match self.is_recovery {
            true => "Cannot recover the DAG.".into(),
            false => format!("Cannot activate {}.", self.site),
        }
    }
}

/// The plan or the result of an activation.
#[derive(Debug, Serialize)]
pub struct Activated {
    /// The site that is to serve.
    pub site: String,
    /// The activation has completed.
    pub active: bool,
    /// It was so before.
    pub was_so: bool,
    /// Too few of the site's nodes respond, so the rest describes nothing that can happen.
    #[serde(skip)]
    pub is_unreachable: bool,
    /// A database cannot move to the site.
    #[serde(skip)]
    pub is_blocked: bool,
    /// Its goal is only that every database serves.
    #[serde(skip)]
    pub is_recovery: bool,
    /// Silent sites that are given up.
    pub lost: Vec<String>,
    /// What becomes of each database.
    pub databases: Vec<DatabaseLine>,
    /// It accepts this plan, and the loss that the plan states.
    pub token: String,
    /// Until the gates of the lost sites are surely closed.
    pub wait_ms: u64,
    /// The node that forms the control group anew; null: the group has its majority.
    pub former: Option<String>,
    /// Nodes that went on apart, and follow now.
    pub forked: Vec<String>,
    /// The sources that lose less than an old copy, for people.
    pub better_sources: Vec<String>,
    /// The databases whose only copy in the site would be their only voter.
    pub single_voter: Vec<String>,
}

/// What becomes of one database.
#[derive(Debug, Serialize)]
pub struct DatabaseLine {
    /// Its name.
    pub database: String,
    /// `serves`, `moves`, `goes on` or `waits`.
    pub fate: &'static str,
    /// Where it serves now, or whose copy it goes on from.
    pub node: Option<String>,
    /// `NOTHING`, `AFTER`, `UNKNOWN` or `NO COPY`.
    pub missing: &'static str,
    /// Everything that was acknowledged before is there.
    pub missing_after: Option<String>,
    /// What earlier losses left missing.
    pub missing_earlier: Vec<Missing>,
    /// No current copy is left, and `node` has a copy of an earlier generation.
    pub from_old_copy: bool,
    /// The nodes whose failed copies may have mail that is missing.
    pub failed_copies: Vec<String>,
    /// `salvage`, `snapshot` or `backup`; null for a copy.
    pub source: Option<String>,
    /// What a salvage loses, for people.
    pub findings: Option<String>,
}

impl DatabaseLine {
    /// What it continues from, for people.
    pub fn origin(&self) -> String {
        let node = self.node.as_deref().unwrap_or("-");
        match self.source.as_deref() {
            None if self.from_old_copy => format!("old copy on {node}"),
            None => node.to_owned(),
            Some("salvage") => format!("failed copy on {node}"),
            Some("backup") => "backup".to_owned(),
            Some(source) => format!("{source} on {node}"),
        }
    }

    /// Whether the caller has to restore it from the backup.
    pub fn needs_backup(&self) -> bool {
        self.source.as_deref() == Some(Source::Backup.name())
    }

    fn of(known: &SiteDatabase, names: &Names) -> Self {
        let fate = match known.fate() {
            SiteFate::Serves => "serves",
            SiteFate::Moves => "moves",
            SiteFate::GoesOn => "goes on",
            SiteFate::Waits | SiteFate::Unspecified => "waits",
        };
        let missing = match known.missing() {
            _ if fate == "waits" => "NO COPY",
            LossVerdict::Zero => "NOTHING",
            _ if known.missing_after_ms > 0 => "AFTER",
            _ => "UNKNOWN",
        };
        let node = (known.node_id != 0).then(|| names.name(known.node_id));
        let missing_after = (missing == "AFTER").then(|| moment(known.missing_after_ms)).flatten();
        let missing_earlier = known.earlier_losses.iter().map(Missing::of).collect();
        let (database, from_old_copy) = (known.name.clone(), known.from_old_copy);
        Self {
            database,
            fate,
            node,
            missing,
            missing_after,
            missing_earlier,
            from_old_copy,
            failed_copies: names.list(&known.failed_copy_nodes),
            source: Some(known.source.clone()).filter(|it| !it.is_empty()),
            findings: Some(known.findings.clone()).filter(|it| !it.is_empty()),
        }
    }
}

impl Activated {
    /// As a node tells it. The status has the sources that lose less than an old copy, and the present voters.
    pub fn of(goal: Goal<'_>, answer: &ActivateSiteResponse, status: &GetStatusResponse) -> Self {
        let names = Names::of(status);
        let fails = |name: &str| answer.checks.iter().any(|it| it.name == name && !it.passed);
        let databases =
            Vec::from_iter(answer.databases.iter().map(|it| DatabaseLine::of(it, &names)));
        let old = databases.iter().filter(|line| line.from_old_copy);
        let better = old.flat_map(|line| better(status, &line.database, Source::Copy, None));
        let arrives = |name: &str| {
            databases.iter().any(|it| it.database == name && matches!(it.fate, "moves" | "goes on"))
        };
        let changes_sites = !goal.is_recovery || !answer.lost.is_empty();
        let alone = status.databases.iter().filter(|it| would_vote_alone(status, it, goal.site));
        let alone = alone.filter(|it| changes_sites && arrives(&it.name));
        Self {
            site: goal.site.to_owned(),
            is_recovery: goal.is_recovery,
            active: false,
            was_so: answer.was_so,
            is_unreachable: fails("site-answers"),
            is_blocked: fails("databases-can-move"),
            lost: answer.lost.clone(),
            token: answer.token.clone(),
            wait_ms: answer.wait_ms,
            former: (answer.former_node != 0).then(|| names.name(answer.former_node)),
            forked: names.list(&answer.forked_nodes),
            better_sources: better.collect(),
            single_voter: alone.map(|it| it.name.clone()).collect(),
            databases,
        }
    }

    /// What the last line of a plan adds if not every database would serve.
    pub fn shortfall(&self) -> String {
        let waiting = self.databases.iter().filter(|line| line.fate == "waits");
        match waiting.map(|line| line.database.as_str()).collect::<Vec<_>>() {
            none if none.is_empty() => String::new(),
            all if all.len() == self.databases.len() => ", but no database would serve".into(),
            some => format!(", but {} would not serve", some.join(", ")),
        }
    }

    /// Whether acknowledged mail may be missing or out of reach afterwards.
    pub fn may_lack_mail(&self) -> bool {
        self.databases.iter().any(|line| line.missing != "NOTHING")
    }

    /// What has to be known about the missing mail and accounts, one paragraph each.
    pub fn caveats(&self) -> Vec<String> {
        let named = |wanted: fn(&DatabaseLine) -> bool| {
            let names = self.databases.iter().filter(|it| wanted(it)).map(|it| &*it.database);
            Some(names.collect::<Vec<_>>().join(", ")).filter(|names| !names.is_empty())
        };
        let old = named(|line| line.from_old_copy).map(|names| {
            format!(
                "LAST RESORT: only old copies are left of {names}. They have none of the mail \
                 that was accepted after these databases continued elsewhere."
            )
        });
        let failed = |waits: bool| {
            let lines = self.databases.iter().filter(|line| (line.fate == "waits") == waits);
            let lines = lines.filter(|line| !line.failed_copies.is_empty());
            let copies =
                lines.map(|it| format!("{} ({})", it.database, it.failed_copies.join(", ")));
            Some(copies.collect::<Vec<_>>().join(", ")).filter(|copies| !copies.is_empty())
        };
        let merged = failed(false).map(|copies| {
            format!(
                "Failed or replaced copies of {copies} may have newer mail. What is readable of them is merged \
                 automatically, and `dagctl site status` shows the result."
            )
        });
        let unsalvaged = failed(true).map(|copies| {
            format!(
                "Only failed copies are left of {copies}. They are kept, and `dagctl recover --plan` \
                 then compares a salvage with the other sources."
            )
        });
        let waiting = named(|line| line.fate == "waits" && line.failed_copies.is_empty())
            .map(|names| format!("{} has no copy of {names}, and cannot serve them.", self.site));
        let salvaged = self.databases.iter();
        let salvaged =
            salvaged.filter_map(|it| Some(format!("{}: {}.", it.database, it.findings.as_ref()?)));
        let restored = named(|line| line.source.as_deref() == Some("snapshot")).map(|names| {
            format!(
                "If a mailbox was moved into {names} after the snapshot, it comes back empty. The \
                 plan of `dagctl db restore` names such mailboxes."
            )
        });
        let downloaded = named(DatabaseLine::needs_backup).map(|names| {
            format!(
                "The mailboxes of {names} are restored into a new database, or their interrupted \
                 restore is resumed. That needs `dagctl recover` on a machine that has the backup's key."
            )
        });
        let lacks_accounts = |line: &DatabaseLine| {
            line.database == "directory" && matches!(line.missing, "AFTER" | "UNKNOWN")
        };
        let accounts = self.databases.iter().any(lacks_accounts);
        let alone = (!self.single_voter.is_empty()).then(|| {
            format!(
                "{} has only one copy of {}. New mail then needs the other site or a witness as its \
                 second disk, and there is no automatic failover.",
                self.site,
                self.single_voter.join(", ")
            )
        });
        let recovery = "Missing mail is recovered automatically when a node that has it returns.";
        let loses_nodes = !self.lost.is_empty() || self.former.is_some();
        let may_return = |it: &DatabaseLine| {
            it.missing != "NOTHING" && (loses_nodes || (it.source.is_none() && it.fate != "waits"))
        };
        let may_return = self.databases.iter().any(may_return);
        let mut lacking = self.databases.iter().filter(|it| it.missing != "NOTHING");
        let rights = match lacking.all(|it| it.source.as_deref() == Some("snapshot")) {
            true => crate::plan::RECENT_RIGHTS_RETURN,
            false => crate::plan::RIGHTS_RETURN,
        };
        old.into_iter()
            .chain(self.better_sources.iter().cloned())
            .chain(salvaged)
            .chain(restored)
            .chain(downloaded)
            .chain(merged)
            .chain(unsalvaged)
            .chain(waiting)
            .chain(alone)
            .chain(may_return.then(|| recovery.into()))
            .chain(self.may_lack_mail().then(|| rights.into()))
            .chain(accounts.then(|| crate::plan::ACCOUNTS_RETURN.into()))
            .collect()
    }

    /// What the activation would do, one paragraph on each line.
    pub fn situation(&self) -> String {
        let Self { site, former, .. } = self;
        if self.is_unreachable {
            return format!("{site} cannot take over: too few of its nodes respond.");
        }
        if self.is_blocked {
            return format!("{site} cannot take over now, because not every database can move.");
        }
        let count = |fate: &str| self.databases.iter().filter(|line| line.fate == fate).count();
        let (lost, forked) = (self.lost.join(", "), self.forked.join(", "));
        let (begin, pause) = (count("goes on"), count("serves"));
        let begins = units::show::counted(begin as u64, "database starts", "databases start");
        let databases = format!("{begins} serving, {pause} pause briefly.");
        match former {
            Some(_) if !forked.is_empty() => format!(
                "FORKED: {forked} continued separately (split brain). {site} is chosen: those \
                 nodes stop serving, and the mail they accepted is merged.\n{databases}"
            ),
            Some(_) => format!(
                "The control group has no majority. {site} continues with the reachable \
                 nodes: {databases}\nIf any unreachable nodes are still running, they serve \
                 any client that can reach them: power them off.\nIf they keep running, the mail \
                 they accept is merged when they are reachable again."
            ),
            None if lost.is_empty() && self.is_recovery => {
                format!("{begins} serving. The others are not affected.")
            }
            None if lost.is_empty() && begin == 0 => match (count("moves"), self.databases.len()) {
                (moving, all) if moving == all => {
                    format!("All databases and the directory move to {site}, and nothing is lost.")
                }
                (1, all) => format!("1 of {all} databases moves to {site}, and nothing is lost."),
                (moving, all) => {
                    format!("{moving} of {all} databases move to {site}, and nothing is lost.")
                }
            },
            None if lost.is_empty() => format!("{site} takes over: {databases}"),
            None => format!("{lost} is unreachable, and {site} continues without it: {databases}"),
        }
    }
}

/// With two sites and no voting witness, the active site has the majority of the voters, so a single copy is the only one.
fn would_vote_alone(status: &GetStatusResponse, database: &Database, site: &str) -> bool {
    let nodes = status.nodes.iter().flat_map(|it| &it.node);
    let hosts = nodes.filter(|it| database.copy_nodes.contains(&it.node_id));
    let (here, others): (Vec<_>, Vec<_>) = hosts.partition(|it| it.site == site);
    here.len() == 1
        && others.iter().all(|it| it.site == others[0].site)
        && database.voters.iter().all(|it| database.copy_nodes.contains(it))
}

/// The plan, once every node either responds or has been silent for long enough and the sources have been read, or
/// after `patience` without progress.
pub async fn plan(
    goal: Goal<'_>,
    patience: Duration,
    admin: &Admin,
    say: impl Fn(String),
) -> Result<ActivateSiteResponse> {
    let request = PlanSiteActivationRequest { request: Some(goal.request()) };
    let admin = admin.clone().changing_nothing(true);
    let (mut end, mut told) = (Instant::now() + patience, None);
    loop {
        let doing = goal.failure();
        let planned = admin.change(&doing, ATTEMPT, &request, Client::plan_site_activation).await?;
        let answer = planned.plan.unwrap_or_default();
        let unsure = answer.checks.iter().find(|it| PASSING.contains(&&*it.name) && !it.passed);
        let Some(unsure) = unsure.filter(|_| Instant::now() + LOOK < end) else {
            return Ok(answer);
        };
        let is_reading = unsure.name == PASSING[2];
        if told.is_none() || (is_reading && told.as_ref() != Some(&unsure.value)) {
            let what =
                if unsure.name == SETTLED { " for nodes to respond or time out" } else { "" };
            say(format!("waiting{what}: {}", unsure.value));
            (end, told) = (Instant::now() + patience, Some(unsure.value.clone()));
        }
        tokio::time::sleep(LOOK).await;
    }
}

/// Starts the operation. It continues without the caller. Like [`plan`], this waits for the sites to settle.
pub async fn start(
    goal: Goal<'_>,
    approval: Approval,
    admin: &Admin,
) -> Result<ActivateSiteResponse> {
    let Approval { token, request_id, reason } = approval;
    let request = ActivateSiteRequest { token, request_id, reason, ..goal.request() };
    let end = Instant::now() + admin.patience();
    loop {
        match admin.change(&goal.failure(), ATTEMPT, &request, Client::activate_site).await {
            Err(it) if it.check.as_deref() == Some(SETTLED) && Instant::now() + LOOK < end => {
                tokio::time::sleep(LOOK).await;
            }
            // An earlier attempt has reached a node that has failed since.
            Err(it) if it.why.iter().any(|why| why.contains("promised another node")) => {
                let why = "it may have begun on a node that has just failed, and continues if that node returns";
                return Err(Failure { exit: Exit::Unknown, ..it.why(why).next("dagctl status") });
            }
            answer => return answer,
        }
    }
}

/// What a site serves after an activation that did not complete.
pub fn served(status: &GetStatusResponse, site: &str) -> String {
    let nodes = status.nodes.iter().filter_map(|node| node.node.as_ref());
    let here: Vec<u64> = nodes.filter(|node| node.site == site).map(|node| node.node_id).collect();
    let all = status.databases.len();
    match status.databases.iter().filter(|it| here.contains(&it.active_node)).count() {
        0 => format!("{site} serves no database."),
        served if served < all => format!("{site} serves only {served} of {all} databases."),
        _ => format!("{site} serves every database, but its activation has not completed."),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn after_a_failure_the_headline_counts_what_the_site_serves() {
        use dag_api::admin::v1::{Database, NodeIdentity, NodeStatus};
        let node = Some(NodeIdentity { node_id: 3, site: "beta".into(), ..Default::default() });
        let headline = |active: [u64; 2]| {
            let databases =
                active.map(|active_node| Database { active_node, ..Default::default() });
            let nodes = vec![NodeStatus { node: node.clone(), ..Default::default() }];
            let status =
                GetStatusResponse { nodes, databases: databases.into(), ..Default::default() };
            served(&status, "beta")
        };
        assert_eq!(headline([0, 1]), "beta serves no database.");
        assert_eq!(headline([3, 0]), "beta serves only 1 of 2 databases.");
        assert!(headline([3, 3]).starts_with("beta serves every database, but"));
    }
}
