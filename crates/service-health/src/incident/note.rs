//! A note, and the words in it.

use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;
use core::str::FromStr;

use crate::probe::Component;

/// The characters of a note's text.
pub const TEXT_MAX: usize = 2_000;
/// The characters of a title.
pub const TITLE_MAX: usize = 120;
/// The bytes of the name of a person, a console or a group.
const NAME_MAX: usize = 320;
/// The entries of a list in a note.
pub(super) const LIST_MAX: usize = 100;
/// The start of the year 9000. Every earlier time has a date.
const END_MS: u64 = 221_845_392_000_000;

/// Identifies a note, and the incident that it opened. It is written as twelve hexadecimal digits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Id(u64);

impl Id {
    /// Keeps 48 of these random bits.
    pub fn new(bits: u64) -> Self {
        Self(bits & 0xffff_ffff_ffff)
    }
}

impl fmt::Display for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:012x}", self.0)
    }
}

impl FromStr for Id {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let text = text.trim();
        let is_id = text.len() == 12 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        let bits = u64::from_str_radix(text, 16).ok().filter(|_| is_id);
        bits.map(Self).ok_or("an ID has twelve hexadecimal digits")
    }
}

/// Defines an enumeration with a stable name for each value.
macro_rules! named {
    ($(#[$doc:meta])* $type:ident { $($(#[$value_doc:meta])* $value:ident = $name:literal,)+ }) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum $type {
            $($(#[$value_doc])* $value,)+
        }

        impl $type {
            /// Every value, in order.
            pub const ALL: &[Self] = &[$(Self::$value),+];

            /// The name in files, forms and commands.
            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$value => $name,)+
                }
            }

            /// The value with this name, in any case.
            pub fn parse(name: &str) -> Option<Self> {
                Self::ALL.iter().copied().find(|it| it.name().eq_ignore_ascii_case(name.trim()))
            }
        }
    };
}

named! {
    /// How far the work on an incident has come.
    Stage {
        /// The cause is unknown.
        Investigating = "investigating",
        /// The cause is known.
        Identified = "identified",
        /// A fix is in place.
        Monitoring = "monitoring",
        /// The incident or the maintenance has ended.
        Resolved = "resolved",
        /// A maintenance is announced.
        Scheduled = "scheduled",
    }
}

named! {
    /// The state of a component, from best to worst.
    Level {
        /// It was measured, and works. In a note: the author claims nothing.
        Working = "working",
        /// An announced maintenance is in progress.
        Maintenance = "maintenance",
        /// It is not measured.
        Unknown = "unknown",
        /// Probes fail, but no incident is open yet.
        Checking = "checking",
        /// It works, but not well.
        Degraded = "degraded",
        /// It fails for some mailboxes.
        PartialOutage = "partial-outage",
        /// It fails for all mailboxes.
        MajorOutage = "major-outage",
    }
}

/// The components that a note is about.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Scope {
    /// None means receiving and reading.
    pub services: Vec<Component>,
    /// Named groups of databases. None means all.
    pub groups: Vec<String>,
}

impl Scope {
    /// Whether it includes a service of a group, or of the whole DAG.
    pub fn includes(&self, service: Component, group: Option<&str>) -> bool {
        let is_default = self.services.is_empty() && service != Component::Emergency;
        let has_group = |group| self.groups.is_empty() || self.groups.iter().any(|it| it == group);
        (is_default || self.services.contains(&service)) && group.is_none_or(has_group)
    }
}

/// The announced period of a maintenance.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Window {
    /// Unix time.
    pub start_ms: u64,
    /// Unix time.
    pub end_ms: u64,
}

/// One public statement. It repeats the facts of its incident, so that it still makes sense when older notes have
/// expired.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Note {
    /// Its own ID.
    pub id: Id,
    /// The incident that it belongs to.
    pub incident: Id,
    /// Unix time, by the clock of its console.
    pub time_ms: u64,
    /// How much later it sorts, so that it comes after a note from a clock that was ahead.
    pub lead_ms: u64,
    /// The console at which it was written. It is not public.
    pub console: String,
    /// None if it is automatic. It is not public.
    pub author: Option<String>,
    /// The incident's stage from now on.
    pub stage: Stage,
    /// The incident's title from now on.
    pub title: String,
    /// Plain text with line feeds.
    pub text: String,
    /// What a person claims, or what was measured.
    pub level: Level,
    /// The components that have this level.
    pub scope: Scope,
    /// When the trouble started.
    pub began_ms: u64,
    /// When the next update is promised.
    pub next_update_ms: Option<u64>,
    /// Set in every note of a maintenance.
    pub window: Option<Window>,
    /// The note whose text it replaces. A correction changes only that text and the title.
    pub corrects: Option<Id>,
    /// The heads that its author had seen.
    pub follows: Vec<Id>,
}

impl Note {
    /// Whether a console wrote it because of its measurements.
    pub fn is_automatic(&self) -> bool {
        self.author.is_none()
    }

    pub(super) fn is_automatic_of(&self, console: &str) -> bool {
        self.is_automatic() && self.console == console
    }

    /// Every console sorts notes by this.
    pub(super) fn order(&self) -> (u64, Id) {
        (self.time_ms.saturating_add(self.lead_ms), self.id)
    }

    pub(super) fn is_open(&self) -> bool {
        self.stage != Stage::Resolved
    }

    /// Whether a console can have written it. Pages, feeds and terminals can show the text of such a note.
    pub fn is_valid(&self) -> bool {
        let fits = |text: &str, most| (1..=most).contains(&text.chars().count());
        let window = self.window.iter().flat_map(|it| [it.start_ms, it.end_ms]);
        let mut times = window.chain([self.order().0, self.began_ms]).chain(self.next_update_ms);
        let mut names = self.scope.groups.iter().chain(&self.author).chain([&self.console]);
        let lists = [self.follows.len(), self.scope.groups.len(), self.scope.services.len()];
        fits(&self.text, TEXT_MAX)
            && fits(&self.title, TITLE_MAX)
            && self.text.chars().all(|letter| letter == '\n' || is_printable(letter))
            && self.title.chars().all(is_printable)
            && times.all(|time| time < END_MS)
            && names.all(|name| name.len() <= NAME_MAX)
            && lists.iter().all(|length| *length <= LIST_MAX)
            && self.window.is_none_or(|it| it.start_ms < it.end_ms)
    }
}

/// False for characters that XML forbids, and for those that steer a terminal or reorder the text around them.
pub(super) fn is_printable(letter: char) -> bool {
    let steers = matches!(letter, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    !(letter.is_control() || steers || matches!(letter, '\u{fffe}' | '\u{ffff}'))
}
