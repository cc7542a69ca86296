//! Which probe is due, and what the results mean.
//!
//! A probe tries each [`Component`] of one database through an [`Entrance`]. The [`Monitor`] hands out
//! [`Task`]s, takes their [`Outcome`]s, and gives a [`Report`].
//!
//! | file | idea |
//! | --- | --- |
//! | `monitor.rs` | the results so far, and whether the console can trust them |
//! | `vantage.rs` | whether failures may lie in the console's own network |
//! | `track.rs` | the results of one series of probes |
//! | `schedule.rs` | which probe is due |
//! | `assess.rs` | the state that users see, and where a fault lies |
//! | `intermittence.rs` | failures that come and go |
//! | `relay.rs` | the mail servers in front of the gateways |
//! | `backlog.rs` | which databases fail, if too many hang to probe them all |
//! | `report.rs` | the conclusions |

mod assess;
mod backlog;
mod intermittence;
mod monitor;
mod relay;
mod report;
mod schedule;
#[cfg(test)]
mod tests;
mod track;
mod vantage;

use alloc::string::String;
use core::ops::{Index, IndexMut};

pub use assess::Stretch;
pub use monitor::{Attempt, Monitor, Options, Outcome, Target};
pub use relay::Relay;
pub use report::{DatabaseReport, EntranceReport, Fault, Place, Report, State};
pub use schedule::{Subject, Task};

/// A part of the service, as users know it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Component {
    /// Delivery by LMTP.
    Receiving,
    /// IMAP.
    Reading,
    /// Submission to a mail server. Only a [`Relay`] offers it.
    Sending,
    /// Read-only IMAP in the gateway's reading room.
    Emergency,
}

impl Component {
    /// Every component.
    pub const ALL: [Self; 4] = [Self::Receiving, Self::Reading, Self::Sending, Self::Emergency];
    /// The components that have an objective.
    pub const PROMISED: [Self; 3] = [Self::Receiving, Self::Reading, Self::Sending];
    /// Those of them that every console probes.
    pub const ESSENTIAL: [Self; 2] = [Self::Receiving, Self::Reading];

    /// Its name in files, metrics and JSON.
    pub fn key(self) -> &'static str {
        match self {
            Self::Receiving => "receiving",
            Self::Reading => "reading",
            Self::Sending => "sending",
            Self::Emergency => "emergency",
        }
    }

    /// Its name in a sentence.
    pub fn words(self) -> &'static str {
        match self {
            Self::Emergency => "emergency access",
            other => other.key(),
        }
    }
}

/// A value for each [`Component`], which is also its index.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Components<T>(pub [T; 4]);

impl<T> Components<T> {
    /// Computes each value.
    pub fn from_fn(value: impl FnMut(Component) -> T) -> Self {
        Self(Component::ALL.map(value))
    }

    /// Each component with its value.
    pub fn iter(&self) -> impl Iterator<Item = (Component, &T)> {
        Component::ALL.into_iter().zip(&self.0)
    }
}

impl<T> Index<Component> for Components<T> {
    type Output = T;

    fn index(&self, component: Component) -> &T {
        &self.0[component as usize]
    }
}

impl<T> IndexMut<Component> for Components<T> {
    fn index_mut(&mut self, component: Component) -> &mut T {
        &mut self.0[component as usize]
    }
}

/// A gateway, or a public address in front of gateways.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entrance {
    /// Unique among all entrances.
    pub name: String,
    /// A gateway's site, if the configuration states it.
    pub site: Option<String>,
    /// Whether this is an address that users connect to.
    pub is_public: bool,
    /// The components for which it has an address.
    pub offers: Components<bool>,
}
