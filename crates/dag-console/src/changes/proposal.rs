//! The plan of a change that takes effect at once, and has no operation to follow.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use askama::Template;
use axum::http::StatusCode;
use serde::Deserialize;
use tokio::sync::OnceCell;
use uuid::Uuid;

use crate::console::Visit;
use crate::layout::Frame;
use crate::lock;
use crate::reason::reason_fault;
use crate::web::{Markup, Outcome, Refusal, Reply, UserText, link};
use crate::words;

/// The IDs of the latest plans that have not been applied. Each can be applied once.
static OPEN: Mutex<VecDeque<String>> = Mutex::new(VecDeque::new());
const OPEN_MAX: usize = 1_000;
/// The responses to the forms that were just sent, by person, and by plan and reason.
static RESPONSES: Mutex<BTreeMap<(String, String), Arc<OnceCell<Outcome>>>> =
    Mutex::new(BTreeMap::new());
const DOUBLE_CLICK: Duration = Duration::from_secs(2);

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
    plan: String,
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
    pub fn show(mut self, visit: &Visit, title: &'static str) -> Outcome {
        let (id, mut open) = (Uuid::new_v4().to_string(), lock(&OPEN));
        open.truncate(OPEN_MAX - 1);
        open.push_front(id.clone());
        drop(open);
        self.fields.push(("plan", id));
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
        let Self { apply, reason, plan } = visit.form()?;
        match reason_fault(&reason) {
            _ if apply != "yes" => Ok(None),
            None => use_up(&plan).map(|()| Some(reason.trim().to_owned())),
            Some(fault) => Err(Refusal::invalid("Nothing was changed.").why(fault)),
        }
    }
}

/// Gives both requests of a double click the response to the first.
pub async fn once(visit: Visit, handler: impl AsyncFnOnce(Visit) -> Outcome) -> Outcome {
    let Consent { apply, reason, plan } = visit.form()?;
    if apply != "yes" || reason_fault(&reason).is_some() {
        return handler(visit).await;
    }
    let key = (visit.person.name.clone(), format!("{plan} {reason}"));
    let first = lock(&RESPONSES).entry(key.clone()).or_default().clone();
    let response = first.get_or_init(|| handler(visit)).await.clone();
    tokio::spawn(async move {
        tokio::time::sleep(DOUBLE_CLICK).await;
        lock(&RESPONSES).remove(&key);
    });
    response
}

fn use_up(plan: &str) -> Result<(), Refusal> {
    let mut open = lock(&OPEN);
    let found = open.iter().position(|it| it == plan).and_then(|at| open.remove(at));
    found.map(drop).ok_or_else(|| {
        Refusal::new(StatusCode::CONFLICT, "plan-used", "Nothing was changed by this request.")
            .why("This form has been sent before, or the console has restarted since it was shown.")
            .next("Look at the present state, and plan the change again if it is still needed.")
    })
}
