//! From a person's request to a note.

use alloc::string::{String, ToString as _};
use alloc::vec::Vec;

use super::note::{LIST_MAX, is_printable};
use super::{Id, Incident, Level, Note, Periods, Scope, Stage, TEXT_MAX, TITLE_MAX, Window};

const DAY_MS: u64 = 86_400_000;
/// How far ahead an update can be promised.
const PROMISE_MAX_MS: u64 = 7 * DAY_MS;
/// How long ago an incident can be said to have begun.
pub const START_MAX_MS: u64 = 7 * DAY_MS;
/// How far ahead a maintenance can end.
const WINDOW_MAX_MS: u64 = 366 * DAY_MS;

/// What a draft is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Subject {
    /// A new incident, or with a window a new maintenance.
    New,
    /// The only open incident, or a new one if none is open.
    Current,
    /// This incident or maintenance.
    Incident(Id),
    /// A correction of this note.
    Correction(Id),
}

/// A note as a person asks for it. What is unset stays as the incident has it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Draft {
    /// The ID of the note.
    pub id: Id,
    /// Where it is written.
    pub console: String,
    /// Who writes it.
    pub author: String,
    /// What it is about.
    pub subject: Subject,
    /// As it was typed.
    pub text: String,
    /// As it was typed.
    pub title: Option<String>,
    /// The new stage.
    pub stage: Option<Stage>,
    /// The new claim.
    pub level: Option<Level>,
    /// An empty list stays as it is.
    pub scope: Scope,
    /// The time until the next update.
    pub next_update_in_ms: Option<u64>,
    /// When the stated trouble began.
    pub began_ms: Option<u64>,
    /// The period of a maintenance.
    pub window: Option<Window>,
}

/// Why a draft cannot become a note.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Rejection {
    #[error("The {0} is empty.")]
    Empty(&'static str),
    #[error("The {0} has {1} characters. Shorten it to {2}.")]
    TooLong(&'static str, usize, usize),
    #[error("The {0} contains the control character U+{1:04X}. Remove it.")]
    ControlCharacter(&'static str, u32),
    #[error("This console knows no incident or maintenance with the ID {0}.")]
    UnknownIncident(Id),
    #[error("This console knows no note with the ID {0}.")]
    UnknownNote(Id),
    #[error("{0} incidents are open. Specify the one that you mean.")]
    SeveralOpen(usize),
    #[error("No incident is open. Specify the incident or maintenance that you mean.")]
    NoneOpen,
    #[error("The next update must be promised within one second to seven days.")]
    Promise,
    #[error("Only a note on an open incident can promise an update.")]
    NothingToPromise,
    #[error("A maintenance must end after its start, in the future, and within a year.")]
    Window,
    #[error(
        "An incident must have begun in the last seven days, and not in the future. Announce a maintenance instead."
    )]
    Start,
    #[error("An incident cannot become a maintenance. Announce the maintenance separately.")]
    NotMaintenance,
    #[error("A maintenance can only be scheduled or resolved. Open an incident for a problem.")]
    MaintenanceStage,
    #[error("A time or a name in it is out of range. Check the console's clock.")]
    OutOfRange,
}

impl Draft {
    /// The note that it becomes, given the incidents that its console knows.
    pub fn compose(
        self,
        incidents: &[Incident],
        periods: &Periods,
        now_ms: u64,
    ) -> Result<Note, Rejection> {
        let incident = self.incident(incidents)?;
        let mut note = match incident {
            Some(incident) => self.continuing(incident, now_ms),
            None => self.opening(now_ms),
        };
        note.text = tidy("text", &self.text, "\n", TEXT_MAX)?;
        if let Some(title) = &self.title {
            note.title = tidy("title", title, " ", TITLE_MAX)?;
        }
        if let Subject::Correction(id) = self.subject {
            let mut notes = incident.into_iter().flat_map(|it| &it.notes);
            let corrected = notes.find(|it| it.id == id).ok_or(Rejection::UnknownNote(id))?;
            note.corrects = corrected.corrects.or(Some(id));
            note.stage = corrected.stage;
            note.follows.clear();
        } else {
            self.update(&mut note, incident.is_none(), periods, now_ms)?;
        }
        if note.is_valid() { Ok(note) } else { Err(Rejection::OutOfRange) }
    }

    fn incident<'a>(&self, incidents: &'a [Incident]) -> Result<Option<&'a Incident>, Rejection> {
        match self.subject {
            Subject::New => Ok(None),
            Subject::Current => {
                let open: Vec<_> = incidents.iter().filter(|it| it.is_open()).collect();
                match open[..] {
                    [] if self.stage == Some(Stage::Resolved) => Err(Rejection::NoneOpen),
                    [] | [_] => Ok(open.first().copied()),
                    _ => Err(Rejection::SeveralOpen(open.len())),
                }
            }
            Subject::Incident(id) => {
                let found = incidents.iter().find(|it| it.has_id(id));
                found.map(Some).ok_or(Rejection::UnknownIncident(id))
            }
            Subject::Correction(id) => {
                let found = incidents.iter().find(|it| it.notes.iter().any(|note| note.id == id));
                found.map(Some).ok_or(Rejection::UnknownNote(id))
            }
        }
    }

    fn opening(&self, now_ms: u64) -> Note {
        let (stage, level, title) = match self.window {
            Some(_) => (Stage::Scheduled, Level::Maintenance, "Planned maintenance"),
            None => (Stage::Investigating, Level::Degraded, "A problem with the mail service"),
        };
        Note {
            id: self.id,
            incident: self.id,
            time_ms: now_ms,
            lead_ms: 0,
            console: self.console.clone(),
            author: Some(self.author.clone()),
            stage,
            title: title.to_string(),
            text: String::new(),
            level,
            scope: Scope::default(),
            began_ms: now_ms,
            next_update_ms: None,
            window: None,
            corrects: None,
            follows: Vec::new(),
        }
    }

    fn continuing(&self, incident: &Incident, now_ms: u64) -> Note {
        let latest = incident.latest();
        Note {
            incident: incident.id,
            lead_ms: incident.lead_ms(now_ms),
            stage: latest.stage,
            title: incident.title.clone(),
            // A measurement does not become a claim, which would outlast the recovery.
            level: if latest.is_automatic() { Level::Working } else { latest.level },
            scope: latest.scope.clone(),
            began_ms: incident.began_ms,
            window: latest.window,
            follows: incident.heads.iter().map(|it| it.id).take(LIST_MAX).collect(),
            ..self.opening(now_ms)
        }
    }

    fn update(
        self,
        note: &mut Note,
        is_new: bool,
        periods: &Periods,
        now_ms: u64,
    ) -> Result<(), Rejection> {
        if let Some(window) = self.window {
            if !is_new && note.window.is_none() {
                return Err(Rejection::NotMaintenance);
            }
            if window.end_ms <= window.start_ms.max(now_ms)
                || window.end_ms > now_ms + WINDOW_MAX_MS
            {
                return Err(Rejection::Window);
            }
            note.window = Some(window);
            note.stage = Stage::Scheduled;
        }
        if let Some(began_ms) = self.began_ms {
            if note.window.is_some()
                || now_ms.checked_sub(began_ms).is_none_or(|it| it > START_MAX_MS)
            {
                return Err(Rejection::Start);
            }
            note.began_ms = began_ms;
        }
        note.stage = self.stage.unwrap_or(note.stage);
        note.level = self.level.unwrap_or(note.level);
        if !self.scope.services.is_empty() {
            note.scope.services = self.scope.services;
        }
        if !self.scope.groups.is_empty() {
            note.scope.groups = self.scope.groups;
        }
        match (note.window, note.stage) {
            (_, Stage::Resolved) | (Some(_), Stage::Scheduled) => {
                self.next_update_in_ms.map_or(Ok(()), |_| Err(Rejection::NothingToPromise))
            }
            (Some(_), _) => Err(Rejection::MaintenanceStage),
            (None, Stage::Scheduled) => Err(Rejection::NotMaintenance),
            (None, _) => {
                let within = self.next_update_in_ms.unwrap_or(periods.next_update_ms);
                if !(1_000..=PROMISE_MAX_MS).contains(&within) {
                    return Err(Rejection::Promise);
                }
                note.next_update_ms = Some(now_ms + within);
                Ok(())
            }
        }
    }
}

/// Whether it shows nothing on its own.
fn is_blank(letter: char) -> bool {
    let is_format = matches!(letter, '\u{ad}' | '\u{200b}'..='\u{200f}' | '\u{2060}'..='\u{2064}');
    letter.is_whitespace() || is_format
}

/// Removes what editors and shells add, and joins the lines with `separator`. Paragraphs keep one empty line.
fn tidy(
    field: &'static str,
    typed: &str,
    separator: &str,
    most: usize,
) -> Result<String, Rejection> {
    let typed = typed.replace("\r\n", "\n").replace('\u{feff}', "").replace('\t', " ");
    let mut lines: Vec<&str> =
        typed.trim().split(['\n', '\r', '\u{2028}', '\u{2029}']).map(str::trim).collect();
    lines.dedup_by(|line, previous| line.is_empty() && previous.is_empty());
    let text = lines.join(separator);
    if let Some(letter) = text.chars().find(|it| *it != '\n' && !is_printable(*it)) {
        return Err(Rejection::ControlCharacter(field, letter.into()));
    }
    match text.chars().count() {
        _ if text.chars().all(is_blank) => Err(Rejection::Empty(field)),
        length if length > most => Err(Rejection::TooLong(field, length, most)),
        _ => Ok(text),
    }
}
