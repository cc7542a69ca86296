//! What the consoles' probes say about a site. Unmeasured never counts as good.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use dag_types::DatabaseId;

use super::listed;
use crate::control::rehearsal::{CheckRecord, CheckState};
use crate::control::{ControlState, DatabaseRecord};

/// The name of the check before a rehearsal.
pub const PROBES: &str = "probes";

/// What probes show about a gateway or a database. Of several consoles' results, the greatest counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum Condition {
    /// No console has a current result.
    #[default]
    Unmeasured,
    /// Receiving and reading work. The last successful probe started at this time; 0: that is unknown.
    Good(u64),
    /// Receiving or reading has been failing for so many milliseconds.
    Failing(u64),
}

/// The current results of all consoles.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Probes {
    /// By site and name. The site of a public address is empty.
    pub gateways: BTreeMap<(String, String), Condition>,
    /// As their users see them.
    pub databases: BTreeMap<DatabaseId, Condition>,
    /// The mail servers that fail, and the addresses whose certificates clients reject.
    pub faults: BTreeSet<String>,
}

impl Probes {
    /// The condition of a database.
    pub fn of(&self, database: DatabaseId) -> Condition {
        self.databases.get(&database).copied().unwrap_or_default()
    }

    /// A site's gateways, and these databases, each with its name.
    pub fn concerning<'a>(
        &self,
        site: &str,
        databases: impl IntoIterator<Item = &'a DatabaseRecord>,
    ) -> Vec<(String, Condition)> {
        let here = self.gateways.iter().filter(|((at, _), _)| at.eq_ignore_ascii_case(site));
        let gateways = here.map(|((_, name), condition)| (format!("gateway {name}"), *condition));
        gateways
            .chain(databases.into_iter().map(|it| (it.name.clone(), self.of(it.id()))))
            .collect()
    }

    /// Passes only if the site has gateways, and they and all databases are probed successfully.
    pub fn check(&self, state: &ControlState, site: &str) -> CheckRecord {
        let gateways = self.concerning(site, []).len();
        let all = self.concerning(site, state.databases.iter().filter(|it| it.accepts_mailboxes()));
        let named = |is_meant: fn(&Condition) -> bool| -> Vec<String> {
            all.iter().filter(|(_, it)| is_meant(it)).map(|(name, _)| name.clone()).collect()
        };
        let mut failing = named(|it| matches!(it, Condition::Failing(_)));
        failing.extend(self.faults.iter().cloned());
        let unmeasured = named(|it| *it == Condition::Unmeasured);
        let unknown = |found: &str| {
            let advice = format!(
                "run a console that probes a gateway with `site = \"{site}\"`; see docs/probes.md"
            );
            CheckRecord::new(PROBES, CheckState::Unknown, found, &advice)
        };
        if !failing.is_empty() {
            let found = format!("probes fail for {}", listed(&failing));
            CheckRecord::new(PROBES, CheckState::Failed, &found, "`dagctl status` shows the fault")
        } else if self.gateways.is_empty() {
            unknown("no console reports probes")
        } else if gateways == 0 {
            unknown(&format!("no console probes a gateway in {site}"))
        } else if !unmeasured.is_empty() {
            unknown(&format!("there is no current probe of {}", listed(&unmeasured)))
        } else {
            let found = format!("mail is received and read through every gateway in {site}");
            CheckRecord::new(PROBES, CheckState::Passed, &found, "")
        }
    }
}
