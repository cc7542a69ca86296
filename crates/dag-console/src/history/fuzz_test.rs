//! Files, notes and metrics that nobody wrote must never stop the console or break a graph.

use std::time::Duration;

use fuzzing::Target;
use serde::de::DeserializeOwned;

use super::reading::Reading;
use super::reading::tests::metrics;
use super::{graphs, timeline};
use crate::lock;
use crate::state::history::History;
use crate::state::history::events::Event;
use crate::state::history::events::tests::event;
use crate::state::history::notes::tests::note;
use crate::state::history::series::tests::MONDAY;
use crate::state::history::series::{Measure, Row, Sample, Series, Source, Tier};
use crate::state::journal;

/// Reads a file as it is, and again with correct checksums, so that changed values reach what is behind them.
fn records<T: DeserializeOwned>(bytes: &[u8]) -> Vec<T> {
    let mut found = Vec::new();
    journal::read(bytes, |it| found.push(it)).unwrap();
    let documents = bytes.split(|byte| *byte == b'\n').filter_map(|line| line.get(9..));
    found.extend(documents.filter_map(|it| serde_json::from_slice(it).ok()));
    found
}

#[test]
fn history_files() {
    let now = MONDAY + 600;
    let sample = Sample::at(MONDAY).with(Measure::Deliveries, Some(2.5));
    let row = Series::default().record(&Source::Dag, sample, now);
    let samples = vec![
        journal::encode(&[&row, &row]),
        journal::encode(&[Event::recorded(
            &event(MONDAY, "ann", "activate site", "site beta"),
            "1.aa",
        )]),
        journal::encode(&[note(MONDAY * 1_000)]),
    ];
    let words: &[&[u8]] = &[
        b"18446744073709551615",
        b"4294967295",
        b"-1",
        b"3e38",
        b"null",
        b"\\n",
        b"\\u202e",
        b"<",
    ];
    fuzzing::run(Target { name: "history files", samples, words, longest: 2_000 }, |bytes| {
        let history = History::default();
        let (rows, events, notes) = (records::<Row>(bytes), records(bytes), records(bytes));
        let answer = fuzzing::all(&[rows.len(), events.len(), notes.len()].map(|it| it as u64));
        let is_empty = rows.is_empty();
        for (row, tier) in rows.iter().flat_map(|row| Tier::ALL.map(|tier| (row, tier))) {
            lock(&history.series).load(tier, row.clone(), now);
        }
        history.record(&[], now);
        history.archive(events, now);
        history.annotate(notes, now).unwrap();
        let listed = timeline::card(&history, now).unwrap().to_string();
        assert!(!listed.contains('\u{202e}'), "{listed}");
        if !is_empty {
            let drawn = graphs::card(&history, now).unwrap().to_string();
            assert!(!drawn.contains("NaN") && !drawn.contains("inf"), "{drawn}");
        }
        answer
    });
}

#[test]
fn metrics_of_a_gateway() {
    let earlier = Reading::of_gateway(&metrics(1, 1), Duration::ZERO);
    let words: &[&[u8]] = &[b"NaN", b"+Inf", b"-1", b"1e300", b"le=\""];
    let samples = vec![metrics(90, 7).into_bytes()];
    fuzzing::run(
        Target { name: "metrics of a gateway", samples, words, longest: 2_000 },
        |bytes| {
            let reading =
                Reading::of_gateway(&String::from_utf8_lossy(bytes), Duration::from_secs(10));
            let latency =
                reading.and_then(|it| it.sample(earlier.as_ref(), 0).get(Measure::DeliveryLatency));
            assert!(latency.is_none_or(|it| it.is_finite() && it >= 0.0));
            latency.map_or(0, |it| 1 + it.min(20.0) as u64)
        },
    );
}
