use alloc::string::{String, ToString};
use alloc::vec;
use alloc::vec::Vec;

use dag_types::{DatabaseId, LogId, Millis, NodeId};

use super::{
    Activation, Failover, Fate, Ground, control_voters, failover, plan_activation, whole_again,
};
use crate::control::Order;
use crate::control::command::{ActivateSite, CopySuspension};
use crate::reform::Verdict;
use crate::report::GateReport;
use crate::scene::{Scene, TERM};

fn scene() -> Scene {
    let mut scene = Scene::new("A1 A2 B3 B4 C5w", &["DB1", "DB2"]);
    for copy in &mut scene.reports.copies {
        copy.last = LogId { term: 1, index: 9 };
        copy.replica =
            scene.control.database(copy.database).unwrap().replica_on(copy.node).unwrap().id();
    }
    scene
}

fn plan(scene: &Scene, site: &str, named: &[&str]) -> Activation {
    let named: Vec<NodeId> = named.iter().flat_map(|it| scene.control.data_nodes(it)).collect();
    plan_activation(&scene.control, (&scene.reports, Millis(5)), site, &named)
}

fn failing(plan: &Activation) -> Vec<&str> {
    plan.checks.iter().filter(|check| !check.passed).map(|check| check.name).collect()
}

fn fates(plan: &Activation) -> Vec<&Fate> {
    plan.databases.iter().map(|planned| &planned.fate).collect()
}

#[test]
fn where_all_answer_every_database_moves_and_nothing_is_given_up() {
    let scene = scene();
    let found = plan(&scene, "B", &[]);
    assert_eq!((failing(&found), found.lost.len(), found.is_so), (vec![], 0, false));
    assert!(fates(&found).iter().all(|fate| matches!(fate, Fate::Moves(_))), "{found:?}");
    assert!(plan(&scene, "A", &[]).is_so);
    assert_eq!(failing(&plan(&scene, "B", &["A"])), ["lost-is-silent"]);
}

#[test]
fn a_silent_site_is_given_up_and_its_databases_go_on() {
    let mut scene = scene();
    let before = plan(&scene, "B", &[]).token;
    scene.lose(1);
    assert_eq!(plan(&scene, "B", &[]).lost, Vec::<String>::new(), "one of its nodes answers");
    scene.node(2).last_heard = Millis(900);
    assert_eq!(
        failing(&plan(&scene, "B", &[])),
        ["sites-settled"],
        "it answered, and does no more"
    );
    scene.lose(2);
    let found = plan(&scene, "B", &[]);
    assert_eq!((failing(&found), &*found.lost), (vec![], &["A".to_string()][..]));
    let unknown = |fate: &&Fate| matches!(fate, Fate::GoesOn(_, Verdict::Unknown, _));
    assert!(fates(&found).iter().all(unknown), "{found:?}");
    assert_ne!(found.token, before);
    for copy in &mut scene.reports.copies {
        copy.whole = Some((Millis(7), copy.last));
    }
    let timed = plan(&scene, "B", &[]);
    let has_time = |fate: &&Fate| matches!(fate, Fate::GoesOn(_, _, Some(Millis(7))));
    assert!(fates(&timed).iter().all(has_time), "{timed:?}");
    assert_ne!(timed.token, found.token, "who accepts a time does not accept that none is known");
    for node in [3, 4] {
        let id = scene.database("DB1").id();
        scene.reports.copies.retain(|copy| (copy.database, copy.node) != (id, NodeId(node)));
    }
    assert_eq!(plan(&scene, "B", &[]).databases[1].fate, Fate::Waits);
}

#[test]
fn a_plan_waits_for_a_copy_that_is_being_opened() {
    let mut scene = scene();
    scene.copy("DB1", 3).is_opening = true;
    assert_eq!(failing(&plan(&scene, "B", &[])), Vec::<&str>::new(), "DB1 serves");
    scene.lose(1);
    scene.lose(2);
    assert_eq!(failing(&plan(&scene, "B", &[])), ["sites-settled"]);
}

#[test]
fn without_an_open_gate_a_person_has_to_name_the_lost_site() {
    let mut scene = scene();
    for node in [1, 2] {
        scene.lose(node);
    }
    for node in [1, 2, 3, 4] {
        scene.node(node).gate = GateReport::Closed("nobody grants".into());
    }
    assert_eq!(failing(&plan(&scene, "B", &[])), ["surely-lost"]);
    assert_eq!(failing(&plan(&scene, "B", &["A"])), Vec::<&str>::new());
    scene.lose(3);
    assert_eq!(failing(&plan(&scene, "B", &["A"])), Vec::<&str>::new(), "half of a site is enough");
    scene.lose(4);
    assert!(failing(&plan(&scene, "B", &["A"])).contains(&"site-answers"));
}

#[test]
fn a_site_is_whole_when_every_copy_on_its_living_nodes_is() {
    let mut scene = scene();
    assert!(whole_again(&scene.control, &scene.reports).is_empty(), "none was given up");
    scene.done(Order::ActivateSite(ActivateSite {
        site: "B".into(),
        lost: vec!["A".into()],
        activation: vec![9; 16].into(),
        term: TERM,
        ..ActivateSite::default()
    }));
    assert_eq!(whole_again(&scene.control, &scene.reports), ["A"]);
    scene.copy("DB1", 1).copy_queue = 1_000_000;
    assert!(whole_again(&scene.control, &scene.reports).is_empty());
    let mut electing = scene.reports.clone();
    for copy in electing.copies.iter_mut().filter(|it| it.database == DatabaseId(16)) {
        copy.status = dag_types::CopyStatus::DisconnectedAndHealthy;
        copy.group.voters.clear();
    }
    let mut state = scene.control.clone();
    let record = state.databases.iter_mut().find(|it| it.database == 16).unwrap();
    record.replicas.iter_mut().for_each(|copy| copy.voter = copy.node > 2);
    electing.idle.insert(DatabaseId(16), Millis(2_000));
    assert!(whole_again(&state, &electing).is_empty(), "an election hides no copy");
    scene.done(Order::SuspendCopy(CopySuspension { database: 16, node: 1, ..Default::default() }));
    assert_eq!(whole_again(&scene.control, &scene.reports), ["A"], "a suspended copy may lag");
    scene.lose(2);
    assert!(whole_again(&scene.control, &scene.reports).is_empty(), "half of its nodes");
    assert_eq!(scene.database("DB1").id(), DatabaseId(16));
}

#[test]
fn a_site_fails_over_by_itself_only_with_a_witness_and_little_missing() {
    let due = |change: fn(&mut Scene)| {
        let mut scene = scene();
        scene.control.settings.site_failover_ms = 30_000;
        for node in [1, 2] {
            scene.lose(node);
            scene.node(node).last_heard = Millis(30_000);
        }
        for copy in &mut scene.reports.copies {
            copy.whole = Some((Millis(scene.now - 35_000), copy.last));
        }
        change(&mut scene);
        failover(&scene.control, &scene.reports).map(|found| found.site)
    };
    assert_eq!(due(|_| {}).as_deref(), Some("B"));
    assert_eq!(due(|scene| scene.control.settings.site_failover_ms = 0), None);
    assert_eq!(due(|scene| scene.control.settings.site_failover_ms += 1), None);
    assert_eq!(due(|scene| scene.control.nodes[4].site = "B".into()), None, "no third place");
    assert_eq!(due(|scene| scene.reports.copies.iter_mut().for_each(|it| it.whole = None)), None);
}

#[test]
fn an_automatic_failover_counts_what_is_acknowledged_until_the_lease_ends() {
    let due = Failover {
        site: "B".into(),
        witness: NodeId(5),
        silent: vec![NodeId(1)],
        token: String::new(),
        silence: Millis(60_000),
        ground: Ground::Setting,
        whole_until: Some(Millis(100_000)),
    };
    for (wait, limit) in [(8_410, "at most 13.5 s"), (11_470, "at most 16.5 s")] {
        let check = |contact| due.check_loss(Millis(contact), Millis(wait));
        assert!(check(104_000).passed && !check(104_001).passed);
        assert_eq!(check(104_000).limit, limit);
    }
    let lossless = Failover { whole_until: None, ..due };
    assert!(lossless.check_loss(Millis(900_000), Millis(8_410)).passed);
}

#[test]
fn a_silent_node_keeps_its_vote_rather_than_leave_one_voter_and_never_gains_one() {
    let mut scene = Scene::new("A1 B2 C3w", &[]);
    let [a1, b1, witness] = [1, 2, 3].map(NodeId);
    assert_eq!(control_voters(&scene.control, &[b1]), [a1, b1, witness]);
    assert_eq!(control_voters(&scene.control, &[b1, witness]), [a1]);
    scene.control.databases[0].replicas.iter_mut().for_each(|copy| copy.voter = copy.node == 1);
    assert_eq!(control_voters(&scene.control, &[b1]), [a1]);
    assert_eq!(control_voters(&scene.control, &[]), [a1, b1, witness]);
}

#[test]
fn a_database_on_its_way_home_is_judged_by_the_voters_that_its_copies_know() {
    let mut scene = scene();
    let copies = scene.database("DB1").replicas;
    let in_alpha: Vec<_> = copies.iter().filter(|it| it.voter).map(|it| it.id()).collect();
    for copy in &mut scene.control.databases[2].replicas {
        copy.voter = copy.node != 2;
    }
    scene.mount("DB1", 3);
    for node in [1, 2] {
        scene.lose(node);
        scene.copy("DB1", node + 2).group.voters = in_alpha.clone();
    }
    let found = plan(&scene, "B", &[]);
    assert!(matches!(found.databases[1].fate, Fate::GoesOn(_, Verdict::Unknown, _)), "{found:?}");
}
