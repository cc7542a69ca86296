//! `dagctl site activate`: a site becomes the one that serves.

pub mod recover;
mod site_status;

use std::time::{Duration, Instant};

use dag_admin::view::sites::Missing;
use dag_api::admin::v1::{
    ActivateSiteRequest, ActivateSiteResponse, GetStatusResponse, LossVerdict, SiteDatabase,
    SiteFate,
};
use serde::Serialize;

use crate::admin::{Admin, Client};
use crate::change::{Change, ChangeArgs, Object};
use crate::checks::CheckLine;
use crate::failure::{Failure, Result};
use crate::names::Names;
use crate::operation::ATTEMPT;
use crate::output::{Form, span, table};
use crate::time::moment;

/// Between two looks at sites that are not settled.
const LOOK: Duration = Duration::from_millis(500);
/// Covers the two lease periods of silence and the reform of the databases, unless `--timeout` is given.
const PATIENCE: Duration = Duration::from_secs(120);

/// What can be done with sites.
#[derive(Debug, clap::Subcommand)]
pub enum Site {
    /// Move all databases to a site, for a site switchover or disaster recovery
    ///
    /// An unreachable site is declared lost. Messages that only that site holds are unavailable
    /// until it returns, and are lost if it never does. Run the command with --plan first to see
    /// what may be missing.
    Activate(ActivateArgs),
    /// Show the active site, what its loss would cost, and what was recovered from a lost site
    Status,
}

/// Which site serves, and what is accepted for it.
#[derive(Debug, clap::Args)]
pub struct ActivateArgs {
    /// Site to activate
    site: String,
    /// Confirm that these unreachable sites or nodes are powered off. Required only if the plan
    /// asks for it
    #[arg(long, value_name = "SITE|NODE", value_delimiter = ',')]
    lost: Vec<String>,
    /// Execute the plan that --plan printed with this token, and accept the possible data loss that
    /// it reported
    #[arg(long, value_name = "TOKEN", conflicts_with = "plan")]
    apply: Option<String>,
    #[command(flatten)]
    how: ChangeArgs,
}

/// The site that serves.
#[derive(Debug, Serialize)]
struct Activated {
    site: String,
    active: bool,
    /// It was so before.
    was_so: bool,
    /// Too few of the site's nodes respond, so the rest describes nothing that can happen.
    #[serde(skip)]
    is_unreachable: bool,
    /// Silent sites that are given up.
    lost: Vec<String>,
    databases: Vec<Line>,
    token: String,
    /// Until the gates of the lost sites are surely closed.
    wait_ms: u64,
    /// The node that forms the control group anew; null: the group has its majority.
    former: Option<String>,
    /// Nodes that went on apart, and follow now.
    forked: Vec<String>,
}

#[derive(Debug, Serialize)]
struct Line {
    database: String,
    /// `serves`, `moves`, `goes on` or `waits`.
    fate: &'static str,
    /// Where it serves now, or whose copy it goes on from.
    node: Option<String>,
    /// `NOTHING`, `AFTER`, `UNKNOWN` or `NO COPY`.
    missing: &'static str,
    /// Everything that was acknowledged before is there.
    missing_after: Option<String>,
    /// What earlier losses left missing.
    missing_earlier: Vec<Missing>,
    /// No current copy is left, and `node` has a copy of an earlier generation.
    from_old_copy: bool,
}

impl Object for Activated {
    fn name(&self) -> &str {
        &self.site
    }

    fn mark_changed(&mut self) {
        self.active = true;
    }

    fn headline(&self) -> String {
        let Self { site, lost, databases, wait_ms, .. } = self;
        let lost = lost.join(", ");
        if self.was_so {
            return format!("{site} is already active; nothing was changed");
        }
        if self.active {
            return match lost.is_empty() {
                true => format!("{site} is active"),
                false => {
                    format!(
                        "{site} is active without {lost}, which rejoins once it has fully \
                         recovered"
                    )
                }
            };
        }
        if self.is_unreachable {
            return format!("{site} cannot take over: too few of its nodes respond.");
        }
        let mut text = self.situation();
        if *wait_ms > 0 {
            text.push_str(&format!(
                "\nThe gates there are guaranteed to be closed in {}.",
                span(*wait_ms)
            ));
        }
        let rows = databases
            .iter()
            .filter(|line| line.fate != "serves" || !line.missing_earlier.is_empty())
            .map(|line| {
                let node = line.node.clone().unwrap_or_else(|| "-".into());
                let after = line.missing_after.as_deref().unwrap_or_default();
                let earlier =
                    line.missing_earlier.iter().map(|it| format!("; earlier: {}", it.words()));
                let now = format!("{} {after}", line.missing).trim().to_owned();
                [line.database.clone(), node, now + &earlier.collect::<String>()]
            });
        let rows: Vec<_> = rows.collect();
        if !rows.is_empty() {
            text.push_str(&format!("\n\n{}\n", table(["DATABASE", "FROM", "MISSING"], rows)));
        }
        let named = |wanted: fn(&Line) -> bool| {
            let names = databases.iter().filter(|line| wanted(line)).map(|line| &*line.database);
            Some(names.collect::<Vec<_>>().join(", ")).filter(|names| !names.is_empty())
        };
        if let Some(names) = named(|line| line.from_old_copy) {
            text.push_str(&format!(
                "LAST RESORT: only old copies are left of {names}. They have none of the mail \
                 that was accepted after these databases continued elsewhere.\n"
            ));
        }
        if let Some(names) = named(|line| line.fate == "waits") {
            text.push_str(&format!("{site} has no copy of {names}, and cannot serve them.\n"));
        }
        if databases.iter().any(|line| line.missing != "NOTHING") {
            text.push_str(
                "Missing mail is recovered automatically when a node that has it returns.\n",
            );
        }
        text
    }
}

impl AsRef<Self> for Activated {
    fn as_ref(&self) -> &Self {
        self
    }
}

impl Activated {
    fn of(site: String, answer: &ActivateSiteResponse, names: &Names) -> Self {
        Self {
            site,
            active: false,
            was_so: answer.was_so,
            is_unreachable: answer.checks.iter().any(|it| it.name == "site-answers" && !it.passed),
            lost: answer.lost.clone(),
            databases: answer.databases.iter().map(|known| line(known, names)).collect(),
            token: answer.token.clone(),
            wait_ms: answer.wait_ms,
            former: (answer.former_node != 0).then(|| names.name(answer.former_node)),
            forked: answer.forked_nodes.iter().map(|node| names.name(*node)).collect(),
        }
    }

    /// What the last line of a plan adds if not every database would serve.
    fn shortfall(&self) -> String {
        let waiting = self.databases.iter().filter(|line| line.fate == "waits");
        match waiting.map(|line| line.database.as_str()).collect::<Vec<_>>() {
            none if none.is_empty() => String::new(),
            all if all.len() == self.databases.len() => ", but no database would serve".into(),
            some => format!(", but {} would not serve", some.join(", ")),
        }
    }

    fn situation(&self) -> String {
        let Self { site, former, .. } = self;
        let count = |fate: &str| self.databases.iter().filter(|line| line.fate == fate).count();
        let (lost, forked) = (self.lost.join(", "), self.forked.join(", "));
        let (begin, pause) = (count("goes on"), count("serves"));
        let databases = format!("{begin} databases start serving, {pause} pause briefly.");
        match former {
            Some(_) if !forked.is_empty() => format!(
                "FORKED: {forked} continued separately (split brain). {site} is chosen: those \
                 nodes stop serving, and the mail they accepted is merged.\n{databases}"
            ),
            Some(_) => format!(
                "The reachable nodes are not a majority of the control group. {site} continues \
                 with them: {databases}\nIf the unreachable nodes are still running, they serve \
                 any client that can reach them: power them off.\nIf they keep running, the mail \
                 they accept is merged when they are reachable again."
            ),
            None if lost.is_empty() && begin == 0 => {
                format!("{} databases move to {site}, and nothing is lost.", count("moves"))
            }
            None if lost.is_empty() => format!("{site} takes over: {databases}"),
            None => format!("{lost} is unreachable, and {site} continues without it: {databases}"),
        }
    }
}

/// Carries a command about sites out.
pub async fn run(command: Site, admin: &Admin, form: Form) -> Result {
    match command {
        Site::Activate(args) => activate(args, admin, form).await,
        Site::Status => site_status::run(admin, form).await,
    }
}

async fn activate(args: ActivateArgs, admin: &Admin, form: Form) -> Result {
    let ActivateArgs { site, lost, apply, how } = args;
    let admin = &if how.plan { admin.clone() } else { admin.at_least(PATIENCE) };
    let names = Names::of(&admin.get_status().await?);
    let request = ActivateSiteRequest {
        site: site.clone(),
        lost,
        plan_only: true,
        reason: how.reason,
        ..ActivateSiteRequest::default()
    };
    let mut answer = settled(&request, admin, form).await?;
    if !how.plan && !answer.was_so && answer.operation == 0 {
        let token = apply.unwrap_or_default();
        let request = ActivateSiteRequest { plan_only: false, token, ..request.clone() };
        answer = ask(request, admin).await?;
    }
    let mut change =
        Change::new(Activated::of(site, &answer, &names), answer.steps, &answer.checks);
    if answer.was_so {
        return change.done(form);
    }
    change.apply = format!("{} --apply {}", change.apply, answer.token);
    change.look = "dagctl site status".into();
    end(change, answer.operation, (&request.site, "become the active site"), admin, form).await
}

/// As [`Change::end`], with a headline that says what the site would serve, or what it serves after a failure.
async fn end<T: Object + AsRef<Activated>>(
    change: Change<T>,
    operation: u64,
    (site, verb): (&str, &str),
    admin: &Admin,
    form: Form,
) -> Result {
    if operation == 0 {
        let qualified = format!("{verb}{}", change.object.as_ref().shortfall());
        let verb = if change.checks.iter().any(CheckLine::fails) { verb } else { &qualified };
        return change.end(0, verb, admin, form).await;
    }
    let Err(failure) = change.end(operation, verb, admin, form).await else { return Ok(()) };
    let Ok(status) = admin.get_status().await else { return Err(failure) };
    let why = std::iter::once(failure.what.clone()).chain(failure.why.iter().cloned()).collect();
    Err(Failure { what: served(&status, site), why, ..failure })
}

/// What a site serves after an activation that did not complete.
fn served(status: &GetStatusResponse, site: &str) -> String {
    let nodes = status.nodes.iter().filter_map(|node| node.node.as_ref());
    let here: Vec<u64> = nodes.filter(|node| node.site == site).map(|node| node.node_id).collect();
    let all = status.databases.len();
    match status.databases.iter().filter(|it| here.contains(&it.active_node)).count() {
        0 => format!("{site} serves no database."),
        served if served < all => format!("{site} serves only {served} of {all} databases."),
        _ => format!("{site} serves every database, but its activation has not completed."),
    }
}

/// The plan, once every node answers or is silent for good.
async fn settled(
    request: &ActivateSiteRequest,
    admin: &Admin,
    form: Form,
) -> Result<ActivateSiteResponse> {
    let (end, mut told) = (Instant::now() + admin.patience(), false);
    loop {
        let answer = ask(request.clone(), admin).await?;
        let unsure = answer.checks.iter().find(|it| it.name == "sites-settled" && !it.passed);
        let Some(unsure) = unsure.filter(|_| Instant::now() + LOOK < end) else {
            return Ok(answer);
        };
        if !std::mem::replace(&mut told, true) {
            form.say(format!("waiting for nodes to respond or time out: {}", unsure.value));
        }
        tokio::time::sleep(LOOK).await;
    }
}

async fn ask(mut request: ActivateSiteRequest, admin: &Admin) -> Result<ActivateSiteResponse> {
    request.request_id = uuid::Uuid::new_v4().to_string();
    let doing = format!("Cannot activate {}.", request.site);
    admin.change(&doing, ATTEMPT, &request, Client::activate_site).await
}

fn line(known: &SiteDatabase, names: &Names) -> Line {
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
    Line { database, fate, node, missing, missing_after, missing_earlier, from_old_copy }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plan_says_what_is_missing_of_each_database() {
        let names = Names::of(&Default::default());
        let database = |name: &str, fate: SiteFate, missing: LossVerdict| SiteDatabase {
            name: name.into(),
            fate: fate.into(),
            node_id: 0,
            missing: missing.into(),
            missing_after_ms: if name == "DB5" { 1_766_400_000_900 } else { 0 },
            earlier_losses: vec![],
            from_old_copy: name == "DB5",
        };
        let databases = [
            database("DB1", SiteFate::GoesOn, LossVerdict::Unknown),
            database("DB2", SiteFate::GoesOn, LossVerdict::Zero),
            database("DB3", SiteFate::Waits, LossVerdict::Unspecified),
            database("DB4", SiteFate::Serves, LossVerdict::Zero),
            database("DB5", SiteFate::GoesOn, LossVerdict::Unknown),
        ];
        let activated = Activated {
            site: "beta".into(),
            active: false,
            was_so: false,
            is_unreachable: false,
            lost: vec!["alpha".into()],
            databases: databases.iter().map(|known| line(known, &names)).collect(),
            token: "s1-0123456789abcdef".into(),
            wait_ms: 8_400,
            former: None,
            forked: vec![],
        };
        let page = activated.headline();
        for words in [
            "alpha is unreachable",
            "3 databases start",
            "AFTER 2025-12-22T10:40:00.9Z",
            "1 pause",
            "UNKNOWN",
            "NO COPY",
            "8.4 s",
            "old copies are left of DB5.",
            "no copy of DB3,",
        ] {
            assert!(page.contains(words), "{words}: {page}");
        }
        assert!(!page.contains("DB4"), "{page}");
        assert_eq!(activated.shortfall(), ", but DB3 would not serve");
        let databases = vec![line(&databases[2], &names)];
        assert_eq!(
            Activated { databases, ..activated }.shortfall(),
            ", but no database would serve"
        );
    }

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
