//! The plans of the four changes in one shape, with their consequences in words.

use std::time::Duration;

use dag_admin::admin::Admin;
use dag_admin::change::activation::{self, Activated, DatabaseLine, Goal};
use dag_admin::change::drain::{Drain, DrainPlan};
use dag_admin::change::seed::SeedPlan;
use dag_admin::change::switchover::{self, MoveLine};
use dag_admin::check::{CheckLine, check};
use dag_admin::failure::Result;
use dag_admin::names::Names;
use dag_api::admin::v1::{ActivateSiteResponse, GetStatusResponse};

use super::wish::{Reseed, Wish, order};
use crate::layout::{Icon, Mark};
use crate::state::shown::Facts;
use crate::words::{self, counted, listed};

/// How long a plan waits for nodes that have only just fallen silent. After that, it shows the failing check.
const SETTLING: Duration = Duration::from_secs(6);

/// Whether a plan can be executed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Standing {
    Ready,
    /// A check fails, or the nodes gave no token.
    Rejected,
    /// The requested state is in effect.
    Needless,
    /// This operation is executing it already.
    Running(u64),
}

#[derive(Debug)]
pub struct Preview {
    /// What was planned. It names the choices that the plan made, so that they cannot change unseen.
    pub wish: Wish,
    pub standing: Standing,
    /// The most important consequence, in one sentence.
    pub headline: String,
    /// The others. Commands stand between backticks.
    pub consequences: Vec<String>,
    pub rows: Vec<Row>,
    pub may_lack_mail: bool,
    /// Nodes that have continued separately.
    pub is_forked: bool,
    pub steps: Vec<String>,
    pub checks: Vec<CheckLine>,
    pub token: Option<String>,
    /// The equivalent `dagctl` command.
    pub command: String,
    /// What the plan decided, apart from its rows.
    choices: Vec<(&'static str, String)>,
}

/// What happens to one database.
#[derive(Debug)]
pub struct Row {
    pub database: String,
    pub fate: Mark,
    /// What an activation may leave missing.
    pub missing: Option<Missing>,
}

#[derive(Debug)]
pub struct Missing {
    /// It is followed by `after`, if there is one.
    pub words: &'static str,
    /// In RFC 3339, and for people.
    pub after: Option<(String, String)>,
    /// What earlier losses left missing.
    pub earlier: Vec<String>,
}

impl Preview {
    /// Asks the nodes for the plan.
    pub async fn of(wish: &Wish, status: &GetStatusResponse, admin: &Admin) -> Result<Self> {
        let names = Names::of(status);
        Ok(match wish {
            Wish::Switchover { database, to, skip } => {
                let order = order(database, to.as_deref(), skip, &names)?;
                let line = switchover::plan(&order, &names, admin).await?;
                let crossing = crossing(std::slice::from_ref(&line), status);
                let mut preview = Self::switchover(to.clone(), skip, line);
                preview.consequences.splice(..0, crossing);
                preview
            }
            Wish::Drain { node, skip } => {
                let drain = Drain { node, skip };
                let plan = drain.plan(status, admin).await?;
                let crossing = crossing(&plan.moves, status);
                let mut preview = Self::drain(drain, plan);
                preview.consequences.splice(..0, crossing);
                preview
            }
            Wish::Reseed(reseed) => Self::reseed(reseed, reseed.seed().plan(status, admin).await?),
            Wish::Activation { site, is_recovery, .. } => {
                // Only what the nodes require is declared lost, whatever a link says.
                let goal = Goal { site, lost: &[], is_recovery: *is_recovery };
                let mut plan = activation::plan(goal, SETTLING, admin, drop).await?;
                let site = if site.is_empty() { plan.site.clone() } else { site.clone() };
                let lost = plan.to_declare_lost.clone();
                let goal = Goal { site: &site, lost: &lost, ..goal };
                if !lost.is_empty() {
                    plan = activation::plan(goal, Duration::ZERO, admin, drop).await?;
                }
                Self::activation(goal, plan, status)
            }
        })
    }

    /// What is compared when the plan turns out to be outdated. Figures that change all the time are left out.
    pub fn facts(&self) -> Facts {
        let row = |row: &Row| {
            let missing = row.missing.as_ref().map(|it| match it.after {
                Some(_) => "; recent mail may be missing".to_owned(),
                None => format!("; may be missing: {}", it.words.to_lowercase()),
            });
            (row.database.clone(), row.fate.word.clone() + &missing.unwrap_or_default())
        };
        let check = |it: &CheckLine| {
            let result = if it.passed { "passes" } else { "fails" };
            (format!("Check {}", it.name), result.to_owned())
        };
        let choices = self.choices.iter().map(|(subject, it)| (subject.to_string(), it.clone()));
        choices.chain(self.rows.iter().map(row)).chain(self.checks.iter().map(check)).collect()
    }

    fn new(wish: Wish, checks: Vec<CheckLine>, token: Option<String>, command: String) -> Self {
        let is_ready = token.is_some() && !checks.iter().any(CheckLine::fails);
        let standing = if is_ready { Standing::Ready } else { Standing::Rejected };
        Self {
            wish,
            standing,
            headline: String::new(),
            consequences: Vec::new(),
            rows: Vec::new(),
            may_lack_mail: false,
            is_forked: false,
            steps: Vec::new(),
            checks,
            token,
            command,
            choices: Vec::new(),
        }
    }

    fn needless(self, headline: String) -> Self {
        Self { standing: Standing::Needless, headline, ..self }
    }

    fn switchover(asked: Option<String>, skip: &[String], mut line: MoveLine) -> Self {
        line.to = line.to.or(asked);
        let (command, is_there) = (line.command(skip), line.is_there());
        let MoveLine { database, from, to, steps, checks, token, copies, .. } = line;
        let wish =
            Wish::Switchover { database: database.clone(), to: to.clone(), skip: skip.into() };
        let mut preview = Self { steps, ..Self::new(wish, checks, token, command) };
        if let (true, Some(to)) = (is_there, &to) {
            preview.choices = vec![("Active copy", to.clone())];
            return preview.needless(format!("{database} is already active on {to}."));
        }
        let (Some(from), Some(to)) = (from, to) else {
            preview.headline = format!("{database} cannot move now.");
            preview.consequences = copies;
            return preview;
        };
        preview.headline = format!("{database} moves from {from} to {to}. No mail is lost.");
        preview.consequences = vec![
            format!("Deliveries and other writes wait until the copy on {to} has taken over."),
            "If automatic balancing is on, it may later move the database to its preferred copy in \
             the target's site."
                .to_owned(),
        ];
        preview.choices = vec![("Active copy", from), ("Target", to)];
        preview
    }

    fn drain(drain: Drain<'_>, plan: DrainPlan) -> Self {
        let (node, command) = (drain.node, drain.command(&plan));
        let wish = Wish::Drain { node: node.to_owned(), skip: drain.skip.to_vec() };
        let DrainPlan { whole, moves, is_drained } = plan;
        let mut preview = Self::new(wish, whole.checks, whole.token, command);
        let staying = moves.iter().filter(|it| it.obstacle().is_some()).count();
        let (stay, go) = (staying as u64, (moves.len() - staying) as u64);
        preview.steps = whole.steps;
        preview.checks.extend(exceptions(&moves));
        preview.choices = vec![("In maintenance", if is_drained { "yes" } else { "no" }.into())];
        if is_drained && moves.is_empty() && preview.standing != Standing::Rejected {
            return preview
                .needless(format!("{node} is in maintenance, and no database is active there."));
        }
        let moving = counted(go, "database moves", "databases move");
        preview.headline = match (go, stay) {
            (0, 0) if preview.standing == Standing::Rejected => {
                format!("{node} cannot be drained now.")
            }
            (0, 0) => format!("{node} enters maintenance. No database is active there."),
            (0, _) => format!("No database can move off {node}."),
            (_, 0) => format!("{moving} off {node}. No mail is lost."),
            _ => {
                format!("{moving} off {node}, but {} active there.", counted(stay, "stays", "stay"))
            }
        };
        if go == 0 && stay > 0 {
            preview.standing = Standing::Rejected;
        }
        preview.consequences.push(format!(
            "No database becomes active on {node} until you undrain it, on its page or with `dagctl node \
             undrain {node}`. Its copies continue to replicate."
        ));
        if go > 0 {
            let text = "Writes to each database wait while it moves. Its target is chosen again then, and \
                 can be in another site if no copy in this one is eligible by that time, for \
                 example because another node is being drained too.";
            preview.consequences.push(text.to_owned());
        }
        let row = |line: &MoveLine| {
            let fate = match (line.obstacle(), &line.to) {
                (None, Some(to)) => Icon::OK.with(format!("Moves to {to}")),
                (check, _) => {
                    Icon::WARN.with(format!("Stays: {}", check.map_or("no target", |it| &it.name)))
                }
            };
            Row { database: line.database.clone(), fate, missing: None }
        };
        preview.rows = moves.iter().map(row).collect();
        preview.rows.sort_by_key(|row| row.fate.icon == Icon::OK);
        preview
    }

    fn reseed(reseed: &Reseed, plan: SeedPlan) -> Self {
        let command = reseed.seed().command(&plan);
        let (SeedPlan { whole, from }, Reseed { database, node, .. }) = (plan, reseed);
        let mut preview =
            Self::new(Wish::Reseed(reseed.clone()), whole.checks, whole.token, command);
        let source = from.unwrap_or_else(|| "another node".to_owned());
        let pace = match &reseed.limit {
            Some((limit, _)) => format!("at most {limit}"),
            None => "with no limit on the rate".to_owned(),
        };
        let amount = if reseed.whole { "All data" } else { "Data that cannot be reused" };
        preview.steps = whole.steps;
        preview.headline = format!("The copy of {database} on {node} is rebuilt from {source}.");
        preview.consequences = vec![
            format!(
                "{database} continues to serve. The old copy is kept until the new one is complete."
            ),
            format!("{amount} is transferred, {pace}."),
        ];
        preview.choices = vec![("Source", source)];
        preview
    }

    fn activation(goal: Goal<'_>, plan: ActivateSiteResponse, status: &GetStatusResponse) -> Self {
        let Goal { site, lost, is_recovery } = goal;
        let found = Activated::of(goal, &plan, status);
        let (command, token) =
            (goal.command(&plan.token), Some(plan.token).filter(|it| !it.is_empty()));
        let declared =
            if found.lost.is_empty() { "none".to_owned() } else { found.lost.join(", ") };
        let wish = Wish::Activation { site: site.to_owned(), lost: lost.to_vec(), is_recovery };
        let mut preview = Self::new(wish, plan.checks.iter().map(check).collect(), token, command);
        preview.choices = vec![("Sites declared lost", declared)];
        if plan.operation != 0 {
            let headline = match is_recovery {
                true => "A recovery is running already.".to_owned(),
                false => format!("{site} is being activated already."),
            };
            return Self { standing: Standing::Running(plan.operation), headline, ..preview };
        }
        if found.was_so && is_recovery {
            return preview.needless("Every database is serving.".to_owned());
        }
        if found.was_so {
            return preview.needless(format!("{site} is already the active site."));
        }
        if found.is_unreachable {
            return Self { headline: found.situation(), ..preview };
        }
        preview.headline = loss(&found);
        preview.consequences = found.situation().lines().map(str::to_owned).collect();
        if found.wait_ms > 0 {
            let wait = words::span(found.wait_ms.next_multiple_of(1_000));
            let text =
                format!("Service starts in about {wait}, when the gates there are surely closed.");
            preview.consequences.push(text);
        }
        preview.consequences.extend(found.caveats());
        preview.rows = found.databases.iter().map(activated).collect();
        preview.rows.sort_by_key(|row| row.fate.icon == Icon::OK);
        preview.may_lack_mail = found.may_lack_mail();
        preview.is_forked = !found.forked.is_empty();
        Self { steps: plan.steps, ..preview }
    }
}

/// Says which databases would leave their site, if any would.
fn crossing(moves: &[MoveLine], status: &GetStatusResponse) -> Option<String> {
    let site = |name: &Option<String>| {
        let mut nodes = status.nodes.iter().filter_map(|it| it.node.as_ref());
        nodes.find(|node| Some(&node.name) == name.as_ref()).map(|node| node.site.clone())
    };
    let leaves = |line: &&MoveLine| {
        let sites = site(&line.from).zip(site(&line.to));
        line.obstacle().is_none() && sites.is_some_and(|(from, to)| from != to)
    };
    let leaving: Vec<&str> = moves.iter().filter(leaves).map(|line| &*line.database).collect();
    (!leaving.is_empty()).then(|| format!("{} will be active in another site.", listed(&leaving)))
}

/// The checks of single moves that fail or are ignored, each name once, with the databases that it concerns.
fn exceptions(moves: &[MoveLine]) -> Vec<CheckLine> {
    let mut found: Vec<(&CheckLine, Vec<&str>)> = Vec::new();
    for line in moves {
        for check in line.checks.iter().filter(|check| !check.passed) {
            match found.iter_mut().find(|(first, _)| first.name == check.name) {
                Some((_, databases)) => databases.push(&line.database),
                None => found.push((check, vec![&line.database])),
            }
        }
    }
    let line = |(check, databases): (&CheckLine, Vec<&str>)| {
        let value = match databases.split_at(1) {
            (first, []) => format!("{}: {}", first[0], check.value),
            (first, rest) => {
                format!("{}: {} (it also fails for {})", first[0], check.value, listed(rest))
            }
        };
        CheckLine { value, ..check.clone() }
    };
    found.into_iter().map(line).collect()
}

/// The worst that an activation may leave missing.
fn loss(plan: &Activated) -> String {
    let count = |missing| plan.databases.iter().filter(|it| it.missing == missing).count() as u64;
    let databases = |count| counted(count, "database", "databases");
    // RFC 3339 in UTC sorts as time does.
    let earliest = plan.databases.iter().filter_map(|it| it.missing_after.as_deref()).min();
    match (count("NO COPY"), count("UNKNOWN"), earliest) {
        (0, 0, None) => "No acknowledged mail is lost.".to_owned(),
        (0, 0, Some(after)) => {
            format!("Mail after {} may be missing in {}.", clock(after), databases(count("AFTER")))
        }
        (0, unknown, _) => {
            format!("An unknown amount of mail may be missing in {}.", databases(unknown))
        }
        (without, ..) => format!("{} cannot serve {}.", plan.site, databases(without)),
    }
}

fn activated(line: &DatabaseLine) -> Row {
    let node = line.node.as_deref().unwrap_or("another node");
    let fate = match line.fate {
        "serves" => Icon::OK.with(format!("Stays on {node}")),
        "moves" => Icon::OK.with(format!("Moves from {node}")),
        _ if line.source.is_some() => {
            Icon::STOP.with(format!("Recovers from the {}", line.origin()))
        }
        "goes on" if line.from_old_copy => {
            Icon::STOP.with(format!("Recovers from an old copy on {node}"))
        }
        "goes on" if line.missing == "NOTHING" => Icon::OK.with(format!("Recovers on {node}")),
        "goes on" => Icon::WARN.with(format!("Recovers on {node}")),
        _ => Icon::STOP.with("No copy in this site"),
    };
    let words = match line.missing {
        "NOTHING" => "Nothing",
        "AFTER" => "Mail after",
        "NO COPY" => "Everything",
        _ => "An unknown amount",
    };
    let earlier = line.missing_earlier.iter().map(|it| match &it.after {
        Some(after) => format!("mail after {}", clock(after)),
        None => "an unknown amount".to_owned(),
    });
    let after = line.missing_after.as_ref().map(|after| (after.clone(), clock(after)));
    let missing = Some(Missing { words, after, earlier: earlier.collect() });
    Row { database: line.database.clone(), fate, missing }
}

/// A time in RFC 3339 for people. It is rounded down, so it never promises more than the plan does.
fn clock(time: &str) -> String {
    match time.parse::<jiff::Timestamp>() {
        Ok(time) => format!("{} UTC", words::moment(time.as_millisecond() as u64)),
        Err(_) => time.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use dag_admin::plan::Plan;
    use dag_api::admin::v1::{LossVerdict, SiteDatabase, SiteFate};

    use super::*;

    fn activation(databases: &[(SiteFate, LossVerdict, u64)]) -> Preview {
        let database =
            |(at, &(fate, missing, missing_after_ms)): (usize, &(SiteFate, LossVerdict, u64))| {
                SiteDatabase {
                    name: format!("DB{at}"),
                    fate: fate.into(),
                    missing: missing.into(),
                    missing_after_ms,
                    ..SiteDatabase::default()
                }
            };
        let databases = databases.iter().enumerate().map(database).collect();
        let plan = ActivateSiteResponse { databases, token: "s1-0".into(), ..Default::default() };
        Preview::activation(
            Goal { site: "beta", lost: &["alpha".into()], is_recovery: false },
            plan,
            &GetStatusResponse::default(),
        )
    }

    #[test]
    fn an_activation_leads_with_its_worst_loss() {
        let whole = (SiteFate::GoesOn, LossVerdict::Zero, 0);
        let after = |ms| (SiteFate::GoesOn, LossVerdict::Unknown, ms);
        let (early, late) = (after(1_764_668_465_999), after(1_764_668_470_000));
        let absent = (SiteFate::Waits, LossVerdict::Unspecified, 0);
        for (databases, headline) in [
            (&[whole][..], "No acknowledged mail is lost."),
            (
                &[late, whole, early],
                "Mail after 2 Dec 2025, 09:41:05 UTC may be missing in 2 databases.",
            ),
            (&[early, after(0)], "An unknown amount of mail may be missing in 1 database."),
            (&[early, absent], "beta cannot serve 1 database."),
        ] {
            let preview = activation(databases);
            assert_eq!(preview.headline, headline);
            assert_eq!(preview.may_lack_mail, databases != [whole]);
            assert_eq!(preview.command, "dagctl site activate beta --lost alpha --apply s1-0");
        }
        assert_eq!(activation(&[early]).facts(), activation(&[late]).facts());
        assert_ne!(activation(&[early]).facts(), activation(&[after(0)]).facts());
    }

    #[test]
    fn a_drain_is_offered_only_with_a_token_and_if_something_can_move() {
        let preview = |can_move: &[bool], token: Option<&str>| {
            let line = |(at, passed): (usize, &bool)| MoveLine {
                database: format!("DB{at}"),
                to: Some("n2".into()),
                checks: vec![CheckLine::new("redundancy", "1", "2", *passed)],
                ..MoveLine::default()
            };
            let mut whole = Plan::new("n1", "be drained");
            whole.token = token.map(str::to_owned);
            let moves = can_move.iter().enumerate().map(line).collect();
            Preview::drain(
                Drain { node: "n1", skip: &[] },
                DrainPlan { whole, moves, is_drained: false },
            )
        };
        let partial = preview(&[true, false, false], Some("d1"));
        assert_eq!(partial.standing, Standing::Ready);
        assert_eq!(partial.headline, "1 database moves off n1, but 2 stay active there.");
        assert_eq!(partial.checks[0].value, "DB1: 1 (it also fails for DB2)");
        assert_eq!(partial.rows[0].fate.word, "Stays: redundancy");
        assert_eq!(preview(&[false], Some("d1")).standing, Standing::Rejected);
        assert_eq!(preview(&[], Some("d1")).standing, Standing::Ready);
        assert_eq!(preview(&[true], None).standing, Standing::Rejected);
    }
}
