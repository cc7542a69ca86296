//! Random schedules of mail, moves, purges, snapshots, rollbacks, isolated copies and slow captures.
//!
//! With all rules, no run may fail. Without any one of them, some run must, which shows that the model has that danger.

use backup_rules::Slot;
use xxhash_rust::xxh3::xxh3_64;

use crate::agent::Agent;
use crate::dag::Dag;

const STEPS: u32 = 400;
const RUNS: u64 = 1_000;

/// A rule that a run can leave out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rule {
    ClearJournal,
    MatchDigest,
    KeepPreviousState,
    CompareArrivals,
    DeduplicateAgainstPrevious,
    RequireToken,
}

/// Seeded random numbers.
pub struct Dice(u64);

impl Dice {
    pub fn below(&mut self, end: u64) -> u64 {
        self.0 = xxh3_64(&self.0.to_le_bytes());
        self.0 % end
    }

    pub fn pick<T>(&mut self, mut items: impl ExactSizeIterator<Item = T>) -> Option<T> {
        items.nth(self.below(items.len().max(1) as u64) as usize)
    }
}

fn run(seed: u64, without: Option<Rule>) -> Result<(), String> {
    let (mut dag, mut agent, mut dice) = (Dag::new(without), Agent::new(without), Dice(seed));
    for _ in 0..STEPS {
        dag.now_ms += 1;
        match dice.below(3) {
            0 => agent.step(&mut dag, &mut dice),
            _ => dag.step(&mut dice),
        }
        check(&dag, &agent)?;
    }
    dag.calm_down();
    for _ in 0..4 {
        dag.now_ms += 1;
        agent.whole_round(&mut dag, &mut dice);
        check(&dag, &agent)?;
    }
    let complete_until_ms = agent.ledger.all_complete_until_ms(&dag.directory());
    match agent.mirror.keys().eq(dag.homes.keys()) && complete_until_ms == dag.now_ms {
        true => Ok(()),
        false => {
            Err(format!("the mirror did not catch up with {:?}: {:?}", dag.homes, agent.ledger))
        }
    }
}

/// Every saved mailbox has a state that clients saw at or after its time, and all bodies of that state.
fn check(dag: &Dag, agent: &Agent) -> Result<(), String> {
    let Some(round) = &agent.round else { return Ok(()) };
    for (mailbox, history) in &dag.truth {
        let entry = agent.ledger.mailboxes.get(&Slot::ordinary(*mailbox));
        let until_ms = entry.map(|entry| agent.ledger.complete_until_ms(entry));
        let Some((rows, until_ms)) = agent.mirror.get(mailbox).zip(until_ms) else {
            let is_due = history[0].0 < agent.ledger.all_complete_until_ms(round.directory());
            if is_due && dag.homes.contains_key(mailbox) && !dag.ever_unlisted.contains(mailbox) {
                return Err(format!("{mailbox} is not saved at {}", dag.now_ms));
            }
            continue;
        };
        let current = history.iter().rposition(|(since_ms, _)| *since_ms < until_ms).unwrap_or(0);
        if !history[current..].iter().any(|(_, seen)| seen == rows) {
            return Err(format!("{mailbox} has {rows:?}, which it never had from {until_ms} on"));
        }
        if let Some(body) = rows.values().find(|body| !agent.retained[mailbox].contains(body)) {
            return Err(format!("{mailbox} needs the body {body}, which has expired"));
        }
    }
    Ok(())
}

fn expect_failure(without: Rule, words: &str) {
    let fails = |seed| run(seed, Some(without)).is_err_and(|failure| failure.contains(words));
    assert!((0..RUNS).any(fails), "no run needs {without:?}");
}

#[test]
fn every_point_has_what_was_acknowledged_before_its_time() {
    let failures: Vec<_> =
        (0..RUNS).filter_map(|seed| Some((seed, run(seed, None).err()?))).take(5).collect();
    assert_eq!(failures, []);
}

#[test]
fn a_journal_with_a_hole_loses_changes() {
    expect_failure(Rule::ClearJournal, "never had");
}

#[test]
fn a_cursor_without_a_digest_follows_a_fork() {
    expect_failure(Rule::MatchDigest, "never had");
}

#[test]
fn a_mailbox_taken_while_it_is_purged_at_its_source_loses_messages() {
    expect_failure(Rule::KeepPreviousState, "never had");
}

#[test]
fn an_arrived_mailbox_that_is_not_compared_misses_changes() {
    expect_failure(Rule::CompareArrivals, "never had");
}

#[test]
fn a_returning_body_that_is_not_saved_again_expires() {
    expect_failure(Rule::DeduplicateAgainstPrevious, "has expired");
}

#[test]
fn a_view_without_a_token_claims_a_time_that_it_does_not_have() {
    expect_failure(Rule::RequireToken, "never had");
}
