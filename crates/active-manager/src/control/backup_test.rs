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
    let mut scene = Scene::new("A1", &[]);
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
    let mut scene = Scene::new("A1", &[]);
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
    let mut scene = Scene::new("A1", &[]);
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

fn drilled(passed: bool, findings: Option<Findings>) -> Order {
    let drill = Some(Drill { passed, ..Drill::default() });
    note(BackupRecord { repository: "r".into(), drill, findings, ..Default::default() }, false)
}

fn failed(mailbox: u8) -> Option<Findings> {
    let mailboxes = [[mailbox; 16].into()].into();
    Some(Findings { serial: NOW, mailboxes, base_from: 8, ..Findings::default() })
}

#[test]
fn a_failed_drill_stays_until_the_agent_has_repaired_all_that_was_found() {
    let mut scene = Scene::new("A1", &[]);
    let repaired = |serial, repaired_serial| {
        let progress = Some(Progress { serial, repaired_serial, ..Progress::default() });
        BackupRecord { progress, ..report("r", 0, 0) }
    };
    let state = |scene: &Scene| {
        let record = &scene.control.backups[0];
        (record.drill.as_ref().unwrap().passed, record.awaits_repair())
    };
    scene.done(drilled(false, failed(1)));
    scene.done(drilled(false, failed(2)));
    // The agent had seen only the first report.
    scene.done(note(repaired(1, NOW), true));
    scene.done(drilled(true, None));
    assert_eq!(state(&scene), (false, true));
    let findings = scene.control.backups[0].findings.clone().unwrap();
    assert_eq!((findings.serial, findings.mailboxes.len()), (NOW + 1, 2));

    assert!(!current(&scene.control.backups, &[repaired(2, NOW + 1)])[0].awaits_repair());
    scene.done(note(repaired(2, NOW + 1), true));
    assert_eq!(state(&scene), (false, false));
    scene.done(drilled(true, None));
    assert_eq!(state(&scene), (true, false));

    // No clock makes new findings look repaired.
    scene.done(drilled(false, failed(3).map(|it| Findings { serial: NOW + 1, ..it })));
    scene.done(note(repaired(3, NOW + 1), true));
    assert_eq!(state(&scene), (false, true));
}

#[test]
fn findings_that_are_too_many_to_name_affect_every_mailbox() {
    let mut all = Findings::default();
    (0..=u8::MAX).for_each(|mailbox| all.add(&failed(mailbox).unwrap()));
    assert_eq!((all.mailboxes.len(), all.all_bases_from), (FINDINGS_MAX, 0));
    all.add(&Findings { mailboxes: [[1, 2].into()].into(), base_from: 9, ..Findings::default() });
    assert_eq!((all.mailboxes.len(), all.all_bases_from), (FINDINGS_MAX, 9));
}
