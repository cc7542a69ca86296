//! Objects that give an error, throttling and outages, and marks that are kept elsewhere.

use std::sync::Arc;
use std::time::Duration;

use backup_target::{ErrorKind, Fault, Operation, Patient};
use futures::StreamExt as _;
use fuzzing::Dice;
use tokio::time::Instant;

use super::world::*;
use crate::{Kind, MarkDirectory, Marks, Repository, Restore, Scope};

const LIMIT: Duration = Duration::from_secs(120);

async fn patient(world: &World) -> Repository {
    let target = Patient::new(Arc::new(world.target.clone()), LIMIT, |_| {});
    Repository::open(Arc::new(target), world.key.clone(), None).await.unwrap()
}

fn fail_reads(world: &World, prefix: String, kind: ErrorKind) {
    world.target.inject(move |operation, name| {
        (operation == Operation::Get && name.starts_with(&prefix)).then_some(Fault::Fail(kind))
    });
}

#[tokio::test(start_paused = true)]
async fn an_error_of_one_object_is_damage_and_costs_only_its_bodies() {
    let mut world = World::with_rounds(2).await;
    world.sends_ahead = true;
    world.append(ANN, b"sent ahead");
    world.round().await;
    let name = world.repository.objects(|it| it.to_string().starts_with("bodies/"))[0].name;
    for kind in [ErrorKind::Denied, ErrorKind::Unavailable] {
        for repository in [world.open().await, patient(&world).await] {
            fail_reads(&world, name.to_string(), kind);
            let started = Instant::now();
            for _ in 0..2 {
                let error = world.read(&repository, 3, ANN).await.unwrap_err();
                assert_eq!((error.code(), error.object()), ("OBJECT_UNREADABLE", Some(name)));
                assert!(error.is_damage() && !error.to_string().contains("credentials"), "{error}");
            }
            assert!(started.elapsed() < 2 * LIMIT, "it is waited for twice");
            let saved = repository.mailbox(&repository.point(3).await.unwrap(), ANN).await.unwrap();
            let bodies = repository.bodies(&saved.bodies, saved.body_hashes());
            let bodies: Vec<_> = bodies.map(|it| it.content.is_ok()).collect().await;
            assert_eq!(bodies, [true, true, false]);
            world.read(&repository, 3, BEN).await.unwrap();

            world.target.heal();
            world.read(&repository, 3, ANN).await.unwrap();
            repository.verify(name).await.unwrap();
            assert_eq!(repository.problems(1), []);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_error_of_all_objects_is_not_damage() {
    let world = World::with_rounds(3).await;
    for kind in [ErrorKind::Denied, ErrorKind::Unavailable] {
        world.target.heal();
        let (repository, started) = (patient(&world).await, Instant::now());
        fail_reads(&world, String::new(), kind);
        let error = world.read(&repository, 3, ANN).await.unwrap_err();
        assert_eq!((error.code(), repository.problems(1)), (kind.code(), Vec::new()));
        assert!(started.elapsed() < 2 * LIMIT);
    }
}

#[tokio::test(start_paused = true)]
async fn a_patient_reader_outlasts_an_outage_and_throttling() {
    let world = World::random(3, 10).await;
    let (mut dice, end) = (Dice::new(3, "throttling"), Instant::now() + LIMIT / 2);
    world.target.inject(move |_, _| {
        (Instant::now() < end || dice.below(10) < 3).then_some(Fault::Fail(ErrorKind::Unavailable))
    });
    let repository = patient(&world).await;
    for id in world.protected(10) {
        world.read(&repository, 10, id).await.unwrap();
    }
    assert_eq!(repository.problems(1), []);
}

#[tokio::test]
async fn the_early_bodies_of_an_unreadable_segment_are_still_needed() {
    let mut world = World::with_rounds(2).await;
    world.base(ANN).await;
    world.base(BEN).await;
    for sends_ahead in [true, false] {
        world.sends_ahead = sends_ahead;
        world.rounds(1).await;
    }
    world.dag().await;
    fail_reads(&world, world.segment(3).to_string(), ErrorKind::Denied);
    let repository = world.open().await;
    let needs = repository.needs(4..=u64::MAX, None).await.unwrap();
    let early =
        repository.objects(|it| it.kind == Kind::Bodies { number: 2 } && needs.contains(it));
    assert_eq!((needs.first_segment(), early.len()), (3, 2));
}

#[tokio::test]
async fn a_forbidden_config_does_not_stop_a_reader() {
    let world = World::with_rounds(2).await;
    fail_reads(&world, "config".to_owned(), ErrorKind::Denied);
    world.read(&world.open().await, 2, ANN).await.unwrap();
}

fn start(jump: u32) -> Restore {
    let (time, scope) = (time_of(5), Scope::Dag);
    Restore { time, point: 1, dag: DAG, jump, scope, trust_until: None, is_finished: false }
}

#[tokio::test]
async fn marks_in_a_directory_count_once_and_only_for_their_repository() {
    let (world, other) = (World::with_rounds(1).await, World::new().await);
    let folder = tempfile::tempdir().unwrap();
    assert!(MarkDirectory(folder.path().join("typo")).read(&world.repository).is_err());
    let directory = MarkDirectory(folder.path().to_owned());
    for (repository, jump) in [(&world, 9), (&other, 8), (&world, 7)] {
        directory.write(&repository.repository, start(jump)).unwrap();
    }
    let mut marks = Marks { restores: vec![start(9)], ..Marks::default() };
    directory.add_to(&mut marks, &world.repository).unwrap();
    assert_eq!(marks.restores, [start(9), start(7)]);
    let mut marks = Marks::default();
    directory.add_to(&mut marks, &world.open_trusting(Some(time_of(2))).await).unwrap();
    assert_eq!((marks.restores.len(), marks.untrusted_restores.len()), (0, 2));
}

#[test]
fn an_abandonment_ends_its_own_restore_and_no_other() {
    let other = Restore { scope: Scope::Database("db1".into()), ..start(2) };
    let restores = vec![start(1), other.clone(), start(1).abandonment(time_of(6))];
    assert!(restores[2].is_abandonment() && !restores[0].is_abandonment());
    assert_eq!(Marks { restores, ..Marks::default() }.unfinished_restores(), [&other]);
}
