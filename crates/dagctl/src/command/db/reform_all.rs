//! `dagctl db reform --all`: after the loss of a site, everything that had its majority there goes on
//! in the other one. One plan, one token, all databases side by side.
//!
//! Each database is still checked, judged and formed by itself, by the control leader: what is said
//! here of all of them is made of those answers.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use dag_admin::operation::follow_all;
use dag_api::admin::v1::{CopyStatus, GetStatusResponse, NodeStatus, ReformDatabaseRequest};
use dag_types::DatabaseId;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use serde::Serialize;
use units::show::span_in_hours;

use crate::admin::Admin;
use crate::change::{Change, plan_results};
use crate::checks::CheckLine;
use crate::command::db::reform::{Forming, ReformArgs, ask, change};
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::names::Names;
use crate::operation::Progress;
use crate::output::{Form, table};

/// Databases that are asked about at the same time.
const AT_ONCE: usize = 16;
const LOOK: Duration = Duration::from_millis(500);
/// Nodes tell of themselves every second.
const SILENT_MS: u64 = 2_000;

/// What is done with all of them, or would be.
#[derive(Debug, Serialize)]
struct All {
    /// Of the plan, for those that can be formed anew.
    token: String,
    databases: Vec<Line>,
}

#[derive(Debug, Serialize)]
struct Line {
    #[serde(flatten)]
    change: Change<Forming>,
    /// Why it is not done; null: it is, or would be.
    refused: Option<String>,
}

/// Forms databases anew, and waits until they serve.
pub async fn run(args: &ReformArgs, admin: &Admin, form: Form) -> Result {
    let end = Instant::now() + admin.patience();
    let status = admin.get_status().await?;
    let wanted = if args.all { mounted_nowhere(&status) } else { args.databases.clone() };
    let mut databases = plan(&wanted, &Names::of(&status), admin, end, form).await?;
    if args.all {
        databases.retain(|line| !goes_on_by_itself(&line.change));
    }
    if args.how.plan {
        databases.iter_mut().for_each(|line| line.change.object.compare(&status));
    }
    let mut all = All { token: token(&databases), databases };
    if all.databases.is_empty() {
        accepted(args, &all)?;
        return form.print(&all, |_| nothing_lost(&status));
    }
    if args.how.plan {
        form.print(&all, show)?;
        let apply = format!("{} --apply {}", command(args), all.token);
        let checks = all.databases.iter().map(|line| line.change.checks.as_slice());
        return plan_results(checks, "be reformed", &apply);
    }
    accepted(args, &all)?;
    let begun = begin(&mut all, &args.how.reason, admin, form).await;
    let left = end.saturating_duration_since(Instant::now());
    let operations = begun.keys().copied().collect();
    let (known, _) = follow_all(&operations, Some(left), admin, &mut Progress::new(form)).await;
    for over in known.into_iter().filter(|known| known.ended.is_some()) {
        let line = &mut all.databases[begun[&over.operation]];
        line.change.object.formed = over.judge().is_ok();
        line.refused = (!line.change.object.formed).then(|| over.outcome.clone());
        line.change.operation = Some(over);
    }
    if all.databases.iter().any(|line| !line.change.object.formed) {
        let now = admin.get_status().await?;
        let served = |line: &&mut Line| serves(&now, &line.change.object);
        all.databases.iter_mut().filter(served).for_each(|line| {
            (line.change.object.formed, line.refused) = (true, None);
        });
    }
    form.print(&all, show)?;
    judge(&all)
}

/// Whether a database serves in the generation that was planned, or in a later one.
fn serves(status: &GetStatusResponse, planned: &Forming) -> bool {
    let mut copies = status.copies.iter().filter(|copy| copy.database_name == planned.database);
    copies.any(|copy| copy.status() == CopyStatus::Mounted && copy.generation >= planned.generation)
}

/// A node counts as reachable until it was silent for some seconds, and its copies with it.
fn nothing_lost(status: &GetStatusResponse) -> String {
    let silent = |node: &&NodeStatus| node.reachable && node.last_heard_ms > SILENT_MS;
    let silent = status.nodes.iter().filter(silent);
    let silent: Vec<String> = silent
        .filter_map(|node| Some((node.node.as_ref()?, node.last_heard_ms)))
        .map(|(node, heard)| format!("{} last responded {} ago", node.name, span_in_hours(heard)))
        .collect();
    match silent.as_slice() {
        [] => "No database has lost quorum.".to_owned(),
        silent => format!(
            "No database is known to have lost quorum, but {}. Check again in a few seconds.",
            silent.join(", ")
        ),
    }
}

/// What no node serves, by name; the control group is not among them: it answers.
fn mounted_nowhere(status: &GetStatusResponse) -> Vec<String> {
    let mut mounted = BTreeMap::new();
    for copy in status.copies.iter().filter(|copy| copy.database_id != DatabaseId::CONTROL.0) {
        let key = (copy.database_id, copy.database_name.clone());
        *mounted.entry(key).or_insert(false) |= copy.status() == CopyStatus::Mounted;
    }
    let nowhere = mounted.into_iter().filter(|(_, mounted)| !mounted);
    nowhere.map(|((_, name), _)| name).collect()
}

/// How long a gate may stay closed where it opens by itself, as after a change of the control leader.
const GATE: Duration = Duration::from_secs(15);

/// Plans each. Gates that are surely closed in a few seconds are waited for, and for a moment those that
/// have to open.
async fn plan(
    wanted: &[String],
    names: &Names,
    admin: &Admin,
    end: Instant,
    form: Form,
) -> Result<Vec<Line>> {
    let (mut told, begun) = (false, Instant::now());
    let passes = |check: &&CheckLine| match &*check.name {
        "takeover-wait" => true,
        "survivor-gate" => begun.elapsed() < GATE,
        _ => false,
    };
    loop {
        let plan = |database: &String| {
            let database = database.clone();
            async move {
                let answer = ask(order(&database, true, ""), admin, form).await?;
                let change = change(&database, &answer, names);
                let refused =
                    failing(&change).map(|check| format!("{}: {}", check.name, check.value));
                Ok::<_, Failure>(Line { change, refused })
            }
        };
        let planned: Vec<Line> =
            stream::iter(wanted.iter().map(plan)).buffered(AT_ONCE).try_collect().await?;
        let mut refusing = planned.iter().filter_map(|line| failing(&line.change));
        match refusing.find(passes) {
            Some(check) if Instant::now() + LOOK < end => {
                if !std::mem::replace(&mut told, true) {
                    form.say(format!("waiting for gates: {}", check.value));
                }
                tokio::time::sleep(LOOK).await;
            }
            _ => return Ok(planned),
        }
    }
}

fn order(database: &str, plan_only: bool, token: &str) -> ReformDatabaseRequest {
    let (database_name, token) = (database.to_owned(), token.to_owned());
    ReformDatabaseRequest { database_name, plan_only, token, ..Default::default() }
}

fn failing(change: &Change<Forming>) -> Option<&CheckLine> {
    change.checks.iter().find(|check| !check.passed)
}

/// It serves, or has the majority that it takes to elect a leader.
fn goes_on_by_itself(change: &Change<Forming>) -> bool {
    failing(change).is_some_and(|check| ["not-mounted", "majority-lost"].contains(&&*check.name))
}

/// One token for all plans that are possible.
fn token(databases: &[Line]) -> String {
    let mut hasher = blake3::Hasher::new();
    for line in databases.iter().filter(|line| line.refused.is_none()) {
        hasher.update(
            format!("{} {}\n", line.change.object.database, line.change.object.token).as_bytes(),
        );
    }
    format!("r1-{}", &hasher.finalize().to_hex()[..16])
}

/// A loss is accepted by the token of the plan that stated it.
fn accepted(args: &ReformArgs, all: &All) -> Result {
    let refused = |why: &str| {
        let failure = Failure::new(Exit::Refused, "No database was reformed.").why(why);
        Err(failure.next(format!("{} --plan", command(args))))
    };
    let possible = || all.databases.iter().filter(|line| line.refused.is_none());
    match &args.apply {
        None if possible().all(|line| line.change.object.verdict == "ZERO") => Ok(()),
        None => refused(
            "loss-acknowledged: acknowledged mail may be lost; run with --plan to see which \
             databases are affected, then pass the plan's token to --apply to accept the loss",
        ),
        Some(token) if *token == all.token => Ok(()),
        Some(_) => refused("plan-token: the state of the DAG has changed since the plan was made")
            .map_err(|failure| Failure { check: Some("plan-token".into()), ..failure }),
    }
}

/// Begins all that are possible. Gives the operations, each with the place of its database.
async fn begin(all: &mut All, reason: &str, admin: &Admin, form: Form) -> BTreeMap<u64, usize> {
    let possible = all.databases.iter().enumerate().filter(|(_, line)| line.refused.is_none());
    let orders = possible.map(|(at, line)| {
        let Forming { database, token, .. } = &line.change.object;
        let order =
            ReformDatabaseRequest { reason: reason.into(), ..order(database, false, token) };
        async move { (at, ask(order, admin, form).await) }
    });
    let answers: Vec<_> = stream::iter(orders).buffer_unordered(AT_ONCE).collect().await;
    let mut begun = BTreeMap::new();
    for (at, answer) in answers {
        match answer {
            Ok(answer) => {
                begun.insert(answer.operation, at);
                all.databases[at].refused =
                    Some(format!("operation {} is still running", answer.operation));
            }
            Err(failure) => all.databases[at].refused = Some(failure.why.join("; ")),
        }
    }
    begun
}

fn command(args: &ReformArgs) -> String {
    let which = if args.all { "--all".to_owned() } else { args.databases.join(" ") };
    format!("dagctl db reform {which}")
}

/// The exit code of what was done.
fn judge(all: &All) -> Result {
    let mut not_formed = all.databases.iter().filter(|line| !line.change.object.formed).peekable();
    let next =
        not_formed.peek().map(|line| format!("dagctl copies {}", line.change.object.database));
    let mut failure = Failure::new(Exit::Refused, "Not every database was reformed.");
    for line in not_formed {
        let why = line.refused.as_deref().unwrap_or("unknown");
        failure = failure.why_recorded(format!("{}: {why}", line.change.object.database));
    }
    next.map_or(Ok(()), |next| Err(failure.next(next)))
}

fn show(all: &All) -> String {
    let rows = all.databases.iter().map(|Line { change, refused }| {
        let shown = &change.object;
        let state = match (refused, shown.formed) {
            (Some(refused), _) => crate::wording::readable(refused),
            (None, true) => format!("serving in generation {}", shown.generation),
            (None, false) => format!("would continue in generation {}", shown.generation),
        };
        let estimate =
            shown.estimated_loss.map_or("?".to_owned(), |lost| format!("{lost} entries"));
        let from = shown.node.clone().unwrap_or_else(|| "no copy".to_owned());
        let estimate = if shown.verdict == "ZERO" { String::new() } else { estimate };
        [shown.database.clone(), from, shown.verdict.to_owned(), estimate, state]
    });
    let mut text = table(["DATABASE", "FROM", "LOSS", "ESTIMATE", ""], rows);
    if all.databases.iter().any(|line| line.change.object.verdict != "ZERO") {
        text.push_str(
            "\n\nUNKNOWN: the lost voters form a majority on their own, and may have committed \
             changes that no other copy has.\nThe estimate is how far the copy is behind the most \
             advanced position that any copy last reported.",
        );
    }
    text.extend(BTreeSet::from_iter(all.databases.iter().map(|it| it.change.object.caveat())));
    for line in &all.databases {
        text.push_str(&dag_admin::recoveries::lines(&line.change.object.better_sources));
    }
    text
}

#[cfg(test)]
mod tests {
    use dag_api::admin::v1::DatabaseCopy;

    use super::*;
    use crate::change::ChangeArgs;
    use crate::command::db::reform::tests::plan;

    fn line(database: &str, passed: bool) -> Line {
        let mut change = plan(passed);
        change.object.database = database.into();
        let refused = failing(&change).map(|check| check.name.clone());
        Line { change, refused }
    }

    fn all(databases: Vec<Line>) -> All {
        All { token: token(&databases), databases }
    }

    fn args(apply: Option<&str>) -> ReformArgs {
        ReformArgs {
            databases: vec![],
            all: true,
            apply: apply.map(str::to_owned),
            how: ChangeArgs { plan: apply.is_none(), ..ChangeArgs::default() },
        }
    }

    #[test]
    fn only_what_no_node_serves_is_meant_and_never_the_control_group() {
        let copy = |id: u64, name: &str, status: CopyStatus| DatabaseCopy {
            database_id: id,
            database_name: name.into(),
            status: status.into(),
            ..DatabaseCopy::default()
        };
        let copies = vec![
            copy(0, "control", CopyStatus::Healthy),
            copy(1, "directory", CopyStatus::ServiceDown),
            copy(1, "directory", CopyStatus::Healthy),
            copy(16, "DB1", CopyStatus::Healthy),
            copy(16, "DB1", CopyStatus::Mounted),
            copy(17, "DB2", CopyStatus::ServiceDown),
        ];
        let status = GetStatusResponse { copies, ..GetStatusResponse::default() };
        assert_eq!(mounted_nowhere(&status), ["directory", "DB2"]);
    }

    #[test]
    fn a_database_serves_anew_only_where_its_new_generation_is_mounted() {
        let planned = plan(true).object;
        let serves = |generation, state: CopyStatus| {
            let copy = DatabaseCopy {
                database_name: planned.database.clone(),
                generation,
                status: state.into(),
                ..DatabaseCopy::default()
            };
            super::serves(
                &GetStatusResponse { copies: vec![copy], ..GetStatusResponse::default() },
                &planned,
            )
        };
        assert!(serves(planned.generation, CopyStatus::Mounted));
        assert!(!serves(planned.generation - 1, CopyStatus::Mounted), "the old one's last word");
        assert!(!serves(planned.generation, CopyStatus::Healthy));
    }

    #[test]
    fn a_node_that_just_went_silent_is_named_where_nothing_seems_lost() {
        use dag_api::admin::v1::NodeIdentity;
        let heard = |last_heard_ms| GetStatusResponse {
            nodes: vec![NodeStatus {
                reachable: last_heard_ms < 4_000,
                node: Some(NodeIdentity { name: "a1".into(), ..NodeIdentity::default() }),
                last_heard_ms,
                ..NodeStatus::default()
            }],
            ..GetStatusResponse::default()
        };
        assert_eq!(nothing_lost(&heard(900)), "No database has lost quorum.");
        let early = nothing_lost(&heard(3_100));
        assert!(early.contains("a1 last responded 3.1 s ago"), "{early}");
        assert_eq!(nothing_lost(&heard(9_000)), "No database has lost quorum.");
    }

    #[test]
    fn one_token_accepts_the_loss_of_all_and_of_no_other_plan() {
        let planned = all(vec![line("DB1", true), line("DB2", true), line("DB3", false)]);
        assert!(accepted(&args(Some(&planned.token)), &planned).is_ok());
        let unsaid = accepted(&args(None), &planned).unwrap_err();
        assert!(unsaid.to_string().contains("loss-acknowledged"), "{unsaid}");
        let fewer = all(vec![line("DB1", true), line("DB3", false)]);
        let moved = accepted(&args(Some(&planned.token)), &fewer).unwrap_err();
        assert_eq!(moved.exit, Exit::Refused);
        assert!(moved.to_string().contains("plan-token"), "{moved}");
    }

    #[test]
    fn what_was_not_formed_is_named_with_its_reason() {
        let mut done = all(vec![line("DB1", true), line("DB2", false)]);
        assert!(show(&done).contains("takeover-wait"), "{}", show(&done));
        done.databases[0].change.object.formed = true;
        let failure = judge(&done).unwrap_err().to_string();
        assert!(failure.contains("DB2: takeover-wait") && !failure.contains("DB1"), "{failure}");
        done.databases.pop();
        assert!(judge(&done).is_ok());
    }
}
