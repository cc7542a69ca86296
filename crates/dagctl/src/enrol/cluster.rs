//! What an inviter asks of the cluster. Every function can be repeated.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use dag_admin::connect::{cannot, connect};
use dag_admin::dag_file::{DagFile, NodeEntry, SiteEntry, Timeouts};
use dag_admin::databases::{await_mounted, create_one};
use dag_api::Reason;
use dag_api::admin::v1::change_activation_request::Change;
use dag_api::admin::v1::{
    AccessChange, ChangeAccessRequest, ChangeActivationRequest, GetStatusResponse, Grant,
    NodeLimits, NodeStatus,
};
use dag_client::v1::{DomainChange, SetDomainsRequest};
use enrolment::layout::{Kind, Layout, Machine, Port};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::admin::{Admin, Client};
use crate::exit::Exit;
use crate::failure::{Failure, Result};

/// The first database.
pub const DATABASE: &str = "DB1";
/// How many databases a server may serve, where more than two servers share them.
const MAXIMUM_ACTIVE: u32 = 100;
/// A witness with a longer round trip gets the `wan` timeouts. Lint accepts up to 30 ms.
const NEAR: Duration = Duration::from_millis(20);
const ATTEMPT: Duration = Duration::from_secs(15);

/// The definition of a new DAG.
pub fn definition(name: &str, layout: &Layout, timeouts: Timeouts) -> DagFile {
    let entry = |node: &Machine| NodeEntry {
        id: node.id,
        name: node.name.clone(),
        site: node.site.clone(),
        peers: layout.address(node, Port::Peers).into(),
        clients: layout.address(node, Port::Clients).into(),
        admin: layout.address(node, Port::Admin).into(),
    };
    DagFile {
        name: name.to_owned(),
        timeouts,
        sites: layout.sites().into_iter().map(|name| SiteEntry { name: name.into() }).collect(),
        nodes: layout.servers().map(entry).collect(),
        witness: layout.witness().map(entry),
    }
}

/// The timeouts that suit the distances between the nodes, which must be running.
pub async fn suitable_timeouts(layout: &Layout) -> Timeouts {
    if layout.sites().len() > 1 {
        return Timeouts::Wan;
    }
    let Some(witness) = layout.witness() else { return Timeouts::Default };
    for _ in 0..10 {
        let begun = Instant::now();
        let connect = TcpStream::connect(layout.address(witness, Port::Admin));
        if timeout(NEAR, connect).await.is_ok_and(|it| it.is_ok()) && begun.elapsed() <= NEAR {
            return Timeouts::Default;
        }
    }
    Timeouts::Wan
}

/// Grants the gateways and the operators of these machines their roles.
pub async fn grant(machines: impl IntoIterator<Item = &Machine>, admin: &Admin) -> Result {
    let grant = |name: String, roles: &[&str]| Grant {
        name,
        roles: roles.iter().map(ToString::to_string).collect(),
        blocked: false,
    };
    let mut grants = Vec::new();
    for machine in machines {
        let gateway = machine.gateway().map(|name| format!("clients/{name}"));
        grants.extend(gateway.map(|name| grant(name, &["mail", "delivery", "login"])));
        let roles: &[&str] = match machine.kind() {
            Kind::Backup => &["backup"],
            Kind::Console => &["delegate", "operator"],
            _ => &["operator"],
        };
        grants.extend(machine.operator().map(|name| grant(name, roles)));
    }
    if grants.is_empty() {
        return Ok(());
    }
    let request = ChangeAccessRequest {
        change: AccessChange::Grant.into(),
        grants,
        reason: admin.way().reason.clone(),
        ..ChangeAccessRequest::default()
    };
    admin
        .change("Cannot grant the roles.", ATTEMPT, &request, Client::change_access)
        .await
        .map(drop)
}

/// Gives a new DAG its first database and its first domain.
pub async fn furnish(layout: &Layout, admin: &Admin) -> Result {
    limit_servers(admin).await?;
    match create_one(DATABASE, &[], None, admin).await {
        Err(failure) if !failure.is(Reason::DatabaseExists) => {
            return Err(failure);
        }
        _ => await_mounted(&[DATABASE], admin).await?,
    };
    let what = format!("add the domain {}", layout.domain);
    let changes = vec![DomainChange { name: layout.domain.clone(), ..Default::default() }];
    let request = SetDomainsRequest { changes, dry_run: false };
    let response = connect(admin).await?.set_domains(request).await.map_err(cannot(&what))?;
    match response.results.into_iter().find_map(|result| result.failure) {
        Some(failure) => {
            Err(Failure::new(Exit::Failed, format!("Cannot {what}.")).why(failure.message))
        }
        None => Ok(()),
    }
}

/// Two servers need no limit, because either one must be able to serve every database.
pub async fn limit_servers(admin: &Admin) -> Result {
    let status = admin.get_status().await?;
    let servers: Vec<&NodeStatus> = status.nodes.iter().filter(|node| !node.witness).collect();
    let unlimited = servers.iter().filter(|node| servers.len() > 2 && node.maximum_active == 0);
    for node in unlimited.filter_map(|node| node.node.as_ref()) {
        let maximum_active = Some(MAXIMUM_ACTIVE.max(status.databases.len() as u32));
        let limits = NodeLimits { node_id: node.node_id, maximum_active, preferred_active: None };
        let reason = admin.way().reason.clone();
        let request = ChangeActivationRequest { reason, change: Some(Change::Limits(limits)) };
        let what = format!("Cannot limit the databases of {}.", node.name);
        admin.change(&what, ATTEMPT, &request, Client::change_activation).await?;
    }
    Ok(())
}

/// The nodes of a running cluster. Those that were added by hand, with a host name or another port, are left out.
pub fn nodes(status: &GetStatusResponse, offset: u16) -> Vec<Machine> {
    let machine = |node: &NodeStatus| {
        let identity = node.node.as_ref()?;
        let address: SocketAddr = node.admin_address.parse().ok()?;
        let kind = if node.witness { Kind::Witness } else { Kind::Server };
        (address == Port::Admin.on(address.ip(), offset)).then(|| Machine {
            name: identity.name.clone(),
            id: identity.node_id,
            kind: kind.into(),
            address: address.ip().to_string(),
            site: identity.site.clone(),
        })
    };
    status.nodes.iter().filter_map(machine).collect()
}
