//! The JSON documents of Statuspage's public API, version 2.

use serde_json::{Value, json};
use service_health::incident::{Incident, Level, Note, Stage};

use super::publisher::Publication;
use super::standing::Part;
use super::words::{self, timestamp};

/// As many as Statuspage lists.
const INCIDENTS_MAX: usize = 50;

/// Each document with its path below `api/v2/`, without the extension.
pub fn documents(publication: &Publication) -> Vec<(&'static str, Value)> {
    let now_ms = publication.now_ms;
    let page = json!({
        "id": page_id(publication),
        "name": publication.settings.name,
        "url": publication.settings.url.trim_end_matches('/'),
        "time_zone": "Etc/UTC",
        "updated_at": timestamp(now_ms),
    });
    let list = |is_listed: &dyn Fn(&Incident) -> bool| -> Value {
        let listed = publication.incidents.iter().filter(|it| is_listed(it)).take(INCIDENTS_MAX);
        listed.map(|it| incident(publication, it)).collect()
    };
    let is_planned = |it: &Incident| it.is_maintenance() && it.ended_ms(now_ms).is_none();
    let status = status(publication);
    let components = components(publication);
    let unresolved = list(&Incident::is_open);
    let summary = json!({
        "page": page,
        "status": status,
        "components": components,
        "incidents": unresolved,
        "scheduled_maintenances": list(&is_planned),
    });
    let with = |key: &str, value: Value| json!({"page": page, key: value});
    let maintenances =
        |is_listed: &dyn Fn(&Incident) -> bool| with("scheduled_maintenances", list(is_listed));
    vec![
        ("summary", summary),
        ("status", with("status", status)),
        ("components", with("components", components)),
        ("incidents", with("incidents", list(&|it| !it.is_maintenance()))),
        ("incidents/unresolved", with("incidents", unresolved)),
        ("scheduled-maintenances", maintenances(&Incident::is_maintenance)),
        (
            "scheduled-maintenances/active",
            maintenances(&|it| is_planned(it) && it.is_in_progress(now_ms)),
        ),
        (
            "scheduled-maintenances/upcoming",
            maintenances(&|it| is_planned(it) && !it.is_in_progress(now_ms)),
        ),
    ]
}

fn stable_id(text: &str) -> String {
    blake3::hash(text.as_bytes()).to_hex()[..12].to_owned()
}

fn page_id(publication: &Publication) -> String {
    stable_id(&publication.settings.url)
}

fn impact(level: Level) -> &'static str {
    match level {
        Level::Working => "none",
        Level::Maintenance => "maintenance",
        Level::Unknown | Level::Checking | Level::Degraded => "minor",
        Level::PartialOutage => "major",
        Level::MajorOutage => "critical",
    }
}

fn status(publication: &Publication) -> Value {
    let mut level = publication.standing.overall();
    let has_trouble = publication.incidents.iter().any(|it| it.is_open())
        || publication.standing.parts.iter().any(|it| it.level >= Level::Degraded);
    if has_trouble && level <= Level::Maintenance {
        level = Level::Degraded;
    }
    let description = match level {
        Level::Working => "All Systems Operational",
        Level::Maintenance => "Service Under Maintenance",
        Level::Unknown => "Status Not Measured",
        Level::Checking | Level::Degraded => "Minor Service Outage",
        Level::PartialOutage => "Partial System Outage",
        Level::MajorOutage => "Major System Outage",
    };
    json!({"indicator": impact(level), "description": description})
}

fn component_id(part: &Part) -> String {
    stable_id(&format!("{}/{}", part.component.key(), part.audience.name().unwrap_or_default()))
}

/// The format has no word for "unknown", so that is told by the description.
fn entry(
    publication: &Publication,
    id: String,
    name: &str,
    level: Level,
    position: usize,
) -> Value {
    let status = match level {
        Level::Working => "operational",
        Level::Maintenance => "under_maintenance",
        Level::Unknown | Level::Checking | Level::Degraded => "degraded_performance",
        Level::PartialOutage => "partial_outage",
        Level::MajorOutage => "major_outage",
    };
    json!({
        "id": id,
        "page_id": page_id(publication),
        "name": name,
        "status": status,
        "description": (level == Level::Unknown).then_some("Not measured"),
        "position": position + 1,
        "created_at": timestamp(0),
        "updated_at": timestamp(publication.now_ms),
        "start_date": null,
        "showcase": true,
        "only_show_if_degraded": false,
        "group": false,
        "group_id": null,
    })
}

fn component(publication: &Publication, part: &Part) -> Value {
    let shown = publication.standing.parts.iter().take_while(|it| it.component != part.component);
    let position = shown.count();
    let name = words::component(part.component);
    let mut component = entry(publication, component_id(part), name, part.level, position);
    component["group_id"] = json!(part.audience.name().map(stable_id));
    component
}

fn components(publication: &Publication) -> Value {
    let mut all = Vec::new();
    let audiences = publication.standing.parts.chunk_by(|a, b| a.audience == b.audience);
    for (position, parts) in audiences.enumerate() {
        if let Some(name) = parts[0].audience.name() {
            let level = parts.iter().map(|it| it.level).fold(Level::Working, Level::max);
            let mut group = entry(publication, stable_id(name), name, level, position);
            group["group"] = true.into();
            group["components"] = parts.iter().map(component_id).collect();
            all.push(group);
        }
        all.extend(parts.iter().map(|part| component(publication, part)));
    }
    all.into()
}

fn incident(publication: &Publication, incident: &Incident) -> Value {
    let now_ms = publication.now_ms;
    let ended_ms = incident.ended_ms(now_ms);
    let status = match incident.window() {
        None if publication.standing.has_recovered(incident) => Stage::Monitoring.name(),
        None => incident.latest().stage.name(),
        Some(_) if ended_ms.is_some() => "completed",
        Some(_) if incident.is_in_progress(now_ms) => "in_progress",
        Some(_) => "scheduled",
    };
    let is_monitoring = |it: &Note| it.stage == Stage::Monitoring && !it.is_automatic();
    let monitoring = incident.notes.iter().find(|it| is_monitoring(it));
    let is_concerned = |part: &&Part| {
        incident.notes.iter().any(|it| it.scope.includes(part.component, part.audience.name()))
    };
    let parts = publication.standing.parts.iter().filter(is_concerned);
    let updates = incident.notes.iter().rev().map(|note| update(incident, note));
    let mut document = json!({
        "id": incident.id.to_string(),
        "page_id": page_id(publication),
        "name": incident.title,
        "status": status,
        "impact": impact(if incident.is_maintenance() { Level::Maintenance } else { incident.peak() }),
        "shortlink": publication.url_of(incident),
        "created_at": timestamp(incident.notes[0].time_ms),
        "updated_at": timestamp(incident.updated_ms()),
        "started_at": timestamp(incident.began_ms),
        "monitoring_at": monitoring.map(|it| timestamp(it.time_ms)),
        "resolved_at": ended_ms.map(timestamp),
        "incident_updates": updates.collect::<Value>(),
        "components": parts.map(|part| component(publication, part)).collect::<Value>(),
    });
    if let Some(window) = incident.window() {
        document["scheduled_for"] = timestamp(window.start_ms).into();
        document["scheduled_until"] = timestamp(window.end_ms).into();
    }
    document
}

fn update(incident: &Incident, note: &Note) -> Value {
    let is_completion = note.window.is_some() && note.stage == Stage::Resolved;
    let prefix = if note.corrects.is_some() { "Correction: " } else { "" };
    json!({
        "id": note.id.to_string(),
        "incident_id": incident.id.to_string(),
        "status": if is_completion { "completed" } else { note.stage.name() },
        "body": format!("{prefix}{}", words::text(incident, note)),
        "created_at": timestamp(note.time_ms),
        "display_at": timestamp(note.time_ms),
        "updated_at": timestamp(incident.correction_of(note).unwrap_or(note).time_ms),
        "affected_components": null,
    })
}
