//! The caches of mail clients under a UIDVALIDITY that an import has kept: RFC 9051 2.3.1.1, RFC 7162 3.2.5.

use std::collections::{BTreeMap, BTreeSet};

use dag_types::Millis;
use mailbox::command::{
    Append, COMMAND_VERSION, DeleteFolder, FlagAction, NUMBERS_ARE_GUARDED, UpdateFolder,
};
use mailbox::query::{self, ChangeKind, ChangesSince, FeedPosition};
use mailbox::response::{Outcome, Reason};
use mailbox::{Command, Operation, flags, lost_numbers};
use proptest::prelude::*;
use proptest::test_runner::{RngAlgorithm, TestRng, TestRunner};

use crate::world::*;

const NOW_MS: u64 = 1_790_000_000_000;
const THEIRS: u32 = 1_672_560_000;
/// The first UID of a folder's own, if the other server has few.
const OWN: u32 = 200_000;

fn run_at(world: &mut World, version: u32, operation: impl Into<Operation>) -> Outcome {
    world.fresh_id += 1;
    let command = Command::new(format!("i{}", world.fresh_id), Millis(NOW_MS), operation.into());
    world.apply(&command.by_rules_of(version)).0.outcome.expect("an outcome")
}

fn run(world: &mut World, operation: impl Into<Operation>) -> Outcome {
    run_at(world, COMMAND_VERSION, operation)
}

fn take_over(folder: u32, uid_next: u32) -> UpdateFolder {
    let update = UpdateFolder::new(id(ANNA), folder);
    UpdateFolder { uid_validity: Some(THEIRS), uid_next: Some(uid_next), ..update }
}

/// Appends a message that has this UID on the other server, and returns the UID that it gets.
fn bring(world: &mut World, uid: u32, body: &str) -> u32 {
    match run(world, Append { uid, ..append(ANNA, INBOX, body) }) {
        Outcome::Appended(at) => at.uid,
        other => panic!("not appended: {other:?}"),
    }
}

/// What a node does before it shows the INBOX to a client.
fn look(world: &mut World) {
    if world.folder(ANNA, INBOX).adopts_uids {
        run(world, UpdateFolder { ends_adoption: true, ..UpdateFolder::new(id(ANNA), INBOX) });
    }
}

/// Anna's INBOX with the UIDs 1 and 3 of another server.
fn imported() -> World {
    let mut world = anna_and_ben();
    run(&mut world, take_over(INBOX, 4));
    assert_eq!([bring(&mut world, 1, "one"), bring(&mut world, 3, "three")], [1, 3]);
    world
}

#[test]
fn a_late_message_keeps_its_uid_only_if_no_client_can_have_missed_it() {
    let mut world = imported();
    run(&mut world, take_over(INBOX, 5));
    assert_eq!(bring(&mut world, 4, "four"), 4);
    assert_eq!(bring(&mut world, 2, "skipped"), OWN, "it is below another one");
    assert_eq!(bring(&mut world, 5, "five"), OWN + 1, "the folder has a UID of its own");

    let mut world = imported();
    look(&mut world);
    run(&mut world, take_over(INBOX, 5));
    assert_eq!(bring(&mut world, 4, "four"), OWN, "a client has looked between the imports");

    let mut world = imported();
    run(&mut world, expunge(ANNA, &[(3, 3)]));
    assert_eq!(bring(&mut world, 3, "three"), OWN, "an expunged UID does not return");

    let mut world = imported();
    let (writes, _) = lost_numbers::jump(&world.view, 7, None).expect("readable");
    world.view.write(writes);
    run(&mut world, take_over(INBOX, 5));
    assert!(bring(&mut world, 4, "four") > OWN, "the lost entries may have had it");
}

#[test]
fn a_uid_that_names_two_messages_ends_the_uidvalidity() {
    let mut world = imported();
    assert_eq!(bring(&mut world, 3, "three"), OWN);
    assert_eq!(world.folder(ANNA, INBOX).uid_validity, THEIRS, "it is the same message");
    bring(&mut world, 3, "of another account");
    assert!(world.folder(ANNA, INBOX).uid_validity > THEIRS);

    // An earlier version left no reserve.
    let mut world = anna_and_ben();
    run_at(&mut world, NUMBERS_ARE_GUARDED - 1, take_over(INBOX, 4));
    assert_eq!(bring(&mut world, 0, "delivered"), 4);
    run(&mut world, take_over(INBOX, 4));
    assert_eq!(world.folder(ANNA, INBOX).uid_validity, THEIRS, "the other server has no UID 4");
    run(&mut world, take_over(INBOX, 5));
    assert!(world.folder(ANNA, INBOX).uid_validity > THEIRS);
}

#[test]
fn a_folder_that_may_have_the_name_of_a_former_one_keeps_its_own_uidvalidity() {
    let renamed = UpdateFolder { name: Some("Job".into()), ..UpdateFolder::new(id(ANNA), 2) };
    for vacate in [Operation::from(renamed), DeleteFolder::new(id(ANNA), 2).into()] {
        let mut world = anna_and_ben();
        run(&mut world, create_folder(ANNA, 0, "Work"));
        assert!(matches!(run(&mut world, take_over(2, 4)), Outcome::FolderUpdated(_)));
        run(&mut world, vacate);
        run(&mut world, create_folder(ANNA, 0, "Work"));
        let Outcome::Rejected(rejection) = run(&mut world, take_over(3, 4)) else { panic!() };
        assert_eq!(rejection.reason(), Reason::UidValidityChanged);
        assert!(matches!(run(&mut world, take_over(INBOX, 4)), Outcome::FolderUpdated(_)));
    }
}

#[test]
fn numbers_without_room_for_a_reserve_are_rejected() {
    let high = UpdateFolder { source_modseq: u64::MAX, ..take_over(INBOX, 4) };
    for update in [high, take_over(INBOX, u32::MAX - 95)] {
        let Outcome::Rejected(rejection) = run(&mut anna_and_ben(), update) else { panic!() };
        assert_eq!(rejection.reason(), Reason::FieldInvalid);
    }
}

/// A message: the digest of its body, and its flags.
type Messages = BTreeMap<u32, ([u8; 32], u32)>;

/// What a server tells of the folder, or a client remembers.
#[derive(Debug, Clone, Default)]
struct Folder {
    uid_validity: u32,
    uid_next: u32,
    modseq: u64,
    messages: Messages,
}

#[derive(Debug, Clone)]
enum Step {
    /// The old server gets a message, after it has skipped so many UIDs.
    ArriveThere(u32),
    FlagThere(usize),
    ExpungeThere(usize),
    /// The bits of `skips` are the messages that this run cannot read. The first client moves when the run has
    /// handled `moves_at` messages.
    Import {
        skips: u8,
        moves_at: usize,
    },
    Deliver,
    Flag(usize),
    Expunge(usize),
    /// One of the clients synchronises, with the old server until it has moved.
    Synchronise {
        client: usize,
        moves: bool,
    },
}

fn a_step() -> impl Strategy<Value = Step> {
    let skips = prop_oneof![3 => Just(0), 1 => any::<u8>()];
    prop_oneof![
        8 => prop_oneof![20 => Just(0), 4 => 1..4_u32, 1 => Just(OWN - 3)].prop_map(Step::ArriveThere),
        2 => (0..9_usize).prop_map(Step::FlagThere),
        2 => (0..9_usize).prop_map(Step::ExpungeThere),
        5 => (skips, 0..12_usize).prop_map(|(skips, moves_at)| Step::Import { skips, moves_at }),
        2 => Just(Step::Deliver),
        1 => (0..9_usize).prop_map(Step::Flag),
        1 => (0..9_usize).prop_map(Step::Expunge),
        8 => (0..3_usize, prop::bool::weighted(0.3)).prop_map(|(client, moves)| Step::Synchronise { client, moves }),
    ]
}

struct Scene {
    world: World,
    old: Folder,
    /// The UIDs here of the old server's messages, by their UIDs there.
    record: BTreeMap<u32, u32>,
    caches: [Folder; 3],
    have_moved: [bool; 3],
    /// Whether the import learns the old server's HIGHESTMODSEQ. Files do not tell it.
    knows_modseq: bool,
}

fn nth(messages: &Messages, place: usize) -> Option<u32> {
    messages.keys().nth(place % messages.len().max(1)).copied()
}

impl Scene {
    fn here(&self) -> Folder {
        let entry = |uid| {
            let message = self.world.message(ANNA, INBOX, uid).expect("listed");
            (uid, (self.world.email(ANNA, message.email_id).digest, message.system_flags))
        };
        let messages = self.world.uids(ANNA, INBOX).into_iter().map(entry).collect();
        let query::Folder { uid_validity, uid_next, highest_modseq: modseq, .. } =
            self.world.folder(ANNA, INBOX);
        Folder { uid_validity, uid_next, modseq, messages }
    }

    fn play(&mut self, step: Step) {
        let old = &mut self.old;
        old.modseq += 1;
        match step {
            Step::ArriveThere(skipped) => {
                let uid = old.uid_next + skipped;
                let digest = content(&uid.to_string()).blake3[..].try_into().expect("32 bytes");
                old.messages.insert(uid, (digest, 0));
                old.uid_next = uid + 1;
            }
            Step::FlagThere(place) => {
                if let Some(uid) = nth(&old.messages, place) {
                    old.messages.entry(uid).and_modify(|(_, set)| *set ^= flags::SEEN);
                }
            }
            Step::ExpungeThere(place) => {
                nth(&old.messages, place).and_then(|uid| old.messages.remove(&uid));
            }
            Step::Import { skips, moves_at } => self.import(skips, moves_at),
            Step::Deliver => {
                let name = format!("delivered {}", old.modseq);
                run(&mut self.world, deliver(&name, &[ANNA], &name));
            }
            Step::Flag(place) => {
                if let Some(uid) = nth(&self.here().messages, place) {
                    run(
                        &mut self.world,
                        store(ANNA, &[(uid, uid)], FlagAction::Add, flags::FLAGGED),
                    );
                }
            }
            Step::Expunge(place) => {
                if let Some(uid) = nth(&self.here().messages, place) {
                    run(&mut self.world, expunge(ANNA, &[(uid, uid)]));
                }
            }
            Step::Synchronise { client, moves } if moves || self.have_moved[client] => {
                self.synchronise(client);
            }
            Step::Synchronise { client, .. } => self.caches[client] = old.clone(),
        }
    }

    fn import(&mut self, skips: u8, moves_at: usize) {
        let Self { world, old, .. } = self;
        let source_modseq = if self.knows_modseq { old.modseq } else { 0 };
        let update = UpdateFolder { source_modseq, ..take_over(INBOX, old.uid_next) };
        let keeps_uids = matches!(run(world, update), Outcome::FolderUpdated(_));
        for (place, (there, (_, system_flags))) in old.messages.clone().into_iter().enumerate() {
            if place == moves_at {
                self.synchronise(0);
            }
            let Self { world, record, .. } = self;
            if let Some(uid) = record.get(&there) {
                run(world, store(ANNA, &[(*uid, *uid)], FlagAction::Replace, system_flags));
            } else if skips >> (place % 8) & 1 == 0 {
                let (uid, new) =
                    (if keeps_uids { there } else { 0 }, append(ANNA, INBOX, &there.to_string()));
                let Outcome::Appended(at) = run(world, Append { uid, system_flags, ..new }) else {
                    panic!()
                };
                record.insert(there, at.uid);
            }
        }
        let Self { world, old, record, .. } = self;
        for (_, uid) in record.extract_if(.., |there, _| !old.messages.contains_key(there)) {
            run(world, expunge(ANNA, &[(uid, uid)]));
        }
    }

    /// The UIDs that vanished after a mod-sequence, among the known ones, as QRESYNC reports them.
    fn vanished(&self, cache: &Folder, here: &Folder) -> BTreeSet<u32> {
        let from = FeedPosition::at(cache.modseq);
        match query::changes_since(&self.world.view, id(ANNA), Some(INBOX), from, 10_000) {
            Ok(ChangesSince::Changes(feed)) => {
                let gone = feed.changes.iter().filter(|it| it.kind == ChangeKind::Vanished);
                gone.map(|it| it.uid).collect()
            }
            Ok(ChangesSince::TooOld { .. }) => {
                let known = cache.messages.keys().copied();
                known
                    .filter(|uid| *uid < here.uid_next && !here.messages.contains_key(uid))
                    .collect()
            }
            other => panic!("{other:?}"),
        }
    }

    /// The client relies on every promise: it never fetches a body again, and looks for new ones only from UIDNEXT.
    fn synchronise(&mut self, client: usize) {
        look(&mut self.world);
        let (here, mut cache) = (self.here(), self.caches[client].clone());
        // Only an import can tell Holdfast that the old server has used up the reserve.
        if cache.uid_validity == here.uid_validity
            && cache.uid_next > OWN
            && !self.have_moved[client]
        {
            self.import(0, usize::MAX);
            self.have_moved[client] = true;
            return self.synchronise(client);
        }
        if cache.uid_validity != here.uid_validity {
            cache = Folder::default();
        }
        assert!(
            here.modseq >= cache.modseq && here.uid_next >= cache.uid_next,
            "{here:?} {cache:?}"
        );
        let vanished = self.vanished(&cache, &here);
        cache.messages.retain(|uid, _| !vanished.contains(uid));
        for (uid, message) in &here.messages {
            let modseq = self.world.message(ANNA, INBOX, *uid).expect("listed").modseq;
            match cache.messages.get_mut(uid) {
                Some((_, set)) if modseq > cache.modseq => *set = message.1,
                None if *uid >= cache.uid_next => drop(cache.messages.insert(*uid, *message)),
                _ => {}
            }
        }
        // A client can know of an expunge on the old server before the next import brings it.
        let mut expected = here.messages.clone();
        for (there, uid) in &self.record {
            if !self.old.messages.contains_key(there) && !cache.messages.contains_key(uid) {
                expected.remove(uid);
            }
        }
        assert_eq!(cache.messages, expected, "the cache of client {client}");
        self.caches[client] = Folder { messages: cache.messages, ..here };
        self.have_moved[client] = true;
    }
}

/// `HOLDFAST_SEED` chooses other sequences.
#[test]
fn a_cache_always_ends_equal_to_the_server() {
    let seed: u64 = std::env::var("HOLDFAST_SEED").map_or(0, |it| it.parse().expect("a number"));
    let dice = TestRng::from_seed(RngAlgorithm::ChaCha, &seed.to_le_bytes().repeat(4));
    let config = ProptestConfig { cases: 200, failure_persistence: None, ..Default::default() };
    // The last server counts its mod-sequences in microseconds.
    let source =
        prop::sample::select(vec![(1, false), (60, false), (60, true), (NOW_MS * 1_000, true)]);
    let input = (source, prop::collection::vec(a_step(), 1..40));
    let result =
        TestRunner::new_with_rng(config, dice).run(&input, |((modseq, knows_modseq), steps)| {
            let mut scene = Scene {
                world: anna_and_ben(),
                old: Folder {
                    uid_validity: THEIRS,
                    uid_next: 1,
                    modseq,
                    messages: Messages::new(),
                },
                record: BTreeMap::new(),
                caches: Default::default(),
                have_moved: [false; 3],
                knows_modseq,
            };
            steps.into_iter().for_each(|step| scene.play(step));
            scene.import(0, usize::MAX);
            for client in 0..3 {
                scene.synchronise(client);
                assert_eq!(scene.caches[client].messages, scene.here().messages);
            }
            Ok(())
        });
    result.unwrap_or_else(|error| panic!("HOLDFAST_SEED={seed}: {error}"));
}
