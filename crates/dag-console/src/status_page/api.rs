//! The JSON that `dagctl notice` sends and receives.

use dag_admin::console::{self as json, Listing, Receipt};
use service_health::incident::{Incident, Note};

use super::request::REJECTED;
use super::words::timestamp;
use crate::console::Visit;
use crate::state::status_page::Request;
use crate::watch::now_ms;
use crate::web::{Outcome, Reply};

/// Lists the incidents and maintenances, newest first.
pub async fn list(visit: Visit) -> Outcome {
    #[derive(serde::Deserialize)]
    struct Query {
        #[serde(default)]
        all: bool,
    }
    let Query { all } = visit.query()?;
    let page = &visit.console.status_page;
    let now_ms = now_ms();
    let describe = |incident: &Incident| json::Incident {
        id: incident.id.to_string(),
        title: incident.title.clone(),
        stage: incident.latest().stage.name().into(),
        is_maintenance: incident.is_maintenance(),
        began: timestamp(incident.began_ms),
        ended: incident.ended_ms(now_ms).map(timestamp),
        note_due: incident.due_ms(&page.periods()).map(timestamp),
        is_overdue: incident.is_overdue(&page.periods(), now_ms),
        notes: incident.notes.iter().map(|it| note(it)).collect(),
    };
    let edition = page.book.edition();
    let listed = edition.shown.iter().rev().filter(|it| all || it.ended_ms(now_ms).is_none());
    Ok(Reply::json(&Listing {
        incidents: listed.map(describe).collect(),
        warnings: page.troubles(),
    }))
}

pub async fn plan(visit: Visit) -> Outcome {
    let planned = visit.json::<Request>(REJECTED)?.preview(&visit)?;
    let warnings = visit.console.status_page.troubles();
    Ok(Reply::json(&Receipt { note: note(&planned), is_public: false, warnings }))
}

pub async fn publish(visit: Visit) -> Outcome {
    let receipt = visit.json::<Request>(REJECTED)?.publish(&visit).await?;
    let (note, is_public) = (note(&receipt.note), receipt.is_public);
    Ok(Reply::json(&Receipt { note, is_public, warnings: receipt.warnings }))
}

fn note(note: &Note) -> json::Note {
    json::Note {
        id: note.id.to_string(),
        incident: note.incident.to_string(),
        time: timestamp(note.time_ms),
        author: note.author.clone(),
        console: note.console.clone(),
        stage: note.stage.name().into(),
        impact: note.level.name().into(),
        title: note.title.clone(),
        text: note.text.clone(),
        next_update: note.next_update_ms.map(timestamp),
        start: note.window.map(|it| timestamp(it.start_ms)),
        end: note.window.map(|it| timestamp(it.end_ms)),
        corrects: note.corrects.map(|it| it.to_string()),
    }
}
