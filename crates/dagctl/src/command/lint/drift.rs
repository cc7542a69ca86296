//! `dagctl lint drift`: the machines that are compared, all their differences, and the acceptances.

use dag_admin::text::line;
use dag_admin::time::time;

use dag_api::admin::v1::{AcceptedDifference, DifferenceState, DriftReport};
use serde::Serialize;

use crate::output::{span, table};

/// The comparison, as `dagctl lint` and `dagctl lint drift` print it in JSON.
#[derive(Debug, Serialize)]
pub struct Drift {
    machines: Vec<MachineLine>,
    differences: Vec<DifferenceLine>,
    acceptances: Vec<AcceptanceLine>,
}

#[derive(Debug, Serialize)]
struct MachineLine {
    name: String,
    kind: String,
    /// A node's site, or a gateway's group.
    group: String,
    program: String,
    age_ms: Option<u64>,
    unknown: bool,
}

#[derive(Debug, Serialize)]
struct DifferenceLine {
    id: String,
    code: String,
    subject: String,
    found: String,
    state: &'static str,
    age_ms: u64,
    due_in_ms: Option<u64>,
}

#[derive(Debug, Serialize)]
pub struct AcceptanceLine {
    id: String,
    pub code: String,
    pub description: String,
    until: String,
    who: String,
    reason: String,
    state: &'static str,
}

impl From<AcceptedDifference> for AcceptanceLine {
    fn from(acceptance: AcceptedDifference) -> Self {
        let AcceptedDifference { id, code, description, until_ms, who, reason, expired, matches } =
            acceptance;
        let state = match (expired, matches) {
            (true, _) => "expired",
            (false, true) => "in-effect",
            (false, false) => "unused",
        };
        Self {
            id,
            code,
            description,
            until: time(until_ms).unwrap_or_default(),
            who,
            reason,
            state,
        }
    }
}

impl From<DriftReport> for Drift {
    fn from(DriftReport { machines, differences, acceptances }: DriftReport) -> Self {
        let machines = machines.into_iter().map(|it| MachineLine {
            name: it.name,
            kind: it.kind,
            group: it.group,
            program: it.program,
            age_ms: it.age_ms,
            unknown: it.unknown,
        });
        let differences = differences.into_iter().map(|it| DifferenceLine {
            state: match it.state() {
                DifferenceState::Pending => "pending",
                DifferenceState::Accepted => "accepted",
                DifferenceState::Informational => "informational",
                DifferenceState::Open | DifferenceState::Unspecified => "open",
            },
            due_in_ms: (it.state() == DifferenceState::Pending).then_some(it.due_in_ms),
            id: it.id,
            code: it.code,
            subject: it.subject,
            found: it.found,
            age_ms: it.age_ms,
        });
        Self {
            machines: machines.collect(),
            differences: differences.collect(),
            acceptances: acceptances.into_iter().map(AcceptanceLine::from).collect(),
        }
    }
}

impl Drift {
    /// What `dagctl lint` adds about differences that are no findings yet.
    pub fn pending_note(&self) -> Option<String> {
        let what = match self.differences.iter().filter(|it| it.due_in_ms.is_some()).count() {
            0 => return None,
            1 => "1 difference between machines is within its".to_owned(),
            count => format!("{count} differences between machines are within their"),
        };
        Some(format!("{what} grace time; see `dagctl lint drift`."))
    }

    /// Everything, for people.
    pub fn page(&self) -> String {
        let rows = self.machines.iter().map(|it| {
            let inventory = match it.age_ms {
                None => "none".to_owned(),
                Some(ms) if it.unknown => format!("{} old, unreliable", span(ms)),
                Some(ms) => format!("{} old", span(ms)),
            };
            [it.name.clone(), it.kind.clone(), it.group.clone(), it.program.clone(), inventory]
        });
        let mut text = table(["MACHINE", "KIND", "SITE/GROUP", "VERSION", "INVENTORY"], rows);
        if self.machines.iter().all(|it| it.kind != "gateway") {
            text += "\nNo gateway has reported.";
        }
        if self.differences.is_empty() {
            text += "\n\nThese machines do not differ. `dagctl status` compares their Postfix.";
        }
        for DifferenceLine { id, code, subject, found, state, age_ms, due_in_ms } in
            &self.differences
        {
            let due =
                due_in_ms.map(|ms| format!(", a finding in {}", span(ms))).unwrap_or_default();
            text += &format!("\n\n{id}  {code}  {state}, seen for {}{due}", span(*age_ms));
            text += &format!("\n  {}", line(&format!("{subject}: {found}")));
        }
        if !self.acceptances.is_empty() {
            let rows = self.acceptances.iter().map(|it| {
                [&*it.id, &it.code, it.state, &it.until, &it.who, &it.reason].map(str::to_owned)
            });
            text += "\n\n";
            text += &table(["ACCEPTED", "CODE", "STATE", "UNTIL", "BY", "REASON"], rows);
        }
        text
    }
}
