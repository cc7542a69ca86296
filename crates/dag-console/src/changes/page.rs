//! The page of a plan.

use askama::Template;
use dag_admin::change::new_request_id;
use dag_admin::check::CheckLine;
use dag_admin::names::Names;
use dag_admin::recorded::named;
use dag_api::admin::v1::{CopyStatus, GetStatusResponse};

use super::confirmation::{Confirmation, Faults};
use super::preview::{Preview, Row, Standing};
use super::wish::{Wish, copies};
use crate::console::Visit;
use crate::layout::{Frame, Icon, Mark};
use crate::links;
use crate::reason::REASON_BYTES_MAX;
use crate::state::shown::Difference;
use crate::web::{Markup, Outcome, Reply, UserText, link, printable};
use crate::words::{listed, prose};

/// The databases that are listed before the others are folded.
const UNFOLDED: usize = 12;

/// Why a plan is shown.
pub enum Occasion<'a> {
    Requested,
    /// The form was not complete.
    Unconfirmed(&'a Confirmation, Faults),
    /// An earlier plan was not executed. `why` is what the nodes said.
    Outdated {
        typed: &'a Confirmation,
        why: Vec<String>,
        differences: Option<Vec<Difference>>,
    },
}

#[derive(Template)]
#[template(path = "changes/plan.html")]
struct Page<'a> {
    frame: Frame,
    title: UserText,
    mark: Mark,
    headline: UserText,
    consequences: Vec<Markup>,
    /// The first rows, and the folded ones.
    rows: (&'a [Row], &'a [Row]),
    /// A plan with something to do has steps, checks and a command.
    is_needed: bool,
    is_rejected: bool,
    /// The page of the operation that executes it already.
    running: Option<String>,
    steps: Vec<Markup>,
    failing: Vec<Check>,
    /// The checks that are ignored, or that could not be made.
    waived: Vec<Check>,
    passed: Vec<Check>,
    command: String,
    again: String,
    /// The other targets of a switchover: label, link, and whether it is this plan's.
    targets: Vec<(String, String, bool)>,
    options: Option<Options>,
    form: Option<Form>,
    /// The plan is ready, but the reader may not execute it.
    is_denied: bool,
    changed: Option<Changed>,
}

struct Check {
    name: String,
    found: Markup,
    needed: Markup,
    advice: Option<Markup>,
    is_skipped: bool,
    /// The plan that ignores it.
    without: Option<String>,
}

/// The options of a reseed.
struct Options {
    action: String,
    database: String,
    node: String,
    /// Each possible source, and whether it was requested.
    sources: Vec<(String, bool)>,
    limit: String,
    whole: bool,
}

/// The form that executes the plan.
struct Form {
    action: String,
    hidden: Vec<(&'static str, String)>,
    reason: String,
    reason_max: usize,
    /// The name that has to be typed.
    site: Option<String>,
    /// The statement about the lost nodes.
    statement: Option<String>,
    faults: Faults,
    button: &'static str,
}

struct Changed {
    why: Vec<Markup>,
    /// `None` if the earlier plan has been forgotten.
    differences: Option<Vec<Difference>>,
}

pub fn show(visit: &Visit, preview: &Preview, occasion: Occasion<'_>) -> Outcome {
    let snapshot = visit.console.watch.current();
    let unknown = GetStatusResponse::default();
    let status = snapshot.best().unwrap_or(&unknown);
    let text = |text: &String| prose(&named(text, status));
    let (reason, faults, changed) = match occasion {
        Occasion::Requested => ("", Faults::default(), None),
        Occasion::Unconfirmed(typed, faults) => (&*typed.reason, faults, None),
        Occasion::Outdated { typed, why, differences } => {
            let changed = Changed { why: why.iter().map(text).collect(), differences };
            (&*typed.reason, Faults::default(), Some(changed))
        }
    };
    let checks = |wanted: fn(&CheckLine) -> bool| {
        let check = |it: &CheckLine| Check {
            name: it.name.clone(),
            found: text(&it.value),
            needed: text(&it.limit),
            // For a check that can be skipped, the nodes advise `--skip`, which does not apply here.
            advice: (!it.skippable && !it.advice.is_empty()).then(|| text(&it.advice)),
            is_skipped: it.skipped,
            without: preview.wish.skipping(it).map(|wish| link(&wish.path())),
        };
        preview.checks.iter().filter(|it| wanted(it)).map(check).collect()
    };
    let (title, is_ready) = (title(&preview.wish), preview.standing == Standing::Ready);
    let is_allowed = visit.person.may(preview.wish.method());
    Reply::html(&Page {
        frame: Frame::showing(visit, &title, &snapshot),
        title: UserText::new(&title),
        mark: mark(preview),
        headline: UserText::new(&preview.headline),
        consequences: preview.consequences.iter().map(|it| prose(it)).collect(),
        rows: preview.rows.split_at(preview.rows.len().min(UNFOLDED)),
        is_needed: !matches!(preview.standing, Standing::Needless | Standing::Running(_)),
        is_rejected: preview.standing == Standing::Rejected,
        running: match preview.standing {
            Standing::Running(operation) => Some(link(&links::operation(operation))),
            _ => None,
        },
        steps: preview.steps.iter().map(text).collect(),
        failing: checks(CheckLine::fails),
        waived: checks(|it| !it.passed && !it.fails()),
        passed: checks(|it| it.passed),
        command: printable(&preview.command),
        again: link(&preview.wish.path()),
        targets: targets(&preview.wish, status),
        options: Options::of(&preview.wish, status),
        form: (is_ready && is_allowed).then(|| Form::offer(visit, preview, reason, faults)),
        is_denied: is_ready && !is_allowed,
        changed,
    })
}

impl Form {
    /// Each form has a request ID of its own, so however often it is sent, it acts once.
    fn offer(visit: &Visit, preview: &Preview, reason: &str, faults: Faults) -> Self {
        let (request, (route, mut hidden)) = (new_request_id(), preview.wish.fields());
        // The form shows these, so that what is on the screen is applied.
        hidden.retain(|(name, _)| !["from", "limit", "whole"].contains(name));
        visit.console.plans.remember(&request, preview.facts());
        hidden.extend([("token", preview.token.clone().unwrap_or_default()), ("request", request)]);
        let (button, site, lost) = match &preview.wish {
            Wish::Switchover { .. } => ("Move database", None, &[][..]),
            Wish::Drain { .. } => ("Drain node", None, &[][..]),
            Wish::Reseed(_) => ("Reseed copy", None, &[][..]),
            Wish::Activation { site, lost, is_recovery: true } => {
                ("Recover", Some(site), &lost[..])
            }
            Wish::Activation { site, lost, .. } => ("Activate site", Some(site), &lost[..]),
        };
        let statement = (!lost.is_empty()).then(|| {
            let (names, is) = (listed(lost), if lost.len() == 1 { "is" } else { "are" });
            match preview.is_forked {
                true => format!("I confirm that the DAG continues without {names}"),
                false => format!("I confirm that {names} {is} powered off"),
            }
        });
        Self {
            action: link(route),
            hidden,
            reason: printable(reason),
            reason_max: REASON_BYTES_MAX,
            site: site.filter(|_| preview.may_lack_mail).cloned(),
            statement,
            faults,
            button,
        }
    }
}

impl Options {
    fn of(wish: &Wish, status: &GetStatusResponse) -> Option<Self> {
        let Wish::Reseed(reseed) = wish else { return None };
        let others =
            copy_nodes(&reseed.database, status, true).into_iter().filter(|it| *it != reseed.node);
        Some(Self {
            action: link(links::RESEED),
            database: reseed.database.clone(),
            node: reseed.node.clone(),
            sources: others.map(|it| (it.clone(), reseed.from == Some(it))).collect(),
            limit: reseed.limit.clone().unwrap_or_default().0,
            whole: reseed.whole,
        })
    }
}

pub fn title(wish: &Wish) -> String {
    match wish {
        Wish::Switchover { database, to: Some(to), .. } => format!("Move {database} to {to}"),
        Wish::Switchover { database, .. } => format!("Move {database}"),
        Wish::Drain { node, .. } => format!("Drain {node}"),
        Wish::Reseed(reseed) => format!("Reseed {} on {}", reseed.database, reseed.node),
        Wish::Activation { is_recovery: true, .. } => "Recover".to_owned(),
        Wish::Activation { site, .. } => format!("Activate site {site}"),
    }
}

fn mark(preview: &Preview) -> Mark {
    match preview.standing {
        Standing::Rejected => Icon::STOP.with("Not possible now"),
        Standing::Needless => Icon::OK.with("Nothing to do"),
        Standing::Running(_) => Icon::CLOCK.with("In progress"),
        Standing::Ready if preview.may_lack_mail => {
            Icon::WARN.with("Possible, but mail may be missing")
        }
        Standing::Ready if preview.checks.iter().any(CheckLine::fails) => {
            Icon::WARN.with("Possible in part")
        }
        Standing::Ready if preview.checks.iter().any(|it| it.skipped) => {
            Icon::WARN.with("Possible only because a check is ignored")
        }
        Standing::Ready => Icon::OK.with("Possible"),
    }
}

fn targets(wish: &Wish, status: &GetStatusResponse) -> Vec<(String, String, bool)> {
    let Wish::Switchover { database, to, .. } = wish else { return Vec::new() };
    let target = |node: String| {
        let (page, is_current) =
            (links::switchover(database, Some(&node)), to.as_ref() == Some(&node));
        (node, link(&page), is_current)
    };
    copy_nodes(database, status, false).into_iter().map(target).collect()
}

fn copy_nodes(database: &str, status: &GetStatusResponse, with_active: bool) -> Vec<String> {
    let names = Names::of(status);
    let wanted =
        copies(database, status).filter(|it| with_active || it.status() != CopyStatus::Mounted);
    let mut nodes: Vec<String> = wanted.map(|copy| names.name(copy.node_id)).collect();
    nodes.sort();
    nodes.dedup();
    nodes
}
