//! What the loss of a site would take at this moment, by what the copies elsewhere say of themselves.

use std::collections::{BTreeMap, BTreeSet};

use dag_api::admin::v1::{CopyStatus, DatabaseCopy, GetStatusResponse};
use serde::Serialize;
use units::show::span_in_hours as span;

use super::sites;
use crate::time::moment;

/// What would be missing if a site were lost now.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Loss {
    /// The site that could serve then.
    pub to: String,
    /// Databases that it would take over.
    pub databases: usize,
    /// It has everything that they have acknowledged.
    pub is_lossless: bool,
    /// The last so many milliseconds of mail, in the worst of them.
    pub missing_ms: u64,
    /// That one has everything that was acknowledged before this time.
    pub missing_after: Option<String>,
    /// Its name.
    pub worst: String,
    /// Databases of which it has no copy whose state is known.
    pub unknown: Vec<String>,
    /// From the loss until it could serve, about.
    pub takeover_ms: u64,
    /// The command for that.
    pub command: String,
    /// The site is unreachable already.
    pub has_happened: bool,
    /// For each of the databases, by id: the Unix time before which the other site has everything.
    #[serde(skip)]
    pub whole_until: BTreeMap<u64, u64>,
}

impl Loss {
    /// None: nothing is active in the site or waits for it, or all of it goes on elsewhere by itself.
    pub fn of(status: &GetStatusResponse, site: &str, to: &str) -> Option<Self> {
        let is_in = |copy: &DatabaseCopy, wanted: &str| {
            status.nodes.iter().any(|node| node.id() == copy.node_id && node.site() == wanted)
        };
        let mut copies = BTreeMap::<u64, Vec<&DatabaseCopy>>::new();
        for copy in status.copies.iter().filter(|copy| is_in(copy, to)) {
            copies.entry(copy.database_id).or_default().push(copy);
        }
        let there = |database: u64| copies.get(&database).into_iter().flatten().copied();
        let is_elsewhere =
            |id: u64| status.nodes.iter().any(|it| it.id() == id && it.site() != site);
        let logs = status.witness_logs.iter();
        let logs = logs.filter(|log| log.running && log.voter && is_elsewhere(log.node_id));
        let witnessed: BTreeSet<u64> = logs.map(|log| log.database_id).collect();
        let survives =
            |database: u64| witnessed.contains(&database) && there(database).any(|it| it.voter);
        let has_happened = sites::data_nodes(status, site).all(|node| !node.reachable);
        let mounted = status.copies.iter().filter(|copy| copy.status() == CopyStatus::Mounted);
        let served: BTreeSet<u64> = mounted.map(|copy| copy.database_id).collect();
        let depends = |copy: &&DatabaseCopy| {
            let waits = has_happened && copy.voter && !served.contains(&copy.database_id);
            (waits || copy.status() == CopyStatus::Mounted)
                && copy.database_id != 0
                && is_in(copy, site)
                && !survives(copy.database_id)
        };
        let dependent = status.copies.iter().filter(depends);
        let dependent: BTreeMap<u64, &String> =
            dependent.map(|copy| (copy.database_id, &copy.database_name)).collect();
        let (mut missing, mut unknown) = (Vec::new(), Vec::new());
        let mut times = BTreeMap::new();
        let lost =
            status.sites.iter().find(|known| known.name == site).cloned().unwrap_or_default();
        // After the loss, a copy that does not respond may be the only one with the last changes.
        let is_paired = |database: u64| {
            lost.paired_database_ids.contains(&database)
                && there(database).any(sites::is_whole)
                && (!has_happened || there(database).all(sites::is_whole))
        };
        let mut paired = 0;
        for (database, name) in dependent {
            let usable = |copy: &&DatabaseCopy| copy.status() != CopyStatus::ServiceDown;
            let known = there(database).filter(usable).filter_map(|copy| {
                let whole = copy.whole_until.as_ref()?;
                Some((whole.ago_ms + copy.age_ms, whole.time_ms))
            });
            match known.min() {
                _ if is_paired(database) => paired += 1,
                None => unknown.push(name.clone()),
                Some((ago, time)) => {
                    times.insert(database, time);
                    missing.push((ago, name.clone(), time));
                }
            }
        }
        let databases = missing.len() + paired;
        let is_lossless = missing.is_empty() && unknown.is_empty();
        let (missing_ms, worst, whole_until) = missing.into_iter().max().unwrap_or_default();
        let named =
            if lost.holds_control_majority { format!(" --lost {site}") } else { String::new() };
        // During an outage, the node knows which nodes have to be declared lost.
        let advised = status.warnings.iter().find(|warning| warning.site_to_activate == to);
        let command = match advised {
            Some(warning) => warning.command.clone(),
            None => format!("dagctl site activate {to}{named}"),
        };
        (databases > 0 || !unknown.is_empty()).then_some(Self {
            to: to.to_owned(),
            databases,
            is_lossless,
            missing_ms,
            missing_after: moment(whole_until),
            worst,
            unknown,
            takeover_ms: lost.takeover_ms,
            command,
            has_happened,
            whole_until: times,
        })
    }

    /// For people.
    pub fn words(&self, site: &str) -> String {
        let Self { databases, missing_ms, worst, unknown, command, .. } = self;
        let seconds = self.takeover_ms.div_ceil(1000);
        let condition = if self.has_happened { "stays unreachable" } else { "were lost now" };
        let mut text = format!(
            "If {site} {condition}: `{command}` takes over {} in about {seconds} s",
            units::show::counted(*databases as u64, "database", "databases")
        );
        if let Some(after) = self.missing_after.as_ref().filter(|_| self.has_happened) {
            text.push_str(&format!(", missing at most the mail after {after} ({worst})"));
        } else if self.is_lossless {
            text.push_str(", missing nothing");
        } else if !worst.is_empty() {
            text.push_str(&format!(", missing at most the last {} ({worst})", span(*missing_ms)));
        }
        if !unknown.is_empty() {
            text.push_str(&format!("; unknown for: {}", unknown.join(", ")));
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use dag_api::admin::v1::{NodeIdentity, NodeStatus, SiteStatus, WholeUntil};

    use super::*;

    #[test]
    fn a_site_says_what_its_loss_would_take_now() {
        let node = |node_id, site: &str| NodeStatus {
            node: Some(NodeIdentity { node_id, site: site.into(), ..NodeIdentity::default() }),
            reachable: true,
            ..NodeStatus::default()
        };
        let copy = |id: u64, node_id, ago: Option<u64>| DatabaseCopy {
            database_id: id,
            database_name: format!("DB{id}"),
            node_id,
            age_ms: 100,
            status: if ago == Some(0) { CopyStatus::Mounted } else { CopyStatus::Healthy }.into(),
            whole_until: ago.map(|ago_ms| WholeUntil { ago_ms, ..WholeUntil::default() }),
            ..DatabaseCopy::default()
        };
        let mut status = GetStatusResponse {
            nodes: vec![node(1, "alpha"), node(2, "beta")],
            copies: vec![
                copy(16, 1, Some(0)),
                copy(16, 2, Some(300)),
                copy(17, 1, Some(0)),
                copy(17, 2, Some(38_000)),
                copy(18, 1, Some(0)),
                copy(18, 2, None),
            ],
            ..GetStatusResponse::default()
        };
        let loss = Loss::of(&status, "alpha", "beta").unwrap();
        assert_eq!((loss.databases, loss.missing_ms, &*loss.worst), (2, 38_100, "DB17"));
        let words = loss.words("alpha");
        assert!(words.contains("(DB17)") && words.contains("unknown for: DB18"), "{words}");
        assert_eq!(Loss::of(&status, "beta", "alpha"), None, "nothing is active there");

        let paired_database_ids = vec![16, 17, 18];
        status.sites =
            vec![SiteStatus { name: "alpha".into(), paired_database_ids, ..SiteStatus::default() }];
        assert!(Loss::of(&status, "alpha", "beta").unwrap().words("alpha").ends_with("nothing"));
        status.nodes[0].reachable = false;
        assert!(Loss::of(&status, "alpha", "beta").unwrap().is_lossless);
        let down = DatabaseCopy { status: CopyStatus::ServiceDown.into(), ..copy(16, 2, None) };
        status.copies.push(down);
        assert!(!Loss::of(&status, "alpha", "beta").unwrap().is_lossless);
    }
}
