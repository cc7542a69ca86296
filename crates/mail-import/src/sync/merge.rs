//! What a run does with a message that an earlier run has seen. Three states are compared: that of the other
//! server, that of the mailbox, and what both had in common when the last run ended.
//!
//! | the other server | the mailbox, since the last run | what happens |
//! | --- | --- | --- |
//! | other flags | as it was | it gets the flags |
//! | deleted | as it was | it is deleted |
//! | other flags, or deleted | somebody changed it | it stays as it is |
//! | has it | somebody deleted or moved it | it stays away |

use std::collections::HashMap;

use serde::{Deserialize, Serialize};

/// Flags and keywords, in one order and letter case.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Flags {
    /// Sum of `SystemFlag` values.
    #[serde(rename = "s", default)]
    pub system: u32,
    /// Sorted, lower case.
    #[serde(rename = "k", default, skip_serializing_if = "Vec::is_empty")]
    pub keywords: Vec<String>,
}

impl Flags {
    /// Brings keywords into order.
    pub fn new(system: u32, keywords: &[String]) -> Self {
        let mut keywords: Vec<String> = keywords.iter().map(|it| it.to_lowercase()).collect();
        keywords.sort();
        keywords.dedup();
        Self { system, keywords }
    }

    /// The same without these keywords.
    pub fn without(mut self, keywords: &[String]) -> Self {
        self.keywords.retain(|own| !keywords.iter().any(|it| it.to_lowercase() == *own));
        self
    }
}

/// The number of a combination of flags in [`FlagSets`].
pub type FlagsId = u32;

/// The combinations of flags in an account. There are few, however many messages it has.
#[derive(Debug, Default)]
pub struct FlagSets {
    all: Vec<Flags>,
    ids: HashMap<Flags, FlagsId>,
}

impl FlagSets {
    /// Equal flags have equal numbers.
    pub fn id(&mut self, flags: Flags) -> FlagsId {
        *self.ids.entry(flags).or_insert_with_key(|flags| {
            self.all.push(flags.clone());
            self.all.len() as FlagsId - 1
        })
    }

    /// The flags that have this number.
    pub fn get(&self, id: FlagsId) -> &Flags {
        &self.all[id as usize]
    }
}

/// A mail of the other server that the mailbox has, or had.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Pair {
    /// Its UID in the mailbox.
    pub here: u32,
    /// What both had when a run looked last; none where the mailbox's flags are its own.
    pub flags: Option<FlagsId>,
    /// A run brought it, so that a later one may delete it.
    pub brought: bool,
    /// This run stored it.
    pub is_fresh: bool,
}

/// What is to be done with a message that both sides have.
#[derive(Debug, PartialEq, Eq)]
pub enum Marking {
    /// Its flags did not change there, or nobody knows.
    Unchanged,
    /// It gets the flags of the other server.
    Follow,
    /// Its flags changed on both sides, and those here stay.
    Keep,
}

/// What is to be done with a message that the other server no longer has.
#[derive(Debug, PartialEq, Eq)]
pub enum Parting {
    /// Neither side has it.
    Forget,
    /// It is deleted here.
    Remove,
    /// It stays, because somebody changed it here or no run brought it.
    Keep,
}

impl Pair {
    /// Compares the flags of both sides with those of the last run.
    pub fn marking(&self, there: FlagsId, here: FlagsId) -> Marking {
        match self.flags {
            Some(agreed) if agreed != there && (agreed == here || there == here) => Marking::Follow,
            Some(agreed) if agreed != there => Marking::Keep,
            _ => Marking::Unchanged,
        }
    }

    /// `here`: its flags, if the mailbox still has it.
    pub fn parting(&self, here: Option<FlagsId>) -> Parting {
        match here {
            None => Parting::Forget,
            Some(_) if self.brought && here == self.flags => Parting::Remove,
            Some(_) => Parting::Keep,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAIR: Pair = Pair { here: 70, flags: Some(1), brought: true, is_fresh: false };

    #[test]
    fn what_changed_there_changes_here_unless_somebody_touched_it() {
        assert_eq!(PAIR.marking(1, 1), Marking::Unchanged);
        assert_eq!(PAIR.marking(1, 2), Marking::Unchanged, "its flags changed here alone");
        assert_eq!(PAIR.marking(3, 1), Marking::Follow);
        assert_eq!(PAIR.marking(3, 2), Marking::Keep);
        assert_eq!(PAIR.parting(Some(1)), Parting::Remove);
        assert_eq!(PAIR.parting(Some(2)), Parting::Keep);
        assert_eq!(PAIR.parting(None), Parting::Forget);
    }

    #[test]
    fn what_no_run_brought_is_never_deleted() {
        assert_eq!(Pair { brought: false, ..PAIR }.parting(Some(1)), Parting::Keep);
        assert_eq!(Pair { flags: None, ..PAIR }.parting(Some(1)), Parting::Keep);
    }

    #[test]
    fn keywords_count_in_any_case_and_order() {
        let [one, next] = [["$Forwarded", "Work"], ["work", "$forwarded"]];
        let mut sets = FlagSets::default();
        let mut id = |words: [&str; 2]| sets.id(Flags::new(0, &words.map(str::to_owned)));
        assert_eq!(id(one), id(next));
    }
}
