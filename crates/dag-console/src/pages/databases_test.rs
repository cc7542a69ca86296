//! The list's order, filters and pages, and the page of one database.

use dag_api::admin::v1::{IndexStatus, SeedProgress};

use super::*;
use crate::watch::sample::{self, healthy, text};

/// DB70 is down, and the copy of DB9 on b2 has failed.
fn troubled() -> Snapshot {
    let mut status = healthy(3, 120);
    status.databases[69].active_node = 0;
    let copy = status.copies.iter_mut().find(|it| it.database_name == "DB9" && it.node_id == 4);
    let copy = copy.unwrap();
    copy.set_status(CopyStatus::Failed);
    copy.message = "its disk <failed>\u{202e}".into();
    copy.seed = Some(SeedProgress { bytes: 1_024, total_bytes: 4_096, ..Default::default() });
    status.copies.retain(|it| it.database_name != "DB1" || it.node_id != 4);
    sample::snapshot(vec![status])
}

fn listed(query: &str) -> Vec<String> {
    let filter = serde_urlencoded::from_str(query).unwrap();
    let page = text(&List::of(Frame::default(), &troubled(), &filter).unwrap());
    let names = page.split(' ').filter(|word| word.starts_with("DB"));
    names.map(str::to_owned).collect()
}

#[test]
fn the_worst_come_first_and_every_database_is_on_one_page() {
    assert_eq!(listed("")[..5], ["DB70", "DB9", "DB1", "DB2", "DB3"]);
    let mut all: Vec<String> = (1..=3).flat_map(|page| listed(&format!("page={page}"))).collect();
    assert_eq!(all.len(), 120);
    all.sort();
    all.dedup();
    assert_eq!(all.len(), 120);
    assert_eq!(listed("page=999"), listed("page=3"));
}

#[test]
fn filters_combine_and_take_names_as_people_type_them() {
    assert_eq!(listed("show=down"), ["DB70"]);
    assert_eq!(listed("show=findings&q=&node="), ["DB70", "DB9"]);
    assert_eq!(listed("q=+db12+&show="), ["DB12", "DB120"]);
    assert!(!listed("node=B2").contains(&"DB1".to_owned()));
    assert!(listed("node=nobody").is_empty());
    assert!(serde_urlencoded::from_str::<Filter>("show=everything").is_err());
}

#[test]
fn a_database_shows_its_copies_and_offers_plans_only_to_those_who_may_plan() {
    let snapshot = troubled();
    let page =
        |name, plans| One::of(Frame::default(), &snapshot, name, Allowed { plans, events: plans });
    let html = page("db9", true).unwrap().render().unwrap();
    assert!(html.contains(r"Its disk &#60;failed&#62;\u{202e}"), "{html}");
    assert!(html.contains("Seeding, 25 %") && html.contains("Plan switchover to a2…"), "{html}");
    assert!(!html.contains("Plan reseed on a1"), "the active copy cannot be reseeded");
    assert!(!text(&page("DB9", false).unwrap()).contains("Plan"));
    assert!(text(&page("directory", false).unwrap()).contains("It is active on a1 in alpha."));
    assert_eq!(page("DB999", true).err().unwrap().code, "not-found");
}

#[test]
fn a_copy_shows_its_index_with_the_cause_of_a_stall() {
    let mut status = healthy(3, 1);
    let copy = status.copies.iter_mut().find(|it| it.database_name == "DB1").unwrap();
    copy.index = Some(IndexStatus {
        words_enabled: true,
        backlog_messages: Some(700),
        word_bytes: 2 << 20,
        obstacle: "the disk is full".into(),
        ..Default::default()
    });
    let allowed = Allowed { plans: false, events: false };
    let page = One::of(Frame::default(), &sample::snapshot(vec![status]), "DB1", allowed).unwrap();
    let indexes: Vec<&str> = page.copies.iter().map(|copy| copy.index.as_str()).collect();
    assert_eq!(indexes[..2], ["2.0 MiB, 700 behind, stalled", "unknown"]);
    assert!(text(&page).contains("Indexing has stalled: the disk is full."), "{}", text(&page));
}

#[test]
fn an_unknown_state_is_not_an_empty_list() {
    let snapshot = sample::silenced(&sample::snapshot(Vec::new()));
    let page = text(&List::of(Frame::default(), &snapshot, &Filter::default()).unwrap());
    assert!(page.contains("No node has reported which databases exist."), "{page}");
    let one = One::of(Frame::default(), &snapshot, "DB1", Allowed { plans: true, events: true });
    assert_eq!(one.err().unwrap().code, "state-unknown");
}
