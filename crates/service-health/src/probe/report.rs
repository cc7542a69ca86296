//! What the probes show at one moment. Times are Unix times in seconds.

use alloc::string::String;
use alloc::vec::Vec;

use super::{Component, Components, Entrance};

/// Whether something works.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum State {
    /// There is no current result. This is neither good nor an outage.
    #[default]
    Unmeasured,
    /// A recent probe succeeded.
    Good,
    /// At least two consecutive probes failed.
    Failing {
        /// When the failures started.
        since: u64,
    },
}

impl State {
    /// Whether it is [`Self::Failing`].
    pub fn is_failing(self) -> bool {
        matches!(self, Self::Failing { .. })
    }

    /// The state of a whole: failing if a part is, otherwise unmeasured if a part is or there is none.
    pub fn worst(states: impl IntoIterator<Item = Self>) -> Self {
        let rank = |state: &Self| match *state {
            Self::Good => (0, 0),
            Self::Unmeasured => (1, 0),
            Self::Failing { since } => (2, u64::MAX - since),
        };
        states.into_iter().max_by_key(rank).unwrap_or_default()
    }
}

/// The conclusions from all probes.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Report {
    /// When they were drawn. 0 if the console does not probe.
    pub at: u64,
    /// The console may be the one that is cut off, from everything, from the active site or from all gateways. What
    /// fails is then unmeasured.
    pub is_cut_off: bool,
    /// The components that some entrance offers. The others are always unmeasured.
    pub offered: Components<bool>,
    /// The mailbox databases, ordered by name.
    pub databases: Vec<DatabaseReport>,
    /// The temporary databases of rehearsals, which have no users.
    pub canaries: Vec<DatabaseReport>,
    /// The gateways and public addresses, in the order of the configuration.
    pub entrances: Vec<EntranceReport>,
    /// Where the failures lie.
    pub faults: Vec<Fault>,
}

impl Report {
    /// The database with this name.
    pub fn database(&self, name: &str) -> Option<&DatabaseReport> {
        let found = self.databases.binary_search_by(|it| it.name.as_str().cmp(name));
        found.ok().map(|at| &self.databases[at])
    }
}

/// One database as users see it: through the public addresses, or through any gateway if there are none.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct DatabaseReport {
    /// Its id.
    pub id: u64,
    /// Its name.
    pub name: String,
    /// The number of its mailboxes. It is 0 only if the database is known to be empty.
    pub mailboxes: u64,
    /// The node on which it is active, or last was.
    pub node: Option<String>,
    /// The state of each component.
    pub states: Components<State>,
    /// For a component that is failing only in some attempts, their percentage.
    pub intermittent: Components<Option<u8>>,
    /// Receiving and reading have both succeeded in probes that started at most so many milliseconds ago.
    pub success_age_ms: Option<u64>,
}

impl DatabaseReport {
    /// The worst of receiving and reading, and of sending if that is failing.
    pub fn state(&self) -> State {
        let sending = Some(self.states[Component::Sending]).filter(|it| it.is_failing());
        State::worst(Component::ESSENTIAL.map(|it| self.states[it]).into_iter().chain(sending))
    }

    /// Whether a component is failing in all attempts.
    pub fn is_down(&self, component: Component) -> bool {
        self.states[component].is_failing() && self.intermittent[component].is_none()
    }
}

/// One gateway or public address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EntranceReport {
    /// Which one.
    pub entrance: Entrance,
    /// A component is failing if the entrance does not respond, or if some database fails through it.
    pub states: Components<State>,
    /// Whether it offers sessions for receiving or for reading.
    pub sessions: State,
}

/// Where a fault lies.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Place {
    /// An entrance does not respond, whatever the database.
    Entrance(String),
    /// Some attempts through this entrance or relay fail.
    Intermittent(String),
    /// The nodes report that this node serves, but none of its databases works through any entrance.
    Node(String),
    /// A database fails through every entrance.
    Database(String),
    /// Databases fail through this entrance, and have not failed through all others.
    Path {
        /// The gateway or public address.
        entrance: String,
        /// The node on which they are active.
        node: Option<String>,
    },
    /// The ordinary account fails through this entrance.
    Account(String),
    /// The mail server of this gateway or public address offers no session.
    Relay(String),
    /// The mail exchanger offers no session, or its mail does not arrive.
    Exchanger,
    /// This entrance rejects the probes themselves, so nothing is measured through it.
    Configuration(String),
}

/// Failures with a common place.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fault {
    /// Where it lies.
    pub place: Place,
    /// What fails.
    pub components: Vec<Component>,
    /// The databases whose probes show it. Empty if it concerns all.
    pub databases: Vec<String>,
    /// When the first probe failed.
    pub since: u64,
    /// What a failed probe reported. It may quote a server.
    pub cause: String,
}
