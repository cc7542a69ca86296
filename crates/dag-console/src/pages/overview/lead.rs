//! The top of the overview: the verdict in words, its four answers, and what must not be overlooked.

use dag_admin::verdict::outlook::{Answer, Outlook};
use dag_admin::verdict::{State, Verdict};
use dag_types::DatabaseId;

use crate::layout::{Mark, verdict_mark};
use crate::links;
use crate::pages::dag::{Action, Dag, Health};
use crate::watch::Snapshot;
use crate::web::{Markup, printable};
use crate::words;

/// A longer headline is not taken in at a glance.
const HEADLINE_MAX: usize = 80;
/// Below this lag, it is chance which database is furthest behind.
const BEHIND_MS: u64 = 5_000;

pub struct Lead {
    pub state: Mark,
    pub headline: String,
    pub paragraphs: Vec<Markup>,
    /// The recovery or the activation of a site, and whether it would help now.
    pub activation: Option<(Action, bool)>,
    pub answers: Vec<Reply>,
    /// A headline and an explanation each.
    pub caveats: Vec<(String, Markup)>,
}

/// The answer to one of the four questions.
pub struct Reply {
    pub question: String,
    pub answer: String,
    pub why: Markup,
}

impl Lead {
    /// `capacity` is what the history proves about a site.
    pub fn of(
        snapshot: &Snapshot,
        dag: Option<&Dag>,
        capacity: impl Fn(&str) -> Option<Answer>,
    ) -> Self {
        let Some(dag) = dag.filter(|dag| dag.is_live) else { return Self::unknown(snapshot, dag) };
        let verdict = &*snapshot.verdict;
        let mut state = verdict_mark(verdict.state);
        if let Some(lasted) =
            lasted_ms(dag).filter(|ms| *ms >= 1_000 && verdict.state != State::Well)
        {
            state.word = format!("{} for {}", state.word, words::span(lasted));
        }
        let (headline, details) = statement(dag, verdict);
        let advice = dag.sentence(&verdict.action.advice);
        let paragraphs = [details, advice].into_iter().filter(|it| !it.is_empty());
        Self {
            state,
            headline: printable(headline),
            paragraphs: paragraphs.map(|it| words::prose(&it)).collect(),
            activation: activation(verdict),
            answers: verdict.outlook.iter().flat_map(|it| answers(dag, it, &capacity)).collect(),
            caveats: caveats(dag),
        }
    }

    fn unknown(snapshot: &Snapshot, dag: Option<&Dag>) -> Self {
        let sentence = |clause: &str| match dag {
            Some(dag) => dag.sentence(clause),
            None => words::sentence(clause, |word| {
                snapshot.responses.iter().flat_map(|it| &it.answered_by).any(|it| it.name == word)
            }),
        };
        let verdict = &snapshot.verdict;
        let (headline, rest) = match verdict.state {
            _ if snapshot.responses.is_empty() && snapshot.unanswered.is_empty() => {
                ("the console is connecting to the nodes", None)
            }
            State::Unknown => {
                let (first, rest) =
                    verdict.summary.split_once("; ").unwrap_or((&verdict.summary, ""));
                (first, Some(format!("{} {}", sentence(rest), sentence(&verdict.action.advice))))
            }
            _ => ("the console has not been able to evaluate the nodes' responses", None),
        };
        let mut state = verdict_mark(State::Unknown);
        let mut caveats = Vec::new();
        if dag.is_some() {
            let age_ms = snapshot.age().as_millis() as u64;
            state.word = format!("{} for {}", state.word, words::span(age_ms));
            let last = snapshot.last_verdict.as_ref().unwrap_or(verdict);
            let (when, ago) = (words::moment(snapshot.heard_ms), words::ago(age_ms));
            let was =
                format!("Its verdict was “{}”: {}.", verdict_mark(last.state).word, last.summary);
            let headline =
                format!("This page shows the last known state, from {when} UTC ({ago}).");
            caveats.push((headline, words::prose(&was)));
        }
        Self {
            state,
            headline: printable(sentence(headline)),
            paragraphs: rest.iter().map(|it| words::prose(it.trim())).collect(),
            activation: None,
            answers: Vec::new(),
            caveats,
        }
    }
}

/// For how long the verdict has held: by the nodes' account of an interruption, or else by this console's.
fn lasted_ms(dag: &Dag) -> Option<u64> {
    let of_mail =
        dag.status.interruptions.iter().filter(|it| it.database_id != DatabaseId::CONTROL.0);
    let interrupted = of_mail.map(|it| it.since_ms.saturating_add(dag.snapshot.lag_ms())).max();
    interrupted.or(dag.snapshot.since.map(|since| since.elapsed().as_millis() as u64))
}

/// The headline, and what it leaves out.
fn statement(dag: &Dag, verdict: &Verdict) -> (String, String) {
    let down = dag.databases().filter(|it| it.health == Health::Unserved);
    let (count, all) = (down.clone().count() as u64, dag.databases().count() as u64);
    if count == 0 || verdict.state == State::Forked {
        let summary = &*verdict.summary;
        let is_cut_short =
            |cause: &str| cause.split(';').next().is_some_and(|it| it.contains(": "));
        let is_long = summary.len() > HEADLINE_MAX;
        let but = || summary.split_once(", but ").filter(|(_, it)| is_long || is_cut_short(it));
        let cut = summary.find([':', ';']).filter(|at| summary[*at + 1..].starts_with(' '));
        let parts = but().or(cut.map(|at| (&summary[..at], &summary[at + 2..])));
        let (first, rest) = parts.unwrap_or((summary, ""));
        return (dag.sentence(first), dag.sentence(rest));
    }
    let extent = match down.clone().next() {
        Some(only) if count == 1 => format!("{} is down.", only.name),
        _ if count == all => format!("All {} databases are down.", words::count(all)),
        _ => format!("{} of {} databases are down.", words::count(count), words::count(all)),
    };
    let cause = verdict.causes.first().map(|it| dag.sentence(&it.summary)).unwrap_or_default();
    let affected: Option<u64> = down.map(|it| it.mailboxes).sum();
    let users = match affected.zip(dag.databases().map(|it| it.mailboxes).sum::<Option<u64>>()) {
        Some((affected, all)) => {
            let verb = if affected == 1 { "has" } else { "have" };
            let all = words::counted(all, "mailbox", "mailboxes");
            format!("{} of {all} {verb} no service. ", words::count(affected))
        }
        None => String::new(),
    };
    let users = format!("{users}New mail waits with its senders.");
    match cause.len() + extent.len() <= HEADLINE_MAX {
        true => (format!("{cause} {extent}").trim().to_owned(), users),
        false => (extent, format!("{cause} {users}")),
    }
}

fn activation(verdict: &Verdict) -> Option<(Action, bool)> {
    let actions =
        std::iter::once(&verdict.action).chain(verdict.causes.iter().map(|it| &it.action));
    let advised = actions.clone().find_map(|action| action.site_to_activate.as_deref());
    let mut commands = actions.flat_map(|action| &action.command);
    if advised.is_none() && commands.any(|it| it.starts_with("dagctl recover")) {
        return Some((Action::new("Plan recovery…", links::RECOVERY), true));
    }
    let outlook = verdict.outlook.as_ref().filter(|it| it.loss.is_some() || !it.unreachable);
    let site = advised.or(outlook.map(|it| &*it.other_site))?;
    let is_urgent = advised.is_some()
        || (verdict.state == State::Outage && outlook.is_some_and(|it| it.unreachable));
    Some((Action::new(format!("Plan activation of {site}…"), &links::activation(site)), is_urgent))
}

fn answers(dag: &Dag, outlook: &Outlook, proof: impl Fn(&str) -> Option<Answer>) -> [Reply; 4] {
    let Outlook { site, other_site, missing, capacity, loss, unreachable, .. } = outlook;
    let known = loss.as_ref().filter(|loss| loss.unknown.is_empty());
    let earliest = known.and_then(|loss| loss.whole_until.values().min().copied());
    let missing = match known.zip(earliest) {
        Some((_, time_ms)) if *unreachable => Answer {
            answer: format!("mail after {}", words::moment(time_ms)),
            why: format!(
                "at most what {site} accepted since then. It is merged back if {site} returns with \
                 its disks"
            ),
        },
        Some((loss, _)) => Answer {
            answer: format!("up to {} of mail", words::span(loss.missing_ms.saturating_add(999))),
            why: match loss.missing_ms < BEHIND_MS {
                true => format!("if {site} were lost now"),
                false => format!("if {site} were lost now; {} is furthest behind", loss.worst),
            },
        },
        None => missing.clone(),
    };
    // What rules the site out counts for more than what it has carried before.
    let proven = proof(other_site).filter(|_| !["no", "yes"].contains(&&*capacity.answer));
    let proven = proven.map(|usual| match capacity.answer.as_str() {
        "rehearsed" if usual.answer != "yes" => capacity.clone(),
        "rehearsed" => Answer { why: format!("{}; {}", usual.why, capacity.why), ..usual },
        _ => usual,
    });
    let capacity = proven.unwrap_or_else(|| capacity.clone());
    let shown = Outlook { missing, capacity, ..outlook.clone() };
    shown.questions().map(|(question, Answer { answer, why })| Reply {
        question,
        answer: words::sentence(answer, |_| false).trim_end_matches('.').to_owned(),
        why: words::prose(&dag.sentence(why)),
    })
}

fn caveats(dag: &Dag) -> Vec<(String, Markup)> {
    let mut caveats = Vec::new();
    let losses = &dag.status.open_losses;
    if let Some(after_ms) = losses.iter().map(|it| it.after_ms).min() {
        let mut names: Vec<&str> = losses.iter().map(|it| &*it.database_name).collect();
        names.sort_unstable();
        names.dedup();
        let when = match after_ms {
            0 => "before it was lost".to_owned(),
            _ => format!("after {} UTC", words::moment(after_ms)),
        };
        let why = format!(
            "Mail that the lost site accepted {when} is merged back when its nodes return with \
             their disks. `dagctl site status` shows the progress."
        );
        caveats.push((format!("Mail may be missing in {}.", words::listed(&names)), why));
    }
    if dag.status.restoring {
        let why = "Mailboxes become available one after the other.".to_owned();
        caveats.push(("This DAG is being restored from a backup.".to_owned(), why));
    }
    caveats.into_iter().map(|(headline, why)| (headline, words::prose(&why))).collect()
}
