//! What is needed is enough, and what is not needed can go.

use std::collections::BTreeSet;

use super::world::*;
use crate::{ExpiryBounds, Hold, Kind, Marks, Problem};

#[tokio::test]
async fn the_retained_points_are_readable_after_everything_else_is_deleted() {
    let mut deleted = BTreeSet::new();
    for seed in 10..14 {
        let world = World::random(seed, 30).await;
        for first in [12, 19, 24, 30] {
            let protected: Vec<_> = (first..=30).map(|it| (it, world.protected(it))).collect();
            let needs = world.repository.needs(first..=u64::MAX, None).await.unwrap();
            for object in world.repository.objects(|name| !needs.contains(name)) {
                world.repository.delete(object.name).await.unwrap();
                deleted.insert(object.name.to_string().split('/').next().unwrap().to_owned());
            }
            let repository = world.open().await;
            for (number, ids) in protected {
                for id in ids {
                    world.read(&repository, number, id).await.unwrap();
                }
            }
            assert_eq!(repository.problems(needs.first_segment()), [], "seed {seed}");
            assert_eq!(repository.due_rollups(&[3, 9], needs.first_segment()), []);
        }
    }
    assert!(deleted.iter().eq(["bases", "bodies", "dag", "rollups", "segments"]), "{deleted:?}");
}

#[tokio::test]
async fn a_held_mailbox_is_readable_after_everything_else_is_deleted() {
    for seed in 14..18 {
        let world = World::random(seed, 24).await;
        let held: Vec<_> = (10..=17).filter(|it| world.protected(*it).contains(&ANN)).collect();
        let needs = world.repository.needs(10..=17, Some(ANN)).await.unwrap();
        for object in world.repository.objects(|name| !needs.contains(name)) {
            world.repository.delete(object.name).await.unwrap();
        }
        let repository = world.open().await;
        for number in held {
            world.read(&repository, number, ANN).await.unwrap();
        }
        assert_eq!((repository.bases(BEN.into()), repository.bases(CAT.into())), (vec![], vec![]));
    }
}

#[tokio::test]
async fn a_missing_point_is_lost_if_a_hold_covers_it_and_otherwise_expired() {
    let mut world = World::with_rounds(3).await;
    world.base(ANN).await;
    world.rounds(9).await;
    let repository = &world.repository;
    repository.set_keep(time_of(3).duration_since(time_of(1)).unsigned_abs());
    repository.delete(world.segment(2)).await.unwrap();
    let needs = repository.needs(1..=5, Some(ANN)).await.unwrap();
    let (time, until, contents) = (time_of(12), time_of(100), repository.hold_contents(&needs));
    let hold = Hold { time, mailbox: ANN, first: 1, last: 5, until, contents: Some(contents) };
    let marks = Marks { holds: vec![hold], ..Marks::default() };
    repository.set_holds(&marks, time);
    repository.delete(world.segment(7)).await.unwrap();
    assert_eq!(
        repository.problems(10),
        [],
        "one expired before the hold, and one after its points"
    );

    repository.note_expiry(ExpiryBounds { point: 10, segment: 8 });
    repository.set_keep(std::time::Duration::from_secs(86_400));
    assert_eq!(repository.problems(1), [], "a longer `keep` does not turn expiry into a loss");
    repository.delete(world.segment(4)).await.unwrap();
    for base in repository.objects(|it| matches!(it.kind, Kind::Base { .. })) {
        repository.delete(base.name).await.unwrap();
    }
    let problems = repository.problems(10);
    let [gap @ Problem::Gap { first: 4, last: 4, .. }, Problem::HeldBase { number: 3, .. }] =
        &problems[..]
    else {
        panic!("{problems:?}")
    };
    assert!(!repository.has_expired(gap));
    repository.set_holds(&marks, until);
    assert!(repository.problems(10).is_empty() && repository.has_expired(gap));
}

#[tokio::test]
async fn bodies_that_went_ahead_under_an_earlier_number_stay_as_long_as_their_segment() {
    let mut world = World::with_rounds(2).await;
    world.base(ANN).await;
    world.base(BEN).await;
    world.sends_ahead = true;
    world.rounds(1).await;
    world.dag().await;
    let needs = world.repository.needs(3..=u64::MAX, None).await.unwrap();
    let unneeded: Vec<_> = world.repository.objects(|name| !needs.contains(name));
    assert!(unneeded.iter().map(|it| it.name).eq([world.segment(1), world.segment(2)]));
    assert_eq!(world.repository.objects(|it| it.kind == Kind::Bodies { number: 2 }).len(), 2);
}

#[tokio::test]
async fn a_point_whose_earlier_segments_have_expired_names_them() {
    let mut world = World::with_rounds(4).await;
    world.dag().await;
    world.rounds(1).await;
    world.base(ANN).await;
    for object in world.repository.objects(|it| is_segment(it) && it.kind.point() < Some(4)) {
        world.repository.delete(object.name).await.unwrap();
    }
    let repository = world.open().await;
    assert_eq!(repository.oldest().unwrap().number, 4);
    let error = world.read(&repository, 4, ANN).await.unwrap_err();
    assert!(error.to_string().contains("Segments 1 to 3 are missing"), "{error}");
    world.read(&repository, 5, ANN).await.unwrap();
}

#[tokio::test]
async fn deleting_an_object_removes_all_its_versions() {
    let world = World::with_rounds(1).await;
    let name = world.segment(1);
    world.plant(&name.to_string(), b"later").await;
    world.target.hide(&name.to_string());
    world.repository.delete(name).await.unwrap();
    assert_eq!(
        (world.target.names(), world.repository.totals()),
        (vec!["config".to_owned()], (0, 0))
    );
}
