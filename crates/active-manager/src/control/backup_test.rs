use alloc::string::ToString;

use super::*;
use crate::control::Order;
use crate::control::state::audit;
use crate::scene::{NOW, Scene};

fn report(repository: &str, serial: u64, reported_ms: u64) -> BackupRecord {
    let progress = Progress { serial, reported_ms, ..Progress::default() };
    BackupRecord { repository: repository.into(), progress: Some(progress), ..Default::default() }
}

fn note(record: BackupRecord, only_if_known: bool) -> Order {
    Order::NoteBackup(NoteBackup { record, only_if_known })
}

#[test]
fn a_report_and_a_drill_keep_each_other_and_an_older_report_changes_nothing() {
    let mut scene = Scene::of_version(3, "A1", &[]);
    let rows = audit(&scene.state, 0, 100).unwrap().len();
    let drill = Some(Drill { passed: true, ..Drill::default() });
    scene.done(note(report("r", 1, NOW), false));
    scene.done(note(
        BackupRecord { progress: None, drill: drill.clone(), ..report("r", 0, 0) },
        false,
    ));
    scene.done(note(report("r", 3, NOW - 5), true));
    scene.done(note(report("r", 2, NOW), true));
    assert_eq!(scene.control.backups, [BackupRecord { drill, ..report("r", 3, NOW - 5) }]);
    assert_eq!(audit(&scene.state, 0, 100).unwrap().len(), rows);
}

#[test]
fn a_forgotten_repository_returns_only_with_a_new_report() {
    let mut scene = Scene::of_version(3, "A1", &[]);
    scene.done(note(report("r", 1, NOW), false));
    scene.done(Order::ForgetBackup(ForgetBackup { repository: "r".into() }));
    let last = audit(&scene.state, 0, 100).unwrap().pop().unwrap();
    assert_eq!((&*last.action, &*last.object), ("forget backup", "repository r"));
    scene.done(note(report("r", 2, NOW), true));
    assert_eq!(current(&scene.control.backups, &[report("r", 2, NOW)]), []);
    scene.done(note(report("r", 3, NOW), false));
    assert_eq!(scene.control.backups, [report("r", 3, NOW)]);
}

#[test]
fn the_number_of_repositories_is_limited() {
    let mut scene = Scene::of_version(3, "A1", &[]);
    for number in 0..REPOSITORIES_MAX {
        scene.done(note(report(&number.to_string(), 1, NOW), false));
    }
    assert_eq!(scene.refused(note(report("more", 1, NOW), false)), "repositories");
    scene.done(note(report("0", 2, NOW), false));
}

#[test]
fn an_hour_of_reports_makes_one_entry_a_minute_and_the_last_one_is_recorded() {
    let mut recorded = [report("r", 0, NOW)];
    let (mut heard, mut entries) = (recorded.clone(), 0);
    for second in 1..=3_700 {
        let now_ms = NOW + second * 1_000;
        if second <= 3_630 {
            heard = [report("r", second, now_ms)];
        }
        assert_eq!(current(&recorded, &heard), heard);
        for order in due(&recorded, &heard, now_ms) {
            (recorded, entries) = ([order.record], entries + 1);
        }
    }
    assert_eq!((entries, recorded), (61, heard));
}

#[test]
fn a_report_is_newer_than_the_one_before_it_whatever_the_clocks_say() {
    let ahead = Progress { complete_until_ms: NOW + 9_000, ..Progress::default() };
    let first = ahead.clone().received(None, NOW);
    let second = ahead.received(Some(&first), NOW - 3_600_000);
    assert_eq!(first.complete_until_ms, NOW);
    assert!(second.serial > first.serial);
}

#[test]
fn unprotected_mailboxes_count_from_the_first_report_of_an_unbroken_run() {
    let (mut last, mut since) = (None, Vec::new());
    for (now_ms, unprotected_mailboxes) in [(10, 0), (20, 5), (30, 1), (40, 0), (50, 1)] {
        let report =
            Progress { unprotected_mailboxes, complete_until_ms: 1, ..Progress::default() };
        let received = report.received(last.as_ref(), now_ms);
        since.push(received.incomplete_since_ms);
        last = Some(received);
    }
    assert_eq!(since, [0, 20, 20, 0, 50]);
}
