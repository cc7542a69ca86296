//! Notes that nobody wrote must never stop the publisher or put markup on a page.

use fuzzing::Target;
use service_health::incident::{Note, Periods, Window};

use super::pages_test::{NOW_MS, Site, note};
use super::{feed, html, statuspage};
use crate::state::status_page::Request;
use crate::state::status_page::book::Record;

const WORDS: &[&[u8]] = &[
    b"18446744073709551615",
    b"null",
    b"<x>",
    b"\\u0000",
    b"\\u202e",
    b"resolved",
    b"new",
    b"999999d",
];

fn publish(notes: Vec<Note>) -> u64 {
    let site = Site::new(&Default::default(), "", notes);
    let publication = site.publication();
    let mut pages =
        vec![html::index(&publication), html::history(&publication), feed::render(&publication)];
    pages.extend(site.incidents.iter().map(|it| html::incident(&publication, it)));
    for page in pages.into_iter().map(Result::unwrap) {
        assert!(!page.contains("<x>") && !page.contains(['\0', '\u{202e}']), "{page}");
    }
    assert_eq!(statuspage::documents(&publication).len(), 8);
    site.incidents.iter().map(|it| 1 + it.latest().stage as u64).sum()
}

#[test]
fn public_notes_of_another_console() {
    let window = Some(Window { start_ms: NOW_MS, end_ms: NOW_MS + 9 });
    let notes = [note(1, 1, NOW_MS), note(2, 1, NOW_MS), Note { window, ..note(3, 3, NOW_MS) }];
    let samples = vec![serde_json::to_vec(&notes.each_ref().map(Record::of)).unwrap()];
    let target =
        Target { name: "public notes of another console", samples, words: WORDS, longest: 2_000 };
    fuzzing::run(target, |bytes| {
        let Ok(records) = serde_json::from_slice::<Vec<Record>>(bytes) else { return 0 };
        publish(records.into_iter().filter_map(Record::into_note).collect())
    });
}

#[test]
fn forms_for_public_notes() {
    let samples = vec![
        b"text=Hello&title=T&stage=identified&impact=degraded&services=reading&next_update=5m"
            .to_vec(),
        b"incident=new&text=Work&start=2026-12-24T22:00&duration=2h".to_vec(),
    ];
    fuzzing::run(
        Target { name: "forms for public notes", samples, words: WORDS, longest: 500 },
        |bytes| {
            let Ok(request) = serde_urlencoded::from_bytes::<Request>(bytes) else { return 0 };
            let Ok(draft) = request.draft("console-1", "ann", &[], NOW_MS) else { return 1 };
            draft
                .compose(&[], &Periods::default(), NOW_MS)
                .map_or(2, |note| 2 + publish(vec![note]))
        },
    );
}
