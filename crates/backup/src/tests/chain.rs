//! Forks, intruders with the key, and marks.

use std::sync::Arc;
use std::time::Duration;

use backup_target::Memory;
use dag_types::DagId;

use super::world::*;
use crate::{Erasure, Error, Hold, MailboxEntry, Mark, Marks, Problem, Repository, Restore, Scope};

fn restore(jump: u32, scope: Scope, is_finished: bool) -> Restore {
    let (time, dag) = (time_of(1), DagId([7; 16]));
    Restore { time, point: 1, dag, jump, scope, trust_until: None, is_finished }
}

#[tokio::test]
async fn of_two_segments_with_one_number_the_continued_one_counts_or_else_the_first() {
    let mut first = World::with_rounds(2).await;
    let mut second = World { repository: first.open().await, ..first.clone() };
    first.append(ANN, b"first");
    let early = first.round().await;
    first.base(ANN).await;
    second.append(ANN, b"second");
    let late = second.round().await;
    // The second upload arrives a moment after the first.
    let content = first.target.content(&late.to_string()).unwrap();
    first.target.lose(&late.to_string());
    first.target.advance(Duration::from_secs(1));
    first.plant(&late.to_string(), &content).await;

    first.repository.refresh().await.unwrap();
    assert_eq!(first.repository.problems(0), [Problem::Fork { abandoned: late }]);
    first.read(&first.open().await, 3, ANN).await.unwrap();

    second.rounds(1).await;
    let repository = second.open().await;
    assert_eq!(repository.problems(0), [Problem::Fork { abandoned: early }]);
    assert_eq!(repository.points().len(), 4);
    // The base of the abandoned branch is passed over.
    second.read(&repository, 3, ANN).await.unwrap();
    second.read(&repository, 4, ANN).await.unwrap();
    let needs = second.open().await.needs(4..=u64::MAX, None).await.unwrap();
    assert_eq!(needs.first_segment(), 1);
}

#[tokio::test]
async fn a_segment_that_continues_another_branch_is_not_read() {
    let mut first = World::with_rounds(1).await;
    let mut second = World { repository: first.open().await, ..first.clone() };
    first.append(ANN, b"first");
    first.round().await;
    second.append(BEN, b"second");
    let hidden = second.round().await;
    let orphan = second.round().await;
    first.target.lose(&hidden.to_string());
    let error = first.open().await.point_at(None).await.unwrap_err();
    assert_eq!((error.code(), error.object()), ("OBJECT_FOREIGN", Some(orphan)));
}

/// Schedule 12.
#[tokio::test]
async fn trust_until_ignores_the_false_history_and_erasures_of_an_intruder_with_the_key() {
    let world = World::with_rounds(3).await;
    world.target.set_clock(time_of(9));
    let intruder = world.open().await;
    // A longer branch from point 2 on, with earlier times, in which Ann is gone. Ben gets an empty base.
    let mut previous = world.segment(1);
    for number in 2..=5 {
        let mut writer = intruder.segment_writer(Some(previous)).unwrap();
        writer.remove_mailbox(ANN.into());
        let objects =
            writer.finish(crate::PointHeader { time: time_of(1), ..header(number) }).unwrap();
        previous = intruder.put(&objects[0]).await.unwrap().name;
    }
    intruder.write_rollup(1..=3).await.unwrap();
    let empty = MailboxEntry { digest: [0; 16], ..world.truth(3).mailboxes[&BEN.into()].0 };
    let base = intruder.base_writer(world.segment(3), &empty).unwrap().finish().unwrap();
    let dag = intruder.dag_writer(world.segment(3)).unwrap().finish(b"false").unwrap();
    intruder.put_all(&[base, dag].concat()).await.unwrap();
    intruder.write_mark(Mark::Erasure(Erasure { time: time_of(0), mailbox: BEN })).await.unwrap();

    let deceived = world.open().await;
    assert!(deceived.is_erased(BEN));
    assert!(deceived.point_at(None).await.unwrap().entry(ANN).is_err());

    let repository = world.open_trusting(Some(time_of(8))).await;
    assert_eq!(repository.resolve(None).unwrap().segment, world.segment(3));
    for (number, id) in [(2, ANN), (3, ANN), (3, BEN)] {
        world.read(&repository, number, id).await.unwrap();
    }
    assert_eq!(repository.marks().await.unwrap(), Marks::default());
    assert_eq!((repository.untrusted_objects(), repository.problems(0)), (8, Vec::new()));
}

#[tokio::test]
async fn a_restore_finds_its_own_mark_in_spite_of_trust_until() {
    let world = World::with_rounds(1).await;
    world.target.set_clock(time_of(9));
    let mark = restore(5, Scope::Dag, false);
    let repository = world.open_trusting(Some(time_of(2))).await;
    repository.write_mark(Mark::Restore(mark.clone())).await.unwrap();
    let marks = world.open_trusting(Some(time_of(2))).await.marks().await.unwrap();
    assert_eq!(marks, Marks { untrusted_restores: vec![mark], ..Marks::default() });
}

#[tokio::test]
async fn marks_are_read_back_and_a_lost_or_damaged_one_is_reported() {
    let world = World::with_rounds(1).await;
    let hold = Hold {
        time: time_of(1),
        mailbox: ANN,
        first: 1,
        last: 1,
        until: time_of(99),
        contents: None,
    };
    let erasure = Erasure { time: time_of(1), mailbox: BEN };
    let started = restore(5, Scope::Mailboxes(vec![ANN, BEN]), false);
    let mut names = Vec::new();
    for mark in
        [Mark::Hold(hold.clone()), Mark::Erasure(erasure.clone()), Mark::Restore(started.clone())]
    {
        names.push(world.open().await.write_mark(mark).await.unwrap().name);
    }
    world.repository.refresh().await.unwrap();
    let (holds, erasures, restores) = (vec![hold], vec![erasure], vec![started]);
    assert_eq!(
        world.repository.marks().await,
        Ok(Marks { holds, erasures, restores, ..Marks::default() })
    );

    world.target.lose(&names[0].to_string());
    world.target.corrupt(&names[1].to_string(), "");
    let repository = world.open().await;
    assert_eq!(repository.problems(0), [Problem::MissingMarks { first: 1, last: 1 }]);
    assert_eq!(repository.marks().await.unwrap().unreadable[0].object(), Some(names[1]));
    assert_eq!(world.read(&repository, 1, BEN).await.unwrap_err(), Error::Erased(BEN));
    assert_eq!(repository.history(BEN, 0, 1).await, Err(Error::Erased(BEN)));
    world.read(&repository, 1, ANN).await.unwrap();
}

#[tokio::test]
async fn a_receipt_shows_the_loss_of_a_mark_that_no_segment_has_followed() {
    let world = World::with_rounds(1).await;
    let erase = async |mailbox| {
        let mark = Mark::Erasure(Erasure { time: time_of(1), mailbox });
        world.open().await.write_mark(mark).await.unwrap().name.to_string()
    };
    erase(CAT).await;
    world.target.lose(&erase(BEN).await);
    let missing = [Problem::MissingMarks { first: 2, last: 2 }];
    world.repository.refresh().await.unwrap();
    assert_eq!(world.repository.problems(0), missing);

    let (original, elsewhere) = (world.open().await, Arc::new(Memory::new()));
    assert_eq!(original.problems(0), missing);
    let copy = original.start_copy(elsewhere.clone(), 0).await.unwrap();
    assert_eq!(original.copy_to(&copy, |_, _| {}).await, Ok(Vec::new()));
    let copy = Repository::open(elsewhere, world.key.clone(), None).await.unwrap();
    assert_eq!(copy.problems(0), missing);

    // The next mark does not hide the loss, and only a holder of the key can write a receipt.
    erase(ANN).await;
    let mut receipts = world.target.names();
    receipts.retain(|name| name.starts_with("config.mark-"));
    let [receipt] = &receipts[..] else { panic!("only the newest is kept: {receipts:?}") };
    world.plant(&receipt.replace("000000000003", "000000000009"), b"").await;
    assert_eq!(world.open().await.problems(0), missing);
}

#[test]
fn a_restore_is_unfinished_until_its_end_or_a_later_restore_of_the_dag() {
    let database = || Scope::Database("DB1".to_owned());
    let all = [
        (restore(1, database(), false), vec![1]),
        (restore(2, database(), false), vec![1, 2]),
        (restore(1, database(), true), vec![2]),
        (restore(3, Scope::Dag, false), vec![3]),
        (restore(4, Scope::Dag, false), vec![4]),
        (restore(4, Scope::Dag, true), vec![]),
    ];
    let mut marks = Marks::default();
    for (mark, expected) in all {
        marks.restores.push(mark);
        assert_eq!(
            marks.unfinished_restores().iter().map(|it| it.jump).collect::<Vec<_>>(),
            expected
        );
    }
}

#[tokio::test]
async fn a_refresh_finds_new_segments_and_a_reload_finds_lost_ones() {
    let mut world = World::with_rounds(2).await;
    let reader = world.open().await;
    world.sends_ahead = true;
    world.rounds(3).await;
    reader.refresh().await.unwrap();
    assert_eq!(reader.latest().unwrap().number, 5);
    world.read(&reader, 5, ANN).await.unwrap();

    let (name, content) =
        (world.segment(3).to_string(), world.target.content(&world.segment(3).to_string()));
    world.target.lose(&name);
    reader.reload().await.unwrap();
    assert!(matches!(reader.problems(0)[..], [Problem::Gap { first: 3, last: 3, .. }]));
    world.plant(&name, &content.unwrap()).await;
    reader.reload().await.unwrap();
    assert_eq!(reader.problems(0), []);
}

#[tokio::test]
async fn a_fresh_segment_needs_nothing_before_it() {
    let world = World::with_rounds(3).await;
    world.dag().await;
    let (entry, rows) = world.truth(3).mailboxes[&ANN.into()].clone();
    let entry = MailboxEntry { entered: 4, ..entry };
    let mut writer = world.repository.segment_writer(world.last).unwrap();
    writer.start_afresh();
    let puts = rows.clone().into_iter().map(|(key, value)| dag_types::Write::Put { key, value });
    writer.add_rows(ANN.into(), puts).unwrap();
    writer.set_mailbox(entry);
    world.repository.put_all(&writer.finish(header(4)).unwrap()).await.unwrap();
    world.rollups(&[4]).await;
    for name in world.target.names().iter().filter(|it| it.starts_with("dag/")) {
        world.target.corrupt(name, "");
    }
    let repository = world.open().await;
    let point = repository.point(4).await.unwrap();
    assert_eq!((point.mailboxes.len(), point.directory.len()), (1, 0));
    assert_eq!(repository.mailbox(&point, ANN).await.unwrap().rows(), &rows);
}

#[tokio::test]
async fn a_segment_with_a_huge_number_is_one_gap() {
    let world = World::with_rounds(2).await;
    let kind = crate::Kind::Segment { number: 999_999_999_997, time_ms: 1 };
    let previous = crate::ObjectName::sign(&world.key, kind, &[]);
    let writer = world.repository.segment_writer(Some(previous)).unwrap();
    world.repository.put_all(&writer.finish(header(3)).unwrap()).await.unwrap();
    let repository = world.open().await;
    assert_eq!(repository.due_rollups(&[2], 0), std::slice::from_ref(&(1..=2)));
    assert!(matches!(repository.problems(0)[..], [Problem::Gap { first: 3, .. }]));
    assert_eq!(repository.point_at(None).await.unwrap_err().code(), "SEGMENTS_MISSING");
}

#[tokio::test]
async fn trust_until_selects_no_later_point_of_a_directory_whose_clock_was_behind() {
    let (world, folder) = (World::with_rounds(3).await, tempfile::tempdir().unwrap());
    for name in world.target.names() {
        let path = folder.path().join(&name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(&path, world.target.content(&name).unwrap()).unwrap();
        let file = std::fs::File::options().write(true).open(&path).unwrap();
        file.set_modified(time_of(0).try_into().unwrap()).unwrap();
    }
    let target = Arc::new(backup_target::Directory::new(folder.path()));
    let repository = Repository::open(target, world.key.clone(), Some(time_of(2))).await.unwrap();
    for at in [None, Some(time_of(3))] {
        assert_eq!(repository.resolve(at).unwrap().number, 2);
    }
}
