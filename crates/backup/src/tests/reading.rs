//! An undamaged repository gives back what was saved.

use std::collections::BTreeSet;
use std::time::Duration;

use backup_target::{ErrorKind, Fault, Operation};
use dag_types::{DagId, Write};
use futures::{StreamExt as _, TryStreamExt as _};
use mailbox::backup::Counters;
use mailbox::map_view::MapView;

use super::world::*;
use crate::{Error, MailboxEntry, MailboxRef, PointHeader};

#[tokio::test]
async fn every_mailbox_is_read_at_every_point() {
    let mut unprotected = 0;
    for seed in 0..4 {
        let world = World::random(seed, 28).await;
        let repository = world.open().await;
        for number in 1..=world.number() {
            for (mailbox, (entry, _)) in &world.truth(number).mailboxes {
                let is_protected = world.protected(number).contains(&mailbox.id);
                assert_eq!(repository.protection(number).covers(entry), is_protected);
                let expected = Error::Unprotected { mailbox: *mailbox, point: number };
                let error = world.read(&repository, number, mailbox.id).await.err();
                assert_eq!(error, (!is_protected).then_some(expected), "seed {seed}");
                unprotected += usize::from(!is_protected);
            }
        }
        for object in repository.objects(|_| true) {
            repository.verify(object.name).await.unwrap();
        }
        assert_eq!(repository.problems(1), []);
    }
    assert!(unprotected > 0, "the seeds include mailboxes that wait for a base");
}

#[tokio::test]
async fn a_history_has_every_change_and_a_mailbox_can_follow_it_with_or_without_stops() {
    for (seed, stride) in [(4, 1), (5, 1), (6, 3), (7, 5)] {
        let world = World::random(seed, 28).await;
        let repository = world.open().await;
        for id in world.protected(2) {
            let state = |number: u64| world.truth(number).mailboxes.get(&id.into());
            let history = repository.history(id, 2, u64::MAX).await.unwrap();
            let changed = (3..=28).filter(|number| state(*number) != state(number - 1));
            let steps: Vec<_> =
                history.steps.iter().map(|it| (it.number, it.time, it.entry)).collect();
            let expected = changed.map(|it| (it, time_of(it), state(it).map(|(entry, _)| *entry)));
            assert_eq!((steps, history.unreadable), (expected.collect(), Vec::new()));

            let mut saved = world.read(&repository, 2, id).await.unwrap();
            let mut passed = BTreeSet::new();
            for step in history.steps.iter().step_by(stride) {
                let mut rows = saved.rows().clone();
                match repository.advance(&mut saved, step).await {
                    Err(Error::Unprotected { .. }) => assert_eq!(saved.rows(), &rows),
                    changes => {
                        for change in changes.unwrap() {
                            assert_eq!(rows.remove(&change.key), change.before);
                            rows.extend(change.after.map(|after| (change.key, after)));
                        }
                        let expected =
                            state(step.number).map(|it| it.1.clone()).unwrap_or_default();
                        assert_eq!((saved.rows(), &rows), (&expected, &expected));
                        passed.extend(referenced(&rows));
                    }
                }
            }
            world.read_bodies(&repository, &saved, passed).await.unwrap();
        }
    }
}

#[tokio::test]
async fn a_rollup_keeps_a_message_that_came_and_went_within_it() {
    let mut world = World::with_rounds(1).await;
    world.append(ANN, b"brief");
    world.round().await;
    world.expunge(ANN, 2);
    world.round().await;
    world.rollups(&[3]).await;
    let repository = world.open().await;
    let steps = repository.history(ANN, 1, 3).await.unwrap().steps;
    let counts: Vec<_> =
        steps.iter().map(|it| (it.entry.unwrap().messages, it.removed_messages)).collect();
    assert_eq!(counts, [(2, 0), (1, 1)]);
    let saved = world.read(&repository, 3, ANN).await.unwrap();
    assert_eq!(repository.body(&saved.bodies, &hash(b"brief")).await.unwrap(), &b"brief"[..]);
}

#[tokio::test]
async fn replaying_the_segments_gives_the_latest_point() {
    let world = World::random(8, 20).await;
    let repository = world.open().await;
    let (mut views, mut directory) = (std::collections::BTreeMap::new(), MapView::default());
    for number in 1..=20 {
        let changes = repository.changes(number).await.unwrap();
        assert_eq!((changes.is_fresh, changes.header), (number == 1, header(number)));
        for (mailbox, entry) in changes.mailboxes {
            match entry {
                Some(entry) if entry.entered < number => {}
                Some(entry) if !entry.needs_base => drop(views.insert(mailbox, MapView::default())),
                _ => drop(views.remove(&mailbox)),
            }
        }
        directory.write(changes.directory);
        for (mailbox, writes) in changes.rows.try_concat().await.unwrap() {
            views.get_mut(&mailbox).into_iter().for_each(|view| view.write(writes.clone()));
        }
        assert_eq!(directory.rows(), &world.truth(number).directory);
        assert!(number > 1 || views.len() == world.truth(1).mailboxes.len());
        for (mailbox, view) in &views {
            assert_eq!(view.rows(), &world.truth(number).mailboxes[mailbox].1);
        }
    }
}

#[tokio::test]
async fn a_time_selects_the_last_point_that_has_nothing_later() {
    let world = World::with_rounds(5).await;
    let (repository, tick) = (world.open().await, Duration::from_millis(1));
    let number = |at| repository.resolve(at).map(|point| point.number);
    assert_eq!(number(None), Ok(5));
    assert_eq!(number(Some(time_of(4))), Ok(4));
    assert_eq!(number(Some(time_of(4) - tick)), Ok(3));
    assert_eq!(number(Some(time_of(99))), Ok(5));
    assert_eq!(
        number(Some(time_of(1) - tick)).unwrap_err().to_string(),
        "There is no restore point at or before 2027-02-08T23:59:29.999Z. The oldest is at \
         2027-02-08T23:59:30Z."
    );
    assert!(
        world.segment(4).to_string().starts_with("segments/2027-02-09/000000000004-000000.000-")
    );
    let empty = World::new().await.repository;
    assert_eq!(empty.point_at(None).await.unwrap_err().code(), "NO_RESTORE_POINT");
}

#[tokio::test]
async fn a_point_knows_addresses_and_how_complete_each_mailbox_is() {
    let world = World::with_rounds(1).await;
    let stale = MailboxEntry {
        complete_until: Some(time_of(0)),
        ..world.truth(1).mailboxes[&BEN.into()].0
    };
    let mut writer = world.repository.segment_writer(world.last).unwrap();
    writer.set_mailbox(stale);
    world.repository.put_all(&writer.finish(header(2)).unwrap()).await.unwrap();

    let point = world.open().await.point_at(None).await.unwrap();
    assert_eq!(point.find("UserA1@Example.org").map(|it| it.id()), Some(ANN));
    assert_eq!(point.find("nobody@example.org"), None);
    let complete = |id| point.complete_until(point.entry(id).unwrap());
    assert_eq!(complete(ANN), Some(time_of(2) - Duration::from_secs(1)));
    assert_eq!((complete(BEN), point.all_complete_until()), (Some(time_of(0)), Some(time_of(0))));
    assert_eq!(point.entry(CAT).unwrap_err().code(), "MAILBOX_NOT_SAVED");
}

#[tokio::test]
async fn a_holding_mailbox_is_separate_from_the_real_one() {
    let world = World::with_rounds(1).await;
    let (real, rows) = world.truth(1).mailboxes[&ANN.into()].clone();
    let (key, value) = rows.into_iter().next().unwrap();
    let (mailbox, digest) =
        (MailboxRef::holding(ANN), mailbox::backup::RowSum::of([(&key, &value)]).digest());
    let mut writer = world.repository.segment_writer(world.last).unwrap();
    writer.add_rows(mailbox, [Write::Put { key, value }]).unwrap();
    writer.set_mailbox(MailboxEntry { mailbox, digest, entered: 2, ..real });
    world.repository.put_all(&writer.finish(header(2)).unwrap()).await.unwrap();
    world.rollups(&[2]).await;

    let repository = world.open().await;
    let point = repository.point(2).await.unwrap();
    assert_eq!(repository.mailbox(&point, mailbox).await.unwrap().rows().len(), 1);
    assert_eq!(repository.mailbox(&point, ANN).await.unwrap().entry, real);
}

#[tokio::test]
async fn a_description_is_of_the_points_own_dag() {
    let mut world = World::with_rounds(1).await;
    let describe = async |world: &World, number| {
        let repository = world.open().await;
        repository.description(&repository.point(number).await.unwrap()).await.unwrap()
    };
    assert_eq!(describe(&world, 1).await, None);
    world.rounds(1).await;
    world.dag().await;
    world.rounds(1).await;
    assert_eq!(describe(&world, 1).await.unwrap(), "at 2");
    assert_eq!(describe(&world, 3).await.unwrap(), "at 2");

    let writer = world.repository.segment_writer(world.last).unwrap();
    let restored = PointHeader { dag: DagId([9; 16]), ..header(4) };
    world.repository.put_all(&writer.finish(restored).unwrap()).await.unwrap();
    assert_eq!(describe(&world, 4).await, None);
    assert_eq!(world.open().await.dag().await, Ok(Some(DagId([9; 16]))));
}

#[tokio::test]
async fn the_highest_counters_include_states_that_were_rolled_back() {
    let mut world = World::with_rounds(2).await;
    let early = world.clone();
    world.rounds(3).await;
    // The database returns to its state at point 2, and the agent goes on.
    let mut world = World { truths: world.truths, last: world.last, bodies: world.bodies, ..early };
    world.round().await;
    world.rollups(&[3, 6]).await;

    let mut expected = Counters::default();
    for (key, value) in &world.truth(5).mailboxes[&ANN.into()].1 {
        expected.observe(key, value).unwrap();
    }
    assert_eq!(expected.uid_next[&INBOX], 6);
    let highest = world.open().await.highest_counters().await.unwrap();
    assert_eq!((highest.of(ANN), highest.unreadable), (expected, Vec::new()));
    assert_eq!(world.truth(6).mailboxes[&ANN.into()].0.messages, 2);
}

#[tokio::test]
async fn neighbouring_bodies_share_requests_and_a_single_one_is_read_by_range() {
    let mut world = World::with_rounds(0).await;
    (0..600).for_each(|seed| world.append(ANN, &noise(seed, 10_000)));
    world.round().await;
    world.base(ANN).await;
    let repository = world.open().await;
    let saved = repository.mailbox(&repository.point(1).await.unwrap(), ANN).await.unwrap();

    let requests = world.target.calls(Operation::Get);
    let bodies: Vec<_> = repository.bodies(&saved.bodies, saved.body_hashes()).collect().await;
    assert_eq!(bodies.len(), 600);
    assert!(bodies.into_iter().all(|it| it.content.unwrap() == world.bodies[&it.hash]));
    assert_eq!(world.target.calls(Operation::Get) - requests, 2);

    let bytes = world.target.bytes_read();
    repository.body(&saved.bodies, &hash(&noise(300, 10_000))).await.unwrap();
    assert!(world.target.bytes_read() - bytes <= 2 * (65_536 + 16));
}

#[tokio::test]
async fn a_target_that_is_down_is_not_damage_and_leaves_no_trace() {
    let world = World::with_rounds(3).await;
    world.base(ANN).await;
    world.rollups(&[3]).await;
    for failing in 0.. {
        let (repository, mut calls) = (world.open().await, 0);
        world.target.inject(move |_, _| {
            calls += 1;
            (calls > failing).then_some(Fault::Fail(ErrorKind::Unavailable))
        });
        let result = world.read(&repository, 3, BEN).await;
        world.target.heal();
        let Err(error) = result else { return assert!(failing > 2) };
        assert_eq!((error.code(), error.is_damage()), ("TARGET_UNAVAILABLE", false));
        world.read(&repository, 3, BEN).await.unwrap();
        assert_eq!(repository.problems(1), []);
    }
}
