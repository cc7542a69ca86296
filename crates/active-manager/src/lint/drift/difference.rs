//! One difference: its id, and whether it is a finding yet.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;

use super::inventory::hash;
use crate::control::ControlState;
use crate::control::drift::Acceptance;
use crate::lint::{Code, Finding};

/// Of the observations in one finding, this many are spelled out.
const LISTED: usize = 5;

/// How long a difference may exist before it is a finding, in milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Grace {
    /// For the users of gateways.
    pub users_ms: u64,
    /// For a site without a rehearsal.
    pub rehearsal_ms: u64,
    /// For everything else, except missing hooks and what is unknown, which count immediately.
    pub other_ms: u64,
}

/// How a difference stands.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Standing {
    /// It becomes a finding in this many milliseconds.
    Pending(u64),
    /// It needs attention.
    Open,
    /// It is excused until this time.
    Accepted(u64),
    /// Holdfast cannot compare it, and nobody can change that.
    Informational,
}

/// One difference between machines.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Difference {
    /// Derived only from what viewers may see, so that it cannot confirm a guess at a secret.
    pub id: String,
    /// Changes with every value and digest. It is never shown.
    pub fingerprint: Bytes,
    /// As lint reports it.
    pub finding: Finding,
    /// Since when it has existed.
    pub since_ms: u64,
    /// How it stands.
    pub standing: Standing,
}

/// A difference as a comparison finds it, before its age is considered.
pub(super) struct Observation {
    pub finding: Finding,
    /// What differs, without the values.
    pub topic: String,
    /// The machines and their values, without ages and digests.
    pub values: String,
    pub digests: Vec<Bytes>,
    /// Observations with the same bundle form one finding.
    pub bundle: Option<String>,
    /// Its grace time does not start earlier, even if it was sighted earlier.
    pub not_before_ms: u64,
    pub is_informational: bool,
}

impl Observation {
    /// An observation whose values are all in the text of its finding.
    pub(super) fn new(code: Code, subject: &str, about: &str, found: String, advice: &str) -> Self {
        Self {
            topic: format!("{} {subject} {about}", code.name()),
            values: found.clone(),
            finding: Finding {
                code,
                subject: subject.into(),
                node: None,
                database: None,
                found,
                advice: advice.into(),
            },
            digests: Vec::new(),
            bundle: None,
            not_before_ms: 0,
            is_informational: false,
        }
    }
}

impl Grace {
    fn of(&self, code: Code) -> u64 {
        match code {
            Code::HookMissing | Code::DriftUnknown => 0,
            Code::UsersDiffer => self.users_ms,
            Code::RehearsalOld => self.rehearsal_ms,
            _ => self.other_ms,
        }
    }
}

impl Difference {
    /// Whether an acceptance is for exactly this difference.
    pub fn is_meant_by(&self, acceptance: &Acceptance) -> bool {
        acceptance.fingerprint == self.fingerprint
    }
}

/// Turns observations, each with the time of its first sighting, into differences.
pub(super) fn judge(
    state: &ControlState,
    seen: impl Iterator<Item = (Observation, u64)>,
    grace: &Grace,
    now_ms: u64,
) -> Vec<Difference> {
    let left_ms =
        |code, since_ms: u64| since_ms.saturating_add(grace.of(code)).saturating_sub(now_ms);
    let mut bundles: BTreeMap<(String, bool), (u64, Vec<Observation>)> = BTreeMap::new();
    for (observation, sighted_ms) in seen {
        let since_ms = sighted_ms.max(observation.not_before_ms);
        let name = observation.bundle.as_ref().unwrap_or(&observation.topic).clone();
        let is_pending = left_ms(observation.finding.code, since_ms) > 0;
        let (earliest, bundle) =
            bundles.entry((name, is_pending)).or_insert((since_ms, Vec::new()));
        *earliest = since_ms.min(*earliest);
        bundle.push(observation);
    }
    let difference = |(since_ms, bundle): (u64, Vec<Observation>)| {
        let texts = bundle.iter().flat_map(|it| [it.topic.as_bytes(), it.values.as_bytes()]);
        let visible = hash(texts);
        let digests = bundle.iter().flat_map(|it| &it.digests);
        let fingerprint = hash(digests.chain([&visible]).map(|digest| &digest[..]));
        let finding = finding(&bundle);
        let acceptance = state.drift.acceptances.iter().find(|it| it.fingerprint == fingerprint);
        let standing = match (acceptance, left_ms(finding.code, since_ms)) {
            _ if bundle[0].is_informational => Standing::Informational,
            (Some(it), _) if it.until_ms > now_ms => Standing::Accepted(it.until_ms),
            (_, 0) => Standing::Open,
            (_, left_ms) => Standing::Pending(left_ms),
        };
        let id = visible[..4].iter().map(|byte| format!("{byte:02x}")).collect();
        Difference { id, fingerprint, finding, since_ms, standing }
    };
    let mut found: Vec<Difference> = bundles.into_values().map(difference).collect();
    // A rehearsal that is not due yet is no difference between the sites.
    found.retain(|it| {
        it.finding.code != Code::RehearsalOld || !matches!(it.standing, Standing::Pending(_))
    });
    found
}

fn finding(bundle: &[Observation]) -> Finding {
    let listed: Vec<&str> = bundle.iter().take(LISTED).map(|it| &*it.finding.found).collect();
    let mut found = listed.join("; ");
    if bundle.len() > LISTED {
        found += &format!("; and {} more", bundle.len() - LISTED);
    }
    Finding { found, ..bundle[0].finding.clone() }
}
