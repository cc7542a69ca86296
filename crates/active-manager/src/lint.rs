//! What is wrong with a DAG's layout and settings while everything still works.
//!
//! [`health`](crate::health) says what has failed, [`tolerance`](crate::tolerance) what the next
//! loss stops. Lint judges what was chosen: where sites, voters and copies stand, and what people
//! set and left. It changes nothing, and a finding may be a choice; but none of them should be found
//! out on the day when it matters. What a node did not tell is a finding too, never a pass.
//!
//! | module | what it judges |
//! | --- | --- |
//! | `layout` | sites, the witness, the control group's voters, hosts, timeouts |
//! | `databases` | copies, voters, preferences, where each could become active |
//! | `settings` | maxima, blocks, balancing, limits, operations that never end |
//! | `backups` | whether there is one, its lock, its drills |
//! | `callers` | what front ends call |
//! | [`drift`] | differences between machines that should be alike |
//! | `nodes` | what nodes said of themselves: versions, listeners, clocks, disks |

mod backups;
mod callers;
mod databases;
pub mod drift;
mod layout;
mod nodes;
mod settings;

use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dag_types::{DatabaseId, NodeId};

use crate::codes::codes;
use crate::control::{ControlState, DatabaseRecord, NodeRecord};
use crate::report::Reports;
pub use callers::{lint_callers, unreported_front_ends};

codes! {
    /// What was found. Names are stable; the order is that of weight. The text says what follows from the finding,
    /// and `docs/reference/lint.md` has the same rows.
    pub enum Code {
        FewControlVoters = "FEW_CONTROL_VOTERS",
            "losing one node stops the control group: gates close and the DAG cannot be changed";
        EvenControlVoters = "EVEN_CONTROL_VOTERS",
            "an even number of voters tolerates no more failures than one voter fewer, and an \
             even split stops both halves";
        NoWitness = "NO_WITNESS",
            "no third site breaks the tie when a site is lost: an operator must confirm that the \
             site is down";
        WitnessInDataSite = "WITNESS_IN_DATA_SITE",
            "losing that site also loses the control majority, so the other site cannot continue";
        ControlMajorityInSite = "CONTROL_MAJORITY_IN_SITE",
            "losing that site leaves no majority of the control voters";
        SingleSite = "SINGLE_SITE",
            "an outage of the only site stops all databases";
        SiteWithOneNode = "SITE_WITH_ONE_NODE",
            "databases that are active there have no other copy in their site to fail over to";
        SharedHost = "SHARED_HOST",
            "these nodes fail together";
        WitnessWithoutVote = "WITNESS_WITHOUT_VOTE",
            "it does not vote in the control group, so it does not help that group keep its \
             quorum";
        ShortTimeouts = "SHORT_TIMEOUTS",
            "voters in different sites start elections when the link between them is merely slow";
        OneCopy = "ONE_COPY",
            "losing one disk loses the database's mail";
        CopiesInOneSite = "COPIES_IN_ONE_SITE",
            "losing that site loses the database's mail";
        EvenVoters = "EVEN_VOTERS",
            "an even number of voters tolerates no more failures than one voter fewer";
        UnfitCopy = "UNFIT_COPY",
            "the copy was never verified as equal to the active copy, so it provides no \
             redundancy";
        DirectoryCopyMissing = "DIRECTORY_COPY_MISSING",
            "that node must ask other nodes to locate every mailbox";
        NoFailoverTarget = "NO_FAILOVER_TARGET",
            "if the active copy fails, no other copy takes over automatically";
        UnevenPreferences = "UNEVEN_PREFERENCES",
            "balancing concentrates the databases on a few nodes";
        MaximaTooLow = "MAXIMA_TOO_LOW",
            "after one node fails, some databases have no node that is allowed to serve them";
        NoMaximum = "NO_MAXIMUM",
            "after failovers, one node may have to serve every database";
        NodeBlocked = "NODE_BLOCKED",
            "no database is activated on that node automatically";
        NoRetention = "NO_RETENTION",
            "mail that a user or a thief deletes from a new mailbox cannot be recovered, unless a \
             snapshot has it";
        NoBackup = "NO_BACKUP",
            "ransomware, a stolen operator key or a bug reaches every copy and every snapshot";
        BackupNotLocked = "BACKUP_NOT_LOCKED",
            "an intruder on the agent's machine can delete the backup";
        BackupNotDrilled = "BACKUP_NOT_DRILLED",
            "a lost key or a corrupt repository would only be noticed when a restore is needed";
        HookMissing = "HOOK_MISSING",
            "the hook fails whenever such a node leads the control group";
        UsersDiffer = "USERS_DIFFER",
            "after a failover, some users cannot log in, or an old password works again";
        CertificatesDiffer = "CERTIFICATES_DIFFER",
            "a connection that one machine accepts may fail on another";
        SiteTooSmall = "SITE_TOO_SMALL",
            "that site may be unable to carry the whole load after a failover";
        HooksDiffer = "HOOKS_DIFFER",
            "what the hook does depends on which node leads the control group";
        SettingsDiffer = "SETTINGS_DIFFER",
            "the service behaves differently after a failover";
        SystemDiffers = "SYSTEM_DIFFERS",
            "a failover moves the service to software on which it has not been running";
        RehearsalOld = "REHEARSAL_OLD",
            "a fault in that site would only be noticed when the site is needed";
        BalancingOff = "BALANCING_OFF",
            "after a failover, databases stay where they are until an operator moves them";
        ShortMoveBlock = "SHORT_MOVE_BLOCK",
            "databases move back to a flapping node every time it recovers";
        QueueLimitHigh = "QUEUE_LIMIT_HIGH",
            "a database may be moved to a copy that needs a long time to catch up";
        OldOperation = "OLD_OPERATION",
            "while it runs, no other operation can work on the same object";
        Forgotten = "FORGOTTEN",
            "a temporary maintenance or suspension is still in effect";
        DiskLow = "DISK_LOW",
            "that node rejects writes";
        ClockSkew = "CLOCK_SKEW",
            "message timestamps and expiry depend on the clock";
        VersionsDiffer = "VERSIONS_DIFFER",
            "an upgrade is incomplete: features of the newer version cannot be used";
        InsecureListener = "INSECURE_LISTENER",
            "anyone on the network path can read and send mail";
        NodeNotHeard = "NODE_NOT_HEARD",
            "its version, listeners, clock and disk were not checked";
        DriftUnknown = "DRIFT_UNKNOWN",
            "it may differ from the other machines without being noticed";
        FrontEndOversteps = "FRONT_END_OVERSTEPS",
            "anyone who steals its key or compromises it can make the same calls";
        // `dagctl` finds the following ones, because not every role may see forwards and accounts.
        AddressUnreachable = "ADDRESS_UNREACHABLE",
            "Postfix rejects mail for these addresses";
        ForwardTargetMissing = "FORWARD_TARGET_MISSING",
            "the intended recipient gets no mail, and a new mailbox with that address would get \
             it";
        AliasNotForwarded = "ALIAS_NOT_FORWARDED",
            "mail for these aliases stays in a mailbox that nobody may be reading";
        NoPostmaster = "NO_POSTMASTER",
            "other providers cannot report problems, although RFC 5321 requires the address";
        DomainUnused = "DOMAIN_UNUSED",
            "if the domain is somebody else's, your users' mail to it is rejected";
    }
}

impl Code {
    /// As it is shown and matched.
    pub fn name(self) -> &'static str {
        CODES[self as usize].1
    }

    /// What follows from it, for people.
    pub fn why(self) -> &'static str {
        CODES[self as usize].2
    }
}

/// One thing that was found.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    /// Which.
    pub code: Code,
    /// About what, by its name.
    pub subject: String,
    /// About which node.
    pub node: Option<NodeId>,
    /// About which database.
    pub database: Option<DatabaseId>,
    /// What it is now.
    pub found: String,
    /// What to do, naming the command where there is one.
    pub advice: String,
}

impl Finding {
    /// Whether it only restates the choice of two servers and a witness, which is a recommended layout.
    pub fn is_informational(&self, state: &ControlState) -> bool {
        let servers = state.nodes.iter().filter(|node| !node.witness).count();
        self.code == Code::SingleSite && servers == 2 && state.nodes.len() == 3
    }
}

/// Everything that was found, the weightiest first. The same state and reports give the same list.
pub fn lint(state: &ControlState, reports: &Reports) -> Vec<Finding> {
    let mut lint = Lint { state, reports, found: Vec::new() };
    lint.layout();
    lint.databases();
    lint.settings();
    lint.backups();
    lint.nodes();
    let mut found = lint.found;
    found.sort_by_key(|finding| (finding.code, finding.database, finding.node));
    found
}

/// What is judged, and what was found so far.
struct Lint<'a> {
    state: &'a ControlState,
    reports: &'a Reports,
    found: Vec<Finding>,
}

impl Lint<'_> {
    fn of_dag(&mut self, code: Code, subject: &str, found: String, advice: impl ToString) {
        let (subject, advice) = (subject.to_string(), advice.to_string());
        self.found.push(Finding { code, subject, node: None, database: None, found, advice });
    }

    fn of_node(&mut self, code: Code, node: &NodeRecord, found: String, advice: impl ToString) {
        let (subject, advice) = (node.name.clone(), advice.to_string());
        let node = Some(node.id());
        self.found.push(Finding { code, subject, node, database: None, found, advice });
    }

    fn of_database(
        &mut self,
        code: Code,
        database: &DatabaseRecord,
        found: String,
        advice: impl ToString,
    ) {
        let (subject, advice) = (database.name.clone(), advice.to_string());
        let database = Some(database.id());
        self.found.push(Finding { code, subject, node: None, database, found, advice });
    }

    fn has(&self, code: Code) -> bool {
        self.found.iter().any(|finding| finding.code == code)
    }

    /// A node's name.
    fn name(&self, node: NodeId) -> String {
        self.state.node(node).map_or_else(|| node.to_string(), |known| known.name.clone())
    }

    fn voter_list(&self, voters: &[NodeId]) -> String {
        let noun = if voters.len() == 1 { "voter" } else { "voters" };
        alloc::format!("{} {noun}: {}", voters.len(), self.names(voters.iter().copied()))
    }

    fn names(&self, nodes: impl IntoIterator<Item = NodeId>) -> String {
        let names: Vec<String> = nodes.into_iter().map(|node| self.name(node)).collect();
        names.join(", ")
    }
}

#[cfg(test)]
#[path = "lint_test.rs"]
mod tests;
