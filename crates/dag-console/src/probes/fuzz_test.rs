//! Neither a server's responses nor the record's files may stop the console.

use fuzzing::Target;
use service_health::availability::Record;
use service_health::probe::Component;

use super::{lmtp, trip};
use crate::state::probes::store;
use crate::state::probes::store::tests::{DAY_NUMBER, sample};

#[test]
fn probe_responses() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
    let samples = vec![lmtp::tests::DELIVERED.into(), trip::tests::responses(|body| body).into()];
    let words: &[&[u8]] =
        &[b"{18446744073709551615}\r\n", b"{0}\r\n", b"* BYE ", b"250-", "é".as_bytes()];
    fuzzing::run(Target { name: "probe responses", samples, words, longest: 1_000 }, |bytes| {
        let delivered = runtime.block_on(lmtp::tests::deliver(bytes));
        let collected = runtime.block_on(trip::tests::collect(bytes));
        u64::from(delivered.is_ok()) + 2 * u64::from(collected.is_ok())
    });
}

#[test]
fn availability_files() {
    let samples = store::lines(&sample(), DAY_NUMBER)
        .iter()
        .map(|it| serde_json::to_vec(it).unwrap())
        .collect();
    let words: &[&[u8]] = &[b"18446744073709551615", b"4294967295", b"86401", b"0", b"null"];
    fuzzing::run(Target { name: "availability files", samples, words, longest: 500 }, |bytes| {
        let mut record = Record::default();
        if let Ok(line) = serde_json::from_slice::<store::Line>(bytes) {
            line.load(&mut record, DAY_NUMBER);
        }
        let time = record.availability(record.databases(), Component::Reading, 0..2_000_000_000);
        assert!(time.good + time.failing <= 86_400 * u64::from(u32::MAX));
        u64::from(time.good > 0) + 2 * u64::from(time.failing > 0)
    });
}
