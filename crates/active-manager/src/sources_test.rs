use dag_types::{CopyStatus, LogId};

use super::*;
use crate::control::backup::{BackupRecord, Progress};
use crate::scene::{NOW, Scene};

const DB1: DatabaseId = DatabaseId(16);
const HOUR: u64 = 3_600_000;
const TODAY: u64 = NOW + 48 * HOUR;

/// Every copy of DB1 has just failed.
fn failed(databases: &[&str]) -> Scene {
    let mut scene = Scene::new("A1 A2 A3", databases);
    scene.reports.at_ms = TODAY;
    for node in [1, 2, 3] {
        scene.copy("DB1", node).status = CopyStatus::Failed;
    }
    scene
}

fn back_up(scene: &mut Scene, age_ms: u64) {
    let progress = Some(Progress { complete_until_ms: TODAY - age_ms, ..Progress::default() });
    let record = BackupRecord { repository: "r".into(), progress, ..BackupRecord::default() };
    scene.control.backups = alloc::vec![record];
}

/// The plan of a salvage has found this in every copy.
fn measure(scene: &mut Scene, found: SalvageSummary) {
    (1..=3).for_each(|node| scene.copy("DB1", node).salvage = Some(found));
}

fn intact() -> SalvageSummary {
    let current_at = Some(Millis(TODAY - 30_000));
    SalvageSummary { generation: Generation::FIRST, current_at, ..SalvageSummary::default() }
}

fn recoveries(scene: &Scene) -> Vec<Recovery> {
    ranked(&scene.control, &scene.reports, &scene.database("DB1"))
}

fn order(scene: &Scene) -> Vec<&'static str> {
    recoveries(scene).iter().map(|it| it.source.name()).collect()
}

#[test]
fn a_salvage_is_measured_first_and_stays_first_only_if_it_has_the_newest_mail() {
    let mut scene = failed(&["DB1", "DB2"]);
    back_up(&mut scene, 20_000);
    scene.node(2).snapshots.insert(DB1, (7, Millis(TODAY - 5 * HOUR)));
    assert_eq!(order(&scene), ["salvage", "backup", "snapshot"]);
    assert_eq!(recoveries(&scene)[0].loss, Loss::Unmeasured);
    for (found, place) in [
        (intact(), 0),
        (SalvageSummary { tail_lost: true, ..intact() }, 1),
        (
            SalvageSummary { tail_lost: true, changed_at: Some(Millis(TODAY - 9_000)), ..intact() },
            0,
        ),
        (SalvageSummary { tail_lost: true, changed_at: Some(Millis(NOW)), ..intact() }, 1),
        (SalvageSummary { lost_mailboxes: 1, ..intact() }, 1),
        (SalvageSummary { current_at: None, ..intact() }, 1),
        (SalvageSummary { current_at: Some(Millis(TODAY - HOUR)), ..intact() }, 1),
        (SalvageSummary { current_at: Some(Millis(TODAY - 9 * HOUR)), ..intact() }, 2),
        (SalvageSummary::default(), 2),
    ] {
        measure(&mut scene, found);
        let salvage = &recoveries(&scene)[place];
        assert_eq!((salvage.source, salvage.loss), (Source::Salvage, Loss::Unknown), "{found:?}");
    }
}

#[test]
fn a_backup_has_the_time_of_the_database_in_question() {
    let mut scene = failed(&["DB1", "DB2"]);
    measure(&mut scene, SalvageSummary::default());
    scene.node(2).snapshots.insert(DB1, (7, Millis(TODAY - HOUR)));
    back_up(&mut scene, 9 * HOUR);
    let progress = scene.control.backups[0].progress.as_mut().unwrap();
    (progress.reported_ms, progress.unprotected_mailboxes) = (TODAY, 1);
    let mut heard = scene.control.backups[0].clone();
    for (database, expected) in [(17, "snapshot"), (DB1.0, "backup")] {
        heard.databases_until_ms = [(database, TODAY - 1_000)].into();
        scene.reports.backups = alloc::vec![heard.clone()];
        assert_eq!(order(&scene)[0], expected);
    }
    assert_eq!(recoveries(&scene)[0].loss, Loss::After(Millis(TODAY - 1_000)));
    scene.control.backups[0].progress.as_mut().unwrap().serial += 1;
    assert_eq!(order(&scene)[0], "snapshot", "a later report does not have the time");
}

#[test]
fn a_failed_copy_whose_seed_has_lost_its_source_is_no_survivor() {
    let mut scene = failed(&["DB1", "DB2"]);
    back_up(&mut scene, 1_000);
    let copy = scene.copy("DB1", 2);
    (copy.status, copy.failed_before_seed) = (CopyStatus::Seeding, true);
    assert_eq!(order(&scene), ["salvage", "backup"]);
    assert!(restore::no_copy_left(&scene.control, &scene.reports, &scene.database("DB1")).passed);
}

#[test]
fn the_newest_source_is_first_and_a_partial_salvage_precedes_those_that_are_behind() {
    for (backup, snapshot, idle, expected) in [
        (20_000, HOUR, 0, ["backup", "salvage", "snapshot"]),
        (20_000, 10_000, 0, ["snapshot", "backup", "salvage"]),
        (9 * HOUR, HOUR, 0, ["salvage", "snapshot", "backup"]),
        (9 * HOUR, 20 * HOUR, 9 * HOUR, ["backup", "salvage", "snapshot"]),
    ] {
        let mut scene = failed(&["DB1", "DB2"]);
        measure(&mut scene, SalvageSummary { tail_lost: true, ..intact() });
        back_up(&mut scene, backup);
        scene.node(2).snapshots.insert(DB1, (7, Millis(TODAY - snapshot)));
        scene.reports.idle.insert(DB1, Millis(idle));
        assert_eq!(order(&scene), expected, "{backup} {snapshot} {idle}");
    }
}

#[test]
fn a_salvage_is_said_to_lose_mail_unless_its_plan_found_no_loss() {
    let mut scene = failed(&["DB1"]);
    let says = |scene: &Scene, text| recoveries(scene)[0].words.ends_with(text);
    measure(&mut scene, intact());
    assert!(says(&scene, "may lose mail"));
    scene.copy("DB1", 2).salvage = Some(SalvageSummary { is_intact: true, ..intact() });
    assert!(says(&scene, "found no loss"));
    let later = SalvageSummary { last: LogId { term: 1, index: 9 }, ..intact() };
    for other in [later, SalvageSummary::default()] {
        scene.copy("DB1", 3).salvage = Some(other);
        assert!(says(&scene, "may lose mail"), "{other:?}");
    }
}

#[test]
fn a_restore_names_its_target_or_creates_one() {
    for (databases, command) in [
        (&["DB1", "DB2"][..], "dagctl db restore DB1 --from-backup --to DB2 --plan"),
        (&["DB1"], "dagctl db create DB1-restored"),
        (
            &["DB1", "DB2", "DB1-restored"],
            "dagctl db restore DB1 --from-backup --to DB1-restored --plan",
        ),
    ] {
        let mut scene = failed(databases);
        back_up(&mut scene, 1_000);
        assert_eq!(recoveries(&scene)[1].command.as_deref(), Some(command));
    }
}

#[test]
fn a_node_that_may_return_is_first_and_its_snapshots_are_out_of_reach() {
    let mut scene = failed(&["DB1", "DB2"]);
    scene.node(3).snapshots.insert(DB1, (7, Millis(TODAY)));
    scene.lose(3);
    assert_eq!(order(&scene), ["nodes", "salvage"]);
    assert_eq!(recoveries(&scene)[0].loss, Loss::Unknown, "the failed voters were a majority");
    scene.lose(2);
    assert_eq!(recoveries(&scene)[0].loss, Loss::Nothing);
}

#[test]
fn a_surviving_copy_follows_only_a_salvage_that_is_ahead_and_a_newer_backup_adds_to_it() {
    let mut scene = failed(&["DB1", "DB2"]);
    scene.node(1).snapshots.insert(DB1, (7, Millis(TODAY)));
    let replica = scene.database("DB1").replica_on(NodeId(3)).unwrap().id();
    let copy = scene.copy("DB1", 3);
    (copy.status, copy.replica) = (CopyStatus::DisconnectedAndHealthy, replica);
    copy.last = LogId { term: 1, index: 9 };
    copy.whole = Some((Millis(TODAY - HOUR), copy.last));
    back_up(&mut scene, 2 * HOUR);
    assert_eq!(order(&scene), ["salvage", "copy"]);
    let ending = |index| SalvageSummary { last: LogId { term: 1, index }, ..intact() };
    measure(&mut scene, ending(10));
    assert_eq!(order(&scene), ["salvage", "copy"]);
    for found in
        [ending(9), SalvageSummary { lost_mailboxes: 1, ..ending(10) }, SalvageSummary::default()]
    {
        measure(&mut scene, found);
        assert_eq!(order(&scene), ["copy"], "{found:?}");
    }
    back_up(&mut scene, 1_000);
    assert_eq!(order(&scene), ["copy", "backup"]);
    assert_eq!(recoveries(&scene)[1].command, None);
}
