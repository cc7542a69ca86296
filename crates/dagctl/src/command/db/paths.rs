//! `dagctl db move-path`: a database goes to another folder while it goes on, copy by copy.

use std::time::Duration;

use dag_api::admin::v1::{MovePathRequest, MovePathResponse};
use serde::Serialize;

use crate::admin::{Admin, Client};
use crate::change::{ChangeArgs, plan_result, typed_command};
use crate::command::seed::see;
use crate::failure::Result;
use crate::names::Names;
use crate::output::{Form, bytes};

const ATTEMPT: Duration = Duration::from_secs(10);

/// Where a database goes.
#[derive(Debug, clap::Args)]
pub struct MovePathArgs {
    /// Database to move
    database: String,
    /// New directory: an absolute path that only this database uses
    #[arg(long, value_name = "DIR")]
    to: String,
    /// Move only the copy on this node. Can be repeated [default: all copies]
    #[arg(long)]
    node: Vec<String>,
    /// Maximum transfer rate if files must be copied, for example 100MB/s
    #[arg(long, value_name = "RATE")]
    limit: Option<units::Rate>,
    /// Show progress until the operation finishes. Interrupting the command does not stop the
    /// operation
    #[arg(short, long)]
    follow: bool,
    #[command(flatten)]
    how: ChangeArgs,
}

/// What moves.
#[derive(Debug, Serialize)]
struct Planned {
    database: String,
    to: String,
    moves: Vec<CopyMove>,
}

#[derive(Debug, Serialize)]
struct CopyMove {
    node: String,
    from: String,
    bytes: u64,
    /// By a second name for its files; else they are copied.
    linked: bool,
    /// Another copy takes over before it moves.
    active: bool,
}

/// Carries it out.
pub async fn run(args: MovePathArgs, admin: &Admin, form: Form) -> Result {
    let names = Names::of(&admin.get_status().await?);
    let node_ids: Result<Vec<u64>> = args.node.iter().map(|node| names.number(node)).collect();
    let request = MovePathRequest {
        database_name: args.database.clone(),
        path: args.to.clone(),
        node_ids: node_ids?,
        bytes_per_second: args.limit.map_or(0, |limit| limit.0),
        plan_only: args.how.plan,
        request_id: uuid::Uuid::new_v4().to_string(),
        reason: args.how.reason.clone(),
    };
    let what = format!("Cannot move {} to {}.", args.database, args.to);
    let answer = admin.change(&what, ATTEMPT, &request, Client::move_path).await?;
    let plan = plan(&args, &answer, &names);
    if args.how.plan || answer.operation == 0 {
        form.print(&plan, show)?;
        return match plan.moves.is_empty() {
            true => Ok(()),
            false => Err(plan_result(&[], &plan.database, "be moved", &typed_command())),
        };
    }
    // The answer to a repeated request names the operation alone.
    if !plan.moves.is_empty() {
        form.say(show(&plan));
    }
    see(args.database, answer.operation, args.follow, admin, form).await
}

fn plan(args: &MovePathArgs, answer: &MovePathResponse, names: &Names) -> Planned {
    let copy_move = |known: &dag_api::admin::v1::PathMove| CopyMove {
        node: names.name(known.node_id),
        from: known.from.clone(),
        bytes: known.bytes,
        linked: known.linked,
        active: known.active,
    };
    let moves = answer.moves.iter().map(copy_move).collect();
    Planned { database: args.database.clone(), to: args.to.clone(), moves }
}

fn show(planned: &Planned) -> String {
    let Planned { database, to, moves } = planned;
    if moves.is_empty() {
        return format!("{database} is already stored in {to}; there is nothing to do");
    }
    let mut lines = Vec::new();
    for CopyMove { node, from, bytes: size, linked, active } in moves {
        if *active {
            lines.push(format!("{node}: the active copy is here, so another copy takes over"));
        }
        let how = if *linked { "is hard-linked" } else { "is copied" };
        lines.push(format!("{node}: {} in {from} {how} to {to}", bytes(*size)));
    }
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plan_names_each_copy_and_the_handing_over_before_the_active_one() {
        let copy = |node: &str, active: bool| CopyMove {
            node: node.into(),
            from: "/old".into(),
            bytes: 1 << 30,
            linked: !active,
            active,
        };
        let moves = vec![copy("n2", false), copy("n1", true)];
        let planned = Planned { database: "DB1".into(), to: "/new".into(), moves };
        let shown = show(&planned);
        let lines: Vec<&str> = shown.lines().collect();
        assert_eq!(lines[0], "n2: 1.0 GiB in /old is hard-linked to /new");
        assert!(lines[1].starts_with("n1: the active copy is here"), "{shown}");
        assert_eq!(lines[2], "n1: 1.0 GiB in /old is copied to /new");
        let nothing = show(&Planned { moves: Vec::new(), ..planned });
        assert!(nothing.contains("already"), "{nothing}");
    }
}
