//! The availability of each part on each of the last 90 days, in UTC.

use std::collections::BTreeMap;

use service_health::availability::{Availability, Record};
use service_health::probe::Component;

use super::standing::Part;
use crate::groups::{Audience, Groups};
use crate::state::calendar::{DAY, HOUR};

pub const DAYS: u64 = 90;

/// Earlier days are computed once an hour, and today for every publication.
#[derive(Debug, Default)]
pub struct Days {
    /// The hour, and the corrections of the record until then.
    version: (u64, u64),
    /// Oldest first.
    parts: BTreeMap<(Audience, Component), Vec<Availability>>,
}

impl Days {
    /// Forgets the earlier days if they may have changed.
    pub fn expire(&mut self, corrections: u64, now: u64) {
        let version = (now / HOUR, corrections);
        if self.version != version {
            *self = Self { version, ..Self::default() };
        }
    }

    pub fn update(&mut self, part: &Part, record: &Record, groups: &Groups, now: u64) {
        let names: Vec<_> =
            record.databases().filter(|name| part.audience.contains(groups, name)).collect();
        let days = self.parts.entry((part.audience.clone(), part.component)).or_default();
        days.pop();
        for index in days.len() as u64..DAYS {
            let start = start_of(index, now);
            days.push(record.availability(&names, part.component, start..now.min(start + DAY)));
        }
    }

    pub fn of(&self, part: &Part) -> &[Availability] {
        self.parts.get(&(part.audience.clone(), part.component)).map_or(&[], Vec::as_slice)
    }
}

/// When the day with this index starts. Today has the last index.
pub fn start_of(index: u64, now: u64) -> u64 {
    (now / DAY + 1 + index).saturating_sub(DAYS) * DAY
}
