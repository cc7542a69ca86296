//! `dagctl copy seed|reseed|add|remove`: copies are built from other copies, by the nodes themselves.
//!
//! What is begun goes on without this program: `--follow` only watches, and interrupting it harms
//! nothing.

use std::time::Duration;

use dag_admin::change::Approval;
use dag_admin::change::seed::{Seed, SeedPlan};
use dag_admin::plan::last_copy_warning;
use dag_api::admin::v1::proposed_change::Request;
use dag_api::admin::v1::{GetStatusResponse, RemoveCopyRequest, SeedKind};
use serde::Serialize;
use units::Rate;

use crate::admin::{Admin, Client};
use crate::change::{ChangeArgs, Plan, page, show_plan, show_plan_for, typed_command_for};
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::names::Names;
use crate::operation::follow;
use crate::output::Form;

const ATTEMPT: Duration = Duration::from_secs(8);

/// What can be done about copies as a whole.
#[derive(Debug, clap::Subcommand)]
pub enum Build {
    /// Seed a failed or missing copy: fill it with the data of another copy
    Seed(SeedArgs),
    /// Rebuild a copy from another copy, even if it is healthy
    ///
    /// The old copy stays in use until the new one is complete.
    ///
    /// Exchange equivalent: Update-MailboxDatabaseCopy.
    Reseed(SeedArgs),
    /// Add a copy of a database to a node and seed it
    ///
    /// Exchange equivalent: Add-MailboxDatabaseCopy.
    Add(SeedArgs),
    /// Remove a copy. Its node keeps the files in its trash for up to seven days
    ///
    /// Exchange equivalent: Remove-MailboxDatabaseCopy.
    Remove {
        /// Database copy, as DATABASE@NODE
        copy: CopyName,
        /// Skip this check. With bodies-whole, the copy is removed even though it may have messages
        /// that are damaged on the others. With both-sites, it may be the last one in its site
        #[arg(long, value_name = "CHECK", value_parser = [active_manager::seed::BODIES_WHOLE, active_manager::both_sites::BOTH_SITES])]
        skip: Vec<String>,
        #[command(flatten)]
        how: ChangeArgs,
    },
}

/// Which copy, and how.
#[derive(Debug, clap::Args)]
pub struct SeedArgs {
    /// Database copy, as DATABASE@NODE
    copy: CopyName,
    /// Seed from the copy on this node [default: a passive copy in the same site]
    #[arg(long, value_name = "NODE")]
    from: Option<String>,
    /// Maximum transfer rate, for example 100MB/s
    #[arg(long, value_name = "RATE")]
    limit: Option<Rate>,
    /// Directory on the node in which to store the copy from now on
    #[arg(long, value_name = "DIR")]
    path: Option<String>,
    /// Transfer all data instead of reusing what the old copy already has
    #[arg(long)]
    whole: bool,
    /// Show progress until the operation finishes. Interrupting the command does not stop the
    /// operation
    #[arg(short, long)]
    follow: bool,
    /// Execute the plan that --plan printed with this token. Rejected if the state has changed
    /// since then
    #[arg(long, value_name = "TOKEN", conflicts_with = "plan")]
    apply: Option<String>,
    #[command(flatten)]
    how: ChangeArgs,
}

/// A copy by the names of its database and its node.
#[derive(Debug, Clone)]
pub struct CopyName {
    pub database: String,
    pub node: String,
}

impl std::str::FromStr for CopyName {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        if let Some((database, node)) = text.split_once(['\\', '/']) {
            return Err(format!("specify a copy as DATABASE@NODE: {database}@{node}"));
        }
        let parts = text.split_once('@').filter(|(db, node)| !db.is_empty() && !node.is_empty());
        let (database, node) = parts.ok_or("specify a copy as DATABASE@NODE, such as DB1@n2")?;
        Ok(Self { database: database.to_owned(), node: node.to_owned() })
    }
}

impl std::fmt::Display for CopyName {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}@{}", self.database, self.node)
    }
}

/// What was begun, and what came of it where it was followed.
#[derive(Debug, Serialize)]
struct Begun {
    /// The copy, or the database.
    object: String,
    operation: u64,
    /// Running, Done, Failed, Cancelled.
    state: String,
    outcome: String,
}

/// Carries a command about a copy out.
pub async fn run(build: Build, admin: &Admin, form: Form) -> Result {
    let status = admin.get_status().await?;
    let (kind, args) = match build {
        Build::Seed(args) => (SeedKind::Seed, args),
        Build::Reseed(args) => (SeedKind::Reseed, args),
        Build::Add(args) => (SeedKind::Add, args),
        Build::Remove { copy, skip, how } => {
            return remove(&copy, skip, how, &status, admin, form).await;
        }
    };
    let seed = Seed {
        kind,
        database: &args.copy.database,
        node: &args.copy.node,
        from: args.from.as_deref(),
        bytes_per_second: args.limit.map_or(0, |limit| limit.0),
        path: args.path.as_deref().unwrap_or_default(),
        whole: args.whole,
    };
    if args.how.plan {
        let SeedPlan { whole: plan, from } = seed.plan(&status, admin).await?;
        if form == Form::Table {
            let headline = format!("{}: from {}", args.copy, from.as_deref().unwrap_or("-"));
            form.print(&plan, |plan| page(&headline, &plan.steps, &plan.checks))?;
        }
        return show_plan_for(&plan, &typed_command_for(&plan), form);
    }
    let approval = Approval::new(args.apply, args.how.reason);
    let operation = seed.start(approval, &Names::of(&status), admin).await?;
    see(args.copy.to_string(), operation, args.follow, admin, form).await
}

/// Says what was begun, or watches it to its end.
pub(super) async fn see(
    object: String,
    operation: u64,
    to_its_end: bool,
    admin: &Admin,
    form: Form,
) -> Result {
    if !to_its_end {
        let (state, outcome) = ("Running".to_owned(), String::new());
        let begun = Begun { object, operation, state, outcome };
        return form.print(&begun, |begun| {
            format!(
                "{}: started as operation {operation}, which continues in the background: dagctl \
                 ops show {operation}",
                begun.object
            )
        });
    }
    // Copies take their time: only a limit that was named ends the watching.
    let ended = follow(operation, admin.timeout(), admin, form).await?.swap_remove(0);
    let begun = Begun { object, operation, state: ended.state, outcome: ended.outcome };
    let outcome = crate::wording::readable(&begun.outcome);
    form.print(&begun, |begun| format!("{}: {}: {outcome}", begun.object, begun.state))?;
    match begun.state.as_str() {
        "Done" => Ok(()),
        state => Err(Failure::new(Exit::Failed, format!("{}: {state}.", begun.object))
            .why_recorded(&begun.outcome)
            .next(format!("dagctl ops show {operation}"))),
    }
}

async fn remove(
    copy: &CopyName,
    skip: Vec<String>,
    how: ChangeArgs,
    status: &GetStatusResponse,
    admin: &Admin,
    form: Form,
) -> Result {
    let (database_name, node_id) = (copy.database.clone(), Names::of(status).number(&copy.node)?);
    let warnings = Vec::from_iter(last_copy_warning(status, &database_name, node_id));
    let request = RemoveCopyRequest { database_name, node_id, reason: how.reason, skip };
    if how.plan {
        let mut plan = Plan::new(copy.to_string(), "be removed");
        plan.warnings = warnings;
        return show_plan(&plan.ask_leader(vec![Request::RemoveCopy(request)], admin).await?, form);
    }
    admin.change(&format!("Cannot remove {copy}."), ATTEMPT, &request, Client::remove_copy).await?;
    let removed =
        serde_json::json!({ "copy": copy.to_string(), "removed": true, "warnings": warnings });
    form.print(&removed, |_| format!("{copy}: removed"))?;
    warnings.iter().for_each(|warning| form.say(format!("warning: {warning}")));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copies_are_read_as_people_write_them() {
        let copy: CopyName = "DB1@n2".parse().unwrap();
        assert_eq!((copy.database.as_str(), copy.node.as_str()), ("DB1", "n2"));
        for bad in ["DB1", "@n2", "DB1@", ""] {
            assert!(bad.parse::<CopyName>().is_err(), "{bad}");
        }
    }
}
