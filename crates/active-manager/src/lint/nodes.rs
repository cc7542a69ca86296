//! What nodes said of themselves: versions, listeners, clocks, disks. The rules on clocks, disks and
//! what people forgot are those of [`health`](crate::health); they are taken over, not repeated.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::{Code, Finding, Lint};
use crate::health;

impl Lint<'_> {
    pub(super) fn nodes(&mut self) {
        self.taken_over();
        self.versions();
        let state = self.state;
        for node in &state.nodes {
            match self.reports.node(node.id()).filter(|report| report.reachable) {
                Some(report) if report.version.is_empty() => self.not_heard(
                    node.id(),
                    "it runs an older version that does not report these details",
                ),
                Some(report) if report.insecure => {
                    let found = "a listener is open to other machines without TLS".into();
                    let advice = "configure certificates in its `[tls]` section (see docs/tls.md)";
                    self.of_node(Code::InsecureListener, node, found, advice);
                }
                Some(_) => {}
                None => self.not_heard(node.id(), "it is not responding"),
            }
        }
    }

    fn not_heard(&mut self, node: dag_types::NodeId, why: &str) {
        if let Some(node) = self.state.node(node) {
            let advice =
                "`dagctl status` shows since when; run the check again once the node responds";
            self.of_node(Code::NodeNotHeard, node, why.into(), advice);
        }
    }

    fn taken_over(&mut self) {
        for found in health::findings(self.state, self.reports) {
            let (code, advice) = match found.code {
                health::Code::ForgottenByPeople => {
                    (Code::Forgotten, "end it with the command shown")
                }
                health::Code::DiskLow => (
                    Code::DiskLow,
                    "free disk space there, or move a copy to another volume with `dagctl db move-path`",
                ),
                health::Code::ClockSkew => {
                    (Code::ClockSkew, "run a time service such as NTP on every node")
                }
                _ => continue,
            };
            let node = found.node.and_then(|node| self.state.node(node));
            let database = found.database.and_then(|database| self.state.database(database));
            let subject = match (node, database) {
                (Some(node), Some(database)) => format!("{}@{}", database.name, node.name),
                (Some(node), None) => node.name.clone(),
                (None, _) => String::new(),
            };
            self.found.push(Finding {
                code,
                subject,
                node: found.node,
                database: found.database,
                found: found.message,
                advice: advice.into(),
            });
        }
    }

    fn versions(&mut self) {
        let mut nodes: BTreeMap<&str, Vec<dag_types::NodeId>> = BTreeMap::new();
        let heard = self.reports.nodes.iter().filter(|report| report.reachable);
        for report in heard.filter(|report| !report.version.is_empty()) {
            nodes.entry(&report.version).or_default().push(report.node);
        }
        if nodes.len() > 1 {
            let each = nodes.iter().map(|(version, nodes)| {
                format!("{version} on {}", self.names(nodes.iter().copied()))
            });
            let found = each.collect::<Vec<_>>().join("; ");
            let advice = "install the same version on every node, one node at a time (see \
                          docs/runbooks/node-maintenance.md)";
            self.of_dag(Code::VersionsDiffer, "nodes", found, advice);
        }
    }
}
