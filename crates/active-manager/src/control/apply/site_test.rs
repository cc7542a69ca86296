use alloc::string::{String, ToString};
use alloc::vec;
use alloc::vec::Vec;

use dag_types::{CopyStatus, DatabaseId, Kinship, NodeId};

use super::{needs_settling, voters};
use crate::control::command::{ActivateSite, SettleVoters, StartSite};
use crate::control::{Order, Outcome};
use crate::placement::control_voters;
use crate::scene::{Scene, TERM};
use crate::site::can_settle;

fn scene() -> Scene {
    Scene::new("A1 A2 B3 B4 C5w", &["DB1"])
}

fn activate(site: &str, lost: &[&str], id: u8) -> Order {
    Order::ActivateSite(ActivateSite {
        site: site.into(),
        lost: lost.iter().map(ToString::to_string).collect(),
        activation: vec![id; 16].into(),
        term: TERM,
        ..ActivateSite::default()
    })
}

fn electorate(scene: &Scene) -> Vec<u64> {
    control_voters(&scene.control.electorate()).voters.iter().map(|node| node.0).collect()
}

#[test]
fn a_site_that_is_given_up_counts_for_nothing_until_it_is_started() {
    let mut scene = scene();
    let before = scene.control.chain().unwrap();
    assert_eq!(electorate(&scene), [1, 2, 3, 4, 5]);
    scene.done(activate("B", &["A"], 9));
    let after = scene.control.chain().unwrap();
    assert_eq!(before.kinship(&after), Kinship::Newer);
    assert_eq!(scene.control.dag.primary_site, "B");
    assert_eq!(electorate(&scene), [3, 4, 5]);
    let registry = scene.control.registry().unwrap();
    assert!(!registry.site("A").unwrap().started && registry.site("B").unwrap().started);
    assert_eq!(scene.control.lineage[1].started_sites, ["B"]);

    // The same again changes nothing: one activation.
    for id in [9, 10] {
        let outcome = scene.run(activate("B", &["A"], id));
        assert!(matches!(outcome, Outcome::Changed(changed) if changed.was_so));
    }
    assert_eq!(scene.control.lineage.len(), 2);
    assert_eq!(scene.refused(activate("A", &["B"], 11)), "site-started");

    let start = || Order::StartSite(StartSite { site: "A".into(), term: TERM });
    scene.done(start());
    assert!(scene.control.is_started("A"));
    assert_eq!(scene.control.chain().unwrap(), after, "nobody closes his gate for it");
    assert_eq!(electorate(&scene), [1, 2, 3, 4, 5]);
}

#[test]
fn a_database_votes_without_the_site_that_was_given_up() {
    let mut scene = scene();
    let numbers = |nodes: Vec<NodeId>| nodes.iter().map(|node| node.0).collect::<Vec<_>>();
    let settle = || Order::SettleVoters(SettleVoters { database: 16, term: TERM });
    assert_eq!(numbers(voters(&scene.database("DB1"))), [1, 2, 3]);
    scene.done(activate("B", &["A"], 9));
    assert!(needs_settling(&scene.control, &scene.database("DB1")));
    scene.done(settle());
    assert_eq!(numbers(voters(&scene.database("DB1"))), [3, 4]);
    scene.done(Order::StartSite(StartSite { site: "A".into(), term: TERM }));
    scene.done(settle());
    let voting = numbers(voters(&scene.database("DB1")));
    assert_eq!((voting.len(), voting.contains(&3) && voting.contains(&4)), (3, true));
    assert_eq!(scene.control.database(DatabaseId(16)).unwrap().active_site, "B");
}

#[test]
fn the_votes_stay_until_a_majority_of_the_new_voters_runs() {
    let mut scene = scene();
    scene.done(activate("B", &["A"], 9));
    let is_due = |scene: &Scene| can_settle(&scene.control, &scene.reports, &scene.database("DB1"));
    assert!(is_due(&scene));
    scene.copy("DB1", 4).status = CopyStatus::Suspended;
    assert!(!is_due(&scene));
    scene.copy("DB1", 4).status = CopyStatus::Healthy;
    scene.lose(4);
    assert!(!is_due(&scene));
}

#[test]
fn a_lone_voter_gets_its_active_site_back_when_the_other_site_returns() {
    let mut scene = Scene::new("A1 A2 B3", &["DB1"]);
    let start = Order::StartSite(StartSite { site: "A".into(), term: TERM });
    for (order, active_site) in [(activate("B", &["A"], 9), ""), (start, "B")] {
        scene.done(order);
        assert!(needs_settling(&scene.control, &scene.database("DB1")));
        scene.done(Order::SettleVoters(SettleVoters { database: 16, term: TERM }));
        let database = scene.database("DB1");
        assert_eq!((voters(&database), &*database.active_site), (vec![NodeId(3)], active_site));
        assert!(!needs_settling(&scene.control, &database));
    }
}

#[test]
fn what_cannot_be_activated_is_refused_with_the_check() {
    let mut scene = scene();
    let refusals: Vec<String> = [
        activate("Z", &[], 9),
        activate("B", &["Z"], 9),
        activate("B", &["B"], 9),
        activate("B", &["A"], 8),
    ]
    .map(|order| scene.refused(order))
    .into();
    assert_eq!(refusals, ["site-known", "site-known", "other-site", "activation-id"]);
    let mut older = Scene::of_version(1, "A1 A2 B3 B4 C5w", &[]);
    assert_eq!(older.refused(activate("B", &["A"], 9)), "dag-version");
    // Where all answer only the primary site changes.
    scene.done(activate("B", &[], 0));
    assert_eq!((scene.control.lineage.len(), &*scene.control.dag.primary_site), (1, "B"));
}
