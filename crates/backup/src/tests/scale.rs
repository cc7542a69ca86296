//! The requests for a restore grow with the data that it reads, and not with the segments times the mailboxes.

use std::sync::Arc;
use std::time::Instant;

use backup_target::{Operation, Target as _};
use bytes::Bytes;
use dag_types::MailboxId;
use futures::stream::{self, StreamExt as _};
use mailbox::backup::RowSum;
use mailbox::keys;

use super::world::*;
use crate::write::{Packer, Sealer};
use crate::{HEAD, Kind, MailboxEntry, OBJECT_BYTES, ObjectName, ROLLUP_SPANS, millis, wire};

const DAY: u64 = ROLLUP_SPANS[1];

fn id(number: u64) -> MailboxId {
    MailboxId(*hash(&number.to_le_bytes()).first_chunk().unwrap())
}

fn row(id: MailboxId, day: u64) -> (Bytes, Bytes) {
    (keys::thread(id, day, day), noise(day, 20).into())
}

/// Every mailbox gets a row on every day. The segments within the days are names without content, which shows that
/// the reader needs none of them.
async fn restore_everything(days: u64, mailboxes: u64) {
    let world = World::new().await;
    let (key, repository) = (world.key.clone(), world.repository.config().id.clone());
    let sealer = Arc::new(Sealer { key, repository, object_bytes: OBJECT_BYTES });
    let segment = |number| {
        ObjectName::sign(
            &world.key,
            Kind::Segment { number, time_ms: millis(time_of(number)) },
            &[],
        )
    };
    for number in 1..=days * DAY {
        world.target.put(&segment(number).to_string(), Bytes::new()).await.unwrap();
    }
    for day in 0..days {
        let (first, last) = (day * DAY + 1, (day + 1) * DAY);
        let kind = Kind::Rollup { first, last, part: HEAD };
        let mut packer = Packer::new(sealer.clone(), kind);
        packer.index.previous = (day > 0).then(|| segment(first - 1));
        packer.index.segment = Some(segment(last));
        for id in (0..mailboxes).map(id) {
            let (key, value) = row(id, day);
            packer.add_row(id.into(), wire::Row { key, value: Some(value) });
        }
        world.repository.put_all(&packer.finish(kind)).await.unwrap();
    }
    let number = days * DAY + 1;
    let last =
        world.repository.segment_writer(Some(segment(number - 1))).unwrap().finish(header(number));
    let last = world.repository.put(&last.unwrap()[0]).await.unwrap().name;
    let mut dag = world.repository.dag_writer(last).unwrap();
    for id in (0..mailboxes).map(id) {
        dag.add_mailbox(MailboxEntry {
            mailbox: id.into(),
            database: DATABASE,
            digest: RowSum::of((0..days).map(|day| row(id, day))).digest(),
            messages: 0,
            size_bytes: 0,
            entered: 1,
            needs_base: false,
            complete_until: None,
        });
    }
    world.target.set_clock(time_of(number));
    world.repository.put_all(&dag.finish(b"").unwrap()).await.unwrap();

    let (start, before) = (Instant::now(), world.target.calls(Operation::Get));
    let repository = world.open().await;
    assert_eq!(repository.points().len() as u64, number);
    let point = repository.point_at(None).await.unwrap();
    let opened = start.elapsed();
    let reads = (0..mailboxes).map(|number| repository.mailbox(&point, id(number)));
    let mut results = stream::iter(reads).buffer_unordered(32);
    while let Some(saved) = results.next().await {
        assert_eq!(saved.unwrap().rows().len() as u64, days);
    }
    let requests = world.target.calls(Operation::Get) - before;
    println!(
        "opened in {opened:?}, read in {:?} with {requests} requests",
        start.elapsed() - opened
    );
    assert!(requests < 10 + days * (3 + mailboxes / 1_000), "{requests} requests");
    assert_eq!(repository.problems(1), []);
}

#[tokio::test]
async fn three_days_and_2_000_mailboxes_take_a_few_requests_a_day() {
    restore_everything(3, 2_000).await;
}

#[tokio::test]
#[ignore = "needs long-run"]
async fn a_month_and_10_000_mailboxes_take_a_few_requests_a_day() {
    restore_everything(30, 10_000).await;
}
