//! The last report of each machine's upkeep service, and what machines pass to each other through this node.
//!
//! Every machine reports to every node, so the reports are kept only in memory. The node checks no certificate: the
//! machine that signs one and the machine that installs it both do.

mod findings;

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use dag_api::admin::v1 as api;
use dag_api::{BadMessage, Problem, Reason};
use dag_types::Role;
use prost::Message as _;
use tokio::time::Instant;

use crate::cluster::ClusterNode;
use crate::cluster::access::caller::{Caller, one_line};

/// A report counts for this long.
const FRESH: Duration = Duration::from_secs(60);
const MACHINES_MAX: usize = 256;
const REPORT_BYTES_MAX: usize = 64 << 10;

/// The machines, by the name in the caller's certificate, its address, and whether it is only a command.
#[derive(Debug, Default)]
pub struct Machines(Mutex<BTreeMap<(String, String, bool), Entry>>);

#[derive(Debug, Clone)]
struct Entry {
    heard: Instant,
    report: api::MachineReport,
    renewals: Vec<Bytes>,
    offers: Vec<api::SharedFile>,
}

impl Entry {
    fn is_fresh(&self) -> bool {
        self.heard.elapsed() < FRESH
    }
}

impl Machines {
    fn entries(&self) -> MutexGuard<'_, BTreeMap<(String, String, bool), Entry>> {
        let mut entries = self.0.lock().expect("no panic while it is held");
        entries.retain(|_, entry| entry.is_fresh() || !entry.report.transient);
        entries
    }

    /// Whether a current report includes a certificate of this name.
    pub fn has_reported(&self, name: &str) -> bool {
        let has = |entry: &Entry| entry.report.certificates.iter().any(|it| it.name == name);
        self.entries().values().any(|entry| entry.is_fresh() && has(entry))
    }
}

impl ClusterNode {
    /// Takes a machine's report, and returns what others have left for it.
    pub fn report_machine(
        &self,
        caller: &Caller,
        request: api::ReportMachineRequest,
    ) -> Result<api::ReportMachineResponse, Problem> {
        self.member()?;
        let report = request.report.filter(|report| report.encoded_len() <= REPORT_BYTES_MAX);
        let wanted = "a report of at most 64 KiB";
        let mut report = report.ok_or(BadMessage { field: "report", wanted })?;
        let names = report.certificates.iter_mut().flat_map(|it| [&mut it.name, &mut it.purpose]);
        for text in names.chain(&mut report.problems).chain([&mut report.name]) {
            *text = one_line(text);
        }
        for queue in report.postfix.iter_mut().flat_map(|it| &mut it.queues) {
            queue.server = one_line(&queue.server);
        }
        let is_operator = caller.role == Some(Role::Operator) && caller.delegate.is_none();
        let mut own = Entry {
            heard: Instant::now(),
            report,
            renewals: request.renewals,
            offers: request.offers,
        };
        if !is_operator {
            (own.renewals, own.offers) = Default::default();
            (own.report.renews, own.report.takes_secrets) = (false, false);
            own.report.latest_issues.clear();
        }
        // A node that does not know its own kind yet may be the witness.
        let holds_mail = self.control().is_some() && !self.is_witness();
        own.offers.retain(|file| holds_mail || !file.secret);

        let mut entries = self.machines.entries();
        let key = (caller.who.clone(), caller.from.clone(), own.report.transient);
        // A machine that has got another address, or has been replaced, is not missed at the old one.
        entries.retain(|(name, ..), entry| entry.is_fresh() || key.2 || *name != key.0);
        if entries.len() >= MACHINES_MAX && !entries.contains_key(&key) {
            let text = format!("reports are accepted from at most {MACHINES_MAX} machines");
            return Err(Problem::new(Reason::InvalidRequest, text));
        }
        entries.insert(key, own.clone());
        let fresh = || entries.values().filter(|entry| entry.is_fresh());
        let offers = fresh().flat_map(|entry| &entry.offers);
        let is_wanted =
            |file: &&api::SharedFile| is_operator && fresh().any(|it| needs(&it.report, file));
        let heard = entries.iter().filter(|_| is_operator && request.list_machines);
        let heard = heard.map(|((caller, ..), entry)| api::HeardMachine {
            caller: caller.clone(),
            age_ms: entry.heard.elapsed().as_millis() as u64,
            report: Some(entry.report.clone()),
        });
        Ok(api::ReportMachineResponse {
            time_ms: self.wall().0,
            renewals: fresh().flat_map(|entry| entry.renewals.clone()).collect(),
            files: offers.filter(|file| needs(&own.report, file)).cloned().collect(),
            wanted_files: own
                .report
                .files
                .iter()
                .filter(is_wanted)
                .map(|it| it.name.clone())
                .collect(),
            machines: heard.collect(),
        })
    }
}

/// Whether a machine lacks this version of a file, and may have it.
fn needs(report: &api::MachineReport, file: &api::SharedFile) -> bool {
    let has = report.files.iter().any(|own| own.name == file.name && own.version >= file.version);
    !has && if file.secret { report.takes_secrets } else { report.node_id != 0 }
}
