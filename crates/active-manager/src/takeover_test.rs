use alloc::vec;

use dag_types::{DatabaseId, LogId};

use super::*;
use crate::control::command::{ActivateSite, ConfirmLink, EndMerge, ReformDatabase};
use crate::control::{Command, CreateDatabase, FormControl, LineageLink, Order, form_control};
use crate::reform::Verdict;
use crate::scene::{Scene, TERM};
use crate::site::Fate;

fn without(lost: &[u64]) -> Scene {
    let mut scene = Scene::new("A1 A2 B3 B4", &["DB1"]);
    for copy in &mut scene.reports.copies {
        copy.last = LogId { term: 1, index: 9 };
        copy.replica =
            scene.control.database(copy.database).unwrap().replica_on(copy.node).unwrap().id();
    }
    for node in lost {
        scene.lose(*node);
        scene.node(*node).control_copy_runs = false;
    }
    scene
}

fn participant(node: u64, applied: u64) -> Participant {
    with_log(node, applied, LogId { term: 1, index: applied }, &[LogId { term: 1, index: 0 }])
}

fn with_log(node: u64, applied: u64, last: LogId, terms: &[LogId]) -> Participant {
    let copy = Survivor {
        node: NodeId(node),
        replica: Default::default(),
        last,
        committed: Some(LogId { term: 1, index: applied }),
        terms: terms.into(),
        voters: vec![],
        joint: false,
        whole: None,
    };
    let (control, voters) = (Some((Generation::FIRST, copy)), [1, 2, 3].map(NodeId).into());
    Participant { node: NodeId(node), control, voters, objections: vec![] }
}

fn planned(scene: &Scene, named: &[u64]) -> Activation {
    let named: Vec<NodeId> = named.iter().copied().map(NodeId).collect();
    plan(&scene.control, &scene.reports, &[], ("B", &named))
}

fn failing(plan: &Activation) -> Vec<&str> {
    plan.checks.iter().filter(|check| !check.passed).map(|check| check.name).collect()
}

fn form(scene: &mut Scene, (site, former): (&str, u64), lost: &str) {
    let id = link_id(&scene.control, &scene.reports, (site, NodeId(former)), 5);
    let chain = scene.control.chain().unwrap().taken_over(id, &[]);
    let mut links: Vec<LineageLink> = chain.links().iter().map(LineageLink::of).collect();
    links.last_mut().unwrap().awaited = scene.control.data_nodes(site).map(|it| it.0).collect();
    let order = ActivateSite { site: site.into(), lost: vec![lost.into()], ..Default::default() };
    let command = Command { order: Some(Order::ActivateSite(order)), ..Command::default() };
    let form = FormControl { command, links, former, ..FormControl::default() };
    let formed = form_control(&scene.state, LogId::default(), &form).unwrap();
    scene.state.write(formed.writes);
    scene.state.check_digest();
    scene.control = ControlState::read(&scene.state).unwrap().unwrap();
    assert_eq!(scene.control.chain().unwrap(), chain);
}

fn reform(scene: &mut Scene, node: u64) {
    let database = scene.database("DB1");
    scene.done(Order::ReformDatabase(ReformDatabase {
        database: database.database,
        generation: database.generation,
        node,
        replica: database.replica_on(NodeId(node)).unwrap().replica,
        operation: 1,
        term: TERM,
        missing_after_ms: Some(77),
        ..ReformDatabase::default()
    }));
}

#[test]
fn the_node_with_the_best_control_log_forms_and_only_without_a_majority() {
    let all = [participant(3, 8), participant(4, 9), participant(5, 9)];
    assert_eq!(former(&all), Some(&all[1]));
    for (lost, needed) in [(&[1][..], false), (&[3, 4], false), (&[1, 2], true), (&[2, 3], true)] {
        let scene = without(lost);
        assert_eq!(is_needed(&scene.control, &scene.reports, &all[1]), needed, "{lost:?}");
    }
}

#[test]
fn the_former_has_every_control_entry_that_a_survivor_has_in_its_log() {
    let id = |term, index| LogId { term, index };
    let longer = with_log(5, 8, id(1, 12), &[id(1, 0)]);
    assert_eq!(former(&[participant(4, 9), longer.clone()]), Some(&longer));
    let deposed = with_log(5, 8, id(2, 9), &[id(1, 0), id(2, 9)]);
    assert_eq!(former(&[participant(4, 9), deposed]), Some(&participant(4, 9)));
}

#[test]
fn every_silent_node_has_to_be_named_and_none_that_answers() {
    let scene = without(&[1, 2, 4]);
    let unnamed = planned(&scene, &[1, 2]);
    assert_eq!(failing(&unnamed), ["surely-lost"]);
    assert!(unnamed.checks[4].advice.contains("`--lost A,"), "{:?}", unnamed.checks);
    let found = planned(&scene, &[1, 2, 4]);
    assert_eq!((failing(&found), &found.token), (vec![], &unnamed.token));
    assert_ne!(found.token, planned(&without(&[1, 2]), &[]).token);
    assert!(matches!(found.databases[1].fate, Fate::GoesOn(NodeId(3), Verdict::Unknown, _)));
    assert_eq!(failing(&planned(&scene, &[1, 2, 3, 4])), ["lost-is-silent"]);
    assert!(link_id(&scene.control, &scene.reports, ("B", NodeId(3)), 0).is_by_minority());
    assert!(planned(&without(&[2, 3]), &[2, 3]).lost.is_empty(), "half of each site is left");
}

#[test]
fn no_gate_opens_before_more_than_half_of_the_site_have_the_link() {
    let mut scene = without(&[1, 2]);
    form(&mut scene, ("B", 3), "A");
    let opens = |scene: &Scene, site| scene.control.registry().unwrap().site(site).unwrap().started;
    assert!(!opens(&scene, "B") && !is_confirmed(&scene.control, |node| node.0 == 3));
    assert!(is_confirmed(&scene.control, |node| node.0 >= 3));
    scene.done(Order::ConfirmLink(ConfirmLink { term: TERM }));
    assert!(opens(&scene, "B") && !opens(&scene, "A"));
}

#[test]
fn the_other_side_of_a_fork_has_to_be_named_once_it_is_silent() {
    for (answers, expected) in [(true, &[][..]), (false, &["surely-lost"])] {
        let mut scene = without(&[1, 2]);
        for node in [1, 2] {
            let report = scene.node(node);
            (report.apart, report.answers_apart) = (Some(Kinship::Forked), answers);
        }
        assert_eq!(failing(&planned(&scene, &[])), expected);
        assert!(failing(&planned(&scene, &[1, 2])).is_empty());
    }
}

#[test]
fn sites_that_go_on_apart_give_out_different_numbers() {
    let numbers = |site, former, lost| {
        let mut scene = without(&[]);
        form(&mut scene, (site, former), lost);
        reform(&mut scene, former);
        let (request_id, name) = ("new".into(), "DB2".into());
        scene.run(Order::CreateDatabase(CreateDatabase { request_id, name, ..Default::default() }));
        let [control, old, new] = ["control", "DB1", "DB2"].map(|name| scene.database(name));
        let mut numbers = vec![control.generation.into(), old.generation.into(), new.database];
        numbers.extend([control, old, new].iter().flat_map(|it| &it.replicas).map(|it| it.replica));
        numbers.extend(scene.control.operations.iter().map(|known| known.operation));
        numbers
    };
    let (dallas, los_angeles) = (numbers("A", 1, "B"), numbers("B", 3, "A"));
    assert!(dallas.iter().all(|number| !los_angeles.contains(number)), "{dallas:?}");
}

#[test]
fn a_loss_is_named_until_every_node_has_merged() {
    let mut scene = without(&[1, 2]);
    form(&mut scene, ("B", 3), "A");
    let before = scene.control.pending_merge(NodeId(1)).unwrap();
    reform(&mut scene, 3);
    let end = |node, round| Order::EndMerge(EndMerge { node, round, ..EndMerge::default() });
    assert_eq!(scene.refused(end(1, before)), "merge-round");
    for node in 1..=4 {
        assert_eq!(planned(&scene, &[]).databases[1].earlier[0].after_ms, 77);
        scene.done(end(node, scene.control.pending_merge(NodeId(node)).unwrap()));
    }
    assert_eq!(scene.control.open_losses(DatabaseId(16)), []);
}

#[test]
fn a_merge_withdraws_access_but_not_from_the_last_operator_or_a_member() {
    use dag_types::Role::{Delegate, Mail, Operator, Support, Viewer};
    use dag_types::Roles;

    use crate::control::access::{self, AccessChange, AccessEntry, ChangeAccess, GrantRecord};
    let mut scene = without(&[1, 2]);
    form(&mut scene, ("B", 3), "A");
    let gateway = alloc::format!("clients/gateway-{}", scene.control.name_of(NodeId(3)));
    let record = |name: &str, roles: &[_], blocked| GrantRecord {
        name: name.into(),
        roles: Roles::of(roles).0,
        blocked,
    };
    let granted = [
        record("ann", &[Operator], false),
        record("bob", &[Support, Viewer], false),
        record(&gateway, &[Mail], false),
        record("web", &[Delegate, Operator], false),
        record("zed", &[Operator], false),
    ];
    let entries = granted.clone().map(|it| AccessEntry { name: it.name, roles: it.roles }).into();
    let change = AccessChange::Grant.into();
    scene.done(Order::ChangeAccess(ChangeAccess { change, entries, by_settings: false }));

    let [ann, _, gateway, ..] = granted;
    let eve = record("eve", &[], true);
    let withdrawn = alloc::vec![
        ann.clone(),
        record("bob", &[Support], false),
        gateway.clone(),
        eve.clone(),
        record("web", &[Delegate], false),
        record("zed", &[], true),
    ];
    let round = scene.control.pending_merge(NodeId(1)).unwrap();
    scene.done(Order::EndMerge(EndMerge { node: 1, round, withdrawn, ..EndMerge::default() }));
    let expected =
        [ann, record("bob", &[Viewer], false), gateway, eve, record("zed", &[Operator], true)];
    assert_eq!(access::grants(&scene.state).unwrap(), expected);
    assert_eq!((scene.control.access.operators, scene.control.access.names), (1, 5));
}

#[test]
fn an_old_copy_with_missing_mail_is_kept_until_it_is_released() {
    use crate::control::merge::{KeptCopy, MergeResult, ReleaseOldCopies};
    let kept = KeptCopy { database: 16, generation: 1, missing: 2 };
    for result in [
        MergeResult { kept: alloc::vec![kept], ..MergeResult::default() },
        MergeResult {
            unreadable: alloc::vec!["kept: database 16, generation 1, known missing 2".into()],
            ..MergeResult::default()
        },
    ] {
        let mut scene = without(&[1, 2]);
        form(&mut scene, ("B", 3), "A");
        reform(&mut scene, 3);
        let round = scene.control.pending_merge(NodeId(1)).unwrap();
        scene.done(Order::EndMerge(EndMerge { node: 1, round, result, ..EndMerge::default() }));
        assert!(scene.control.keeps_copy(NodeId(1), DatabaseId(16), dag_types::Generation(1)));
        assert_eq!(scene.control.kept_copies(NodeId(1)), [kept]);
        assert!(scene.control.kept_copies(NodeId(2)).is_empty());
        scene.done(Order::ReleaseOldCopies(ReleaseOldCopies {}));
        assert!(scene.control.kept_copies(NodeId(1)).is_empty());
        assert!(scene.control.pending_merge(NodeId(2)).is_some());
    }
}
