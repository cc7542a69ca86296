//! The operator's Sieve scripts, which run for every mailbox or are included by other scripts.

use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use dag_types::StateView;
use dag_types::change::{Change, Fault};

use super::order::{Effect, ItemResults, Refusal};
use super::record::{Stamp, key, name_id, page, row};
use crate::apply::Verdict;
use crate::response::Outcome;
use crate::table::SCRIPTS;

/// The names of those that run before and after each user's script.
pub const AUTOMATIC: [&str; 2] = ["before", "after"];
/// How many there can be.
pub const SCRIPTS_MAX: usize = 64;

/// A script, or the marker of a removed one.
#[derive(Clone, PartialEq, prost::Message)]
pub struct ScriptRecord {
    /// As given. Empty in a marker.
    #[prost(string, tag = "1")]
    pub name: String,
    /// None in a marker.
    #[prost(string, optional, tag = "2")]
    pub text: Option<String>,
    /// When it was saved or removed.
    #[prost(message, required, tag = "3")]
    pub at: Stamp,
    /// The hash of the name. An order leaves it empty.
    #[prost(bytes = "bytes", tag = "4")]
    pub id: Bytes,
}

/// Saves or removes a script. The proposer has checked its name and its text.
#[derive(Clone, PartialEq, prost::Message)]
pub struct SetScript {
    /// With the stamp of the change.
    #[prost(message, required, tag = "1")]
    pub script: ScriptRecord,
    /// One that exists stays as it is.
    #[prost(bool, tag = "2")]
    pub only_new: bool,
}

pub(crate) fn set<V: StateView>(
    change: &mut Change<'_, V>,
    order: &SetScript,
) -> Verdict<V::Error> {
    let (new, id) = (&order.script, name_id(&order.script.name));
    let old: ScriptRecord = row(&*change, SCRIPTS, &id)?.unwrap_or_default();
    let effect = match (&old.text, &new.text) {
        (before, after) if before == after || (before.is_some() && order.only_new) => {
            Effect::Unchanged
        }
        (None, _) if all(&*change)?.len() >= SCRIPTS_MAX => Effect::Refused,
        (None, _) => Effect::Created,
        (_, None) => Effect::Removed,
        _ => Effect::Changed,
    };
    if !matches!(effect, Effect::Unchanged | Effect::Refused) {
        let (name, text) = (new.text.as_ref().map(|_| new.name.clone()), new.text.clone());
        let (name, at) = (name.unwrap_or_default(), new.at.after(old.at));
        change.put(key(SCRIPTS, &id), &ScriptRecord { name, text, at, id: id.clone() });
    }
    let result =
        if effect == Effect::Refused { Refusal::TooManyScripts.into() } else { effect.into() };
    Ok(Ok(Outcome::Items(ItemResults { items: [result].into(), ..ItemResults::default() })))
}

/// The text of a script.
pub fn text<V: StateView>(view: &V, name: &str) -> Result<Option<String>, Fault<V::Error>> {
    Ok(row::<V, ScriptRecord>(view, SCRIPTS, &name_id(name))?.and_then(|it| it.text))
}

/// The name and the size of each script, by name.
pub fn all<V: StateView>(view: &V) -> Result<Vec<(String, usize)>, Fault<V::Error>> {
    let (mut all, mut next) = (Vec::new(), Some(Bytes::new()));
    while let Some(after) = next {
        let rows: Vec<ScriptRecord>;
        (rows, next) = page(view, SCRIPTS, &after, SCRIPTS_MAX)?;
        all.extend(rows.into_iter().filter_map(|it| Some((it.name, it.text?.len()))));
    }
    all.sort();
    Ok(all)
}
