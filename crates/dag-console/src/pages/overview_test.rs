//! The overview in each kind of situation.

use dag_api::admin::v1::CopyStatus;

use super::*;
use crate::watch::sample::{self, healthy, lineage, text, without_alpha};

fn overview(snapshot: &Snapshot, proof: Option<&str>) -> Overview {
    let frame = Frame::about(snapshot, "Overview", "console-beta".into(), true);
    let proof = |_: &str| proof.map(|it| Answer { answer: it.into(), why: "it has before".into() });
    Overview::of(frame, snapshot, Extras { may_plan: true, ..Extras::default() }, proof).unwrap()
}

#[track_caller]
fn shows(snapshot: &Snapshot, wanted: &[&str], unwanted: &[&str]) {
    let page = text(&overview(snapshot, None));
    wanted.iter().for_each(|it| assert!(page.contains(it), "`{it}` is missing in: {page}"));
    unwanted.iter().for_each(|it| assert!(!page.contains(it), "`{it}` is in: {page}"));
}

#[test]
fn a_good_day_has_the_four_answers_too() {
    let wanted = [
        "mail.example.org as seen by b1 and w,",
        "Well All 2 databases are served.",
        "Is alpha gone? No",
        "What would be missing? Up to 1 s of mail",
        "How long would it take? About 11 s",
        "Can beta carry the load? Not proven",
        "Control group: 5 of 5 voters, 2 to spare",
        "DB1 1,500 Served Active Healthy Healthy Healthy",
    ];
    let snapshot = sample::snapshot(vec![healthy(5, 2), healthy(3, 2)]);
    shows(&snapshot, &wanted, &["May be missing", "directory", "Findings"]);
}

#[test]
fn a_lost_site_is_one_cause_with_its_loss_and_its_button() {
    let wanted = [
        "Outage for 6 min Site alpha (a1, a2) is unreachable. All 2 databases are down.",
        "3,000 of 3,000 mailboxes have no service.",
        "Plan activation of beta…",
        "Is alpha gone? Yes",
        "Mail after 2 Dec 2025, 09:41:05",
        "alpha Unreachable a1 last contact 6 min ago",
        "no link beta Ready",
        "DB2 1,500 No service after 2 Dec 2025, 09:41:05 Was active Unreachable Waiting Waiting",
    ];
    shows(&sample::snapshot(vec![without_alpha(3, 2)]), &wanted, &["Served"]);
}

#[test]
fn an_empty_database_does_not_hide_how_many_mailboxes_are_affected() {
    let mut status = without_alpha(3, 2);
    status.databases[1].mailboxes = 0;
    shows(&sample::snapshot(vec![status]), &["1,500 of 1,500 mailboxes", "DB2 0 No service"], &[]);
}

#[test]
fn a_site_that_the_witness_still_reaches_is_not_called_gone() {
    let snapshot = sample::snapshot(vec![without_alpha(3, 1), healthy(5, 1)]);
    shows(&snapshot, &["Is alpha gone? No w can reach a1."], &[]);
}

#[test]
fn the_history_can_prove_capacity_but_not_overrule_a_missing_copy() {
    let mut status = healthy(3, 1);
    let answer = |status: &GetStatusResponse| {
        overview(&sample::snapshot(vec![status.clone()]), Some("yes")).lead.answers.remove(3).answer
    };
    assert_eq!(answer(&status), "Yes");
    let in_beta = status.copies.iter_mut().filter(|it| it.database_id == 16 && it.node_id > 2);
    in_beta.for_each(|copy| copy.set_status(CopyStatus::Failed));
    assert_eq!(answer(&status), "No");
}

#[test]
fn the_last_known_state_is_dated_and_nothing_in_it_looks_good() {
    let snapshot = sample::silenced(&sample::snapshot(vec![healthy(3, 1)]));
    let wanted = [
        "as last seen by b1,",
        "No node responds.",
        "This page shows the last known state, from",
        "Its verdict was “Well”",
        "a1 is not responding: connection refused",
        "DB1 1,500 Was served",
    ];
    shows(&snapshot, &wanted, &["Plan activation", "Is alpha gone?"]);
    assert!(!overview(&snapshot, None).render().unwrap().contains("good"));
}

#[test]
fn a_console_that_has_never_had_an_answer_says_so() {
    let snapshot = sample::snapshot(Vec::new());
    shows(&snapshot, &["Unknown The console is connecting"], &["Control group"]);
    shows(&sample::silenced(&snapshot), &["has not been seen", "No node responds."], &["Backup"]);
}

#[test]
fn conflicting_lineages_stand_side_by_side() {
    let mut activated = GetStatusResponse { lineage: lineage(2), ..without_alpha(3, 1) };
    activated.databases[0].active_node = 3;
    activated.gates[2].lineage = lineage(2);
    let wanted = [
        "Forked",
        "Two sides accept mail. DB1 is active on b1 and a1.",
        "Lineage 2 (02020202) Reported by b1 Open gates b1 Serves DB1 on b1",
        "Lineage 1 (01010101) Reported by a1",
        "Serves DB1 on a1",
    ];
    shows(&sample::snapshot(vec![healthy(1, 1), activated]), &wanted, &[]);
}

#[test]
fn five_hundred_databases_make_no_larger_a_page_than_twenty() {
    let size = |databases| {
        let page = overview(&sample::snapshot(vec![without_alpha(3, databases)]), None);
        page.render().unwrap().len()
    };
    assert!(size(500) < size(20) + 200 && size(500) < 30_000, "{}", size(500));
}
