//! Whether each site could carry the load alone, and when that was last tried.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use dag_types::Millis;

use super::difference::Observation;
use super::inventory::Topic;
use super::ledger::Ledger;
use crate::control::ControlState;
use crate::health::clocks::span;
use crate::lint::Code;
use crate::rehearsal::{last_proof, standby_sites};

/// A site is too small with less than this many percent of what the largest one has.
const PERCENT_MIN: u128 = 75;

pub(super) fn observations(state: &ControlState, ledger: &Ledger, now_ms: u64) -> Vec<Observation> {
    let sites = state.sites.iter().map(|site| site.name.as_str());
    let sites: Vec<&str> = sites.filter(|site| state.data_nodes(site).next().is_some()).collect();
    if sites.len() < 2 {
        return Vec::new();
    }
    let resources = ["cores", "memory", "disk"].into_iter();
    let mut found: Vec<_> = resources.flat_map(|it| smaller(state, ledger, &sites, it)).collect();
    found.extend(sites.iter().filter_map(|site| limited(state, site)));
    found.extend(standby_sites(state).map(|site| rehearsal(state, site, now_ms)));
    found
}

/// A site with a node of unknown size is skipped; that node is a finding of its own.
fn smaller(state: &ControlState, ledger: &Ledger, sites: &[&str], key: &str) -> Vec<Observation> {
    let total = |site: &str| -> Option<u128> {
        let amounts = state.data_nodes(site).map(|node| {
            let item = ledger.of_node(node)?.item(Topic::Capacity, key)?;
            item.value.parse::<u64>().ok().filter(|_| item.has_value()).map(u128::from)
        });
        amounts.sum()
    };
    let totals: Vec<_> = sites.iter().filter_map(|site| Some((total(site)?, *site))).collect();
    let Some(&(most, largest)) = totals.iter().max() else { return Vec::new() };
    let small = totals.iter().filter(|(total, _)| total * 100 < most * PERCENT_MIN);
    let observation = |&(total, site): &(u128, &str)| {
        let (own, other) = (amount(key, total), amount(key, most));
        let found = format!("{key}: {own}, but {other} in site {largest}");
        let advice = "enlarge its nodes or add one, or measure what it can carry with `dagctl site \
                      rehearse`";
        Observation::new(Code::SiteTooSmall, &format!("site {site}"), key, found, advice)
    };
    small.map(observation).collect()
}

fn amount(key: &str, total: u128) -> String {
    match total {
        _ if key == "cores" => format!("{total}"),
        ..10_240 => format!("{total} MiB"),
        _ => format!("{} GiB", (total + 512) / 1024),
    }
}

fn limited(state: &ControlState, site: &str) -> Option<Observation> {
    crate::eligibility::shortage(state, site).map(|(room, databases)| {
        let found = format!("its nodes may activate only {room} of {databases} databases");
        let advice = "raise the limits with `dagctl node limit NODE --maximum-active N`";
        Observation::new(Code::SiteTooSmall, &format!("site {site}"), "limits", found, advice)
    })
}

/// The time counts from the last rehearsal, or from when the site was first seen on standby if that was later.
fn rehearsal(state: &ControlState, site: &str, now_ms: u64) -> Observation {
    let proven_ms = last_proof(state, site).map(|proof| proof.ended_ms);
    let found = proven_ms.map_or_else(
        || "no rehearsal that moves a database to it has passed".into(),
        |ms| format!("a rehearsal last passed {} ago", span(Millis(now_ms.saturating_sub(ms)))),
    );
    let advice = format!("`dagctl site rehearse {site} --canary` (see docs/readiness.md)");
    let not_before_ms = proven_ms.unwrap_or_default();
    let observation =
        Observation::new(Code::RehearsalOld, &format!("site {site}"), "", found, &advice);
    Observation { not_before_ms, values: format!("{not_before_ms}"), ..observation }
}
