//! Evidence reports: the console's page, and the measurements that `dagctl report` asks for.
//!
//! The form is a POST, so that addresses stay out of URLs. Nothing is cached: the nodes audit every report.

use std::time::Duration;

use askama::Template;
use axum::http::header::CONTENT_DISPOSITION;
use axum::http::{HeaderValue, StatusCode};
use dag_admin::customer::Customer;
use dag_admin::evidence::{
    self, Evidence, Incident, Measured, Measurements, Note, Period, Query, Question, Time,
};
use serde::Deserialize;
use service_health::availability::Condition;
use service_health::probe::Component;
use tokio::sync::Semaphore;

use crate::console::{Call, Console, Visit};
use crate::layout::Frame;
use crate::web::{Outcome, Refusal, Reply, link, printable};

pub const STYLE_PATH: &str = "/reports/style.css";
const HTML: &str = "text/html; charset=utf-8";
/// Less than a form may take. What is unread by then makes the report incomplete.
const TIMEOUT: Duration = Duration::from_secs(240);
const LINES_MAX: usize = 10_000;
/// Reports keep nodes busy, and their lines take memory.
static TURNS: Semaphore = Semaphore::const_new(2);

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Fields {
    customer: String,
    since: String,
    until: String,
    reason: String,
    messages: Option<String>,
    all_databases: Option<String>,
    form: Form,
}

#[derive(Debug, Default, Clone, Copy, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Form {
    #[default]
    Page,
    Html,
    Json,
}

impl Fields {
    fn query(&self) -> Result<Query, String> {
        Ok(Query {
            customer: Customer::parse(&self.customer)?,
            period: Period::parse(&self.since, &self.until, Time::now())?,
            lines_max: self.messages.is_some().then_some(LINES_MAX),
            all_databases: self.all_databases.is_some(),
        })
    }
}

#[derive(Template)]
#[template(path = "customers/reports.html")]
struct Page {
    frame: Frame,
    typed: Fields,
    mistake: Option<String>,
    has_links: bool,
}

fn show(visit: &Visit, typed: Fields, mistake: Option<String>) -> Outcome {
    let has_links = visit.console.status_page.directory().is_some();
    Reply::html(&Page { frame: Frame::new(visit, "Reports"), typed, mistake, has_links })
}

pub async fn form(visit: Visit) -> Outcome {
    show(&visit, Fields::default(), None)
}

pub async fn style(_: Call) -> Outcome {
    Ok(Reply::bytes("text/css; charset=utf-8", evidence::STYLE))
}

pub async fn create(visit: Visit) -> Outcome {
    let fields: Fields = visit.form()?;
    let query = match fields.query() {
        Ok(query) => query,
        Err(mistake) => {
            let page = show(&visit, fields, Some(printable(mistake)))?;
            return Ok(page.with_status(StatusCode::BAD_REQUEST));
        }
    };
    let unavailable = |code, why: &str| {
        Refusal::new(StatusCode::SERVICE_UNAVAILABLE, code, "Cannot create the report.")
            .why(why)
            .next("Try again in a moment, or use `dagctl report`.")
    };
    let console = &visit.console;
    let snapshot = console.watch.current();
    let status = snapshot.best().filter(|_| snapshot.is_live());
    let status = status.ok_or_else(|| unavailable("no-node-responds", "No node responds."))?;
    let turn = TURNS.try_acquire();
    let _turn = turn.map_err(|_| unavailable("busy", "Two other reports are being created."))?;
    let person = visit.admin(TIMEOUT).because(fields.reason.trim().to_owned());
    let evidence = Evidence::gather(query, &person, &console.admin(TIMEOUT), status).await?;
    // A personal console keeps no record.
    let measurements = (!console.is_personal()).then(|| Ok(measure(console, &evidence.question())));
    let (report, causes) = evidence.report(measurements);
    for cause in causes {
        tracing::warn!(cause = printable(cause), "a report is incomplete");
    }
    let download = |reply: Reply, disposition| {
        reply.with_header(CONTENT_DISPOSITION, HeaderValue::from_static(disposition))
    };
    Ok(match fields.form {
        Form::Page => Reply::bytes(HTML, report.html(Some(&link(STYLE_PATH)))),
        Form::Html => {
            download(Reply::bytes(HTML, report.html(None)), "attachment; filename=report.html")
        }
        Form::Json => {
            let json = serde_json::to_vec_pretty(&report).map_err(Refusal::internal)?;
            download(Reply::bytes("application/json", json), "attachment; filename=report.json")
        }
    })
}

/// For `dagctl report`, which reads the nodes itself.
pub async fn measurements(visit: Visit) -> Outcome {
    let question: Question = visit.json("The request is not valid.")?;
    if question.from >= question.until {
        return Err(Refusal::invalid("The period is empty."));
    }
    Ok(Reply::json(&measure(&visit.console, &question)))
}

fn measure(console: &Console, question: &Question) -> Measurements {
    let of_database = |name: &String, component| {
        let mut measured = Measured::default();
        for span in console.probes.record().measured(name, component, question.from..question.until)
        {
            match span.condition {
                Condition::Good => measured.good.push((span.from, span.to)),
                Condition::Failing => measured.failing.push((span.from, span.to)),
                Condition::Intermittent(percent) => {
                    measured.intermittent.push(((span.from, span.to), percent))
                }
                Condition::Unmeasured => {}
            }
        }
        (name.clone(), measured)
    };
    let of =
        |component| question.databases.iter().map(|name| of_database(name, component)).collect();
    let time = |millis: u64| Time(millis / 1_000);
    let millis = |seconds: u64| seconds.saturating_mul(1_000);
    let incidents = console.status_page.incidents(millis(question.from), millis(question.until));
    let incidents = incidents.iter().map(|incident| {
        let notes = incident.notes.iter().map(|note| Note {
            time: time(note.time_ms),
            stage: note
                .corrects
                .map_or(note.stage.name(), |_| "correction")
                .replace(['_', '-'], " "),
            text: incident.text_of(note).to_owned(),
        });
        Incident {
            title: incident.title.clone(),
            from: time(incident.began_ms),
            until: incident.resolved_ms.map(time),
            notes: notes.collect(),
        }
    });
    Measurements {
        receiving: of(Component::Receiving),
        reading: of(Component::Reading),
        sending: of(Component::Sending),
        incidents: incidents.collect(),
    }
}
