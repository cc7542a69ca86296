//! Every row of the verdict, on two sites with a witness. DB1 and the directory vote on a1, a2 and b1.

use dag_api::admin::v1::{Interruption, ProbeOutage, Severity, Warning};
use dag_api::mailbox::v1::Lineage;
use testkit::status::{healthy, identity};

use super::*;

const DB1: u64 = 16;
const ACTIVATE: &str = "dagctl site activate beta --plan";

/// The responses of the nodes, the best first.
struct World(Vec<GetStatusResponse>);

fn empty(node: u64) -> GetStatusResponse {
    let state = NodeState::Unprovisioned.into();
    GetStatusResponse { answered_by: identity(node), state, ..Default::default() }
}

impl World {
    fn new() -> Self {
        Self(vec![healthy(3, 1)])
    }

    fn best(&mut self) -> &mut GetStatusResponse {
        &mut self.0[0]
    }

    /// Adds a finding about a node and a database, as a node words it.
    fn find(&mut self, code: &str, (node_id, database_id): (u64, u64), command: &str) -> &mut Self {
        let known = active_manager::health::CODES.iter().find(|(_, name, _)| *name == code);
        let is_error = known.is_some_and(|(code, ..)| code.is_error());
        let advice = format!("repair {code} {command}");
        self.best().warnings.push(Warning {
            code: code.into(),
            severity: if is_error { Severity::Error } else { Severity::Warning }.into(),
            message: format!("found {code}; {advice}"),
            node_id,
            database_id,
            advice,
            command: command.into(),
            ..Warning::default()
        });
        self
    }

    fn lose(&mut self, nodes: &[u64], command: &str) -> &mut Self {
        for &id in nodes {
            let (best, at) = (self.best(), id as usize - 1);
            (best.nodes[at].reachable, best.nodes[at].last_heard_ms) = (false, 9_200);
            best.gates[at].age_ms = 9_200;
            let there = best.copies.iter_mut().filter(|copy| copy.node_id == id);
            there.for_each(|copy| copy.set_status(CopyStatus::ServiceDown));
            self.find(
                if id == 5 { "WITNESS_UNREACHABLE" } else { "NODE_UNREACHABLE" },
                (id, 0),
                command,
            );
            self.find("COPY_DISCONNECTED", (id, DB1), "");
        }
        self
    }

    fn stop(&mut self, since_ms: u64) -> &mut Self {
        self.best().databases[0].active_node = 0;
        self.best().interruptions.push(Interruption {
            database_id: DB1,
            last_active_node: 1,
            since_ms,
            ..Default::default()
        });
        self.find("DATABASE_NOT_MOUNTED", (0, DB1), "").find("DATABASE_REDUNDANCY", (0, DB1), "")
    }

    fn lose_alpha(&mut self) -> &mut Self {
        self.lose(&[1, 2], ACTIVATE).stop(9_200).find("DATABASE_MAJORITY_LOST", (0, DB1), ACTIVATE)
    }

    fn also(&mut self, response: GetStatusResponse) -> &mut Self {
        self.0.push(response);
        self
    }

    fn with(&mut self, change: impl FnOnce(&mut GetStatusResponse)) -> &mut Self {
        change(self.best());
        self
    }
}

type Change = fn(&mut World) -> &mut World;

fn verdict(change: Change) -> Verdict {
    verdict_of(change(&mut World::new()))
}

#[test]
fn each_situation_has_its_headline_and_the_action_that_helps() {
    // The last column is the command, `wait`, or nothing.
    let rows: [(Change, &str, &str); 24] = [
        (|it| it, "WELL: DB1 is served", ""),
        (
            |it| it.find("TLS_CERTIFICATE_ENDS", (5, 0), ""),
            "WELL: DB1 is served; 1 warning: found TLS_CERTIFICATE_ENDS",
            "",
        ),
        (
            |it| it.find("NODE_BLOCKED", (2, 0), "").find("NO_FAILOVER_TARGET", (2, DB1), "allow"),
            "AT RISK: DB1 is served, but found NO_FAILOVER_TARGET",
            "allow",
        ),
        (
            |it| it.lose(&[2], ""),
            "AT RISK: DB1 is served, but a2 has been unreachable for 9.2 s",
            "",
        ),
        (
            |it| it.lose(&[3, 4], "").with(|best| best.answered_by = identity(1)),
            "AT RISK: DB1 is served, but site beta (b1, b2) is unreachable",
            "",
        ),
        (
            |it| it.lose(&[2], "").also(empty(2)),
            "AT RISK: DB1 is served, but a2 is running with an empty data directory",
            "dagctl node replace a2",
        ),
        (
            |it| it.lose(&[2], "").also(healthy(2, 1)),
            "AT RISK: DB1 is served, but a2 is running and b1 cannot reach it",
            "",
        ),
        (
            |it| it.find("GATE_CLOSED", (2, 0), "").with(|best| best.gates[1].starting = true),
            "AT RISK: DB1 is served, but found GATE_CLOSED",
            WAIT,
        ),
        (
            |it| it.with(|best| best.copies[10].set_status(CopyStatus::Resynchronizing)),
            "AT RISK: DB1 is served, but DB1 on a2 is Resynchronizing",
            "wait",
        ),
        // A database has just been created.
        (
            |it| {
                it.find("DATABASE_REDUNDANCY", (0, DB1), "").find(
                    "COPY_INITIALIZING",
                    (2, DB1),
                    "",
                );
                it.with(|best| best.copies[10].set_status(CopyStatus::Initializing))
            },
            "AT RISK: DB1 is served, but found DATABASE_REDUNDANCY",
            WAIT,
        ),
        (
            |it| it.lose(&[4], "").with(|best| best.copies[10].set_status(CopyStatus::Seeding)),
            "AT RISK: DB1 is served, but b2 has been unreachable for 9.2 s",
            "",
        ),
        // A site that was declared lost has returned.
        (
            |it| it.find("GATE_CLOSED", (3, 0), "").with(|best| best.sites[1].started = false),
            "AT RISK: DB1 is served, but found GATE_CLOSED",
            "wait",
        ),
        (
            |it| it.lose(&[1], "").stop(900),
            "ISSUE: no service from DB1 for 900 ms: a1 has been unreachable for 9.2 s",
            "wait",
        ),
        (
            |it| it.lose(&[1], "").stop(120_000),
            "OUTAGE: no service from DB1 for 2 min: a1 has been unreachable for 9.2 s",
            "",
        ),
        (
            World::lose_alpha,
            "OUTAGE: no service from DB1 for 9.2 s: site alpha (a1, a2) is unreachable",
            ACTIVATE,
        ),
        (
            |it| it.lose_alpha().with(|best| best.site_failover_in_ms = Some(50_800)),
            "ISSUE: no service from DB1 for 9.2 s: site alpha (a1, a2) is unreachable",
            "wait",
        ),
        // The failover does not take place while the witness hears the site.
        (
            |it| {
                it.lose_alpha().with(|best| best.site_failover_in_ms = Some(0)).also(healthy(5, 1))
            },
            "OUTAGE: no service from DB1 for 9.2 s: site alpha (a1, a2) is unreachable",
            ACTIVATE,
        ),
        (
            |it| it.lose(&[2, 4, 5], "recover").find("CONTROL_MAJORITY_LOST", (0, 0), "recover"),
            "OUTAGE: service is about to stop: a2, b2 and w are unreachable",
            "recover",
        ),
        (
            |it| it.lose(&[1], "").stop(5_000).find("ACTIVATION_BLOCKED", (2, DB1), "allow"),
            "OUTAGE: no service from DB1 for 5.0 s: found ACTIVATION_BLOCKED",
            "allow",
        ),
        (
            |it| {
                it.lose(&[1], "").find("COPY_FAILED", (2, DB1), "").stop(5_000);
                it.find("DATABASE_MAJORITY_LOST", (0, DB1), "reform")
            },
            "OUTAGE: no service from DB1 for 5.0 s: a1 has been unreachable for 9.2 s",
            "reform",
        ),
        (
            |it| it.find("LINEAGE_DIFFERS", (1, 0), "").find("FORKED", (0, 0), ""),
            "FORKED: two sides accept mail: found FORKED",
            "",
        ),
        (
            |it| {
                it.lose(&[1, 2], "").also(healthy(1, 1)).with(|best| {
                    best.databases[0].active_node = 3;
                    best.lineage = Some(Lineage { epoch: 2, ..Default::default() });
                })
            },
            "FORKED: two sides accept mail: DB1 is active on b1 and a1",
            "",
        ),
        (
            |it| it.lose_alpha().with(|best| best.starting = true),
            "UNKNOWN: b1 is starting and does not know the state of the DAG yet",
            WAIT,
        ),
        (
            |it| it.with(|best| *best = empty(3)),
            "UNKNOWN: b1 has an empty data directory, and no member of a DAG responded",
            "",
        ),
    ];
    for (change, headline, action) in rows {
        let verdict = verdict(change);
        assert_eq!(verdict.headline(), headline, "{verdict:#?}");
        let wait = if verdict.action.wait { "wait" } else { "" };
        assert_eq!(verdict.action.command.as_deref().unwrap_or(wait), action, "{verdict:#?}");
        assert!(verdict.state == State::Well || !verdict.action.advice.is_empty(), "{headline}");
    }
    assert_eq!(Verdict::of(&Survey::default()).state, State::Unknown);
}

#[test]
fn the_findings_of_a_lost_site_have_one_cause_and_others_keep_their_own() {
    let verdict = verdict(|it| {
        it.find("TLS_CERTIFICATE_ENDS", (4, 0), "").lose_alpha();
        it.find("COPY_FAILED", (4, DB1), "").find("COPY_FAILED", (4, DatabaseId::DIRECTORY.0), "")
    });
    let causes = verdict.causes.iter().map(|cause| {
        let findings = cause.findings.iter().map(|it| format!(" {}*{}", it.code, it.count));
        cause.code.clone() + &findings.collect::<String>()
    });
    assert_eq!(
        causes.collect::<Vec<_>>(),
        [
            "NODE_UNREACHABLE DATABASE_MAJORITY_LOST*1 DATABASE_NOT_MOUNTED*1 \
             DATABASE_REDUNDANCY*1 COPY_DISCONNECTED*2",
            "COPY_FAILED COPY_FAILED*1",
            "TLS_CERTIFICATE_ENDS",
        ]
    );
}

#[test]
fn a_voter_that_was_just_admitted_is_no_outage_but_a_failed_one_is() {
    for (status, state) in [
        (CopyStatus::Seeding, State::AtRisk),
        (CopyStatus::Resynchronizing, State::AtRisk),
        (CopyStatus::Failed, State::Outage),
        (CopyStatus::Suspended, State::Outage),
        (CopyStatus::ServiceDown, State::Outage),
    ] {
        // Only beta votes, as after its activation.
        let mut world = World::new();
        world.lose(&[1, 2], "").find("DATABASE_MAJORITY_LOST", (0, DB1), "").with(|best| {
            best.databases[0].active_node = 3;
            for copy in best.copies.iter_mut().filter(|copy| copy.database_id == DB1) {
                copy.voter = copy.node_id > 2;
                match copy.node_id {
                    3 => copy.set_status(CopyStatus::Mounted),
                    4 => copy.set_status(status),
                    _ => {}
                }
            }
        });
        let verdict = verdict_of(&world);
        assert_eq!(verdict.state, state, "{status:?}: {verdict:#?}");
    }
}

#[test]
fn a_node_of_an_older_release_gets_a_verdict_from_its_messages() {
    let verdict = verdict(|it| {
        it.lose_alpha().with(|best| {
            best.interruptions.clear();
            for warning in &mut best.warnings {
                (warning.advice, warning.command) = Default::default();
            }
        })
    });
    assert_eq!(
        verdict.headline(),
        "OUTAGE: no service from DB1: site alpha (a1, a2) is unreachable"
    );
    assert!(verdict.action.advice.starts_with("repair DATABASE_MAJORITY_LOST"), "{verdict:#?}");
}

#[test]
fn the_four_questions_are_answered_with_no_more_than_is_known() {
    let rows: [(Change, [&str; 4]); 8] = [
        (|it| it, ["no", "recent mail", "about 11 s", "not proven"]),
        (World::lose_alpha, ["yes", "recent mail", "about 11 s", "not proven"]),
        (
            |it| it.lose_alpha().also(healthy(5, 1)),
            ["no", "recent mail", "about 11 s", "not proven"],
        ),
        (
            |it| it.lose_alpha().lose(&[5], "").find("CONTROL_MAJORITY_LOST", (0, 0), ""),
            ["not proven", "recent mail", "about 11 s", "not proven"],
        ),
        (
            |it| {
                it.lose_alpha()
                    .with(|best| best.copies.iter_mut().for_each(|it| it.whole_until = None))
            },
            ["yes", "unknown", "about 11 s", "not proven"],
        ),
        (
            |it| {
                it.lose_alpha().find("DISK_LOW", (3, 0), "");
                it.with(|best| best.nodes[3].maintenance = "blocked".into())
            },
            ["yes", "recent mail", "about 11 s", "no"],
        ),
        (
            |it| {
                it.with(|best| {
                    best.databases = vec![best.databases[0].clone(); 3];
                    best.nodes.iter_mut().for_each(|node| node.maximum_active = 1);
                })
            },
            ["no", "recent mail", "about 11 s", "no"],
        ),
        (
            |it| it.lose(&[3, 4], "").with(|best| best.answered_by = identity(1)),
            ["yes", "nothing", "no activation", "yes"],
        ),
    ];
    for (change, wanted) in rows {
        let outlook = verdict(change).outlook.unwrap();
        let Outlook { gone, missing, duration, capacity, .. } = &outlook;
        assert_eq!(
            [gone, missing, duration, capacity].map(|it| &*it.answer),
            wanted,
            "{outlook:#?}"
        );
    }
    let missing = verdict(World::lose_alpha).outlook.unwrap().missing.why;
    assert!(missing.contains("after 2025-12-02T09:41:05.9Z"), "{missing}");
}

#[test]
fn the_four_questions_are_about_the_site_that_serves() {
    let outlook = verdict(|it| it.with(|best| best.databases[0].active_node = 3)).outlook.unwrap();
    assert_eq!((&*outlook.site, &*outlook.other_site), ("beta", "alpha"));
}

#[test]
fn a_node_that_does_not_respond_is_reported_before_the_others_miss_it() {
    let silent = |node: &str| Unanswered { node: node.into(), why: "late".into() };
    let of = |world: &mut World| {
        let unanswered = vec![silent("a1"), silent("a2")];
        Verdict::of(&Survey { responses: world.0.clone(), unanswered })
    };
    let mut all = World([3, 1, 2, 4, 5].map(|node| healthy(node, 1)).into());
    assert_eq!(of(&mut all).state, State::Well, "every member has responded");
    let early = of(&mut World::new());
    assert!(early.headline().starts_with("AT RISK: a1 and a2 did not respond"), "{early:#?}");
    assert!(early.action.wait);
    assert_eq!(of(World::new().lose_alpha()), verdict(World::lose_alpha));
}

#[test]
fn a_removed_node_does_not_advise_an_activation() {
    let mut world = World::new();
    world.lose_alpha().best().message = format!("{}: node 1", GetStatusResponse::REJECTED);
    let Verdict { state, action, outlook, .. } = verdict_of(&world);
    assert_eq!((state, action.command, outlook), (State::Unknown, None, None));
    let status = &world.0[0];
    assert!(status.sites.iter().all(|site| sites::line(status, site).if_lost.is_none()));
}

#[test]
fn nobody_is_told_to_wait_for_an_overdue_election_or_a_rolled_back_node() {
    assert!(verdict(|it| it.stop(9_000)).action.wait);
    let overdue = verdict(|it| it.stop(31_000)).action;
    assert!(!overdue.wait && overdue.advice.contains("DATABASE_NOT_MOUNTED"), "{overdue:?}");
    let Verdict { summary, action, .. } = verdict(|it| {
        let message = GetStatusResponse::REJECTED.into();
        let own = GetStatusResponse { message, rolled_back: true, ..healthy(2, 1) };
        it.find("GATE_CLOSED", (2, 0), "").also(own)
    });
    assert!(summary.contains("a2 is rejected") && !action.wait, "{summary}");
    assert!(action.advice.contains("dagctl node replace a2"), "{action:?}");
}

fn verdict_of(world: &World) -> Verdict {
    Verdict::of(&Survey { responses: world.0.clone(), unanswered: Vec::new() })
}

#[test]
fn users_without_service_are_an_outage_although_every_node_is_healthy() {
    let mut world = World::new();
    world.find("PROBE_FAILING", (0, DB1), "");
    assert_eq!(verdict_of(&world).state, State::AtRisk, "another console's probes succeed");
    for (failing_ms, state) in [(9_000, State::Issue), (LONG_MS, State::Outage)] {
        world.best().probe_outage = Some(ProbeOutage {
            database_ids: vec![DB1],
            receiving: true,
            failing_ms,
            ..ProbeOutage::default()
        });
        let verdict = verdict_of(&world);
        assert_eq!((verdict.state, verdict.action.wait), (state, false));
        assert!(verdict.summary.starts_with("users of DB1 have been unable to receive mail for"));
        assert!(verdict.summary.ends_with(": found PROBE_FAILING"));
    }
}

#[test]
fn a_failing_probe_follows_from_a_lost_node_only_if_its_database_is_not_mounted() {
    let mut world = World::new();
    world.lose(&[4], "").find("PROBE_FAILING", (0, DB1), "");
    assert_eq!(verdict_of(&world).causes.len(), 2);
    world.stop(9_000);
    assert_eq!(verdict_of(&world).causes.len(), 1);
}

#[test]
fn a_silent_console_is_a_risk_only_if_no_other_one_probes() {
    let mut world = World::new();
    assert_eq!(verdict_of(world.find("CONSOLE_SILENT", (0, 0), "")).state, State::Well);
    assert_eq!(verdict_of(world.find("PROBES_UNKNOWN", (0, 0), "")).state, State::AtRisk);
}

#[test]
fn a_database_that_was_restored_elsewhere_is_no_outage() {
    const REMOVE: &str = "dagctl db remove DB1";
    let mut world = World(vec![healthy(5, 2)]);
    world.stop(LONG_MS).find("COPY_FAILED", (1, DB1), "");
    world.find("DATABASE_MAJORITY_LOST", (0, DB1), REMOVE);
    assert_eq!(verdict_of(&world).state, State::Outage);
    let mut server = healthy(1, 2);
    server.databases[0].superseded = true;
    let outage = ProbeOutage { database_ids: vec![DB1], receiving: true, ..ProbeOutage::default() };
    world.best().probe_outage = Some(outage);
    let found = verdict_of(world.also(server));
    assert_eq!(found.headline(), "AT RISK: DB2 is served, but DB1 is empty and left to remove");
    assert_eq!((found.action.command.as_deref(), found.action.wait), (Some(REMOVE), false));
}

#[test]
fn an_empty_node_that_stops_a_database_gets_the_advice_for_the_database() {
    const SALVAGE: &str = "dagctl db salvage DB1 --plan";
    const ADVICE: &str = "check whether a2 is empty; if that is not possible soon, salvage";
    let mut world = World::new();
    world.lose(&[2], "").also(empty(2)).stop(9_200);
    let lost =
        world.find("DATABASE_MAJORITY_LOST", (0, DB1), SALVAGE).best().warnings.last_mut().unwrap();
    lost.advice = ADVICE.into();
    lost.message = format!("no majority; {}", lost.advice);
    let Action { advice, command, .. } = verdict_of(&world).action;
    assert_eq!(advice, ADVICE, "not the advice to replace the node");
    assert_eq!(command.unwrap(), SALVAGE);
}
