//! `dagctl site add` and `dagctl site remove`. Each is a sequence of other commands, and resumes where it stopped.

use std::fmt;
use std::time::Duration;

use dag_admin::dag_file::Timeouts;
use dag_api::admin::v1::{GetStatusResponse, NodeIdentity};
use enrolment::layout::{Machine, is_name};
use serde::Serialize;

use crate::admin::Admin;
use crate::change::{ChangeArgs, plan_result, typed_command};
use crate::command::invite::{self, InviteArgs};
use crate::command::node::members;
use crate::command::{seed, timeouts};
use crate::enrol::inviter::TokenArgs;
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::invocation::subcommand;
use crate::names::suggestion;
use crate::output::Form;
use crate::target::TargetArgs;

const PATIENCE: Duration = Duration::from_secs(120);
/// Of each database, in a new site.
const COPIES: usize = 2;

/// Which site is added.
#[derive(Debug, clap::Args)]
pub struct AddArgs {
    /// Name of the new site
    site: String,
    /// A server of the site. Repeat it for each one
    #[arg(long, value_name = "NAME=IP", value_parser = crate::enrol::node, value_delimiter = ',', required = true)]
    server: Vec<Machine>,
    /// Do not change the timeout profile to wan, because the site is very close
    #[arg(long)]
    keep_timeouts: bool,
    #[command(flatten)]
    tokens: TokenArgs,
    #[command(flatten)]
    how: ChangeArgs,
}

/// Which site is removed.
#[derive(Debug, clap::Args)]
pub struct RemoveArgs {
    /// Site to remove. It must not be the active one
    site: String,
    /// Remove a lost site although it may have mail that no other site has
    #[arg(long)]
    accept_loss: bool,
    #[command(flatten)]
    how: ChangeArgs,
}

#[derive(Serialize)]
struct Outcome<'a> {
    site: &'a str,
    servers: Vec<String>,
    /// As `DATABASE@NODE`.
    copies: Vec<String>,
}

impl fmt::Display for Outcome<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let with = if self.copies.is_empty() { "" } else { ", with the copies " };
        write!(out, "{}{with}{}", self.servers.join(", "), self.copies.join(", "))
    }
}

/// Changes the timeouts, invites the servers one after the other, and gives them copies.
pub async fn add(args: AddArgs, target: &TargetArgs, admin: &Admin, form: Form) -> Result {
    let (site, admin) =
        (args.site.trim(), &admin.at_least(PATIENCE).because(args.how.reason.clone()));
    let status = admin.get_status().await?;
    let cannot = format!("Cannot add the site {site:.60}; nothing was changed.");
    let invalid = Failure::new(Exit::Usage, &cannot);
    let is_listed = |name: &str| args.server.iter().any(|it| it.name.eq_ignore_ascii_case(name));
    let nodes = status.nodes.iter().filter_map(|it| Some((it.node.as_ref()?, it.witness)));
    if let Some((node, _)) = nodes.clone().find(|(it, is_witness)| {
        is_listed(&it.name) != (it.site.eq_ignore_ascii_case(site) && !is_witness)
    }) {
        let failure = Failure::new(Exit::Refused, cannot)
            .why(format!("the cluster has the node {} in site {}", node.name, node.site));
        return Err(failure.next("to add a server to a site that exists: dagctl invite NAME --server --address IP --site SITE"));
    }
    if !is_name(site)
        || site.contains('.')
        || args.server.iter().any(|it| !it.site.is_empty() && it.site != site)
    {
        return Err(invalid.why(
            "a site's name consists of letters, digits, '-' and '_', and a server needs no @SITE",
        ));
    }
    let servers: Vec<Machine> =
        args.server.iter().map(|it| Machine { site: site.into(), ..it.clone() }).collect();
    invite::check_servers(&servers, target, &status)
        .map_err(|it| Failure { what: invalid.what.clone(), ..it })?;
    let names: Vec<String> = servers.iter().map(|it| it.name.clone()).collect();
    if args.how.plan {
        let outcome = Outcome { site, copies: copies_on(&names, &status), servers: names };
        let timeouts = if args.keep_timeouts { "" } else { " sets the timeout profile wan, and" };
        form.print(&outcome, |it| format!("Adding site {site}{timeouts} adds {it}."))?;
        return Err(plan_result(&[], site, "be added", &typed_command()));
    }
    if !args.keep_timeouts {
        timeouts::change(Timeouts::Wan, args.how.reason.clone(), admin, form).await?;
    }
    for server in &servers {
        invite::run(&InviteArgs::of_new_site(server, &args.tokens), target, admin.deadline(), form)
            .await?;
    }
    let status = admin.get_status().await?;
    let (copies, present) = (copies_on(&names, &status), copies_in(&status, site));
    for copy in
        copies.iter().filter(|it| !present.iter().any(|known| known.eq_ignore_ascii_case(it)))
    {
        form.say(format!("Building the copy {copy}."));
        let words = ["add", copy, "--follow", "--reason", &args.how.reason];
        patiently(async || seed::run(subcommand(&words)?, admin, form.for_step()).await)
            .await
            .map_err(resumable)?;
    }
    let outcome = Outcome { site, servers: names, copies };
    form.print_line(&outcome, |_| {
        format!("Site {site} has copies of every database. Next: dagctl site rehearse {site}")
    })
    .map(drop)
}

/// Removes the site's copies, and then its nodes.
pub async fn remove(args: RemoveArgs, admin: &Admin, form: Form) -> Result {
    let (site, admin) =
        (args.site.trim(), &admin.at_least(PATIENCE).because(args.how.reason.clone()));
    let status = admin.get_status().await?;
    check_removal(&status, site, args.accept_loss)?;
    let servers = servers_of(&status, site).iter().map(|it| it.name.clone()).collect();
    let outcome = Outcome { site, servers, copies: copies_in(&status, site) };
    let mut checks = Vec::new();
    for server in servers_of(&status, site) {
        checks.extend(members::checks_before_site(server, admin).await?);
    }
    if args.how.plan {
        form.print(&outcome, |it| format!("Removing site {site} removes {it}."))?;
        return Err(plan_result(&checks, site, "be removed", &typed_command()));
    }
    let cannot = format!("Cannot remove the site {site}; nothing was changed.");
    dag_admin::check::refused(&checks, cannot).map_or(Ok(()), Err)?;
    for copy in &outcome.copies {
        let words = ["remove", copy, "--skip", "both-sites", "--reason", &args.how.reason];
        patiently(async || seed::run(subcommand(&words)?, admin, form.for_step()).await)
            .await
            .map_err(resumable)?;
    }
    // A server loses its roles when it is removed, so the caller's goes last.
    let (own, mut servers) = (members::own_server(admin).await, outcome.servers.clone());
    servers.sort_by_key(|it| Some(it) == own.as_ref());
    for node in &servers {
        let step = async || {
            members::remove_with_site(node, &args.how.reason, admin, form.for_step()).await
        };
        if let Err(failure) = patiently(step).await {
            // The site may have failed just before the first check.
            let status = admin.get_status().await.ok();
            let now = status.and_then(|it| check_removal(&it, site, args.accept_loss).err());
            let now = now.filter(|it| it.exit == Exit::Refused);
            return Err(resumable(match now {
                Some(now) => Failure { what: failure.what, ..now },
                None => failure,
            }));
        }
    }
    form.print(&outcome, |_| {
        format!("Site {site} is removed. Stop its servers. Erase their disks once no mail is missing, and `postqueue -p` shows none there.")
    })
}

fn check_removal(status: &GetStatusResponse, site: &str, accepts_loss: bool) -> Result {
    let refused = Failure::new(
        Exit::Refused,
        format!("Cannot remove the site {site:.60}; nothing was changed."),
    );
    let Some(found) = status.sites.iter().find(|it| it.name == site) else {
        let names: Vec<&str> = status.sites.iter().map(|it| it.name.as_str()).collect();
        return Err(Failure { exit: Exit::Failed, ..refused }
            .why(suggestion(site, &names, "sites"))
            .next("dagctl site status"));
    };
    let is_here = |id: &u64| servers_of(status, site).iter().any(|it| it.node_id == *id);
    let is_silent = |it: &&dag_api::admin::v1::NodeStatus| {
        !it.reachable && it.node.as_ref().is_some_and(|it| is_here(&it.node_id))
    };
    let needed = status.databases.iter().find(|it| it.active_node == 0 || is_here(&it.active_node));
    if found.primary {
        Err(refused.why("it is the active site").next("dagctl site activate OTHER-SITE"))
    } else if let Some(database) = needed {
        Err(refused.why(format!("{} is not served in another site", database.name)).next(
            match database.active_node {
                0 => "dagctl status".to_owned(),
                _ => format!("dagctl db move {} --to NODE", database.name),
            },
        ))
    } else if found.started && status.nodes.iter().any(|it| is_silent(&it)) {
        let active = status.sites.iter().find(|it| it.primary).map_or("SITE", |it| &it.name);
        let next = format!(
            "start them, or declare the site lost with `dagctl site activate {active} --plan`"
        );
        Err(refused.why("some of its servers are unreachable").next(next))
    } else if !status.open_losses.is_empty() && !accepts_loss {
        let why = "mail is missing since a site was lost, and only that site's disks or the backup have it; `dagctl site status` shows the period";
        Err(refused.why(why).next(format!("{} --accept-loss", typed_command())))
    } else {
        Ok(())
    }
}

fn servers_of<'a>(status: &'a GetStatusResponse, site: &str) -> Vec<&'a NodeIdentity> {
    let servers = status.nodes.iter().filter(|it| !it.witness).filter_map(|it| it.node.as_ref());
    servers.filter(|it| it.site == site).collect()
}

/// The copies that a new site gets. The order in which its servers were typed has no effect.
fn copies_on(servers: &[String], status: &GetStatusResponse) -> Vec<String> {
    let mut servers = servers.to_vec();
    servers.sort_by_key(|it| it.to_ascii_lowercase());
    let databases = status.databases.iter().filter(|it| !it.canary && !it.holding);
    let copies = databases.enumerate().flat_map(|(turn, database)| {
        let chosen = servers.iter().cycle().skip(turn * COPIES).take(COPIES.min(servers.len()));
        chosen.map(move |server| format!("{}@{server}", database.name))
    });
    copies.collect()
}

fn copies_in(status: &GetStatusResponse, site: &str) -> Vec<String> {
    let mut servers = servers_of(status, site);
    // A site's last current copy can be removed only after the others.
    servers.sort_by_key(|it| dag_admin::names::is_reachable(status, it.node_id));
    let copies = status.databases.iter().flat_map(|database| {
        let here = servers.iter().filter(|it| database.copy_nodes.contains(&it.node_id));
        here.map(|node| format!("{}@{}", database.name, node.name))
    });
    copies.collect()
}

/// A step is refused for a moment while the voters follow the one before it.
async fn patiently(step: impl AsyncFn() -> Result) -> Result {
    for _ in 0..20 {
        match step().await {
            Err(failure) if failure.exit == Exit::Refused => {
                tokio::time::sleep(Duration::from_secs(1)).await
            }
            done => return done,
        }
    }
    step().await
}

fn resumable(failure: Failure) -> Failure {
    failure.why(format!("the earlier steps are done, and `{}` resumes", typed_command()))
}
