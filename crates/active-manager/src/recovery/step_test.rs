//! Draws outages, and obeys the status. The control log is real; what the nodes would report is modelled.

use alloc::vec;

use dag_types::{ActivationId, Candidacy, DatabaseId};

use super::*;
use crate::control::command::{
    ActivateSite, BeginOperation, ConfirmLink, CopySuspension, EndOperation, Ending, NodeOrder,
    ReformDatabase, SetNodePolicy,
};
use crate::control::{
    ActivationPolicy, Command, FormControl, LineageLink, OperationKind, Order, form_control,
};
use crate::eligibility::candidacy;
use crate::health::advice::Adviser;
use crate::health::{Code, findings};
use crate::recovery::{self, plan, restrictions_with_limit};
use crate::report::{GateReport, SalvageSummary};
use crate::salvage::{self, Remains};
use crate::scene::{Scene, TERM};
use crate::site::{SITES, plan_activation, serving};
use crate::{takeover, tolerance};

const CASES: u64 = 2_000;
const COMMANDS_MAX: usize = 3;
const SHAPES: [&str; 7] = [
    "A1 A2 A3",
    "A1 A2 C3w",
    "A1 A2 A3 A4 A5",
    "A1 B2 C3w",
    "A1 A2 B3 B4",
    "A1 A2 B3 B4 C5w",
    "A1 A2 A3 B4 B5",
];

struct Dice(blake3::OutputReader);

impl Dice {
    fn below(&mut self, limit: u8) -> u8 {
        let mut byte = [0];
        self.0.fill(&mut byte);
        byte[0] % limit
    }
}

fn databases(scene: &Scene) -> Vec<DatabaseRecord> {
    scene.control.databases.iter().filter(|it| it.id() != DatabaseId::CONTROL).cloned().collect()
}

/// Every copy has the same log, and knows its voters.
fn level(shape: &str) -> Scene {
    let mut scene = Scene::new(shape, &["DB1", "DB2"]);
    for copy in &mut scene.reports.copies {
        let record = scene.control.database(copy.database).unwrap();
        copy.replica = record.replica_on(copy.node).unwrap().id();
        copy.generation = record.generation();
        copy.group.voters = record.voters().map(|it| it.id()).collect();
        copy.last = LogId { term: 1, index: 9 };
        copy.whole = Some((Millis(scene.now), copy.last));
    }
    scene
}

fn draw(seed: u64) -> Scene {
    let mut dice = Dice(blake3::Hasher::new().update(&seed.to_le_bytes()).finalize_xof());
    let mut scene = level(SHAPES[usize::from(dice.below(7))]);
    for node in scene.control.nodes.clone().iter().map(|it| it.node) {
        let policy = SetNodePolicy { node, ..Default::default() };
        let blocked = Some(ActivationPolicy::Blocked.into());
        match dice.below(12) {
            0 => drop(scene.run(Order::DrainNode(NodeOrder { node }))),
            1 => drop(scene.run(Order::SetNodePolicy(SetNodePolicy { policy: blocked, ..policy }))),
            2 => {
                let limit = SetNodePolicy { maximum_active: Some(1), ..policy };
                scene.run(Order::SetNodePolicy(limit));
            }
            _ => {}
        }
    }
    for at in 0..scene.reports.copies.len() {
        let (now, lag) = (scene.now, u64::from(dice.below(3)));
        let copy = &mut scene.reports.copies[at];
        copy.last.index -= lag;
        copy.whole = Some((Millis(now - 1_000 * lag), copy.last));
        let (database, node, last_index) = (copy.database, copy.node.0, copy.last.index);
        match dice.below(12) {
            0 | 1 => copy.status = CopyStatus::Failed,
            2 => {
                let order =
                    CopySuspension { database: database.0, node, last_index, ..Default::default() };
                scene.run(Order::SuspendCopy(order));
            }
            3 => drop(scene.node(node).snapshots.insert(database, (7, Millis(now - 60_000)))),
            _ => {}
        }
    }
    for node in scene.control.nodes.clone().iter().map(|it| it.node) {
        if dice.below(3) == 0 {
            scene.lose(node);
            scene.node(node).last_heard = Millis(60_000);
        }
    }
    scene
        .reports
        .copies
        .iter_mut()
        .filter(|it| it.status == CopyStatus::Mounted)
        .for_each(|it| it.status = CopyStatus::Healthy);
    settle(&mut scene);
    scene
}

/// Opens the gates and holds the elections that the control log allows.
fn settle(scene: &mut Scene) {
    let Scene { control: state, reports, .. } = scene;
    let has_control = tolerance::of_control(state, reports).is_none_or(|it| it.can_lose.is_some());
    let is_open = |node: NodeId| has_control && state.is_started(state.site_of(node));
    reports.control.leader =
        reports.nodes.iter().find(|it| has_control && it.reachable).map(|it| it.node);
    for report in &mut reports.nodes {
        report.lineage = state.last_lineage();
        report.gate = match is_open(report.node) {
            true => GateReport::Open(Millis(8_000)),
            false => GateReport::Closed(String::new()),
        };
    }
    let was_active =
        Vec::from_iter(state.databases.iter().map(|it| (it.id(), reports.active(it.id()))));
    for log in &mut reports.witness_logs {
        log.running =
            reports.nodes.iter().any(|it| it.reachable && state.node(it.node).unwrap().witness);
    }
    for copy in &mut reports.copies {
        let is_new = state.database(copy.database).is_some_and(|it| it.reforming != 0);
        copy.status = match copy.status {
            CopyStatus::Failed | CopyStatus::ServiceDown => continue,
            _ if is_new => continue,
            _ if state.copy_policy(copy.database, copy.node).suspended => CopyStatus::Suspended,
            _ => CopyStatus::DisconnectedAndHealthy,
        };
        // A closed copy knows only the index at which it was suspended.
        copy.last.term = u64::from(copy.status != CopyStatus::Suspended);
    }
    for database in state.databases.iter().filter(|it| it.reforming == 0) {
        let is_running = |node: &NodeId| {
            let copy = reports.copy(database.id(), *node);
            copy.is_some_and(|it| it.status == CopyStatus::DisconnectedAndHealthy)
        };
        let witness = database.voting_witness().filter(|it| reports.reaches(it.node()));
        let mut running: Vec<NodeId> =
            database.voters().map(|it| it.node()).filter(is_running).collect();
        let has_majority = 2 * (running.len() + witness.iter().len()) > database.voters().count();
        let is_free = |node: &NodeId| {
            let leads = was_active.contains(&(database.id(), Some(*node)));
            let mailbox_databases = state.databases.iter().filter(|it| it.is_mailbox_database());
            let led = mailbox_databases.filter(|it| reports.active(it.id()) == Some(*node)).count();
            is_open(*node)
                && candidacy(Some(state), *node, database.id(), leads, led) == Candidacy::Freely
        };
        running.sort_by_key(|node| !was_active.contains(&(database.id(), Some(*node))));
        let active = running.into_iter().find(is_free).filter(|_| has_majority);
        for copy in &mut reports.copies {
            if (copy.database, Some(copy.node)) == (database.id(), active) {
                copy.status = CopyStatus::Mounted;
            }
        }
    }
}

fn describe(scene: &Scene) -> String {
    let copies = scene.reports.copies.iter().map(|it| {
        let votes = scene
            .control
            .database(it.database)
            .unwrap()
            .voters()
            .any(|voter| voter.node() == it.node);
        let found = restrictions_with_limit(&scene.control, &scene.reports, it.database, it.node);
        let found: Vec<String> = found.into_iter().map(|it| it.what).collect();
        let site = scene.control.site_of(it.node);
        format!(
            "{} on {site}{}: {:?}, votes: {votes}, {found:?}\n",
            it.database, it.node, it.status
        )
    });
    copies.collect()
}

/// The first command that the status advises against the outage.
fn advice(scene: &Scene) -> Option<String> {
    let found = findings(&scene.control, &scene.reports);
    let adviser = Adviser::new(&scene.control, &scene.reports, &found);
    let codes = [Code::ControlMajorityLost, Code::DatabaseMajorityLost, Code::ActivationBlocked];
    let urgent = codes.iter().flat_map(|code| found.iter().filter(move |it| it.code == *code));
    urgent.filter_map(|it| adviser.advice(it).command).next()
}

fn read_failed_copies(scene: &mut Scene) -> plan::Salvages {
    let unread: Vec<DatabaseRecord> =
        plan::to_be_read(&scene.control, &scene.reports).into_iter().cloned().collect();
    let mut salvages = plan::Salvages::new();
    for database in unread {
        let failed = salvage::failed_copies(&scene.control, &scene.reports, &database);
        let remains = failed.map(|it| Remains {
            node: it.node,
            generation: it.generation,
            replica: it.replica,
            last: it.last,
            ..Remains::default()
        });
        let remains: Vec<Remains> = remains.collect();
        for &Remains { node, generation, last, .. } in &remains {
            let summary = SalvageSummary { generation, last, ..SalvageSummary::default() };
            scene.copy(&database.name, node.0).salvage = Some(summary);
        }
        let (state, reports) = (&scene.control, &scene.reports);
        let left = survivors(reports, &database);
        salvages.insert(
            database.id(),
            salvage::plan_salvage(state, reports, &database, &left, None, &remains),
        );
    }
    salvages
}

/// Plans a recovery, and carries out what it does to the sites and the control group.
fn begin(scene: &mut Scene, command: &str) -> (Activation, Consent) {
    let site = recovery::site(&scene.control, &scene.reports).unwrap().clone();
    let lost = command.split("--lost ").nth(1).map_or("", |it| it.trim_end_matches(" --plan"));
    let nodes = scene.control.nodes.iter();
    let named = nodes.filter(|node| lost.split(',').any(|it| it == node.name || it == node.site));
    let named: Vec<NodeId> = named.map(|node| node.id()).collect();
    let forms = recovery::is_needed(&scene.control, &scene.reports);
    let found = if forms {
        let found = takeover::plan(&scene.control, &scene.reports, &[], (&site, &named));
        plan::without_control(&scene.control, &scene.reports, found)
    } else {
        let mut found = plan_activation(&scene.control, (&scene.reports, Millis(5)), &site, &named);
        plan::spare_sites(&scene.control, &scene.reports, &site, &mut found);
        let salvages = match found.lost.is_empty() {
            true => read_failed_copies(scene),
            false => plan::Salvages::new(),
        };
        plan::with_control(&scene.control, (&scene.reports, Millis(5)), found, &salvages)
    };
    let failed: Vec<_> = found.checks.iter().filter(|check| !check.passed).collect();
    assert!(failed.is_empty(), "the advised plan fails: {failed:?}");
    let consent = Consent::to(&scene.control, &scene.reports, &found);
    let former = scene.control.data_nodes(&site).find(|it| scene.reports.reaches(*it)).unwrap();
    let id: ActivationId = takeover::link_id(&scene.control, &scene.reports, (&site, former), 5);
    let paired = found.databases.iter().filter(|it| it.is_paired).map(|it| it.database.0).collect();
    let order =
        ActivateSite { site: site.clone(), lost: found.lost.clone(), paired, ..Default::default() };
    if forms {
        let chain = scene.control.chain().unwrap().taken_over(id, &[]);
        let mut links: Vec<LineageLink> = chain.links().iter().map(LineageLink::of).collect();
        links.last_mut().unwrap().awaited = vec![former.0];
        let lost_nodes = takeover::lost_nodes(&scene.control, &scene.reports, &site);
        let form = FormControl {
            command: Command { order: Some(Order::ActivateSite(order)), ..Command::default() },
            links,
            former: former.0,
            lost_nodes: lost_nodes.iter().map(|it| it.0).collect(),
            ..FormControl::default()
        };
        let formed = form_control(&scene.state, LogId::default(), &form).unwrap();
        scene.state.write(formed.writes);
        scene.done(Order::ConfirmLink(ConfirmLink { term: TERM }));
    } else if !found.lost.is_empty() {
        let nodes: Vec<NodeId> = scene.control.nodes.iter().map(|it| it.id()).collect();
        let activation = ActivationId::made_by(former, &nodes, false, 5).0.to_vec().into();
        scene.run(Order::ActivateSite(ActivateSite {
            activation,
            term: TERM,
            plan: "{}".into(),
            ..order
        }));
        assert!(!scene.control.is_started(&found.lost[0]));
    } else {
        let kind = OperationKind::ActivateSite.into();
        let (request_id, object) = (format!("request-{}", scene.index), SITES.into());
        scene.run(Order::BeginOperation(BeginOperation {
            request_id,
            kind,
            object,
            plan: "{}".into(),
        }));
    }
    settle(scene);
    (found, consent)
}

fn reform(scene: &mut Scene, database: &DatabaseRecord, node: NodeId) {
    scene.done(Order::ReformDatabase(ReformDatabase {
        database: database.database,
        generation: database.generation,
        node: node.0,
        replica: database.replica_on(node).unwrap().replica,
        operation: 1,
        term: TERM,
        ..ReformDatabase::default()
    }));
    let anew = scene.database(&database.name);
    let (replica, copy) = (anew.replica_on(node).unwrap().id(), scene.copy(&database.name, node.0));
    (copy.status, copy.replica, copy.generation) =
        (CopyStatus::Mounted, replica, anew.generation());
    copy.group.voters = vec![replica];
}

fn step(scene: &Scene, name: &str, consent: &Consent) -> Step {
    next(&scene.control, &scene.reports, &scene.database(name), (consent, 0), |_| Some(Millis(0)))
}

fn recover(scene: &mut Scene, command: &str) {
    let (found, consent) = begin(scene, command);
    let is_served =
        |scene: &Scene, name: &str| serving(&scene.reports, &scene.database(name)).is_some();
    let planned = found.databases.iter().filter(|it| it.fate != Fate::Waits);
    for _ in 0..4 {
        for it in planned.clone() {
            match step(scene, &it.name, &consent) {
                _ if is_served(scene, &it.name) => {}
                Step::Lift(lifted) => lifted.into_iter().for_each(|it| scene.done(it.order)),
                Step::Begin(start) => {
                    let is_lossless = start.reform.verdict == Verdict::Zero;
                    assert!(is_lossless || it.fate.may_lack_mail(), "{start:?} for {it:?}");
                    if start.basis == Basis::Copy && !is_lossless {
                        assert!(
                            start.reform.missing_after >= it.fate.whole_until(),
                            "{start:?} for {it:?}"
                        );
                    }
                    reform(scene, &scene.database(&it.name), start.node);
                }
                Step::Done | Step::Wait(_) | Step::Stop(_) => {}
            }
            settle(scene);
        }
    }
    for it in planned {
        let step = step(scene, &it.name, &consent);
        assert!(is_served(scene, &it.name), "{step:?} for {it:?}\n{}", describe(scene));
    }
    let operation = scene.control.running().next().unwrap().operation;
    scene.done(Order::EndOperation(EndOperation {
        operation,
        ending: Ending::Failed.into(),
        outcome: String::new(),
    }));
}

fn lift(scene: &mut Scene, command: &str) {
    let copies = scene.reports.copies.iter();
    let mut all = copies.flat_map(|it| {
        restrictions_with_limit(&scene.control, &scene.reports, it.database, it.node)
    });
    let order = all.find(|it| it.command == command).expect(command).order;
    scene.done(order);
    settle(scene);
}

/// Returns how many commands it took.
fn obey(seed: u64) -> usize {
    let (mut scene, mut typed) = (draw(seed), Vec::new());
    while let Some(command) = advice(&scene) {
        // Failed copies are read only by the plan that follows the loss of a site or of the control group.
        let lineage = scene.control.last_lineage();
        assert!(
            !typed.contains(&(command.clone(), lineage)),
            "the advice repeats: {command}\n{}",
            describe(&scene)
        );
        match command.starts_with("dagctl recover") {
            true => recover(&mut scene, &command),
            false => lift(&mut scene, &command),
        }
        typed.push((command, lineage));
        assert!(typed.len() <= COMMANDS_MAX, "{typed:?}");
    }
    for database in databases(&scene).iter().filter(|it| serving(&scene.reports, it).is_none()) {
        let mut nodes = database.replicas.iter().map(|it| it.node());
        assert!(
            !nodes.any(|node| scene.reports.reaches(node)),
            "{} stays down\n{}",
            database.name,
            describe(&scene)
        );
    }
    typed.len()
}

#[test]
fn obeying_the_status_ends_every_outage_that_has_a_way_out() {
    extern crate std;
    let mut counts = [0; COMMANDS_MAX + 1];
    for seed in 0..CASES {
        let commands = std::panic::catch_unwind(|| obey(seed));
        match commands {
            Ok(commands) => counts[commands] += 1,
            Err(_) => std::println!("seed {seed} fails"),
        }
    }
    assert_eq!(counts.iter().sum::<u64>(), CASES);
    std::println!("cases by number of commands: {counts:?}");
    assert!(counts[1] > CASES / 4, "{counts:?}");
}

#[test]
fn another_copy_is_used_only_if_it_loses_no_more_than_the_planned_one() {
    for (lag, is_used) in [(0, true), (1, false)] {
        let mut scene = level("A1 A2 B3 B4");
        let now = scene.now;
        let other = scene.copy("DB1", 4);
        other.last.index -= lag;
        other.whole = Some((Millis(now - 500), other.last));
        [1, 2].into_iter().for_each(|node| scene.lose(node));
        settle(&mut scene);
        let (_, consent) = begin(&mut scene, "dagctl recover --lost A --plan");
        scene.copy("DB1", 3).status = CopyStatus::Failed;
        match step(&scene, "DB1", &consent) {
            Step::Begin(start) => assert!(is_used && start.node == NodeId(4)),
            Step::Stop(why) => assert!(!is_used && why.contains("would lose more"), "{why}"),
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn unreadable_copies_get_neither_a_token_nor_the_advice_to_recover() {
    let mut scene = level("A1 A2 A3");
    for node in 1..=3 {
        let copy = scene.copy("DB1", node);
        (copy.status, copy.salvage) = (CopyStatus::Failed, Some(SalvageSummary::default()));
    }
    settle(&mut scene);
    assert_eq!(advice(&scene), None);
    let (state, reports) = (&scene.control, (&scene.reports, Millis(5)));
    let activation = plan_activation(state, reports, "A", &[]);
    let found = plan::with_control(state, reports, activation, &plan::Salvages::new());
    let failed = found.checks.iter().filter(|check| !check.passed).map(|check| check.name);
    assert_eq!(Vec::from_iter(failed), ["source-known"]);
}

#[test]
fn a_drain_that_came_after_the_plan_is_not_lifted() {
    let mut scene = level("A1 A2 A3");
    [1, 2].into_iter().for_each(|node| scene.lose(node));
    settle(&mut scene);
    let (_, consent) = begin(&mut scene, "dagctl recover --lost n1,n2 --plan");
    scene.done(Order::DrainNode(NodeOrder { node: 3 }));
    assert!(
        matches!(step(&scene, "DB1", &consent), Step::Stop(why) if why.contains("n3 is drained"))
    );
}
