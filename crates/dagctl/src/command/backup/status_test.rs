use std::sync::Arc;

use backup::{Config, Findings, Key, PointHeader, timestamp};
use backup_target::Memory;
use dag_api::admin::v1::BackupDrill;
use dag_types::DagId;

use super::*;

/// A new handle of a repository with three empty points, whose segments record this number of marks.
async fn with_points(last_mark: u64) -> (Memory, Repository, Settings) {
    let (target, key, time) = (Memory::new(), Key::generate(), timestamp(1_800_000_000_000));
    target.set_clock(time);
    let shared = Arc::new(target.clone());
    let repository =
        Repository::create(shared.clone(), key.clone(), Config::new(time)).await.unwrap();
    for _ in 0..3 {
        let mut writer =
            repository.segment_writer(repository.latest().map(|it| it.segment)).unwrap();
        writer.set_findings(Findings { last_mark, ..Findings::default() });
        let header = PointHeader {
            time,
            dag: DagId([1; 16]),
            dag_version: 3,
            directory_complete_until: time,
            databases: Vec::new(),
            missing_bodies: 0,
            incomplete_mailboxes: Vec::new(),
        };
        repository.put_all(&writer.finish(header).unwrap()).await.unwrap();
    }
    let settings = Settings::new(backup_target::Settings::directory("unused"), "unused".into());
    (target, settings.open_at(shared, key, None).await.unwrap(), settings)
}

#[tokio::test]
async fn a_verification_sees_a_lost_mark() {
    let (_, repository, settings) = with_points(1).await;
    let found = losses(&repository, &settings).await.unwrap();
    assert!(found.iter().any(|it| it.starts_with("Marks 1 to 1 are missing")), "{found:?}");
}

#[tokio::test]
async fn a_retired_repository_says_so_and_misses_nothing_that_has_expired() {
    let (target, repository, mut settings) = with_points(0).await;
    settings.retired = true;
    let page = async || Status::read(&repository, &settings).await.unwrap().page();
    assert!(page().await.contains("it gets no new restore points"));
    target.advance(2 * settings.keep);
    // Holds keep the first and the last point for longer.
    let points = repository.points();
    for at in [1, 0, 2] {
        repository.delete(points[at].segment).await.unwrap();
        let page = page().await;
        assert!(page.contains(": RETIRED") && page.contains("have expired"), "{page}");
    }
}

#[test]
fn a_failure_in_the_dag_is_a_problem_and_its_silence_a_warning() {
    let judged = |reports: Option<&[BackupStatus]>| {
        let mut status = Status { healthy: true, ..Status::default() };
        status.add_reports(reports);
        (status.healthy, status.warnings.len())
    };
    let drilled = |passed, awaits_repair| {
        let drill = Some(BackupDrill { passed, ..BackupDrill::default() });
        judged(Some(&[BackupStatus { drill, awaits_repair, ..BackupStatus::default() }])).0
    };
    assert_eq!(
        [drilled(true, false), drilled(false, false), drilled(true, true)],
        [true, false, false]
    );
    assert_eq!([judged(Some(&[])), judged(None)], [(true, 0), (true, 1)]);
}
