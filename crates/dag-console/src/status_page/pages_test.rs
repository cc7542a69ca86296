//! The public files, from made-up probes and notes.

use std::io::Write as _;
use std::path::Path;
use std::sync::Arc;

use serde_json::Value;
use service_health::availability::{Condition, Record, Span};
use service_health::incident::{Id, Level, Measurement, Note, Scope, Stage, Window, incidents};
use service_health::probe::{Component, Components, DatabaseReport, Report, State};

use super::LOOKUP_SLOT;
use super::days::Days;
use super::publisher::Publication;
use super::standing::{Standing, measurement};
use crate::groups::Groups;
use crate::settings::status_page as settings;
use crate::state::status_page::directory::Directory;

const DAY_MS: u64 = 86_400_000;
/// Noon of 14 December 2026.
pub const NOW_MS: u64 = 1_797_249_600_000;
const FAILING: State = State::Failing { since: NOW_MS / 1_000 - 600 };
const DOWN: [State; 3] = [FAILING, FAILING, State::Good];

pub fn note(id: u64, incident: u64, time_ms: u64) -> Note {
    Note {
        id: Id::new(id),
        incident: Id::new(incident),
        time_ms,
        lead_ms: 0,
        console: "console-1".into(),
        author: Some("operator-ann".into()),
        stage: Stage::Identified,
        title: format!("Trouble {incident}"),
        text: format!("Text {id}"),
        level: Level::Working,
        scope: Scope::default(),
        began_ms: time_ms,
        next_update_ms: None,
        window: None,
        corrects: None,
        follows: (incident..id).last().map(Id::new).into_iter().collect(),
    }
}

/// Two databases with three quarters and one quarter of the mailboxes.
fn report(first: [State; 3], second: [State; 3]) -> Report {
    let database = |(name, mailboxes, [receiving, reading, emergency]): (&str, u64, [State; 3])| {
        DatabaseReport {
            name: name.into(),
            mailboxes,
            node: Some("node-7".into()),
            states: Components([receiving, reading, State::Unmeasured, emergency]),
            ..DatabaseReport::default()
        }
    };
    let databases = [("DB1", 300, first), ("DB2", 100, second)].map(database).into();
    Report {
        at: NOW_MS / 1_000,
        offered: Components([true, true, false, true]),
        databases,
        ..Report::default()
    }
}

pub fn healthy() -> Report {
    report([State::Good; 3], [State::Good; 3])
}

pub struct Site {
    pub settings: settings::Settings,
    pub standing: Standing,
    pub days: Days,
    pub incidents: Vec<service_health::incident::Incident>,
}

impl Site {
    /// Every third of the 90 days had an interruption.
    pub fn new(report: &Report, groups: &str, notes: Vec<Note>) -> Self {
        let settings =
            settings::tests::parse("emergency_url = 'https://example.org/help'").unwrap();
        let groups: Groups = toml::from_str(groups).unwrap();
        let incidents = incidents(notes.into_iter().map(Arc::new), Some("console-1"));
        let standing = Standing::new(report, &groups, &incidents, &settings.periods(), NOW_MS);
        let now = NOW_MS / 1_000;
        let mut record = Record::default();
        let mut days = Days::default();
        for part in &standing.parts {
            for database in &report.databases {
                let mut set = |from, to, condition| {
                    record.set(&database.name, part.component, Span { from, to, condition });
                };
                set(0, now, Condition::Good);
                for day in (1..90).step_by(3) {
                    set(now - day * 86_400, now - day * 86_400 + day * 20, Condition::Failing);
                }
            }
            days.update(part, &record, &groups, now);
        }
        Self { settings, standing, days, incidents }
    }

    pub fn publication(&self) -> Publication<'_> {
        Publication::new(&self.settings, &self.standing, &self.days, &self.incidents, NOW_MS)
    }

    fn write(&self) -> Files {
        let root = tempfile::tempdir().unwrap();
        self.publication()
            .write(&Directory::new(root.path().into()), &mut Default::default())
            .unwrap();
        Files(root)
    }
}

struct Files(tempfile::TempDir);

impl Files {
    fn text(&self, name: &str) -> String {
        std::fs::read_to_string(self.0.path().join(name)).unwrap()
    }

    fn json(&self, name: &str) -> Value {
        serde_json::from_str(&self.text(&format!("api/v2/{name}.json"))).unwrap()
    }

    fn everything(&self) -> String {
        fn read(path: &Path) -> String {
            match std::fs::read_dir(path) {
                Ok(entries) => entries.map(|it| read(&it.unwrap().path())).collect(),
                Err(_) => std::fs::read_to_string(path).unwrap(),
            }
        }
        read(self.0.path())
    }
}

#[test]
fn an_outage_is_told_in_public_words_and_markup_stays_text() {
    let text = "<script>alert(1)</script> & ]]> <!--lookup-->".to_owned();
    let late = Note {
        title: text.clone(),
        text,
        next_update_ms: Some(NOW_MS - 1),
        ..note(1, 1, NOW_MS - 9)
    };
    let files =
        Site::new(&report(DOWN, [State::Good; 3]), "Business = ['DB1']", vec![late]).write();
    let index = files.text("index.html");
    for expected in [
        "<title>Partial outage · example.org mail status",
        "About 3 in 4 mailboxes",
        "The update that we promised is late.",
        r#"<a href="https://example.org/help">emergency access</a>"#,
        "<h2>Business</h2>",
        "<h2>Other mailboxes</h2>",
    ] {
        assert!(index.contains(expected), "{expected} in {index}");
    }
    assert_eq!(index.matches(LOOKUP_SLOT).count(), 1);
    for name in ["index.html", "history.html", "feed.atom", "incidents/000000000001.html"] {
        let text = files.text(name);
        assert!(
            text.contains("alert(1)") && !text.contains("<script>") && !text.contains("]]>"),
            "{text}"
        );
    }
    let everything = files.everything();
    for private in ["DB1", "DB2", "node-7", "console-1", "operator-ann"] {
        assert!(!everything.contains(private), "{private}");
    }
    let summary = files.json("summary");
    assert_eq!(summary["status"]["indicator"], "major");
    let states: Vec<_> =
        summary["components"].as_array().unwrap().iter().map(|it| &it["status"]).collect();
    assert_eq!(states[..4], ["major_outage", "major_outage", "major_outage", "operational"]);
    assert_eq!(states[4..], ["operational"; 4]);
}

#[test]
fn nothing_is_claimed_that_was_not_measured() {
    let cut_off = Report { is_cut_off: true, ..report(Default::default(), Default::default()) };
    for report in [cut_off, Report::default(), report([State::Good; 3], Default::default())] {
        assert_eq!(measurement(&report, &Groups::default()), Measurement::Unknown);
        let files = Site::new(&report, "", Vec::new()).write();
        assert!(files.text("index.html").contains("The current status is unknown"));
        assert_eq!(files.json("status")["status"]["indicator"], "minor");
    }
    let unconfirmed = Site::new(&report(DOWN, DOWN), "", Vec::new());
    assert_eq!(unconfirmed.standing.overall(), Level::Checking);
    let closed = Site::new(&report([FAILING; 3], DOWN), "", vec![note(1, 1, NOW_MS)]);
    assert_eq!(closed.standing.level(Component::Reading), Level::MajorOutage);
    assert!(!closed.write().text("index.html").contains("Meanwhile"));
}

#[test]
fn a_corrected_text_and_an_expired_incident_leave_the_directory() {
    let wrong =
        Note { text: "secret".into(), title: "secret".into(), ..note(1, 1, NOW_MS - DAY_MS) };
    let resolved =
        Note { stage: Stage::Resolved, title: "secret".into(), ..note(2, 1, NOW_MS - 9) };
    let mut notes = vec![wrong, resolved];
    let files = Site::new(&healthy(), "", Vec::new()).write();
    let directory = Directory::new(files.0.path().into());
    let mut versions = Default::default();
    Site::new(&healthy(), "", notes.clone())
        .publication()
        .write(&directory, &mut versions)
        .unwrap();
    assert!(files.text("incidents/000000000001.html").contains("secret"));

    notes.push(Note { corrects: Some(Id::new(1)), ..note(3, 1, NOW_MS) });
    let site = Site::new(&healthy(), "", notes);
    site.publication().write(&directory, &mut versions).unwrap();
    assert!(!files.everything().contains("secret"));
    assert_eq!(files.json("status")["status"]["indicator"], "none");

    let later = NOW_MS + 400 * DAY_MS;
    let publication =
        Publication::new(&site.settings, &site.standing, &site.days, &site.incidents, later);
    publication.write(&directory, &mut versions).unwrap();
    assert!(!files.everything().contains("Trouble 1"));
}

#[test]
fn maintenance_is_listed_by_its_window() {
    let planned = |id, start_ms| Note {
        stage: Stage::Scheduled,
        level: Level::Maintenance,
        window: Some(Window { start_ms, end_ms: start_ms + DAY_MS }),
        ..note(id, id, NOW_MS - 9 * DAY_MS)
    };
    let notes =
        vec![planned(1, NOW_MS - 2 * DAY_MS), planned(2, NOW_MS - 9), planned(3, NOW_MS + 9)];
    let files = Site::new(&healthy(), "", notes).write();
    for (name, expected) in [
        ("", &["scheduled", "in_progress", "completed"][..]),
        ("/active", &["in_progress"]),
        ("/upcoming", &["scheduled"]),
    ] {
        let document = files.json(&format!("scheduled-maintenances{name}"));
        let listed = document["scheduled_maintenances"].as_array().unwrap();
        assert_eq!(
            listed.iter().map(|it| it["status"].as_str().unwrap()).collect::<Vec<_>>(),
            expected
        );
    }
    assert_eq!(files.json("status")["status"]["indicator"], "maintenance");
    assert_eq!(files.json("incidents")["incidents"], Value::Array(Vec::new()));
}

/// An incident a day for 13 months, and an open one with 40 notes of the greatest length. The texts are prose
/// that does not repeat.
#[test]
fn the_pages_stay_small_with_a_full_history() {
    let manual = concat!(
        include_str!("../../../../docs/internals/design-replication.md"),
        include_str!("../../../../docs/internals/design-storage.md"),
        include_str!("../../../../docs/internals/design-backup.md")
    )
    .split_whitespace()
    .collect::<Vec<_>>()
    .join(" ");
    let mut prose = manual.chars().cycle();
    let mut words = |length| prose.by_ref().take(length).collect::<String>();
    let mut notes = Vec::new();
    for day in 1..397_u64 {
        let id = day.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        notes.push(Note {
            stage: Stage::Resolved,
            title: words(45),
            ..note(id, id, NOW_MS - day * DAY_MS)
        });
    }
    notes.extend((1..=40).map(|id| Note { text: words(2_000), ..note(id, 1, NOW_MS - 99 + id) }));
    let site = Site::new(&report(DOWN, [State::Good; 3]), "A = ['DB1']\nB = ['DB2']", notes);
    let compressed = |text: &str| {
        let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::default());
        encoder.write_all(text.as_bytes()).unwrap();
        encoder.finish().unwrap().len()
    };
    let assets: usize = super::html::ASSETS.iter().map(|(_, content)| compressed(content)).sum();
    let index = assets + compressed(&super::html::index(&site.publication()).unwrap());
    let history = assets + compressed(&super::html::history(&site.publication()).unwrap());
    println!(
        "compressed with their assets: index.html {index} bytes, history.html {history} bytes"
    );
    assert!(index < 20_000 && history < 30_000);
}

#[test]
fn the_share_counts_mailboxes_and_an_empty_database_concerns_nobody() {
    let judge = |counts: [u64; 2]| {
        let mut report = report([State::Good; 3], DOWN);
        report.databases.iter_mut().zip(counts).for_each(|(it, count)| it.mailboxes = count);
        let measured = super::standing::measurement(&report, &Groups::default());
        let is_good = measured == service_health::incident::Measurement::Good;
        (Site::new(&report, "", Vec::new()).standing.affected, is_good)
    };
    assert_eq!(judge([2, 3]), (Some("About 3 in 5 mailboxes".into()), false));
    assert_eq!(judge([0, 3]), (Some("All mailboxes".into()), false));
    assert_eq!(judge([2, 0]), (None, true));
}
