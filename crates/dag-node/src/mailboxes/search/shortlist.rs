//! Finds the few messages that can match through the placements of their emails, without walking the folder.

use mailbox::keys;
use mailbox::records::Placement;
use prost::Message as _;

use super::Search;
use super::plan::{Clause, Plan};
use super::verdicts::Verdicts;
use crate::store::bodies::damaged;
use crate::store::machine::ReadFault;

/// Looking up an email and its message takes about as long as walking past this many messages.
const ROWS_PER_EMAIL: usize = 16;
/// The most emails that are looked up, and the most ids that are collected before they are narrowed down.
const EMAILS_MAX: usize = 10_000;
const IDS_MAX: usize = 100_000;

/// The one field of an email's record that is needed here. Decoding the others would copy them.
#[derive(prost::Message)]
struct Placements {
    #[prost(message, repeated, tag = "1")]
    placements: Vec<Placement>,
}

/// The ascending UIDs of all messages that can match, or none if walking the folder is faster.
pub(super) fn uids(
    search: &Search<'_>,
    plan: &Plan,
    verdicts: &Verdicts,
    has_time: &dyn Fn() -> bool,
) -> Result<Option<Vec<u32>>, ReadFault> {
    let span = plan.root.bounds().map_or(u32::MAX, |range| range.last - range.first);
    let limit = (search.folder.exists.min(span) as usize / ROWS_PER_EMAIL).min(EMAILS_MAX);
    let Some(mut emails) = possible(&plan.root, verdicts) else { return Ok(None) };
    emails.retain(|email| verdict(&plan.root, verdicts, *email) != Some(false));
    let Some(mut room) = limit.checked_sub(emails.len()) else { return Ok(None) };

    let (rows, key) = (search.view.0, |email| keys::email(search.mailbox, email));
    let mut uids = Vec::new();
    let mut add = |record: &[u8]| -> Result<(), ReadFault> {
        let record = Placements::decode(record).map_err(|error| damaged(&error.to_string()))?;
        let here = record.placements.iter().filter(|it| it.folder == search.folder.id);
        uids.extend(here.map(|placement| placement.uid));
        Ok(())
    };
    // Ids can have wide gaps, so the emails that no segment covers are found by their rows.
    for range in verdicts.uncovered() {
        let end = [&key(*range.end())[..], &[0]].concat();
        let found = rows.scan(&key(*range.start()), &end, room + 1)?;
        if found.len() > room {
            return Ok(None);
        }
        room -= found.len();
        found.iter().try_for_each(|(_, record)| add(record))?;
    }
    for email in emails {
        if !has_time() {
            return Ok(None);
        }
        // A segment also has emails that were removed after it was written.
        if let Some(record) = rows.get(&key(email))? {
            add(&record)?;
        }
    }
    uids.sort_unstable();
    Ok(Some(uids))
}

/// The ascending ids of all covered emails that can meet a condition, if the index limits them.
fn possible(node: &Clause, verdicts: &Verdicts) -> Option<Vec<u64>> {
    match node {
        Clause::Term(term) => verdicts.possible(*term, IDS_MAX),
        Clause::All(nodes) => {
            nodes.iter().filter_map(|node| possible(node, verdicts)).min_by_key(Vec::len)
        }
        Clause::Any(nodes) => {
            let mut all = Vec::new();
            for node in nodes {
                all.extend(possible(node, verdicts)?);
                if all.len() > IDS_MAX {
                    return None;
                }
            }
            all.sort_unstable();
            all.dedup();
            Some(all)
        }
        _ => None,
    }
}

/// The value of a condition according to the index alone.
fn verdict(node: &Clause, verdicts: &Verdicts, email: u64) -> Option<bool> {
    let combine = |nodes: &[Clause], decisive| {
        let value_of =
            |node: &Clause| Ok::<_, std::convert::Infallible>(verdict(node, verdicts, email));
        let Ok(value) = Clause::combine(nodes, decisive, value_of);
        value
    };
    match node {
        Clause::All(nodes) => combine(nodes, false),
        Clause::Any(nodes) => combine(nodes, true),
        Clause::Not(node) => verdict(node, verdicts, email).map(|value| !value),
        Clause::Term(term) => verdicts.of_term(*term, email),
        _ => None,
    }
}
