//! The plan of a change that takes effect at once, and has no operation to follow.

use askama::Template;
use serde::Deserialize;

use crate::layout::{Frame, words};
use crate::reason::reason_fault;
use crate::web::{Markup, Outcome, Refusal, Reply, UserText, Visit, link};

/// What is shown before the change is made.
#[derive(Debug, Default)]
pub struct Proposal {
    pub headline: String,
    /// Commands stand between backticks.
    pub consequences: Vec<String>,
    /// The route that executes it, and the fields that it needs.
    pub route: &'static str,
    pub fields: Vec<(&'static str, String)>,
}

/// The fields that the plan's page adds.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Consent {
    apply: String,
    reason: String,
}

#[derive(Template)]
#[template(path = "changes/proposal.html")]
struct Page {
    frame: Frame,
    title: &'static str,
    headline: UserText,
    consequences: Vec<Markup>,
    action: String,
    fields: Vec<(&'static str, String)>,
}

impl Proposal {
    pub fn show(self, visit: &Visit, title: &'static str) -> Outcome {
        let sentence = |it: &String| words::prose(&words::sentence(it, |_| false));
        Reply::html(&Page {
            frame: Frame::new(visit, title),
            title,
            headline: UserText::new(self.headline),
            consequences: self.consequences.iter().map(sentence).collect(),
            action: link(self.route),
            fields: self.fields,
        })
    }
}

impl Consent {
    /// The reason for the audit log, or None if the request only asks for the plan.
    pub fn of(visit: &Visit) -> Result<Option<String>, Refusal> {
        let Self { apply, reason } = visit.form()?;
        match reason_fault(&reason) {
            _ if apply != "yes" => Ok(None),
            None => Ok(Some(reason.trim().to_owned())),
            Some(fault) => Err(Refusal::invalid("Nothing was changed.").why(fault)),
        }
    }
}
