//! `dagctl db`: mailbox databases.

mod arrivals;
pub(super) mod bulk;
mod compress;
mod deep;
mod erase;
pub mod moves;
mod paths;
mod reform;
mod reform_all;
mod reform_source;
mod reindex;
mod restore_db;
mod survive;
pub mod verify;

use std::collections::BTreeMap;
use std::time::Duration;

use active_manager::both_sites::BOTH_SITES;
use active_manager::founding::FIRST_NODE;
use dag_admin::databases::{await_mounted, creation, creation_warning, is_away, votes_alone};
use dag_admin::plan::{dry_run, is_unanswered, unreachable_warning};
use dag_admin::view::databases::{DatabaseLine, line};
use dag_api::Reason;
use dag_api::admin::v1::proposed_change::Request;
use dag_api::admin::v1::{GetStatusResponse, RemoveDatabaseRequest};

use crate::admin::{Admin, Client};
use crate::change::{ChangeArgs, Plan, show_plan};
use crate::command::db::compress::CompressArgs;
use crate::command::db::erase::EraseArgs;
use crate::command::db::moves::MoveArgs;
use crate::command::db::paths::MovePathArgs;
use crate::command::db::reform::{ReformArgs, SalvageArgs};
use crate::command::db::reindex::ReindexArgs;
use crate::command::db::restore_db::RestoreArgs;
use crate::command::db::survive::{SetArgs, Survive};
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::names::Names;
use crate::output::{Form, table, warn};

/// What can be done with databases.
#[derive(Debug, clap::Subcommand)]
pub enum Db {
    /// Create databases
    Create {
        /// Database names, consisting of letters, digits, '-' and '_'
        #[arg(required = true)]
        names: Vec<String>,
        /// Nodes that get a copy, comma-separated in order of activation preference, or the number
        /// of copies [default: chosen automatically]
        #[arg(long, value_name = "NODES|COUNT", value_delimiter = ',')]
        copies: Vec<String>,
        /// Failure to survive without data loss or operator action [default: site if the active
        /// site has only one server, otherwise node]
        #[arg(long, value_name = "FAILURE", value_enum, ignore_case = true)]
        survive: Option<Survive>,
        /// Skip this check. With both-sites, the copies may all be in one of two sites. With
        /// first-node, the first copy's node may be down, and the database is mounted when it returns
        #[arg(long, value_name = "CHECK", value_parser = [BOTH_SITES, FIRST_NODE])]
        skip: Vec<String>,
        #[command(flatten)]
        how: ChangeArgs,
    },
    /// Set whether databases survive the loss of a node or of a whole site
    Set(SetArgs),
    /// List all databases and the nodes on which they are active
    List,
    /// Remove empty databases
    ///
    /// Each node moves its copy to its trash, from which it is deleted later.
    ///
    /// Exchange equivalent: Remove-MailboxDatabase.
    Remove {
        /// Databases to remove
        #[arg(required = true, value_parser = clap::builder::NonEmptyStringValueParser::new())]
        names: Vec<String>,
        /// Skip this check. With copies-readable, a database that was restored elsewhere is removed
        /// even though an unreadable copy may have newer mail
        #[arg(long, value_name = "CHECK", value_parser = [active_manager::restore::COPIES_READABLE])]
        skip: Vec<String>,
        #[command(flatten)]
        how: ChangeArgs,
    },
    /// Switch a database over to another copy
    ///
    /// Exchange equivalent: Move-ActiveMailboxDatabase.
    Move(MoveArgs),
    /// Move a database's files to another directory while it stays online
    ///
    /// Exchange equivalent: Move-DatabasePath.
    MovePath(MovePathArgs),
    /// Reform a database that has lost quorum from its best surviving copy. May lose recent
    /// messages
    ///
    /// Run the command with --plan to see what may be lost, then with --apply and the plan's token.
    Reform(ReformArgs),
    /// Recover a database from what is readable of its failed copies. May lose messages
    ///
    /// Run the command with --plan to see what each mailbox loses, then with --apply and the plan's
    /// token. The plan reads every failed copy in full. The damaged files are not changed.
    Salvage(SalvageArgs),
    /// Restore a database that has no usable copy left from a snapshot or the backup
    ///
    /// Changes made after the snapshot or restore point are lost. Without --apply, the command only
    /// shows what it would do.
    Restore(Box<RestoreArgs>),
    /// Move databases back to their preferred copies
    ///
    /// Exchange equivalent: RedistributeActiveDatabases.ps1.
    Rebalance {
        /// Show the moves without making them. Unlike --plan, exits with code 0 even if there are
        /// moves to make
        #[arg(long)]
        dry_run: bool,
        #[command(flatten)]
        how: ChangeArgs,
    },
    /// Verify that all copies of a database have the same content at the same log position
    Verify {
        /// Database to verify [default: all databases]
        #[arg(value_name = "DATABASE")]
        name: Option<String>,
        /// Total time to wait for lagging copies, for example 90s or 5m. A number without a unit
        /// means seconds [default: 10s, without waiting for unreachable nodes]
        #[arg(long, value_name = "TIME", value_parser = units::duration::seconds)]
        wait: Option<Duration>,
        /// Also read every mailbox of every copy, and list the mailboxes that differ
        #[arg(long)]
        deep: bool,
    },
    /// Compress the message bodies that are stored uncompressed
    ///
    /// New messages are compressed when they arrive. This command compresses older ones while their
    /// databases stay online. If it is interrupted, run it again to resume.
    Compress(CompressArgs),
    /// Erase removed mail from the files of every node now, instead of by the erasure deadline
    ///
    /// This cannot be undone, and also empties the databases' trash. Without --apply, the command
    /// only shows what it would do. Snapshots, litigation holds, recoverable messages and deleted
    /// mailboxes that have not been purged are not erased.
    Erase(EraseArgs),
    /// Rebuild the index that a database's copies use for searching, sorting and listing
    ///
    /// Nodes build and repair the index automatically, so this is rarely needed. The database stays
    /// online and results stay complete, but they take longer until the active copy has finished.
    /// If the command is interrupted, the nodes continue, and `dagctl copies` shows their backlogs.
    ///
    /// Exchange equivalent: Update-MailboxDatabaseCopy -CatalogOnly.
    Reindex(ReindexArgs),
}

/// How long one attempt to create a database may take: it makes files on several nodes.
const CREATE: Duration = Duration::from_secs(10);

async fn remove(
    wanted: &[String],
    skip: &[String],
    how: ChangeArgs,
    admin: &Admin,
    form: Form,
) -> Result {
    let request = |name: &String| RemoveDatabaseRequest {
        database_name: name.clone(),
        reason: how.reason.clone(),
        skip: skip.to_vec(),
    };
    if how.plan {
        let requests = wanted.iter().map(request).map(Request::RemoveDatabase).collect();
        let plan = Plan::new(wanted.join(", "), "be removed");
        return show_plan(&plan.ask_leader(requests, admin).await?, form);
    }
    for name in wanted {
        let doing = format!("Cannot remove database {name}.");
        admin.change(&doing, CREATE, &request(name), Client::remove_database).await?;
    }
    form.print(&wanted, |names| format!("removed: {}", names.join(", ")))
}

/// Carries a command out.
pub async fn run(db: Db, admin: &Admin, form: Form) -> Result {
    match db {
        Db::Create { names, copies, survive, skip, how } => {
            create(
                &names,
                &copies,
                (survive, skip),
                how.plan,
                &admin.clone().because(how.reason),
                form,
            )
            .await
        }
        Db::Set(args) => survive::run(args, admin, form).await,
        Db::List => list(admin, form).await,
        Db::Remove { names, skip, how } => remove(&names, &skip, how, admin, form).await,
        Db::Move(args) => moves::run(args, admin, form).await,
        Db::MovePath(args) => paths::run(args, admin, form).await,
        Db::Reform(args) => reform::run(args, admin, form).await,
        Db::Salvage(args) => reform::salvage(args, admin, form).await,
        Db::Restore(args) => restore_db::run(*args, admin, form).await,
        Db::Rebalance { dry_run: true, .. } => moves::plan_balance(admin, form).await.map(drop),
        Db::Rebalance { how, .. } => moves::rebalance(&how, admin, form).await,
        Db::Verify { name, wait, deep } => verify::run(name, wait, deep, admin, form).await,
        Db::Compress(args) => compress::run(args, admin, form).await,
        Db::Erase(args) => erase::run(args, admin, form).await,
        Db::Reindex(args) => reindex::run(args, admin, form).await,
    }
}

async fn create(
    names: &[String],
    copies: &[String],
    (survive, skip): (Option<Survive>, Vec<String>),
    plan: bool,
    admin: &Admin,
    form: Form,
) -> Result {
    let request = |name: &str, nodes: &[u64]| dag_api::admin::v1::CreateDatabaseRequest {
        skip: skip.clone(),
        ..creation(name, nodes, survive.map(Into::into), admin)
    };
    if plan {
        let status = admin.get_status().await?;
        let nodes = placement(&names[0], copies, &status, admin).await?;
        let requests = names.iter().map(|name| request(name, &nodes));
        let planned = dry_run(requests.map(Request::CreateDatabase).collect(), admin).await;
        let nodes = match planned.as_deref() {
            Ok([only]) => &only.copy_nodes,
            _ => &nodes,
        };
        let mut details = match Names::of(&status).list(nodes).join(", ").as_str() {
            "" => "copies placed automatically".to_owned(),
            nodes => format!("copies on {nodes}"),
        };
        let mut checks = Vec::new();
        if survive == Some(Survive::Site) && planned.is_ok() {
            let (more, cost) = survive::plan_new(admin).await?;
            // The dry run has accepted the database, whatever fails for the directory.
            checks.extend(more.into_iter().filter(|check| !check.fails()));
            details.push_str(&format!("; a request would wait {cost} for the other site"));
        }
        let mut plan = Plan::new(names.join(", "), "be created").checked(checks).with(&details);
        let hosts: Vec<u64> =
            planned.iter().flatten().flat_map(|it| it.copy_nodes.clone()).collect();
        plan.warnings.extend(unreachable_warning(&status, |node| hosts.contains(&node.node_id)));
        let mut each = planned.iter().flatten();
        plan.warnings.extend(each.find_map(|it| creation_warning(&status, &it.copy_nodes)));
        return show_plan(&plan.judged(planned.map(|_| false).map_err(as_named_check))?, form);
    }
    for name in names {
        // Each copy that is made counts for where the next one goes.
        let copies = placement(name, copies, &admin.get_status().await?, admin).await?;
        dag_admin::databases::create(request(name, &copies), admin).await?;
    }
    let status = await_mounted(names, admin).await?;
    let created = status.databases.iter().filter(|it| names.contains(&it.name));
    let known = Names::of(&status);
    let lines: Vec<_> = created.clone().map(|database| line(database, &known)).collect();
    form.print(&lines, |lines| show(lines))?;
    for database in created.filter(|it| votes_alone(&status, it)) {
        let warning = creation_warning(&status, &database.copy_nodes)
            .unwrap_or_else(|| "it defers mail until a second copy is level".into());
        warn(&format!("Warning: {}: {warning}.", database.name));
    }
    form.say("\nNext: dagctl mailbox create somebody@example.org");
    Ok(())
}

/// A plan reports a name that is in use as the failed check `name-free`, with exit code 4.
fn as_named_check(failure: Failure) -> Failure {
    match failure.is(Reason::DatabaseExists) {
        true => Failure { exit: Exit::Refused, check: Some("name-free".into()), ..failure },
        false => failure,
    }
}

/// Like [`places`], but unreachable nodes come last unless the nodes were named: only the first copy can form a new
/// database. The list is empty if the control leader chooses.
async fn placement(
    name: &str,
    copies: &[String],
    status: &GetStatusResponse,
    admin: &Admin,
) -> Result<Vec<u64>> {
    let mut servers = status.nodes.iter().filter(|it| !it.witness).flat_map(|it| &it.node);
    let mut nodes = places(copies, status)?;
    if nodes.is_empty() && servers.any(|it| is_away(status, it.node_id)) {
        let mut request = creation(name, &[], None, admin);
        request.skip.push(FIRST_NODE.into());
        match dry_run(vec![Request::CreateDatabase(request)], admin).await {
            Ok(planned) => nodes.extend(planned.into_iter().flat_map(|it| it.copy_nodes)),
            Err(failure) if is_unanswered(&failure) => {
                return Err(Failure { what: format!("Cannot place database {name}."), ..failure });
            }
            // The creation reports a rejection itself.
            Err(_) => {}
        }
    }
    if copies.len() <= 1 {
        nodes.sort_by_key(|node| is_away(status, *node));
    }
    Ok(nodes)
}

/// The nodes that get a copy: those that are named, or as many as one number says, the least loaded of each
/// site in turn. A site begins with the node that the fewest databases prefer, so that the active copies are spread.
fn places(copies: &[String], status: &GetStatusResponse) -> Result<Vec<u64>> {
    let known = Names::of(status);
    let named = || copies.iter().map(|node| known.number(node)).collect();
    let [one] = copies else { return named() };
    let Some(count) = one.parse::<usize>().ok().filter(|_| !known.has_name(one)) else {
        return named();
    };
    let mut sites: BTreeMap<&str, Vec<(u32, u64)>> = BTreeMap::new();
    for node in status.nodes.iter().filter(|node| !node.witness) {
        let Some(identity) = &node.node else { continue };
        sites.entry(&identity.site).or_default().push((node.copies, identity.node_id));
    }
    let preferring = |node: u64| {
        status.databases.iter().filter(|it| it.copy_nodes.first() == Some(&node)).count()
    };
    for nodes in sites.values_mut() {
        nodes.sort_by_cached_key(|&(copies, node)| (preferring(node), copies, node));
        nodes[1..].sort_unstable();
        nodes.sort_by_key(|&(_, node)| is_away(status, node));
    }
    let rounds = sites.values().map(Vec::len).max().unwrap_or(0);
    let in_turn = (0..rounds).flat_map(|round| sites.values().filter_map(move |it| it.get(round)));
    let nodes: Vec<u64> = in_turn.map(|(_, node)| *node).collect();
    if count == 0 || count > nodes.len() {
        let what = format!("Cannot create a database with {count} copies.");
        let why = format!("only {} nodes can hold a copy, and each holds at most one", nodes.len());
        let next = format!("dagctl db create NAME --copies {}", nodes.len());
        return Err(Failure::new(Exit::Usage, what).why(why).next(next));
    }
    Ok(nodes[..count].to_vec())
}

async fn list(admin: &Admin, form: Form) -> Result {
    let status = admin.get_status().await?;
    let names = Names::of(&status);
    let lines: Vec<_> = status.databases.iter().map(|database| line(database, &names)).collect();
    form.print(&lines, |lines| show(lines))?;
    if lines.is_empty() {
        form.say("There is no database yet.\nNext: dagctl db create DB1");
    }
    Ok(())
}

/// Databases as a table.
pub fn show(lines: &[DatabaseLine]) -> String {
    let rows = lines.iter().map(|line| {
        [
            line.name.clone(),
            line.database_id.to_string(),
            line.active.clone().unwrap_or_else(|| "-".to_owned()),
            line.copies.join(" "),
            line.voters.join(" "),
            line.survive.clone().unwrap_or_else(|| "-".to_owned()),
        ]
    });
    table(["DATABASE", "ID", "ACTIVE", "COPIES", "VOTERS", "SURVIVE"], rows)
}

#[cfg(test)]
mod tests {
    use dag_api::admin::v1::{NodeIdentity, NodeStatus};

    use super::*;

    #[test]
    fn one_number_is_how_many_copies_and_several_are_nodes() {
        let node = |(node_id, name, site, copies): (u64, &str, &str, u32)| NodeStatus {
            node: Some(NodeIdentity {
                node_id,
                name: name.into(),
                site: site.into(),
                ..NodeIdentity::default()
            }),
            witness: name == "w",
            copies,
            ..NodeStatus::default()
        };
        let nodes = [
            (1, "a1", "a", 2),
            (2, "a2", "a", 0),
            (3, "b1", "b", 1),
            (4, "b2", "b", 1),
            (5, "w", "w", 0),
        ];
        let status =
            GetStatusResponse { nodes: nodes.map(node).to_vec(), ..GetStatusResponse::default() };
        let places = |copies: &[&str]| {
            places(&copies.iter().map(|it| (*it).to_owned()).collect::<Vec<_>>(), &status)
        };
        assert_eq!(places(&["2"]).expect("two copies"), [2, 3]);
        assert_eq!(places(&["4"]).expect("four copies"), [2, 3, 1, 4]);
        assert_eq!(places(&["2", "1"]).expect("nodes"), [2, 1]);
        assert_eq!(places(&["b2"]).expect("a node"), [4]);
        assert_eq!(places(&[]).expect("the placement rule"), Vec::<u64>::new());
        assert!(places(&["5"]).is_err() && places(&["0"]).is_err() && places(&["x"]).is_err());
        let mut without_a2 = status.clone();
        without_a2.nodes[1].last_heard_ms = 7_000;
        assert_eq!(super::places(&["2".into()], &without_a2).expect("two copies"), [1, 3]);
    }
}
