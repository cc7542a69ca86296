//! The wording for the public, which knows nothing about the DAG. Times are in UTC.

use service_health::availability::Availability;
use service_health::incident::{Incident, Level, Note, Stage};
use service_health::probe::Component;

use crate::state::calendar::{self, DAY};

/// A state in a word, a colour and a shape.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Badge {
    pub text: &'static str,
    pub tone: &'static str,
    pub icon: &'static str,
}

pub fn badge(level: Level) -> Badge {
    let (text, tone, icon) = match level {
        Level::Working => ("Working", "good", "ok"),
        Level::Maintenance => ("Maintenance", "info", "clock"),
        Level::Unknown => ("Not measured", "soft", "unknown"),
        Level::Checking => ("Checking", "warn", "warn"),
        Level::Degraded => ("Degraded", "warn", "warn"),
        Level::PartialOutage => ("Partial outage", "bad", "stop"),
        Level::MajorOutage => ("Outage", "bad", "stop"),
    };
    Badge { text, tone, icon }
}

pub fn component(component: Component) -> &'static str {
    match component {
        Component::Receiving => "Receiving mail",
        Component::Reading => "Reading mail",
        Component::Sending => "Sending mail",
        Component::Emergency => "Emergency access",
    }
}

pub fn stage(stage: Stage) -> &'static str {
    match stage {
        Stage::Investigating => "Investigating",
        Stage::Identified => "Identified",
        Stage::Monitoring => "Monitoring",
        Stage::Resolved => "Resolved",
        Stage::Scheduled => "Scheduled",
    }
}

/// What stands before a note.
pub fn label(note: &Note) -> &'static str {
    match note.stage {
        _ if note.corrects.is_some() => "Correction",
        Stage::Resolved if note.window.is_some_and(|it| note.time_ms < it.start_ms) => "Cancelled",
        Stage::Resolved if note.window.is_some() => "Completed",
        Stage::Resolved => "Resolved",
        // It does not change the stage that a person has set.
        _ if note.is_automatic() && !note.follows.is_empty() => "Update",
        other => stage(other),
    }
}

/// A note's text, for readers who cannot see otherwise that nobody wrote it.
pub fn text(incident: &Incident, note: &Note) -> String {
    let text = incident.text_of(note);
    if note.is_automatic() { format!("Automatic notice. {text}") } else { text.to_owned() }
}

/// How an incident or a maintenance stands, or how it ended.
pub fn outcome(incident: &Incident, now_ms: u64) -> String {
    let lasted = incident.ended_ms(now_ms).map(|end| end.checked_sub(incident.began_ms));
    match (incident.is_maintenance(), lasted) {
        (false, None) => stage(incident.latest().stage).to_owned(),
        (false, Some(Some(lasted @ 1..))) => format!("Resolved in {}", duration(lasted)),
        (false, Some(_)) => "Resolved".to_owned(),
        (true, None) if incident.is_in_progress(now_ms) => "Maintenance in progress".to_owned(),
        (true, None) => "Planned maintenance".to_owned(),
        (true, Some(Some(lasted))) => format!("Maintenance of {}", duration(lasted)),
        (true, Some(None)) => "Maintenance cancelled".to_owned(),
    }
}

/// It is rounded up to a minute, and from two days on down to an hour.
fn duration(millis: u64) -> String {
    match millis.div_ceil(60_000) {
        minutes @ ..60 => format!("{minutes} min"),
        minutes @ ..2_880 if minutes % 60 == 0 => format!("{} h", minutes / 60),
        minutes @ ..2_880 => format!("{} h {} min", minutes / 60, minutes % 60),
        minutes if minutes % 1_440 < 60 => format!("{} days", minutes / 1_440),
        minutes => format!("{} days {} h", minutes / 1_440, minutes % 1_440 / 60),
    }
}

/// A share of the mailboxes, too rough to reveal their number. None if it is zero.
pub fn share(part: u64, whole: u64) -> Option<String> {
    const SHARES: [(u8, u8); 12] = [
        (1, 20),
        (1, 10),
        (1, 5),
        (1, 4),
        (1, 3),
        (2, 5),
        (1, 2),
        (3, 5),
        (2, 3),
        (3, 4),
        (4, 5),
        (9, 10),
    ];
    let share = part as f64 / whole as f64;
    let miss = |(part, whole): &(u8, u8)| (f64::from(*part) / f64::from(*whole) - share).abs();
    let (some, of) = SHARES.into_iter().min_by(|a, b| miss(a).total_cmp(&miss(b)))?;
    Some(match part {
        0 => return None,
        _ if part == whole => "All mailboxes".to_owned(),
        _ if share > 0.95 => "Almost all mailboxes".to_owned(),
        _ if share < 0.04 => "Fewer than 1 in 20 mailboxes".to_owned(),
        _ => format!("About {some} in {of} mailboxes"),
    })
}

/// The good share of the measured time. It is rounded down, so only a flawless period has 100 %.
pub fn percentage(availability: &Availability) -> Option<String> {
    let measured = u128::from(availability.good) + u128::from(availability.failing);
    Some(match (u128::from(availability.good) * 10_000).checked_div(measured)? {
        10_000 => "100\u{a0}%".to_owned(),
        hundredths => format!("{}.{:02}\u{a0}%", hundredths / 100, hundredths % 100),
    })
}

/// What a percentage leaves out. It is rounded up, but is 100 % only if nothing was measured.
pub fn unmeasured(availability: &Availability) -> String {
    let whole = u128::from(availability.total()).max(1);
    let most = if availability.unmeasured < availability.total() { 9_999 } else { 10_000 };
    match (u128::from(availability.unmeasured) * 10_000).div_ceil(whole).min(most) {
        0 => "all time was measured".to_owned(),
        hundredths => format!(
            "{}.{:02}\u{a0}% of the time was not measured",
            hundredths / 100,
            hundredths % 100
        ),
    }
}

pub fn date(time_ms: u64, pattern: &str) -> String {
    calendar::format(time_ms / 1_000, pattern)
}

/// The time of day, with the date unless that is the date of `context_ms`.
pub fn moment(time_ms: u64, context_ms: u64) -> String {
    let is_same_day = time_ms / 1_000 / DAY == context_ms / 1_000 / DAY;
    date(time_ms, if is_same_day { "%H:%M UTC" } else { "%-d %b, %H:%M UTC" })
}

pub fn full_moment(time_ms: u64) -> String {
    date(time_ms, "%-d %b %Y, %H:%M UTC")
}

/// RFC 3339.
pub fn timestamp(time_ms: u64) -> String {
    format!("{}.{:03}Z", date(time_ms, "%Y-%m-%dT%H:%M:%S"), time_ms % 1_000)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn figures_never_flatter() {
        let of = |good, failing| percentage(&Availability { good, failing, unmeasured: 9 });
        assert_eq!(of(0, 0), None);
        assert_eq!(of(5, 0).unwrap(), "100\u{a0}%");
        assert_eq!(of(9_999_999, 1).unwrap(), "99.99\u{a0}%");
        assert_eq!([1, 60_001, 7_200_000].map(duration), ["1 min", "2 min", "2 h"]);
        assert_eq!([2_881, 3_000].map(|it| duration(it * 60_000)), ["2 days", "2 days 2 h"]);
        assert_eq!(share(0, 0), None);
        assert_eq!(share(74, 100).unwrap(), "About 3 in 4 mailboxes");
        assert_eq!(share(999, 1_000).unwrap(), "Almost all mailboxes");
    }
}
