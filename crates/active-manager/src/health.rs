//! Everything that is wrong, with stable codes. The first eighteen cover the checks that an
//! Exchange administrator knows; the others are about what Exchange does not have.

pub mod advice;
pub(crate) mod backups;
pub mod clocks;
pub mod consoles;
mod damage;
mod distance;
mod restores;
mod restrictions;

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use dag_types::fitness::Ailment;
use dag_types::{CopyStatus, DagVersion, DatabaseId, NodeId};

use crate::codes::codes;
use crate::control::{ControlState, DatabaseRecord};
use crate::dag_clock::TOLERANCE;
use crate::report::{CopyReport, GateReport, NodeReport, Reports};
use crate::tolerance;
use crate::{both_sites, disks, maintenance, reform, witness};
pub use backups::backup_age_limit_ms;

/// A copy that is so far behind the active one does not follow it any more.
const STANDS_STILL_MS: u64 = 15_000;
/// For this long after a database has stopped, the reports of its copies may not fit together.
const ELECTION_MS: u64 = 5_000;
/// For this long, the copies of a new database may all be blank.
const CREATION_MS: u64 = 30_000;
/// An obstacle to indexing is reported once it has lasted this long.
const INDEX_STALLED_MS: u64 = 600_000;

#[derive(PartialEq, Eq)]
enum Severity {
    Error,
    Warning,
}

codes! {
    /// What is wrong. Names are stable. The text says what helps, and `docs/health.md` has the same rows.
    pub enum Code {
        ControlCopyDown: Error = "CONTROL_COPY_DOWN",
            "keep the node's data directory; the copy is rebuilt automatically while the control \
             group has a majority, and `dagctl copies` shows what it is waiting for";
        NoControlLeader: Error = "NO_CONTROL_LEADER",
            "run `dagctl gate explain` to see which nodes are unreachable";
        DirectoryNotMounted: Error = "DIRECTORY_NOT_MOUNTED",
            "run `dagctl copies` to see which of its copies are unavailable, and why";
        NodeUnreachable: Error = "NODE_UNREACHABLE",
            "start the node or repair its network; if it or its disk is permanently lost, see \
             docs/runbooks/node-lost.md";
        ControlMajorityAtRisk: Error = "CONTROL_MAJORITY_AT_RISK",
            "restore the other control voters first";
        WitnessUnreachable: Error = "WITNESS_UNREACHABLE",
            "start the witness; if it is permanently lost, run `dagctl witness replace --to \
             HOST:PORT`";
        DatabaseRedundancy: Error = "DATABASE_REDUNDANCY",
            "run `dagctl copies DB` to see why the other copies are unavailable; once the \
             database is mounted, `dagctl copy add DB@NODE` adds a copy";
        DatabaseNotMounted: Error = "DATABASE_NOT_MOUNTED",
            "run `dagctl copies DB` and `dagctl gate explain` to see what is missing";
        CopySuspended: Warning = "COPY_SUSPENDED",
            "run `dagctl copy resume DB@NODE`";
        CopyFailed: Error = "COPY_FAILED",
            "no action is needed: the copy is reseeded automatically; `dagctl copies DB` shows \
             why it failed";
        CopyInitializing: Warning = "COPY_INITIALIZING",
            "no action is needed unless this persists";
        CopyDisconnected: Error = "COPY_DISCONNECTED",
            "repair its node or network; the copy then catches up automatically";
        CopyQueueLong: Warning = "COPY_QUEUE_LONG",
            "check that node for a slow disk or network";
        ReplayQueueLong: Warning = "REPLAY_QUEUE_LONG",
            "check that node for a slow disk or CPU";
        GateClosed: Error = "GATE_CLOSED",
            "run `dagctl gate explain`";
        LineageDiffers: Error = "LINEAGE_DIFFERS",
            "no action is needed while the node catches up; an isolated node adopts the current \
             lineage once it is reachable";
        ControlMajorityLost: Error = "CONTROL_MAJORITY_LOST",
            "restore the control voters; if they are lost, run `dagctl recover --plan`";
        DatabaseMajorityLost: Error = "DATABASE_MAJORITY_LOST",
            "bring back the nodes that hold its other copies; otherwise run `dagctl recover --plan`";
        DatabaseOneFromStopping: Warning = "DATABASE_ONE_FROM_STOPPING",
            "restore the other copies before another node goes down";
        NotOnPreferredCopy: Warning = "NOT_ON_PREFERRED_COPY",
            "the database moves back automatically after the move block time; to move it now, run \
             `dagctl db move DB`";
        NotInPreferredSite: Warning = "NOT_IN_PREFERRED_SITE",
            "databases do not move back to another site automatically; to switch sites, run \
             `dagctl site activate SITE`";
        ForgottenByPeople: Warning = "FORGOTTEN",
            "end the maintenance or suspension if it is no longer needed";
        DiskLow: Error = "DISK_LOW",
            "free disk space on NODE or enlarge the volume; databases move to copies with room \
             automatically, and without such a copy they accept only deletions";
        ClockSkew: Warning = "CLOCK_SKEW",
            "synchronize the node's clock with NTP; until then, the node uses the time of the \
             majority";
        MajorityDistant: Warning = "MAJORITY_DISTANT",
            "check the link to NODE for congestion, or place the voters closer together";
        ContentDiffers: Error = "CONTENT_DIFFERS",
            "run `dagctl db verify DB --deep` to list the affected mailboxes; preserve the \
             differing copy with `dagctl snapshot create DB --node NODE`, then run `dagctl copy \
             reseed DB@NODE`";
        CopyStandsStill: Error = "COPY_STANDS_STILL",
            "no action is needed while its queue shrinks; otherwise check the disk of NODE and \
             the bandwidth and MTU of its links, and if they are sound, run `dagctl copy reseed \
             DB@NODE`";
        MailToRestore: Warning = "MAIL_TO_RESTORE",
            "find the snapshot with `dagctl snapshot list`; run `dagctl mail restore ADDRESS \
             --from-snapshot ID` for each mailbox; then run `dagctl snapshot delete ID --skip \
             snapshot-protected`";
        DatabaseOneCopy: Warning = "DATABASE_ONE_COPY",
            "add a copy with `dagctl copy add DB@NODE`";
        SiteGivenUp: Warning = "SITE_GIVEN_UP",
            "start or replace the site's nodes; the site then rejoins automatically, and `dagctl \
             site status` shows its progress";
        Forked: Error = "FORKED",
            "choose the site that should serve with `dagctl recover --site SITE --plan`; the other \
             site's mail is then merged into it";
        WitnessLogFailed: Error = "WITNESS_LOG_FAILED",
            "no action is needed: the witness starts a new log once its disk has space and the \
             servers have caught up; if it was restored from an image, run `dagctl node replace \
             NODE`";
        WitnessNotVoting: Error = "WITNESS_NOT_VOTING",
            "the witness resumes voting automatically once both servers are running and its disk \
             has room; `dagctl events` shows the cause";
        WitnessFilling: Warning = "WITNESS_FILLING",
            "restore the other server or give the witness more disk space; once the witness is \
             full, new mail is deferred";
        WritesStalled: Error = "WRITES_STALLED",
            "the database fails over as soon as another copy can serve; if this persists, check \
             the disks of all voters and the bandwidth and MTU of the links between them";
        DiskSlow: Warning = "DISK_SLOW",
            "check the disk of NODE for errors and for other load";
        ClocksJumped: Warning = "CLOCKS_JUMPED",
            "run `dagctl dag time`; correct the clocks if they are wrong, or else run `dagctl dag \
             time --accept`";
        DatabaseTimeAhead: Warning = "DATABASE_TIME_AHEAD",
            "correct the clocks; Holdfast then corrects the database";
        ActivationBlocked: Error = "ACTIVATION_BLOCKED",
            "lift the block, drain, suspension or limit that keeps the copy on NODE from serving";
        NoFailoverTarget: Warning = "NO_FAILOVER_TARGET",
            "lift the block, drain, suspension or limit that keeps the copy on NODE from taking \
             over";
        NodeBlocked: Warning = "NODE_BLOCKED",
            "if the block is no longer needed, run `dagctl node allow NODE`";
        ErasureOverdue: Warning = "ERASURE_OVERDUE",
            "run `dagctl db erase DB --apply`";
        IndexStalled: Warning = "INDEX_STALLED",
            "free disk space on NODE or repair its disk; indexing then resumes automatically";
        BackupBehind: Warning = "BACKUP_BEHIND",
            "check the log of holdfast-backup; if the repository is no longer used, run `dagctl \
             backup forget REPOSITORY`";
        BackupIncomplete: Warning = "BACKUP_INCOMPLETE",
            "run `dagctl backup status` on the agent's machine to see what is affected; a first \
             backup may just need more time";
        BackupDrillFailed: Warning = "BACKUP_DRILL_FAILED",
            "fix the cause, wait until the agent has saved the failed mailboxes again, and repeat \
             `dagctl backup drill`";
        RestoreUnfinished: Warning = "RESTORE_UNFINISHED",
            "no action is needed while the restore is running; if it was interrupted, run the \
             same command again";
        ProbeFailing: Error = "PROBE_FAILING",
            "check the gateways and their network to the nodes, as described in \
             docs/runbooks/probe-failing.md";
        ProbeMisconfigured: Warning = "PROBE_MISCONFIGURED",
            "correct the probe settings of the console or the gateway, as described in \
             docs/runbooks/probe-failing.md";
        SloBurning: Warning = "SLO_BURNING",
            "find the cause of the interruptions, as described in docs/runbooks/slo-burning.md";
        NoticeOverdue: Warning = "NOTICE_OVERDUE",
            "publish a note on the status page, as described in docs/runbooks/notice-overdue.md";
        TrafficQuiet: Warning = "TRAFFIC_QUIET",
            "check DNS, the mail servers and their queues, as described in \
             docs/runbooks/traffic-quiet.md";
        MassDeletion: Warning = "MASS_DELETION",
            "find out whether it was intended, as described in docs/runbooks/mass-deletion.md";
        ConsoleSilent: Warning = "CONSOLE_SILENT",
            "start the console or repair its network, or revoke its roles if it was removed, as \
             described in docs/runbooks/console-silent.md";
        ProbesUnknown: Warning = "PROBES_UNKNOWN",
            "test the gateways yourself and restore a console, as described in \
             docs/runbooks/console-silent.md";
        RehearsalFailed: Warning = "REHEARSAL_FAILED",
            "run `dagctl site rehearsals` to see the report, and fix the cause as described in \
             docs/runbooks/rehearsal.md";
        StatusPageFailing: Warning = "STATUS_PAGE_FAILING",
            "repair the publishing console, as described in docs/runbooks/status-page-stale.md";
        MessageLost: Error = "MESSAGE_LOST",
            "run `dagctl mail repair --from-backup` on a machine that has the backup's key; \
             without a backup, see docs/runbooks/message-damaged.md";
        BodiesUnrepaired: Warning = "BODIES_UNREPAIRED",
            "start the nodes that hold the other copies of DB, or repair their network; if one is \
             permanently lost, remove or replace it";
        DiskFailing: Error = "DISK_FAILING",
            "run `dagctl node drain NODE`, and replace its disk as described in \
             docs/runbooks/disk-replaced.md";
        AddressesDeferred: Warning = "ADDRESSES_DEFERRED",
            "add the addresses that are missing, and then run `dagctl dag deferral --end`";
        TimeoutsChanging: Warning = "TIMEOUTS_CHANGING",
            "no action is needed while all nodes run; `dagctl dag timeouts` shows which are \
             awaited";
        PostfixStopped: Error = "POSTFIX_STOPPED",
            "run `systemctl restart postfix` on NODE, and read `journalctl -u 'postfix*'` there";
        PostfixQueueOld: Warning = "POSTFIX_QUEUE_OLD",
            "run `postqueue -p` on NODE to see why, correct that, and run `postqueue -f`";
        PostfixDiffers: Warning = "POSTFIX_DIFFERS",
            "compare the output of `postconf -n` on the servers, and give all the same value";
        PostfixUnprotected: Warning = "POSTFIX_UNPROTECTED",
            "correct that cause on NODE, and see docs/mail-queue.md";
        UpkeepFailing: Warning = "UPKEEP_FAILING",
            "read `journalctl -u holdfast-upkeep` on that machine, and see docs/upkeep.md";
        GatewayStopped: Error = "GATEWAY_STOPPED",
            "start holdfast-front on NODE, as described in docs/runbooks/gateway-down.md";
        MergeUnresolved: Warning = "MERGE_UNRESOLVED",
            "decide on the entries of `dagctl site unmerged`, and then run `dagctl site release`";
        DagVersionTooOld: Error = "DAG_VERSION_TOO_OLD",
            "run `dagctl dag version --raise`; if it reports a node with an older release, \
             upgrade or stop that node";
        RunsAlone: Error = "RUNS_ALONE",
            "restore the other site or the link to it; the database pairs again automatically \
             once a copy there has caught up";
        NoSecondDisk: Error = "NO_SECOND_DISK",
            "start another node with a copy, or the witness; to accept new mail on one disk until \
             then, run `dagctl dag accept-one-disk`";
        OneDiskAccepted: Error = "ONE_DISK_ACCEPTED",
            "start or replace another node with a copy; the consent then ends automatically";
        DatabaseInOneSite: Warning = "DATABASE_IN_ONE_SITE",
            "add a copy in the other site with `dagctl copy add DB@NODE`";
        ClientsRelayed: Error = "CLIENTS_RELAYED",
            "repair the network or the firewall between the gateways and the client port of NODE";
        SendingLimited: Warning = "SENDING_LIMITED",
            "run `dagctl mail limits` to see the sender, and disable the account or raise its limit";
        LogNotMerged: Error = "LOG_NOT_MERGED",
            "raise the quota, or undo the change of the mailbox, and the merge is repeated within a minute; to \
             give these messages up, run `dagctl node replace NODE`";
    }
}

impl Code {
    /// The codes that a console may report.
    pub const FROM_CONSOLES: [Self; 7] = [
        Self::ProbeFailing,
        Self::ProbeMisconfigured,
        Self::SloBurning,
        Self::NoticeOverdue,
        Self::TrafficQuiet,
        Self::MassDeletion,
        Self::StatusPageFailing,
    ];

    /// As it is shown and matched.
    pub fn name(self) -> &'static str {
        CODES[self as usize].1
    }

    /// What helps, for people.
    pub fn advice(self) -> &'static str {
        CODES[self as usize].2
    }

    /// Whether the condition is expected to end without an operator.
    pub fn ends_by_itself(self) -> bool {
        matches!(
            self,
            Self::CopyFailed
                | Self::CopyInitializing
                | Self::LineageDiffers
                | Self::CopyStandsStill
                | Self::WitnessLogFailed
                | Self::RestoreUnfinished
                | Self::TimeoutsChanging
        )
    }

    /// Whether mail is not served, or one loss from not being served.
    pub fn is_error(self) -> bool {
        self.severity() == Severity::Error
    }
}

/// The eighteen checks of `Test-ReplicationHealth`, and the code that says the same here.
pub const EXCHANGE: [(&str, Code); 18] = [
    ("ClusterService", Code::ControlCopyDown),
    ("ReplayService", Code::NodeUnreachable),
    ("ActiveManager", Code::NoControlLeader),
    ("TasksRpcListener", Code::NodeUnreachable),
    ("TcpListener", Code::NodeUnreachable),
    ("ServerLocatorService", Code::DirectoryNotMounted),
    ("DagMembersUp", Code::NodeUnreachable),
    ("ClusterNetwork", Code::CopyDisconnected),
    ("QuorumGroup", Code::ControlMajorityAtRisk),
    ("FileShareQuorum", Code::WitnessUnreachable),
    ("DatabaseRedundancy", Code::DatabaseRedundancy),
    ("DatabaseAvailability", Code::DatabaseNotMounted),
    ("DBCopySuspended", Code::CopySuspended),
    ("DBCopyFailed", Code::CopyFailed),
    ("DBInitializing", Code::CopyInitializing),
    ("DBDisconnected", Code::CopyDisconnected),
    ("DBLogCopyKeepingUp", Code::CopyQueueLong),
    ("DBLogReplayKeepingUp", Code::ReplayQueueLong),
];

/// One thing that is wrong.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    /// Which.
    pub code: Code,
    /// About which node.
    pub node: Option<NodeId>,
    /// About which database.
    pub database: Option<DatabaseId>,
    /// What, why, and what to do next.
    pub message: String,
}

impl Finding {
    /// What helps, with the names of what it is about.
    pub fn advice(&self, state: &ControlState) -> String {
        let mut advice = String::from(self.code.advice());
        if let Some(database) = self.database.and_then(|id| state.database(id)) {
            advice = advice.replace("DB", &database.name);
        }
        match self.node {
            Some(node) => advice.replace("NODE", &state.name_of(node)),
            None => advice,
        }
    }
}

/// Everything that is wrong, errors first.
pub fn findings(state: &ControlState, reports: &Reports) -> Vec<Finding> {
    let mut found = Vec::new();
    control(state, reports, &mut found);
    for node in &state.nodes {
        match reports.node(node.id()) {
            Some(report) => of_node(state, report, node.witness, &node.name, &mut found),
            None => found.push(about_node(
                Code::NodeUnreachable,
                node.id(),
                format!("node {} has not been reachable since this node started", node.name),
            )),
        }
    }
    for database in state.databases.iter().filter(|db| db.id() != DatabaseId::CONTROL) {
        of_database(state, reports, database, &mut found);
        found.extend(of_witness_log(state, reports, database));
        found.extend(damage::findings(state, reports, database));
    }
    found.extend(restrictions::blocked_nodes(state));
    found.extend(of_witness_disk(state, reports));
    found.extend(clocks::findings(state, reports));
    found.extend(distance::finding(state, reports));
    found.extend(backups::findings(state, reports));
    found.extend(state.dag.next_timeouts.map(|next| {
        about_dag(Code::TimeoutsChanging, format!("the timeouts are changing to {next}"))
    }));
    if state.dag.version() < DagVersion::SERVING {
        let message = format!(
            "the DAG has version {}, and upgraded nodes serve mail only from version {}",
            state.dag.version(),
            DagVersion::SERVING
        );
        found.push(about_dag(Code::DagVersionTooOld, message));
    }
    found.extend(restores::finding(state));
    found.extend(restores::merge(state));
    found.extend(restores::deferral(state, reports.at_ms));
    found.extend(
        crate::rehearsal::failures(state)
            .map(|record| about_dag(Code::RehearsalFailed, record.failure_words())),
    );
    for forgotten in maintenance::forgotten(state, reports.at_ms) {
        found.push(Finding {
            code: Code::ForgottenByPeople,
            node: Some(forgotten.node),
            database: forgotten.database,
            message: forgotten.words,
        });
    }
    found.sort_by_key(|finding| {
        (!finding.code.is_error(), finding.code, finding.database, finding.node)
    });
    found
}

fn about_dag(code: Code, message: String) -> Finding {
    Finding { code, node: None, database: None, message }
}

fn about_node(code: Code, node: NodeId, message: String) -> Finding {
    Finding { code, node: Some(node), database: None, message }
}

fn control(state: &ControlState, reports: &Reports, found: &mut Vec<Finding>) {
    if reports.control.leader.is_none() {
        let message = "the control group has no known leader: the DAG cannot be changed, and \
                       gates close when their leases expire";
        found.push(about_dag(Code::NoControlLeader, message.into()));
    }
    for site in state.sites.iter().filter(|site| !site.started) {
        found.push(about_dag(Code::SiteGivenUp, format!("site {} was declared lost", site.name)));
    }
    if reports.is_forked() {
        let apart = reports.nodes.iter().filter(|node| node.apart.is_some());
        let apart = crate::reform::names(state, &apart.map(|it| it.node).collect::<Vec<_>>());
        let here = &state.dag.primary_site;
        found.push(about_dag(
            Code::Forked,
            format!("site {here} is running independently of {apart}"),
        ));
    }
    let Some(tolerance) = tolerance::of_control(state, reports) else { return };
    match tolerance.can_lose {
        None => found.push(about_dag(Code::ControlMajorityLost, tolerance.words())),
        Some(0) if tolerance.voters > 1 => {
            found.push(about_dag(Code::ControlMajorityAtRisk, tolerance.words()));
        }
        Some(_) => {}
    }
}

fn of_node(
    state: &ControlState,
    report: &NodeReport,
    witness: bool,
    name: &str,
    found: &mut Vec<Finding>,
) {
    let mut say = |code, message| found.push(about_node(code, report.node, message));
    if report.apart.is_some() {
        return say(Code::LineageDiffers, format!("{name} is in lineage {}", report.lineage));
    }
    if !report.reachable {
        let heard = report.last_heard;
        return match witness {
            true => say(
                Code::WitnessUnreachable,
                format!("witness {name} was last seen {heard} ago: its votes are missing"),
            ),
            false => say(Code::NodeUnreachable, format!("{name} was last seen {heard} ago")),
        };
    }
    if !report.control_copy_runs {
        say(Code::ControlCopyDown, format!("{name} is not running its copy of the control group"));
    }
    if report.lineage != state.last_lineage() {
        let message = format!("{name} is in lineage {}", report.lineage);
        say(Code::LineageDiffers, message);
    }
    if let (GateReport::Closed(why), false) = (&report.gate, witness) {
        say(Code::GateClosed, format!("the gate of {name} is closed: {why}"));
    }
    if let count @ 1.. = report.unmerged_messages {
        say(Code::LogNotMerged, format!("{name} keeps messages that could not be merged: {count}"));
    }
    if report.limits_sending {
        say(
            Code::SendingLimited,
            "a sending limit has deferred mail in the last 15 minutes".into(),
        );
    }
    if report.has_relayed_clients {
        say(Code::ClientsRelayed, format!("clients reach {name} only through other nodes"));
    }
    if report.disk_low {
        say(Code::DiskLow, format!("{name} has less free space than its reserve"));
    }
    for database in &report.mail_to_restore {
        let known = state.database(*database).map(|it| it.name.as_str());
        let of = known.or_else(|| Some(state.fence(*database)?.name.as_str())).unwrap_or_default();
        let message = format!("{name} keeps a snapshot of {of} with mail that no copy has");
        let (node, database) = (Some(report.node), Some(*database));
        found.push(Finding { code: Code::MailToRestore, node, database, message });
    }
    let mut say = |code, message| found.push(about_node(code, report.node, message));
    if report.clock_skew > TOLERANCE {
        let skew = clocks::span(report.clock_skew);
        say(Code::ClockSkew, format!("the clock of {name} is off by {skew}"));
    }
}

fn of_database(
    state: &ControlState,
    reports: &Reports,
    database: &DatabaseRecord,
    found: &mut Vec<Finding>,
) {
    let id = Some(database.id());
    let name = &database.name;
    let active = reports.active(database.id());
    let tolerance = tolerance::of_database(state, reports, database);
    let restricted = restrictions::of_database(state, reports, database, &tolerance);
    let is_blocked = restricted.as_ref().is_some_and(|it| it.code == Code::ActivationBlocked);
    found.extend(restricted);
    found.extend(disks::needed_but_full(reports, database).into_iter().map(|node| Finding {
        database: id,
        ..about_node(
            Code::DiskLow,
            node,
            format!("{name} defers new mail, which would fill the disk of {}", state.name_of(node)),
        )
    }));
    let mut say = |code, message| found.push(Finding { code, node: None, database: id, message });
    if active.is_none() {
        let code = match database.id() {
            DatabaseId::DIRECTORY => Code::DirectoryNotMounted,
            _ => Code::DatabaseNotMounted,
        };
        let is_awaited = tolerance.can_lose.is_none() && !tolerance.is_majority_lost();
        match is_awaited && !is_blocked {
            _ if witness::is_ahead_of_every_copy(reports, database) => say(
                code,
                format!(
                    "{name} is not mounted, because every copy lacks acknowledged entries that the \
                     witness no longer holds (see docs/runbooks/disk-turned-back.md)"
                ),
            ),
            true => say(code, tolerance.words()),
            false => say(code, format!("{name} is not mounted on any node")),
        }
    }
    let others = state.nodes.iter().filter(|node| !node.witness).count() > 1;
    if database.is_mailbox_database() && database.replicas.len() == 1 && others {
        say(
            Code::DatabaseOneCopy,
            format!("{name} has only one copy and would be lost with its node"),
        );
    }
    let nodes = database.replicas.iter().map(|copy| copy.node());
    if let Some(site) = both_sites::site_without_copy(state, nodes)
        && database.replicas.len() > 1
        && !database.holding
    {
        say(
            Code::DatabaseInOneSite,
            format!("{name} has no copy in {site}, which could not take over"),
        );
    }
    if disks::lacks_second(state, reports, database) {
        match state.accepts_one_disk(database.id()) {
            true => say(Code::OneDiskAccepted, format!("{name} stores new mail on one disk")),
            false => say(
                Code::NoSecondDisk,
                format!("{name} defers new mail, which would be on one disk"),
            ),
        }
    }
    let alone_since_ms = state.pairing(database.id()).and_then(|it| it.alone_since_ms);
    if let Some(since_ms) = alone_since_ms
        && state.spans_sites(database)
        && !state.settings.asynchronous
    {
        let span = clocks::span(dag_types::Millis(reports.at_ms.saturating_sub(since_ms)));
        let risk = "the loss of this site would lose its newest changes";
        say(Code::RunsAlone, format!("{name} has run without the other site for {span}; {risk}"));
    }
    if database.replicas.len() > 1 && tolerance.sound_copies.len() < 2 {
        say(Code::DatabaseRedundancy, redundancy(reports, database, tolerance.sound_copies.len()));
    }
    match tolerance.can_lose {
        _ if !is_blocked
            && !tolerance.is_majority_lost()
            && cannot_elect(state, reports, database) =>
        {
            say(
                Code::DatabaseMajorityLost,
                format!(
                    "{name} has no majority: the voters that run cannot elect any of its copies"
                ),
            )
        }
        None if is_blocked || !tolerance.is_majority_lost() => {}
        None => say(Code::DatabaseMajorityLost, tolerance.words()),
        Some(0) if tolerance.voters > 2 => say(Code::DatabaseOneFromStopping, tolerance.words()),
        Some(_) => {}
    }
    let is_placed = database.is_mailbox_database() && !crate::rehearsal::displaces(state, database);
    if let Some(active) = active.filter(|_| is_placed) {
        found.extend(elsewhere(state, database, active));
    }
    for copy in &database.replicas {
        if let Some(report) = reports.copy(database.id(), copy.node()) {
            of_copy(state, report, name, found);
        }
    }
}

/// Whether a recovery's plan would find no majority. It goes by the voters that the copies know, and by their logs.
fn cannot_elect(state: &ControlState, reports: &Reports, database: &DatabaseRecord) -> bool {
    let left = reform::survivors(reports, database);
    let founder = database.replicas.first();
    let is_founded = reports.at_ms < database.created_at_ms + CREATION_MS
        && founder.is_some_and(|it| {
            reports.reaches(it.node()) && !reform::has_failed(state, reports, database.id(), it)
        });
    let is_new = database.reforming != 0 || is_founded;
    let patience = if left.is_empty() && is_new { CREATION_MS } else { ELECTION_MS };
    let mut copies =
        database.replicas.iter().filter_map(|it| reports.copy(database.id(), it.node()));
    reports.active(database.id()).is_none()
        && reports.idle.get(&database.id()).is_some_and(|idle| idle.0 >= patience)
        && !copies.any(|it| reports.reaches(it.node) && it.status == CopyStatus::Initializing)
        && !reform::has_majority(reports, database, &left)
}

/// A copy that has lost contact with the others is no redundancy, but its mail is intact.
fn redundancy(reports: &Reports, database: &DatabaseRecord, sound: usize) -> String {
    let copies = database.replicas.iter().filter_map(|it| reports.copy(database.id(), it.node()));
    let intact = copies.filter(|it| reports.reaches(it.node) && it.is_disconnected()).count();
    let (name, all) = (&database.name, database.replicas.len());
    match intact {
        0 if sound == 1 => format!("{name} has 1 healthy copy of {all}"),
        0 => format!("{name} has {sound} healthy copies of {all}"),
        _ => format!(
            "{name} has {sound} of {all} copies in service, and {intact} intact but disconnected"
        ),
    }
}

fn of_witness_log(
    state: &ControlState,
    reports: &Reports,
    database: &DatabaseRecord,
) -> Option<Finding> {
    let (name, active) = (&database.name, reports.active(database.id()));
    let log = witness::wanted(state, database, active).witness?;
    let finding = |code, message| Finding {
        code,
        node: Some(log.node()),
        database: Some(database.id()),
        message,
    };
    if let Some(failed) = reports.witness(database).filter(|it| !it.failure.is_empty()) {
        return Some(finding(
            Code::WitnessLogFailed,
            format!("the witness's log of {name}: {}", failed.failure),
        ));
    }
    let voting = &reports.copy(database.id(), active?)?.group.voters;
    let copies = database.replicas.iter().filter(|copy| voting.contains(&copy.id()));
    let copies = crate::reform::names(state, &copies.map(|copy| copy.node()).collect::<Vec<_>>());
    let message = format!("{name} is running on {copies} alone, without the witness");
    (!voting.contains(&log.id())).then(|| finding(Code::WitnessNotVoting, message))
}

/// Warns when the mail that the witness holds has taken four fifths of its room.
fn of_witness_disk(state: &ControlState, reports: &Reports) -> Option<Finding> {
    let node = witness::layout::witness_node(&state.nodes)?;
    let logs = reports.witness_logs.iter().filter(|log| log.running);
    let (held, room) = (
        logs.clone().map(|log| log.held_bytes).sum::<u64>() >> 20,
        logs.map(|log| log.room_bytes).min()? >> 20,
    );
    let message = format!(
        "witness {} holds {held} MiB for a server and has space for {room} MiB more",
        node.name
    );
    (held > 4 * room).then(|| about_node(Code::WitnessFilling, node.id(), message))
}

/// What is preferred to where a database is active: first in the same site, where it goes by itself.
fn elsewhere(state: &ControlState, database: &DatabaseRecord, active: NodeId) -> Option<Finding> {
    let preferred = state.preference(database);
    let site = state.site_of(active);
    // The database cannot move back to a node that is drained or blocked.
    let may_serve = |node: NodeId| {
        node == active || crate::recovery::restrictions_on(state, database.id(), node).is_empty()
    };
    let here = preferred.iter().find(|node| state.site_of(**node) == site && may_serve(**node));
    // A database that was created after a failover prefers the site that had taken over only for want of a choice.
    let first_site =
        |it: &DatabaseRecord| state.preference(it).first().map(|it| state.site_of(*it));
    let is_back = site == state.dag.primary_site
        && state.database(DatabaseId::DIRECTORY).and_then(first_site) == Some(site)
        && state.lineage.iter().skip(1).any(|link| link.at_ms <= database.created_at_ms);
    let (code, node) = match (here, preferred.first()) {
        (Some(here), _) if *here != active => (Code::NotOnPreferredCopy, *here),
        (_, Some(first)) if state.site_of(*first) != site && !is_back => {
            (Code::NotInPreferredSite, *first)
        }
        _ => return None,
    };
    let place = |node| format!("{} ({})", state.name_of(node), state.site_of(node));
    let (active, preferred) = (place(active), place(node));
    let message = format!("{} is active on {active} and prefers {preferred}", database.name);
    Some(Finding { code, node: None, database: Some(database.id()), message })
}

fn of_copy(state: &ControlState, copy: &CopyReport, name: &str, found: &mut Vec<Finding>) {
    let CopyReport { database, node, status, copy_queue, replay_queue, .. } = *copy;
    let mut say = |code, what: String| {
        let message = format!("{name} on {}: {what}", state.name_of(node));
        found.push(Finding { code, node: Some(node), database: Some(database), message });
    };
    let policy = state.copy_policy(database, node);
    if policy.suspended || policy.activation_suspended {
        let by =
            policy.decided.map_or_else(String::new, |by| format!(" by {}: {}", by.who, by.reason));
        let what = if policy.suspended { "suspended" } else { "activation suspended" };
        say(Code::CopySuspended, format!("{what}{by}"));
    } else if status == CopyStatus::Suspended {
        say(Code::CopySuspended, "suspended".into());
    }
    match status {
        CopyStatus::Failed | CopyStatus::FailedAndSuspended => {
            say(
                Code::CopyFailed,
                format!("{status}; it provides no redundancy until it is reseeded"),
            );
        }
        CopyStatus::Initializing | CopyStatus::Seeding => {
            say(Code::CopyInitializing, format!("{status}; it provides no redundancy yet"));
        }
        CopyStatus::DisconnectedAndHealthy
        | CopyStatus::DisconnectedAndResynchronizing
        | CopyStatus::ServiceDown => say(Code::CopyDisconnected, format!("{status}")),
        _ => {}
    }
    if copy_queue > state.settings.copy_queue_max {
        say(
            Code::CopyQueueLong,
            format!("is missing {copy_queue} entries, {}", copy.copy_queue_age),
        );
    }
    if replay_queue > state.settings.replay_queue_max {
        let age = copy.replay_queue_age;
        say(Code::ReplayQueueLong, format!("has {replay_queue} entries to apply, {age}"));
    }
    match (copy.ailment, status) {
        // Reported for the node, with the damage, and as the replay queue of a passive copy.
        (None | Some(Ailment::LowDisk | Ailment::FailingDisk), _) => {}
        (Some(ailment), CopyStatus::Mounted) => say(Code::WritesStalled, format!("{ailment}")),
        (Some(slow @ Ailment::SlowDisk), _) => say(Code::DiskSlow, format!("{slow}")),
        // A leader without a majority, which is reported for its database.
        (Some(Ailment::Unreplicated), CopyStatus::Mounting) => {}
        (Some(Ailment::Unreplicated), _) => {
            say(
                Code::CopyDisconnected,
                "its full-size packets are lost, as with a wrong MTU".into(),
            );
        }
        (Some(Ailment::SlowApply), _) => {}
    }
    if !copy.digest_equal {
        say(Code::ContentDiffers, "its content differed at the last digest mark".into());
    }
    if let Some(failure) = &copy.erasure_overdue {
        let what = "removed mail may remain in its files beyond the erasure deadline";
        let cause = if failure.is_empty() { "" } else { ", because the last erasure failed: " };
        say(Code::ErasureOverdue, format!("{what}{cause}{failure}"));
    }
    if let Some((cause, since)) = &copy.index_obstacle
        && since.0 >= INDEX_STALLED_MS
    {
        let what = "its index is falling behind, which slows down searching and sorting";
        say(Code::IndexStalled, format!("{what}: {cause}"));
    }
    let behind = copy.copy_queue_age.max(copy.replay_queue_age);
    // An active copy that waits for its majority is reported above, and a reseed would not help it.
    let awaits_others =
        status == CopyStatus::Mounted && copy.ailment == Some(Ailment::Unreplicated);
    if (copy_queue > 0 || replay_queue > 0)
        && behind.0 >= STANDS_STILL_MS
        && copy.is_sound()
        && !awaits_others
    {
        say(
            Code::CopyStandsStill,
            format!("it has not received or applied entries written {behind} ago"),
        );
    }
}

#[cfg(test)]
#[path = "health_test.rs"]
mod tests;
