//! Asks `tools/needs` which of the things that tests need are missing on this machine.

use std::collections::BTreeSet;

use crate::process::{command, output};

/// The needs that this machine does not meet.
pub struct MissingNeeds(BTreeSet<String>);

impl MissingNeeds {
    /// Checks these needs, and prints how to get each missing one. An unknown name is an error.
    pub fn among<'a>(needs: impl IntoIterator<Item = &'a String>) -> anyhow::Result<Self> {
        let needs = BTreeSet::from_iter(needs);
        if needs.is_empty() {
            return Ok(Self(BTreeSet::new()));
        }
        let missing = output(command("tools/needs missing").args(needs))?;
        Ok(Self(missing.lines().map(str::to_owned).collect()))
    }

    /// The first of a test's needs that is missing.
    pub fn first<'a>(&self, needs: &'a [String]) -> Option<&'a String> {
        needs.iter().find(|need| self.0.contains(*need))
    }
}
