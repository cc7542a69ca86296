//! The sites side by side, with their nodes and gateways and the links between them.

use askama::Template;
use dag_admin::view::sites;
use dag_api::admin::v1::GetStatusResponse;

use super::dag::{Dag, Node};
use crate::layout::{Icon, Mark, Tone};
use crate::state::history::GatewayState;
use crate::watch::now_ms;
use crate::web::Markup;
use crate::words;

#[derive(Template)]
#[template(path = "view/site_map.html")]
struct SiteMap<'a> {
    sites: Vec<Site<'a>>,
}

struct Site<'a> {
    name: &'a str,
    state: Mark,
    is_lost: bool,
    members: Vec<Member<'a>>,
    /// Whether it reaches the site before it. None if neither has a node that could tell.
    is_linked: Option<bool>,
}

struct Member<'a> {
    name: &'a str,
    href: Option<String>,
    note: String,
    tone: Tone,
}

pub fn of(dag: &Dag, gateways: &[GatewayState]) -> askama::Result<Markup> {
    let mut sites: Vec<Site> = Vec::new();
    for name in dag.nodes.iter().map(|node| node.site) {
        if sites.iter().any(|site| site.name == name) {
            continue;
        }
        let nodes = dag.nodes.iter().filter(|node| node.site == name);
        // A gateway without a site is listed with the first.
        let is_here = |it: &&GatewayState| {
            let is_placed = dag.nodes.iter().any(|node| Some(node.site) == it.site.as_deref());
            if is_placed { it.site.as_deref() == Some(name) } else { sites.is_empty() }
        };
        let members = nodes.clone().map(|it| node(dag, it));
        let members = members.chain(gateways.iter().filter(is_here).map(gateway)).collect();
        let is_lost = nodes.clone().all(|node| !node.status.reachable);
        sites.push(Site {
            name,
            state: dag.dated(state(dag, name, is_lost)),
            is_lost: is_lost && dag.is_live,
            members,
            is_linked: sites.last().and_then(|before| is_linked(dag, before.name, name)),
        });
    }
    Markup::of(&SiteMap { sites })
}

fn state(dag: &Dag, name: &str, is_lost: bool) -> Mark {
    let nodes = dag.nodes.iter().filter(|node| node.site == name);
    let responds = |node: &Node| dag.snapshot.responders.iter().any(|it| it == node.name);
    let has_data = nodes.clone().any(|node| !node.status.witness);
    let site = dag.status.sites.iter().find(|site| site.name == name).filter(|_| has_data);
    let line = site.map(|site| sites::line(dag.status, site));
    match line.as_ref().map(|it| it.state) {
        Some("FORKED") => Icon::STOP.with("Forked"),
        Some("given up") => Icon::STOP.with("Declared lost"),
        _ if is_lost && nodes.clone().any(responds) => Icon::STOP.with("Cut off"),
        _ if is_lost => Icon::STOP.with("Unreachable"),
        Some("coming back") => Icon::CLOCK.with("Rejoining"),
        Some("serves" | "ready") if line.as_ref().is_some_and(|it| it.no_gateway) => {
            Icon::WARN.with("No gateway")
        }
        Some("serves") => Icon::OK.with("Serving"),
        Some("ready") => Icon::OK.with("Ready"),
        Some(_) => Icon::WARN.with("Not ready"),
        None => Icon::OK.with("Up"),
    }
}

fn node<'a>(dag: &Dag, node: &Node<'a>) -> Member<'a> {
    let condition = dag.condition(node);
    let word = condition.word.to_lowercase();
    let mut notes = vec![match &*word {
        "unreachable" => format!("last contact {}", dag.ago(node.status.last_heard_ms)),
        "cut off" => "runs, but is cut off".to_owned(),
        "up" => "witness".to_owned(),
        _ => word,
    }];
    if dag.leader().is_some_and(|leader| leader.id == node.id) {
        notes.push("control leader".to_owned());
    }
    notes.extend(Some(node.status.maintenance.clone()).filter(|it| !it.is_empty()));
    let merges = dag.status.merges.iter().filter(|it| it.node_id == node.id && !it.released);
    notes.extend(merges.filter(|it| it.messages > 0).map(|it| {
        format!("{} recovered", units::show::counted(it.messages, "message", "messages"))
    }));
    let is_unanswered = dag.snapshot.unanswered.iter().any(|it| it.node == node.name);
    if is_unanswered && node.status.reachable && dag.is_live {
        notes.push("no response to this console".to_owned());
    }
    let tone = Some(condition.icon.tone).filter(|tone| *tone != Tone::Good).unwrap_or(Tone::Soft);
    Member { name: node.name, href: Some(node.href()), note: notes.join(", "), tone }
}

fn gateway(gateway: &GatewayState) -> Member<'_> {
    let (note, tone) = match (gateway.responds, gateway.last_response_ms) {
        (true, _) => ("gateway, responds".to_owned(), Tone::Soft),
        (false, None) => ("gateway, no response".to_owned(), Tone::Bad),
        (false, Some(time_ms)) => {
            (format!("last response {}", words::ago(now_ms().saturating_sub(time_ms))), Tone::Bad)
        }
    };
    Member { name: &gateway.name, href: None, note, tone }
}

/// By the word of the nodes in either site that respond.
fn is_linked(dag: &Dag, left: &str, right: &str) -> Option<bool> {
    let reaches = |status: &GetStatusResponse| {
        let own = &status.answered_by.as_ref()?.site;
        let other = [(left, right), (right, left)].into_iter().find(|(site, _)| site == own)?.1;
        Some(status.nodes.iter().any(|node| node.reachable && node.site() == other))
    };
    let ours = dag.snapshot.responses.iter().filter(|it| it.dag_id == dag.status.dag_id);
    ours.filter(|it| !it.starting).filter_map(|it| reaches(it)).max()
}
