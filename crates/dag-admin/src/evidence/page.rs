//! A report for people: a printable page, and a summary for a terminal.

use askama::Template;

use super::Report;
use super::report::{Availability, Incident, Interruption, Loss, Outcome, Service};
use crate::text;

/// The stylesheet of the page.
pub const STYLE: &str = include_str!("../../assets/evidence.css");

#[derive(Template)]
#[template(path = "evidence.html")]
struct Page<'a> {
    report: &'a Report,
    stylesheet: Option<&'a str>,
}

#[derive(Template)]
#[template(path = "evidence.txt")]
struct Summary<'a> {
    report: &'a Report,
}

impl Report {
    /// A page that links to [`STYLE`] at `stylesheet`, or else contains it and needs no other file.
    pub fn html(&self, stylesheet: Option<&str>) -> String {
        Page { report: self, stylesheet }.to_string()
    }

    /// Plain text that is harmless for a terminal.
    pub fn summary(&self) -> String {
        text::lines(&Summary { report: self }.to_string()) + "\n"
    }
}

impl Service {
    fn parts(&self) -> Vec<(&'static str, &Availability)> {
        let sending = self.sending.as_ref().map(|it| ("Sending mail", it));
        [("Receiving mail", &self.receiving), ("Reading mail", &self.reading)]
            .into_iter()
            .chain(sending)
            .collect()
    }

    fn listed(&self, list: fn(&Availability) -> &[Interruption]) -> Vec<(&str, &Interruption)> {
        let parts = self.parts().into_iter();
        let mut all: Vec<_> =
            parts.flat_map(|(name, part)| list(part).iter().map(move |it| (name, it))).collect();
        all.sort_by_key(|(_, it)| it.period.from);
        all
    }

    fn interruptions(&self) -> Vec<(&str, &Interruption)> {
        self.listed(|part| &part.interruptions)
    }

    fn unmeasured(&self) -> Vec<(&str, &Interruption)> {
        self.listed(|part| &part.unmeasured)
    }

    /// The numbers, from 1, of the incidents that overlap an interruption.
    fn notices(&self, interruption: &Interruption) -> Vec<usize> {
        let period = interruption.period;
        let overlaps = |it: &Incident| {
            it.from <= period.until && it.until.is_none_or(|until| until >= period.from)
        };
        (1..)
            .zip(&self.incidents)
            .filter(|(_, it)| overlaps(it))
            .map(|(number, _)| number)
            .collect()
    }
}

impl Availability {
    fn shown(&self) -> String {
        self.available.map_or_else(|| "Not measured".to_owned(), percent)
    }

    fn coverage(&self) -> String {
        percent(self.measured)
    }
}

impl Interruption {
    /// Exact to the second: `1 h 5 min 3 s`.
    fn length(&self) -> String {
        let seconds = self.seconds;
        let parts = [seconds / 86_400, seconds / 3_600 % 24, seconds / 60 % 60, seconds % 60];
        let parts = parts.into_iter().zip(["d", "h", "min", "s"]).filter(|(count, _)| *count > 0);
        let length =
            parts.map(|(count, unit)| format!("{count} {unit}")).collect::<Vec<_>>().join(" ");
        match (100.0 * self.failed_seconds / seconds as f64).ceil() {
            share @ ..100.0 => format!("{length}, in {share} % of the attempts"),
            _ => length,
        }
    }
}

impl Loss {
    fn start(&self) -> String {
        self.from.map_or_else(|| "an unknown time".to_owned(), |from| from.to_string())
    }

    fn state(&self) -> &'static str {
        match self.unprotected_queue {
            true => {
                "A mail server kept accepted mail on one disk until its delivery. It is lost if that disk failed."
            }
            false => self.merge.words(),
        }
    }
}

impl Outcome {
    fn name(self) -> &'static str {
        match self {
            Self::Stored => "Stored",
            Self::Repeated => "Repeated",
            Self::Rejected => "Rejected",
            Self::Rerouted => "Rerouted",
        }
    }
}

fn percent(share: f64) -> String {
    units::show::percent(share, 3)
}

fn grouped(number: impl std::borrow::Borrow<u64>) -> String {
    units::show::count(*number.borrow())
}
