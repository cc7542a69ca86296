//! What helps with a finding in the present situation.
//!
//! The advice of a [`Code`] assumes that the finding stands alone and that the control group works. It is replaced
//! where a site or the majority is gone, because only a recovery helps then.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use dag_types::{Millis, NodeId};

use super::{Code, Finding};
use crate::control::{ControlState, DatabaseRecord, OperationKind};
use crate::recovery::{self, restrictions_with_limit};
use crate::reform::names;
use crate::report::Reports;
use crate::restore::{COPIES_READABLE, unreadable};
use crate::site;
use crate::sources::{self, Loss, Source};
use crate::takeover::{self, lost_argument};

/// The silence after which a node counts as unreachable.
const UNREACHABLE: Millis = Millis(4_000);
/// An automatic site failover that is this late is no longer expected.
const OVERDUE: Millis = Millis(30_000);

/// What to do about a finding.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Advice {
    /// For people.
    pub text: String,
    /// The command in the text that resolves the finding or plans its resolution, ready to run.
    pub command: Option<String>,
    /// The site that the command activates, if it activates one.
    pub site_to_activate: Option<String>,
}

impl Advice {
    fn words(text: String) -> Self {
        Self { text, command: None, site_to_activate: None }
    }

    fn run(condition: &str, command: String) -> Self {
        Self {
            text: format!("{condition}run `{command}`"),
            command: Some(command),
            site_to_activate: None,
        }
    }
}

/// Gives the advice for the findings of one moment.
pub struct Adviser<'a> {
    state: &'a ControlState,
    reports: &'a Reports,
    /// Set if the reachable nodes cannot serve by themselves.
    outage: Option<Advice>,
    /// It takes more than one command to lift the restrictions that keep databases down.
    has_many_blocks: bool,
}

impl<'a> Adviser<'a> {
    /// `findings` are all findings for this state and these reports.
    pub fn new(state: &'a ControlState, reports: &'a Reports, findings: &[Finding]) -> Self {
        let lost = findings.iter().filter(|it| it.code == Code::DatabaseMajorityLost);
        let mut lost = lost.filter_map(|it| state.database(it.database?));
        let lacks_majority = lost.any(|it| !state.is_fenced(it.id()));
        let blocked = findings.iter().filter(|it| it.code == Code::ActivationBlocked);
        let blocks = blocked
            .filter_map(|it| Some(restrictions_with_limit(state, reports, it.database?, it.node?)));
        let commands: BTreeSet<String> = blocks.flatten().map(|it| it.command).collect();
        let outage = outage_advice(state, reports, lacks_majority);
        Self { state, reports, outage, has_many_blocks: commands.len() > 1 }
    }

    /// What helps with one of the findings.
    pub fn advice(&self, finding: &Finding) -> Advice {
        let Self { state, reports, .. } = *self;
        let special = match finding.code {
            Code::Forked => fork_advice(state, reports).map(Advice::words),
            Code::ControlMajorityLost
            | Code::DatabaseMajorityLost
            | Code::NodeUnreachable
            | Code::WitnessUnreachable
                if self.outage.is_some() =>
            {
                self.outage.clone()
            }
            Code::DatabaseMajorityLost => self.for_lost_majority(finding),
            Code::NodeUnreachable | Code::WitnessUnreachable => self.for_absence(finding),
            Code::ContentDiffers | Code::CopyStandsStill => self.for_copy_being_reseeded(finding),
            Code::ActivationBlocked if self.has_many_blocks => recovery::command(state, reports)
                .map(|command| Advice::run("to lift what is in the way, ", command)),
            Code::ActivationBlocked | Code::NoFailoverTarget => self.for_restriction(finding),
            Code::NotInPreferredSite => self.with_preferred_site(finding),
            Code::MessageLost => Some(self.for_lost_message()),
            _ => None,
        };
        special.unwrap_or_else(|| Advice::words(finding.advice(state)))
    }

    /// A replacement is advised only for a node that is known to be empty, or was declared lost.
    fn for_absence(&self, finding: &Finding) -> Option<Advice> {
        let (node, state, reports) = (finding.node?, self.state, self.reports);
        let replace = format!("run `dagctl node replace {}`", state.name_of(node));
        if reports.node(node).is_some_and(|it| it.is_empty) {
            if state.node(node).is_some_and(|it| it.is_joining()) {
                let text = "it is already being added; `dagctl ops list` shows the progress";
                return Some(Advice::words(text.into()));
            }
            let mount = sources::way_back(state, reports, &[node], |_| String::new());
            return Some(Advice::words(format!("{mount}; otherwise {replace}")));
        }
        (finding.code == Code::NodeUnreachable && state.is_lost(node)).then(|| {
            Advice::words(format!(
                "it was declared lost; start it with its old disk to merge its mail, or if that \
                 disk is gone, start an empty machine in its place and {replace}"
            ))
        })
    }

    fn for_copy_being_reseeded(&self, finding: &Finding) -> Option<Advice> {
        self.state.seed(finding.database?, finding.node?)?;
        let text = "no action is needed: the copy is being reseeded, and `dagctl copies` shows the \
                    progress";
        Some(Advice::words(text.into()))
    }

    fn for_lost_majority(&self, finding: &Finding) -> Option<Advice> {
        let database = self.state.database(finding.database?)?;
        if self.state.is_fenced(database.id()) {
            return Some(self.for_fenced(database));
        }
        let ranked = sources::ranked(self.state, self.reports, database);
        let nodes = ranked.iter().find(|it| it.source == Source::Nodes);
        let first = nodes.map(|it| format!("{}; if that is not possible soon, ", it.words));
        let mut text = first.unwrap_or_default();
        let Some(best) = ranked.iter().find(|it| it.command.is_some() && !it.is_unreadable) else {
            let text = match nodes {
                Some(nodes) => format!("{}; no other source is known", nodes.words),
                None => format!(
                    "no source is known; if it has no mailboxes, run `dagctl db remove {}`",
                    database.name
                ),
            };
            return Some(Advice::words(format!("{text}; see docs/runbooks/database-lost.md")));
        };
        if best.source == Source::Snapshot && best.snapshot.is_none() {
            return Some(Advice::run(&format!("{text}{}: ", best.words), best.command.clone()?));
        }
        text += &match best.loss {
            Loss::Unmeasured => "compare the failed copies with the other sources".into(),
            _ if best.source == Source::Backup => {
                "restore the backup, on its agent's machine".into()
            }
            _ => best.words.clone(),
        };
        Some(Advice::run(&format!("{text}: "), recovery::command(self.state, self.reports)?))
    }

    fn for_fenced(&self, database: &DatabaseRecord) -> Advice {
        let name = &database.name;
        let why = "it is fenced, because its mailboxes are restored into another database";
        if self.state.databases.iter().any(|it| it.holding) {
            return Advice::words(format!(
                "{why}; if `dagctl recover` or `dagctl db restore` was interrupted, repeat it, and \
                 then remove {name}"
            ));
        }
        let (once, remove) =
            (format!("{why}; once that is done, "), format!("dagctl db remove {name}"));
        match &unreadable(self.state, self.reports, database)[..] {
            [] => Advice::run(&once, remove),
            nodes => Advice::run(
                &format!(
                    "{once}keep the files of the unreadable copy on {} if you need them, and ",
                    names(self.state, nodes)
                ),
                format!("{remove} --skip {COPIES_READABLE} --plan"),
            ),
        }
    }

    fn for_restriction(&self, finding: &Finding) -> Option<Advice> {
        let found =
            restrictions_with_limit(self.state, self.reports, finding.database?, finding.node?);
        let condition = match finding.code {
            Code::NoFailoverTarget => "to allow a failover, ",
            _ => "",
        };
        Some(Advice::run(condition, found.into_iter().next()?.command))
    }

    fn for_lost_message(&self) -> Advice {
        match self.state.backups.is_empty() && self.reports.backups.is_empty() {
            true => Advice::run(
                "no backup is known, so follow docs/runbooks/message-damaged.md; to list the \
                 messages, ",
                "dagctl mail repair --plan".into(),
            ),
            false => {
                let mut advice = Advice::run(
                    "on a machine that has the backup's key, ",
                    "dagctl mail repair --from-backup".into(),
                );
                advice.text += "; if the backup does not have a message, import it from elsewhere \
                                or expunge it, as docs/runbooks/message-damaged.md describes";
                advice
            }
        }
    }

    /// For a node that the others reject. It takes them for lost, although they may be serving.
    pub fn distrust_outage(&mut self) {
        let text = "the other nodes reject this one; ask them on their own machines";
        self.outage = self.outage.take().map(|_| Advice::words(text.into()));
    }

    fn with_preferred_site(&self, finding: &Finding) -> Option<Advice> {
        let (state, database) = (self.state, self.state.database(finding.database?)?);
        let preferred = *state.preference(database).first()?;
        let site = state.site_of(preferred);
        // An activation moves all databases, and would only cause this finding for those others.
        let mut all = state.databases.iter().filter(|it| it.is_mailbox_database());
        if all.any(|it| state.preference(it).first().is_some_and(|it| state.site_of(*it) != site)) {
            let command =
                format!("dagctl db move {} --to {}", database.name, state.name_of(preferred));
            return Some(Advice::run(
                "other databases prefer another site; to move only this one, ",
                command,
            ));
        }
        Some(Advice::words(finding.code.advice().replace("SITE", site)))
    }
}

fn outage_advice(state: &ControlState, reports: &Reports, lacks_majority: bool) -> Option<Advice> {
    let absent: Vec<NodeId> = takeover::absent(state, reports).map(|node| node.id()).collect();
    let wait = match reports.split_empty(&absent).1.is_empty() {
        true => "start the unreachable nodes or repair their network".into(),
        false => sources::way_back(state, reports, &absent, |names| format!("start {names}")),
    } + ", which loses no mail";
    let site = recovery::site(state, reports);
    let site_to_activate = if recovery::is_needed(state, reports) {
        site.filter(|site| **site != state.dag.primary_site).cloned()
    } else if let Some(running) = running_recovery(state, &absent).filter(|_| lacks_majority) {
        return Some(running);
    } else {
        Some(site.filter(|site| waits_for_site(state, reports, site, lacks_majority))?.clone())
    };
    Some(match recovery::command(state, reports) {
        Some(command) => {
            // A site's mail is merged when it returns, so a failover need not wait for a loss to be permanent.
            let condition = match site_to_activate.is_some() {
                _ if state.nodes.iter().all(|node| reports.reaches(node.id())) => String::from(
                    "every node responds, but too many copies of the control group have failed; if \
                     the cause that `dagctl copies` shows cannot be repaired, ",
                ),
                true if site_failover_in(state, reports).is_some() => format!(
                    "{wait}; otherwise the other site is activated automatically; to do that now, "
                ),
                true => format!(
                    "{wait}; if they will not be back soon, weigh the wait against the recent mail \
                     that would be missing until they return: "
                ),
                false => format!("{wait}; if they or their data are permanently lost, "),
            };
            Advice { site_to_activate, ..Advice::run(&condition, command) }
        }
        None => {
            let source = match sources::newest_backup(state, reports) {
                Some(backup) => format!("restore {backup}"),
                None => "create a new DAG".into(),
            };
            Advice::words(format!(
                "{wait}; if a server does not start, follow its error message; if an intact data \
                 directory is left, see docs/runbooks/data-directory-recovered.md; otherwise keep \
                 the damaged ones, export their mail, {source} and import that mail, as \
                 docs/runbooks/files-lost.md describes"
            ))
        }
    })
}

fn running_recovery(state: &ControlState, absent: &[NodeId]) -> Option<Advice> {
    let number = state.running().find(|it| it.kind() == OperationKind::ActivateSite)?.operation;
    let is_needed =
        |node: &&NodeId| !state.is_lost(**node) && state.is_started(state.site_of(**node));
    let needed: Vec<NodeId> = absent.iter().filter(is_needed).copied().collect();
    let condition = match needed.is_empty() {
        true => "a recovery or a site activation is running; to follow it, ".into(),
        false => format!(
            "start {} or repair the network, because the running operation may wait for that; to \
             follow it, ",
            names(state, &needed)
        ),
    };
    Some(Advice::run(&condition, format!("dagctl ops wait {number}")))
}

/// Whether the control group works, but databases or gates wait for another site, of which no node responds.
fn waits_for_site(
    state: &ControlState,
    reports: &Reports,
    site: &str,
    lacks_majority: bool,
) -> bool {
    !site::silent_sites(state, reports, site).is_empty()
        && site::site_answers(state, reports, site).passed
        && reports.nodes.iter().all(|node| node.apart.is_none())
        && (lacks_majority || !recovery::has_open_gate(reports))
}

/// The sides of a fork are told apart by their sites or, with one site, by their nodes.
fn fork_advice(state: &ControlState, reports: &Reports) -> Option<String> {
    let site = &state.dag.primary_site;
    if state.nodes.iter().any(|node| !node.witness && node.site != *site) {
        let apart = |node: &NodeId| reports.node(*node).is_some_and(|it| it.apart.is_some());
        let mut others = state.sites.iter().map(|it| &it.name).filter(|other| *other != site);
        let other = others.find(|other| state.data_nodes(other).any(|node| apart(&node)))?;
        return Some(format!(
            "to continue with {site}, run `dagctl recover --site {site} --plan`; to continue with \
             {other}, run `dagctl recover --site {other} --plan`; the mail of the site that stops \
             is merged"
        ));
    }
    let here: Vec<NodeId> = state.data_nodes(site).filter(|it| reports.reaches(*it)).collect();
    let (keep_here, list) = (recovery::command(state, reports)?, names(state, &here));
    Some(format!(
        "to continue with {list}, run `{keep_here}`; to continue with the other side, run `dagctl \
         recover --lost {} --plan`; the mail of the side that stops is merged",
        lost_argument(state, &here)
    ))
}

/// The time until another site is activated without an operator; none if that is not expected.
pub fn site_failover_in(state: &ControlState, reports: &Reports) -> Option<Millis> {
    let grounds = [
        (site::LOSSLESS_DELAY, site::Ground::Lossless),
        (Millis(state.settings.site_failover_ms), site::Ground::Setting),
    ];
    let mut grounds = grounds.into_iter().filter(|(after, _)| after.0 > 0);
    let (after, expected) = grounds.find_map(|(after, ground)| {
        Some((after, site::failover_after(state, reports, UNREACHABLE, ground)?))
    })?;
    let silent = expected.silent.iter().filter_map(|node| reports.node(*node));
    let silence = silent.map(|node| node.last_heard).min()?;
    // The takeover wait counts for both the loss and its limit.
    let is_withheld =
        !expected.check_loss(Millis(reports.at_ms).saturating_sub(silence), Millis(0)).passed
            || reports.nodes.iter().any(|node| node.reachable && node.withholds_failover);
    (!is_withheld && silence < after + OVERDUE).then(|| after.saturating_sub(silence))
}

#[cfg(test)]
#[path = "advice_test.rs"]
mod tests;
