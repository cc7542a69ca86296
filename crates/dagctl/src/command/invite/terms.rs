//! Checks an invitation against the cluster, and derives what it promises.

use std::time::{Duration, Instant};

use dag_api::admin::v1::{GetStatusResponse, ListAccessRequest};
use enrolment::layout::{Kind, Layout, Machine, Terms};

use super::InviteArgs;
use crate::admin::{Admin, Client};
use crate::enrol::cluster;
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::names::{Names, is_reachable, suggestion};
use crate::output::Form;

/// How long a node that was just switched off may still count as reachable.
const NOTICE: Duration = Duration::from_secs(10);

impl InviteArgs {
    /// The machine that is meant. A new node is added to the layout, and a replaced one gets its new address.
    fn machine(
        &self,
        layout: &mut Layout,
        own: &Machine,
        status: &GetStatusResponse,
    ) -> Result<Machine> {
        if self.renew && own.name.eq_ignore_ascii_case(&self.name) && !own.is_node() {
            return Ok(own.clone());
        }
        if self.renew || self.replace {
            let names: Vec<&str> = layout.nodes.iter().map(|node| node.name.as_str()).collect();
            let unknown = self.invalid().why(suggestion(&self.name, &names, "nodes"));
            let found = layout.nodes.iter_mut().find(|it| it.name.eq_ignore_ascii_case(&self.name));
            let node = found.ok_or_else(|| {
                unknown.next(
                    "`dagctl node list` shows the nodes; invite an agent, a console or an operator again as at first",
                )
            })?;
            if let Some(address) = self.address {
                node.address = address.to_string();
            }
            return Ok(node.clone());
        }
        if Names::of(status).has_name(&self.name) {
            let next = if self.other_kind().is_some() {
                "choose another name, even if it is on that node's machine".to_owned()
            } else {
                format!("dagctl invite {} --replace    (or --renew)", self.name)
            };
            return Err(self.invalid().why("the cluster has a node of this name").next(next));
        }
        let address = self.address.map(|address| address.to_string()).unwrap_or_default();
        let machine = Machine { name: self.name.clone(), address, ..Machine::default() };
        if let Some(kind) = self.other_kind() {
            return Ok(Machine { kind: kind.into(), ..machine });
        }
        let ids = status.nodes.iter().filter_map(|node| Some(node.node.as_ref()?.node_id));
        let kind = if self.witness { Kind::Witness } else { Kind::Server };
        let id = ids.max().unwrap_or(0) + 1;
        let node = Machine { id, kind: kind.into(), site: self.site(layout)?, ..machine };
        layout.nodes.push(node.clone());
        Ok(node)
    }

    fn site(&self, layout: &Layout) -> Result<String> {
        let sites = layout.sites();
        match (self.site.as_deref().map(str::trim), &sites[..]) {
            (site, _) if self.witness => Ok(site.unwrap_or("elsewhere").into()),
            (None, [only]) => Ok((*only).into()),
            (Some(site), _) if self.new_site || sites.contains(&site) => Ok(site.into()),
            _ => Err(self
                .invalid()
                .why(format!("--site must be one of: {}", sites.join(", ")))
                .next("for a new site, use `dagctl site add`")),
        }
    }

    /// What the invitation promises, given the present state of the cluster.
    pub(super) async fn terms(&self, saved: &Terms, admin: &Admin, form: Form) -> Result<Terms> {
        let mut layout = saved.layout.clone();
        let status = match admin.get_status().await {
            Ok(status) => {
                layout.nodes = cluster::nodes(&status, layout.offset());
                status
            }
            Err(_) if self.renew => {
                form.say("The cluster does not respond, so the addresses in the profile are used.");
                GetStatusResponse::default()
            }
            Err(failure) => return Err(failure),
        };
        let machine = self.machine(&mut layout, &saved.machine, &status)?;
        let moves = self.renew && self.address.is_some();
        let is_alone = layout.nodes.len() == 1 && machine.name == saved.machine.name;
        if moves
            && !(is_alone
                && (saved.machine.ip().is_loopback() || saved.machine.ip() == machine.ip()))
        {
            let failure = self.invalid().why(
                "--renew --address moves only a cluster's single server, from its loopback address",
            );
            return Err(failure.next("see docs/runbooks/network-renumbered.md"));
        }
        if saved.machine.is_node()
            && saved.machine.ip().is_loopback()
            && !machine.ip().is_loopback()
            && !moves
        {
            let (own, failure) = (&saved.machine.name, self.invalid());
            let next = format!(
                "dagctl invite {own} --renew --address IP    (with this machine's address)"
            );
            return Err(failure
                .why(format!("{own} listens only on its loopback address"))
                .next(next));
        }
        let mut why = layout.problems(Some(&machine).filter(|it| !it.is_node()));
        if self.with_ca && machine.kind() == Kind::Witness {
            why.push("a witness never gets the CA keys, with which it could read all mail".into());
        }
        if self.with_ca && (self.backup || self.console) {
            why.push("an agent or a console never gets the CA keys".into());
        }
        if self.backup || self.console {
            why.extend(name_in_use(&machine, admin).await?);
        }
        if self.mail.mail_cert.is_some() && machine.kind() != Kind::Server {
            why.push("only a server gets the certificate for mail clients".into());
        }
        if !why.is_empty() {
            return Err(Failure { why, ..self.invalid() });
        }
        if self.replace {
            check_lost(&machine, status, admin, form).await?;
        }
        let console_host = self.hostname.clone().unwrap_or_default();
        Ok(Terms { moves, console_host, ..layout.terms(&machine, self.purpose(), self.with_ca) })
    }
}

/// A name that has other roles would pass them to the agent or the console.
async fn name_in_use(machine: &Machine, admin: &Admin) -> Result<Option<String>> {
    let own = if machine.kind() == Kind::Backup { "backup" } else { "delegate" };
    let listed = admin
        .ask("Cannot read the grants.", &ListAccessRequest::default(), Client::list_access)
        .await?;
    let is_foreign = |roles: &[String]| match machine.kind() {
        Kind::Backup => roles.iter().any(|it| it != own),
        _ => !roles.is_empty() && roles.iter().all(|it| it != own),
    };
    let other = listed
        .grants
        .into_iter()
        .find(|it| it.name == machine.name && (it.blocked || is_foreign(&it.roles)));
    Ok(other
        .map(|it| format!("the name {} is blocked or has other roles; choose another", it.name)))
}

/// Refuses to replace a node that still responds.
async fn check_lost(
    node: &Machine,
    mut status: GetStatusResponse,
    admin: &Admin,
    form: Form,
) -> Result {
    let end = Instant::now() + NOTICE;
    if is_reachable(&status, node.id) {
        form.say(format!("{} still responds; checking whether it has just stopped.", node.name));
    }
    while is_reachable(&status, node.id) {
        if Instant::now() >= end {
            let name = &node.name;
            return Err(Failure::new(
                Exit::Refused,
                format!("{name} is running, so it cannot be replaced."),
            )
            .next(format!(
                "switch it off first; for new certificates, use `dagctl invite {name} --renew`"
            )));
        }
        tokio::time::sleep(Duration::from_millis(500)).await;
        status = admin.get_status().await?;
    }
    Ok(())
}
