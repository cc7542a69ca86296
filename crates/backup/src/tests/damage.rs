//! Missing, truncated, overwritten and forged objects.

use std::sync::Arc;

use backup_target::Target as _;
use bytes::Bytes;
use futures::StreamExt as _;

use super::world::*;
use crate::{Damage, Error, Key, Kind, ObjectName, Problem, Repository, archive};

fn flipped(content: &[u8], at: usize) -> Vec<u8> {
    let mut bytes = content.to_vec();
    bytes[at] ^= 1;
    bytes
}

/// The plain archive of an object.
pub fn decrypted(key: &Key, content: &[u8]) -> Vec<u8> {
    let decryptor = age::Decryptor::new_buffered(content).unwrap();
    let (mut reader, mut plain) =
        (decryptor.decrypt([key.identity()].into_iter()).unwrap(), Vec::new());
    std::io::copy(&mut reader, &mut plain).unwrap();
    plain
}

#[tokio::test]
async fn damage_to_any_object_gives_the_right_data_or_an_error_that_names_it() {
    let world = World::random(1, 10).await;
    let objects = world.repository.objects(|_| true);
    let (mut errors, mut detours) = (0, 0);
    for (turn, name) in objects.iter().map(|object| object.name).enumerate() {
        let (text, content) = (name.to_string(), world.target.content(&name.to_string()).unwrap());
        let other = world.target.content(&objects[(turn + 1) % objects.len()].name.to_string());
        let plain = decrypted(&world.key, &content);
        let index = tar::Header::from_byte_slice(&plain[..512]).entry_size().unwrap();
        // Anybody can encrypt to the public key.
        let forged = flipped(&plain, archive::room(index) as usize + 512 + 8);
        let replacements = [
            None,
            Some(content.slice(..content.len() * (turn % 4) / 4)),
            Some(flipped(&content, turn * 131 % content.len()).into()),
            Some(archive::encrypt(&world.key, [&forged, &[]])),
            other,
        ];
        for replacement in replacements {
            match &replacement {
                Some(replacement) => world.target.corrupt(&text, replacement.clone()),
                None => world.target.lose(&text),
            }
            let repository = world.open().await;
            for id in world.protected(10) {
                match world.read(&repository, 10, id).await {
                    Ok(_) => detours += usize::from(!repository.problems(1).is_empty()),
                    Err(error) => {
                        assert_names(&error, name, replacement.is_none());
                        errors += 1;
                    }
                }
            }
            assert_eq!(repository.verify(name).await.unwrap_err().object(), Some(name));
            assert!(repository.problems(1).iter().any(Problem::is_loss), "{name}");
            world.target.lose(&text);
            world.plant(&text, &content).await;
        }
    }
    assert!(errors > 0 && detours > 0, "{errors} errors, {detours} detours");
}

fn assert_names(error: &Error, name: ObjectName, is_missing: bool) {
    let is_named = match name.kind {
        Kind::Segment { number, .. } if is_missing => {
            error.to_string().contains(&format!("Segment {number} is missing"))
        }
        Kind::Base { .. } if is_missing => matches!(error, Error::Unprotected { .. }),
        _ => false,
    };
    assert!(is_named || error.object() == Some(name), "{name}: {error}");
}

#[tokio::test]
async fn each_kind_of_damage_has_its_own_code() {
    let mut world = World::with_rounds(1).await;
    world.append(ANN, &noise(1, 200_000));
    let name = world.round().await;
    let content = world.target.content(&name.to_string()).unwrap();
    let cases: [(Bytes, &str); 7] = [
        (Bytes::new(), "OBJECT_TRUNCATED"),
        (content.slice(..100), "OBJECT_TRUNCATED"),
        (content.slice(..content.len() - 1), "OBJECT_TRUNCATED"),
        ([&content[..], b"more"].concat().into(), "OBJECT_CORRUPT"),
        (flipped(&content, 150_000).into(), "OBJECT_CORRUPT"),
        (archive::encrypt(&Key::generate(), [&[0; 2048], &[]]), "OBJECT_CORRUPT"),
        (world.target.content(&world.segment(1).to_string()).unwrap(), "OBJECT_FORGED"),
    ];
    for (replacement, code) in cases {
        world.target.corrupt(&name.to_string(), replacement);
        assert_eq!(world.open().await.verify(name).await.unwrap_err().code(), code);
    }
    let repository = world.open().await;
    world.target.lose(&name.to_string());
    assert_eq!(repository.verify(name).await, Err(Damage::Missing.of(name)));
}

#[tokio::test]
async fn a_lost_segment_affects_only_its_own_mailboxes_and_points() {
    let mut world = World::with_rounds(2).await;
    world.append(ANN, b"lost");
    let lost = world.round().await;
    world.rounds(1).await;
    world.dag().await;
    world.target.lose(&lost.to_string());

    let repository = world.open().await;
    world.read(&repository, 4, BEN).await.unwrap();
    world.read(&repository, 2, ANN).await.unwrap();
    assert_eq!(
        world.read(&repository, 4, ANN).await.unwrap_err().to_string(),
        format!(
            "Mailbox {ANN} cannot be read at restore point 4. Segment 3 is missing. Choose a time \
             before the damage, or after the mailbox's next base."
        )
    );
    assert_eq!(
        repository.resolve(Some(time_of(3))).unwrap_err().to_string(),
        "The restore point cannot be read. Segment 3 is missing. The last point before the damage \
         is selected by --at 2027-02-08T23:59:40Z."
    );
    assert_eq!(repository.resolve(Some(time_of(2))).unwrap().number, 2);
    let gap = Error::Gap { first: 3, last: 3 };
    assert_eq!(repository.history(ANN, 0, 4).await.unwrap().unreadable, std::slice::from_ref(&gap));
    assert_eq!(repository.highest_counters().await.unwrap().unreadable, [gap]);
    let (after, before) = (Some(time_of(2)), Some(time_of(4)));
    assert_eq!(repository.problems(0), [Problem::Gap { first: 3, last: 3, after, before }]);
    assert_eq!(repository.due_rollups(&[2], 0), std::slice::from_ref(&(1..=2)));
}

#[tokio::test]
async fn the_loss_of_the_latest_segments_is_noticed_through_other_objects() {
    let world = World::with_rounds(4).await;
    world.base(ANN).await;
    [3, 4].into_iter().for_each(|number| world.target.lose(&world.segment(number).to_string()));
    let repository = world.open().await;
    let cause = Box::new(Error::Gap { first: 3, last: 4 });
    assert_eq!(
        repository.resolve(None),
        Err(Error::PointLost { cause, earlier: Some(time_of(2)) })
    );
    assert!(repository.problems(0)[0].to_string().starts_with("Segments 3 to 4 are missing."));
}

#[tokio::test]
async fn a_damaged_base_rollup_or_dag_object_is_replaced_by_older_objects_and_reported() {
    let mut world = World::with_rounds(2).await;
    world.entering.insert(ANN, true);
    world.round().await;
    world.base(ANN).await;
    world.dag().await;
    world.rounds(3).await;
    let rollup = world.repository.write_rollup(4..=6).await.unwrap().name;
    let damaged = [rollup, world.base(ANN).await, world.dag().await];
    damaged
        .iter()
        .for_each(|name| world.target.corrupt(&name.to_string(), "encrypted by ransomware"));

    let repository = world.open().await;
    world.read(&repository, 6, ANN).await.unwrap();
    let point = repository.point(6).await.unwrap();
    assert_eq!(repository.description(&point).await.unwrap().unwrap(), "at 3");
    let damage = Damage::corrupt("it is not an age file");
    let problems = damaged.map(|object| Problem::Damaged { object, damage: damage.clone() });
    assert_eq!(repository.problems(0), problems);
    assert!(repository.needs(6..=6, None).await.unwrap().contains(&world.segment(4)));
}

#[tokio::test]
async fn a_damaged_chunk_loses_only_its_own_bodies_and_another_base_has_them() {
    let mut world = World::with_rounds(0).await;
    (0..40).for_each(|seed| world.append(ANN, &noise(seed, 20_000)));
    let segment = world.round().await;
    let content = world.target.content(&segment.to_string()).unwrap();
    world.target.corrupt(&segment.to_string(), flipped(&content, 400_000));

    let repository = world.open().await;
    let saved = repository.mailbox(&repository.point(1).await.unwrap(), ANN).await.unwrap();
    let bodies: Vec<_> = repository.bodies(&saved.bodies, saved.body_hashes()).collect().await;
    let lost: Vec<_> = bodies.into_iter().filter_map(|body| body.content.err()).collect();
    assert!((3..=5).contains(&lost.len()), "{lost:?}");
    assert!(lost.iter().all(|error| error.object() == Some(segment)));

    world.rounds(1).await;
    world.base(ANN).await;
    world.read(&world.open().await, 1, ANN).await.unwrap();
}

/// Schedule 11.
#[tokio::test]
async fn overwriting_and_hiding_objects_changes_nothing_that_is_read() {
    let world = World::random(2, 10).await;
    let objects = world.target.names();
    for name in &objects {
        world.plant(name, b"encrypted by ransomware").await;
        world.target.hide(name);
    }
    let repository = world.open().await;
    for id in world.protected(10) {
        world.read(&repository, 10, id).await.unwrap();
    }
    let problems = repository.problems(0);
    assert!(problems.iter().all(|it| matches!(it, Problem::Covered { .. })));
    assert_eq!(problems.len(), objects.len() - 1, "all but `config`");
}

#[tokio::test]
async fn objects_that_were_added_without_the_key_are_ignored() {
    let world = World::with_rounds(2).await;
    let content = world.target.content(&world.segment(2).to_string()).unwrap();
    let renumbered = world.segment(2).to_string().replace("000000000002-", "000000000003-");
    let erasure = format!("marks/000000000001-erasure-{ANN}-{}", "0".repeat(48));
    for name in [&renumbered, &erasure, "bases/notes.txt", "lock-tests/1", "unrelated"] {
        world.plant(name, &content).await;
    }
    let stranger = World::with_rounds(3).await;
    for name in stranger.target.names() {
        world.plant(&name, &stranger.target.content(&name).unwrap()).await;
    }
    let repository = world.open().await;
    assert_eq!(repository.resolve(None).unwrap().number, 2);
    world.read(&repository, 2, ANN).await.unwrap();
    let example = "bases/notes.txt".to_owned();
    assert_eq!(repository.problems(0), [Problem::Unsigned { count: 6, example }]);
}

#[tokio::test]
async fn an_object_of_another_repository_with_the_same_key_is_not_read() {
    let world = World::with_rounds(1).await;
    let (target, config) = (Arc::new(backup_target::Memory::new()), crate::Config::new(time_of(0)));
    let other = Repository::create(target, world.key.clone(), config).await.unwrap();
    let segment = other.segment_writer(world.last).unwrap().finish(header(2)).unwrap().remove(0);
    world.plant(&segment.name.to_string(), &segment.bytes).await;
    assert_eq!(world.open().await.point_at(None).await.unwrap_err().code(), "OBJECT_FOREIGN");
}

#[tokio::test]
async fn a_repository_is_readable_after_config_was_deleted_or_replaced() {
    let world = World::with_rounds(2).await;
    world.target.lose("config");
    let stranger = World::new().await.target.content("config").unwrap();
    for replacement in [None, Some(stranger)] {
        if let Some(replacement) = replacement {
            world.target.put("config", replacement).await.unwrap();
        }
        let repository = world.open().await;
        assert_eq!(repository.config().id, world.repository.config().id);
        world.read(&repository, 2, ANN).await.unwrap();
        assert!(matches!(repository.problems(0)[..], [Problem::Config(_)]));
        let error = world.repository.refresh().await.unwrap_err().to_string();
        assert!(error.contains("--key FILE --spare-key FILE"), "{error}");
    }
}

#[tokio::test]
async fn a_wrong_key_or_an_empty_target_is_named_as_the_cause() {
    let (world, wrong) = (World::with_rounds(1).await, Key::generate());
    let error =
        Repository::open(Arc::new(world.target.clone()), wrong.clone(), None).await.unwrap_err();
    assert_eq!((error.code(), error.is_configuration()), ("BACKUP_KEY_WRONG", true));
    assert!([&wrong, &world.key].iter().all(|key| error.to_string().contains(&key.public())));

    let folder = tempfile::tempdir().unwrap();
    for path in [folder.path().to_owned(), folder.path().join("absent")] {
        let target = Arc::new(backup_target::Directory::new(&path));
        let error = Repository::open(target, wrong.clone(), None).await.unwrap_err();
        assert_eq!(error.code(), "REPOSITORY_MISSING", "{error}");
    }
}

#[tokio::test]
async fn a_changed_or_newer_config_is_refused() {
    let world = World::new().await;
    let text = String::from_utf8(world.target.content("config").unwrap().into()).unwrap();
    let cases = [
        (text.replace("\"locked\": false", "\"locked\": true"), "REPOSITORY_MISSING"),
        (text.replace("\"format\": 1", "\"format\": 2"), "REPOSITORY_TOO_NEW"),
        ("<html>".to_owned(), "REPOSITORY_MISSING"),
    ];
    for (config, code) in cases {
        world.target.corrupt("config", config);
        let result =
            Repository::open(Arc::new(world.target.clone()), world.key.clone(), None).await;
        assert_eq!(result.unwrap_err().code(), code);
    }
}

#[tokio::test]
async fn a_survey_finds_a_cut_segment_under_a_rollup() {
    let mut world = World::with_rounds(1).await;
    world.append(ANN, &noise(1, 200_000));
    world.round().await;
    world.rounds(7).await;
    world.rollups(&[3, 9]).await;
    world.dag().await;
    let name = world.segment(2).to_string();
    let content = world.target.content(&name).unwrap();
    for (length, expected) in [(content.len(), &[ANN, BEN][..]), (content.len() / 2, &[BEN][..])] {
        world.target.corrupt(&name, content.slice(..length));
        let repository = world.open().await;
        let entries: Vec<_> = world.truth(9).mailboxes.values().map(|(entry, _)| *entry).collect();
        repository.survey(9, &entries, None).await.unwrap();
        let protection = repository.protection(9);
        for entry in &entries {
            let (id, is_protected) = (entry.mailbox.id, protection.covers(entry));
            assert_eq!(is_protected, expected.contains(&id), "{length} {id}");
            assert_eq!(world.read(&world.open().await, 9, id).await.is_ok(), is_protected);
        }
    }
}

#[tokio::test]
async fn bad_objects_that_are_too_many_to_name_do_not_discredit_later_bases() {
    let mut world = World::with_rounds(1).await;
    (0..260).for_each(|seed| world.append(ANN, &noise(seed, 20)));
    world.sends_ahead = true;
    world.round().await;
    world.sends_ahead = false;
    world.rounds(2).await;
    let repository = world.open().await;
    for object in repository.objects(|name| matches!(name.kind, Kind::Bodies { .. })) {
        let name = object.name.to_string();
        let content = world.target.content(&name).unwrap();
        world.target.corrupt(&name, flipped(&content, content.len() - 1));
        repository.recheck(object.name).await.unwrap();
    }
    repository.trace_findings().await.unwrap();
    let findings = repository.sum_up_findings();
    assert_eq!((findings.objects.len(), findings.all_bases_from), (256, 2));
}

#[tokio::test]
async fn a_config_that_names_another_key_is_removed_as_corrupt() {
    let world = World::with_rounds(1).await;
    assert_eq!(world.open().await.remove_corrupt_config().await, Ok(false));
    let text = String::from_utf8(world.target.content("config").unwrap().into()).unwrap();
    world.target.corrupt("config", text.replace(&world.key.public(), &Key::generate().public()));
    assert!(matches!(world.repository.refresh().await, Err(Error::NoRepository { .. })));
    assert_eq!(world.open().await.remove_corrupt_config().await, Ok(true));
    assert_eq!(world.target.content("config"), None);
}
