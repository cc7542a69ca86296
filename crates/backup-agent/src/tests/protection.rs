//! A mailbox that is called protected can be restored, and one that is not is saved again.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context as _, Result, ensure};
use backup::{Findings, Key, MailboxEntry, MailboxRef, Repository};
use backup_target::{CONFIG, ErrorKind, Fault, Memory, Operation, Target as _};
use dag_api::admin::v1::BackupFindings;
use dag_types::MailboxId;

use super::dag::{DB1, Dag, id};
use super::world::{DAY, Started, World};
use crate::rounds::Rounds;
use crate::upkeep::{Housekeeping, Schedule};
use crate::{agent, status};

const NAMES: [&str; 3] = ["ann", "bob", "cat"];

/// An agent that closes an object after two members, so that bases have parts and segments have objects of bodies.
async fn start_with_small_objects(world: &World) -> Result<Started> {
    let mut started = world.start(&world.mirror("mirror")).await?;
    let context = Arc::get_mut(&mut started.context).context("the context is shared")?;
    context.repository = context.repository.with_object_bytes(2_048);
    Ok(started)
}

/// A round with everything that follows it, apart from the hourly pass.
async fn turn(world: &World, agent: &Started, rounds: &mut Rounds<'_>) -> Result<()> {
    world.wait(world.settings.interval);
    rounds.take(None).await?;
    Schedule::new(agent.context.clone()).drain().await?;
    status::assess(&agent.context, rounds.point(), &rounds.names());
    status::report(&agent.context, rounds.point().saved.ledger.dag).await
}

/// A new reader that has read every object, as `backup verify` does.
async fn verified(world: &World) -> Result<Repository> {
    let repository = world.repository().await?;
    for object in repository.objects(|_| true) {
        repository.recheck(object.name).await?;
    }
    Ok(repository)
}

/// The mailboxes that `backup status` calls protected. Each of them must be restored whole by another reader.
async fn protected_for(world: &World, repository: Repository) -> Result<Vec<&'static str>> {
    repository.recall_findings().await?;
    let Ok(point) = repository.point_at(None).await else { return Ok(Vec::new()) };
    let entries: Vec<MailboxEntry> = point.mailboxes.values().copied().collect();
    repository.survey(point.number, &entries, None).await?;
    let (protection, mut names) = (repository.protection(point.number), Vec::new());
    for name in NAMES {
        if point.entry(id(name)).is_ok_and(|entry| protection.covers(entry)) {
            world.restored(id(name).into(), None).await.context(format!("{name} is protected"))?;
            names.push(name);
        }
    }
    Ok(names)
}

async fn protected(world: &World) -> Result<Vec<&'static str>> {
    protected_for(world, world.repository().await?).await
}

fn refuse_bases(world: &World) {
    world.target.inject(|operation, name| {
        let is_refused = operation == Operation::Put && name.starts_with("bases/");
        is_refused.then_some(Fault::Fail(ErrorKind::Full))
    });
}

fn flip(world: &World, name: &str, at: impl FnOnce(usize) -> usize) {
    let mut content = world.target.content(name).unwrap_or_default().to_vec();
    let at = at(content.len());
    content.iter_mut().skip(at).take(1).for_each(|byte| *byte ^= 1);
    world.target.corrupt(name, content);
}

struct Dice(blake3::OutputReader);

impl Dice {
    fn new(seed: u64) -> Self {
        Self(blake3::Hasher::new().update(&seed.to_le_bytes()).finalize_xof())
    }

    fn below(&mut self, bound: usize) -> usize {
        let mut bytes = [0; 4];
        self.0.fill(&mut bytes);
        u32::from_le_bytes(bytes) as usize % bound.max(1)
    }
}

#[tokio::test(start_paused = true)]
async fn whatever_is_damaged_protected_mailboxes_are_restored_and_all_become_protected()
-> Result<()> {
    let seeds = std::env::var("BACKUP_SEEDS").map_or(Ok(12), |count| count.parse())?;
    for seed in 0..seeds {
        damage_at_random(seed).await.with_context(|| format!("seed {seed}"))?;
    }
    Ok(())
}

/// With an even seed, objects only disappear, and nobody runs a verification.
async fn damage_at_random(seed: u64) -> Result<()> {
    let (world, mut dice, alters) = (World::new().await?, Dice::new(seed), seed % 2 == 1);
    let mut inboxes: BTreeMap<&str, (u32, Vec<String>)> = BTreeMap::new();
    inboxes.insert("ann", (0, vec!["first".into(), "second".into()]));
    inboxes.insert("bob", (0, vec!["for bob".into()]));
    for life in 0..3 {
        let agent = start_with_small_objects(&world).await?;
        let (repository, mut rounds) = (&agent.context.repository, agent.rounds().await?);
        if life == 1 {
            world.dag.create("cat", DB1);
            inboxes.insert("cat", (0, Vec::new()));
        }
        for step in 0..4 {
            for (name, (expunged, bodies)) in &mut inboxes {
                for count in 0..dice.below(5).saturating_sub(2) {
                    bodies.push(format!("{name} {life} {step} {count}"));
                    world.dag.deliver(name, &bodies[bodies.len() - 1]);
                }
                if bodies.len() > 1 && dice.below(6) == 0 {
                    *expunged += 1;
                    world.dag.expunge(name, *expunged);
                    bodies.remove(0);
                }
            }
            turn(&world, &agent, &mut rounds).await?;
            if dice.below(4) == 0 {
                Housekeeping::new(agent.context.clone()).pass().await;
            }
            for segments in repository.due_rollups(&[3], 1) {
                // It fails over damage.
                drop(repository.write_rollup(segments).await);
            }
            let percent = [0, 0, 3, 3, 10, 40][dice.below(6)];
            for name in world.target.names() {
                if name != CONFIG && dice.below(100) < percent {
                    damage(&world, &name, alters, &mut dice);
                }
            }
            let reader = if alters { verified(&world).await? } else { world.repository().await? };
            protected_for(&world, reader).await?;
        }
        if life < 2 {
            continue;
        }

        if alters {
            let Findings { objects, all_bases_from, .. } =
                verified(&world).await?.sum_up_findings();
            let objects = objects.iter().map(ToString::to_string).collect();
            world.dag.state().findings =
                Some(BackupFindings { serial: 1, objects, all_bases_from, ..Default::default() });
        }
        for _ in 0..5 {
            Housekeeping::new(agent.context.clone()).pass().await;
            turn(&world, &agent, &mut rounds).await?;
        }
        ensure!(agent.context.health.gauges().unprotected == Some(0), "the agent is not done");
        ensure!(world.dag.state().findings.is_none(), "the DAG still waits for the repair");
    }
    let names = protected(&world).await?;
    ensure!(names == NAMES, "only {names:?} are protected");
    for (name, (_, bodies)) in &inboxes {
        world.expect(name, &Vec::from_iter(bodies.iter().map(String::as_str))).await?;
    }
    Ok(())
}

fn damage(world: &World, name: &str, alters: bool, dice: &mut Dice) {
    match dice.below(if alters { 3 } else { 1 }) {
        0 => world.target.lose(name),
        1 => {
            let content = world.target.content(name).unwrap_or_default();
            world.target.corrupt(name, content.slice(..dice.below(content.len())));
        }
        _ => flip(world, name, |length| dice.below(length)),
    }
}

#[tokio::test(start_paused = true)]
async fn an_object_with_only_messages_that_disappears_while_the_agent_is_stopped_is_replaced()
-> Result<()> {
    let ann = format!("bases/{}", id("ann"));
    for prefix in ["bodies/", &ann] {
        let world = World::new().await?;
        for bodies in [&[][..], &["third", "fourth"]] {
            bodies.iter().for_each(|body| world.dag.deliver("ann", body));
            world.wait(world.settings.interval);
            let Started { context, mirror, saved } = start_with_small_objects(&world).await?;
            agent::once(context, &mirror, saved).await?;
        }
        assert_eq!(protected(&world).await?, ["ann", "bob"]);
        world.target.lose(&world.names(prefix).pop().context("there is no such object")?);
        assert_eq!(protected(&world).await?, ["bob"], "{prefix}");
        world.fails("1 retained objects are missing").await?;
        assert_eq!(protected(&world).await?, ["ann", "bob"]);
        world.expect("ann", &["first", "second", "third", "fourth"]).await?;
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_lost_base_that_only_earlier_points_need_is_noticed_and_can_be_put_back() -> Result<()> {
    for (is_purged, days) in [(true, 1), (false, 31)] {
        let world = World::new().await?;
        world.once().await?;
        world.wait(days * DAY);
        world.once().await?;
        let (base, at_ms) = (world.names(&format!("bases/{}", id("ann"))).remove(0), world.now());
        if is_purged {
            world.dag.purge("ann");
        }
        world.wait(DAY);
        world.once().await?;
        let content = world.target.content(&base).unwrap_or_default();
        world.target.lose(&base);
        for _ in 0..2 {
            world.wait(DAY);
            world.fails("1 retained objects are missing").await?;
        }
        world.target.put(&base, content).await?;
        world.once().await?;
        let restored = world.restored(id("ann").into(), Some(at_ms - 1_000)).await?;
        assert_eq!(restored, ["first", "second"]);
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn the_next_round_overcomes_the_loss_of_the_newest_segments() -> Result<()> {
    for (lost, bases) in [(1, 0), (3, 1)] {
        let world = World::new().await?;
        world.once().await?;
        let agent = world.start(&world.mirror("mirror")).await?;
        let mut rounds = agent.rounds().await?;
        for body in ["third", "fourth", "fifth"] {
            world.dag.deliver("ann", body);
            turn(&world, &agent, &mut rounds).await?;
        }
        world.names("segments/").iter().rev().take(lost).for_each(|name| world.target.lose(name));
        turn(&world, &agent, &mut rounds).await?;
        assert_eq!(agent.context.health.bases.get(), bases);
        assert_eq!(protected(&world).await?, ["ann", "bob"]);
        world.expect("ann", &["first", "second", "third", "fourth", "fifth"]).await?;
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn damage_that_the_agent_has_read_is_known_to_the_status_and_to_its_next_start() -> Result<()>
{
    let (world, mut dice) = (World::new().await?, Dice::new(0));
    let long: String = (0..400_000).map(|_| char::from(b'a' + dice.below(26) as u8)).collect();
    world.dag.deliver("ann", &long);
    world.once().await?;
    flip(&world, &world.names(&format!("bases/{}", id("ann")))[0], |length| length / 2);
    refuse_bases(&world);
    world.fails("write a base").await?;
    assert_eq!(protected(&world).await?, ["bob"]);

    world.target.heal();
    let agent = world.start(&world.mirror("mirror")).await?;
    turn(&world, &agent, &mut agent.rounds().await?).await?;
    assert_eq!(protected(&world).await?, ["ann", "bob"]);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_mailbox_that_failed_a_drill_is_unprotected_until_it_has_a_new_base() -> Result<()> {
    let world = World::new().await?;
    world.once().await?;
    let (mailbox_ids, verified_ms) = (vec![id("ann").0.to_vec().into()], world.now());
    world.dag.state().findings = Some(BackupFindings {
        serial: 7,
        mailbox_ids,
        base_from: 2,
        verified_ms,
        ..Default::default()
    });
    refuse_bases(&world);
    world.fails("write a base").await?;
    assert_eq!(protected(&world).await?, ["bob"]);
    let report = world.dag.state().report.clone().unwrap_or_default();
    assert_eq!((report.unprotected_mailboxes, report.verified_ms), (1, verified_ms));
    ensure!(world.dag.state().findings.is_some());

    world.target.heal();
    assert_eq!(world.once().await?.bases.get(), 1);
    assert_eq!(protected(&world).await?, ["ann", "bob"]);
    ensure!(world.dag.state().findings.is_none());
    assert_eq!(world.once().await?.gauges().last_verification_ms, Some(verified_ms));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn what_a_verification_finds_missing_is_replaced_before_the_next_pass() -> Result<()> {
    let world = World::new().await?;
    let agent = world.start(&world.mirror("mirror")).await?;
    let mut rounds = agent.rounds().await?;
    turn(&world, &agent, &mut rounds).await?;
    for name in [world.names("dag/"), world.names(&format!("bases/{}", id("ann")))].concat() {
        world.target.lose(&name);
    }
    let objects = vec!["missing".to_owned()];
    world.dag.state().findings = Some(BackupFindings { serial: 1, objects, ..Default::default() });
    for _ in 0..3 {
        turn(&world, &agent, &mut rounds).await?;
    }
    ensure!(world.dag.state().findings.is_none() && !world.names("dag/").is_empty());
    assert_eq!(protected(&world).await?, ["ann", "bob"]);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn expiry_without_a_round_keeps_the_predecessor_of_a_base_that_is_known_to_be_bad()
-> Result<()> {
    let world = World::new().await?;
    let bases = |name| world.names(&format!("bases/{}", id(name)));
    world.once().await?;
    world.wait(31 * DAY);
    world.once().await?;
    let objects = bases("ann").split_off(1);
    world.dag.state().findings = Some(BackupFindings { serial: 1, objects, ..Default::default() });
    refuse_bases(&world);
    world.fails("write a base").await?;
    world.wait(31 * DAY);
    Housekeeping::new(world.start(&world.mirror("mirror")).await?.context).make_room().await;
    assert_eq!((bases("ann").len(), bases("bob").len()), (2, 1));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_base_that_the_target_does_not_give_out_is_replaced() -> Result<()> {
    let world = World::new().await?;
    world.once().await?;
    let base = world.names(&format!("bases/{}", id("ann"))).remove(0);
    world.target.inject(move |operation, name| {
        (operation == Operation::Get && name == base).then_some(Fault::Fail(ErrorKind::Denied))
    });
    assert_eq!(protected(&world).await?, ["bob"]);
    world.fails("1 retained objects are missing").await?;
    assert_eq!(protected(&world).await?, ["ann", "bob"]);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_mailbox_that_lacks_the_content_of_a_message_is_not_protected() -> Result<()> {
    // One is met by the first base, which no segment has followed yet, and the other by a segment.
    for lost in ["second", "third"] {
        let world = World::new().await?;
        world.dag.state().lost = Some(lost);
        let agent = world.start(&world.mirror("mirror")).await?;
        let mut rounds = agent.rounds().await?;
        for body in ["second", "third", "fourth"] {
            if body != "second" {
                world.dag.deliver("ann", body);
            }
            turn(&world, &agent, &mut rounds).await?;
            let is_whole = (lost, body) == ("third", "second");
            assert_eq!(protected(&world).await?, NAMES[usize::from(!is_whole)..2], "{lost} {body}");
            let gauges = agent.context.health.gauges().clone();
            assert_eq!(
                (gauges.unprotected, gauges.needs_repair),
                (Some(u64::from(!is_whole)), false)
            );
        }

        // A new mirror has no list of the gaps.
        let mirror = world.mirror("new");
        for _ in 0..2 {
            ensure!(world.once_with(&mirror).await.is_err());
            assert_eq!(protected(&world).await?, ["bob"], "{lost}");
        }
        world.dag.state().lost = None;
        assert_eq!(world.once_with(&mirror).await?.gauges().unprotected, Some(0));
        assert_eq!(protected(&world).await?, ["ann", "bob"]);
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn an_idle_round_reads_only_config() -> Result<()> {
    let world = World::new().await?;
    world.once().await?;
    let agent = world.start(&world.mirror("mirror")).await?;
    let mut rounds = agent.rounds().await?;
    turn(&world, &agent, &mut rounds).await?;
    let calls =
        || [Operation::List, Operation::Get, Operation::Put].map(|it| world.target.calls(it));
    let [lists, gets, puts] = calls();
    turn(&world, &agent, &mut rounds).await?;
    assert_eq!(calls(), [lists + 4, gets + 1, puts + 1]);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn the_sample_of_format_1_is_continued() -> Result<()> {
    let sample = Path::new(env!("CARGO_MANIFEST_DIR")).join("../backup/tests/samples/format-1");
    let mut world = World::new().await?;
    (world.key, world.target) = (Key::read(&sample.join("backup.key"))?, Memory::new());
    world.target.set_clock(backup::timestamp(world.now()));
    // Its last point is from 2027-02-09T00:00:20Z.
    world.wait(25 * DAY);
    let (source, before_ms) =
        (backup_target::Directory::new(sample.join("repository")), world.now());
    for version in source.list("", None).await? {
        let content = source.get(&version.name, &version.id, None).await?;
        world.target.put(&version.name, content).await?;
    }
    let old = MailboxRef::real(MailboxId([0xa1; 16]));
    let messages = world.restored(old, None).await?;
    world.dag = Dag::new(0xd4);
    world.dag.create("ann", DB1);
    for body in ["first", "second"] {
        world.dag.deliver("ann", body);
        world.once().await?;
    }
    assert_eq!(protected(&world).await?, ["ann"]);
    world.expect("ann", &["first", "second"]).await?;
    assert_eq!(world.restored(old, Some(before_ms)).await?, messages);
    assert_eq!(verified(&world).await?.problems(1), []);
    Ok(())
}
