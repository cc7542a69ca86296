//! Nothing that a target returns makes the reader panic, hang or return wrong data.
//!
//! Encryption and MACs stop nearly every changed byte, so the inner layers are also fed objects that are sealed with
//! the key, as an intruder's or a faulty writer's would be.

use std::path::Path;

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _};
use fuzzing::{Target, all, answer};
use tokio::runtime::{Builder, Runtime};

use super::damage::decrypted;
use super::world::*;
use crate::index::{Block, Carrier, Index, Member};
use crate::write::Sealer;
use crate::{Config, Error, Key, ObjectName, Repository, Sealed, Settings, archive};

const JSON: &[&[u8]] = &[
    b"null",
    b"[]",
    b"{}",
    b"18446744073709551615",
    b"4294967295",
    b"-holding",
    b"\"fresh\":true,",
];

fn runtime() -> Runtime {
    Builder::new_current_thread().enable_all().build().unwrap()
}

/// Three points with a base. The last segment is the one that is replaced.
async fn world() -> (World, Bytes) {
    let mut world = World::with_rounds(1).await;
    world.base(ANN).await;
    world.rounds(1).await;
    world.expunge(ANN, 1);
    world.rounds(1).await;
    let content = world.target.content(&world.segment(3).to_string()).unwrap();
    (world, content)
}

fn sealer(world: &World) -> Sealer {
    Sealer {
        key: world.key.clone(),
        repository: world.repository.config().id.clone(),
        object_bytes: 0,
    }
}

/// The index as JSON, and what follows it.
fn unpack(world: &World, content: &[u8]) -> (Vec<u8>, Vec<u8>) {
    let plain = decrypted(&world.key, content);
    let length = tar::Header::from_byte_slice(&plain[..512]).entry_size().unwrap();
    let index = &plain[512..][..length as usize];
    let json = archive::expand(index, archive::declared_size(index).unwrap()).unwrap();
    (json.into(), plain[archive::room(length) as usize..].to_vec())
}

fn code<T>(result: &Result<T, Error>) -> u64 {
    result.as_ref().err().map_or(0, |error| match error {
        Error::Damaged { damage, .. } => answer(damage),
        error => answer(&error.code()),
    })
}

/// Uses the last segment in every way, and removes whatever was added.
async fn exercise(world: &World, sealed: Sealed) -> u64 {
    world.plant(&sealed.name.to_string(), &sealed.bytes).await;
    let repository = world.open().await;
    let mut answers = vec![code(&repository.verify(sealed.name).await)];
    answers.push(code(&read_everything(&repository).await));
    answers.push(code(&repository.highest_counters().await));
    answers.push(code(&repository.needs(3..=u64::MAX, None).await));
    if let Ok(changes) = repository.changes(3).await {
        answers.push(code(&changes.rows.try_concat().await));
    }
    let rollup = repository.write_rollup(2..=3).await;
    answers.push(code(&rollup));
    for name in rollup.map(|it| it.name).into_iter().chain([sealed.name]) {
        world.target.lose(&name.to_string());
    }
    repository.problems(0).iter().for_each(|problem| drop(problem.to_string()));
    all(&answers)
}

async fn read_everything(repository: &Repository) -> Result<(), Error> {
    let mut saved = repository.mailbox(&repository.point(2).await?, ANN).await?;
    for step in repository.history(ANN, 2, 3).await?.steps {
        repository.advance(&mut saved, &step).await?;
    }
    let point = repository.point_at(None).await?;
    for entry in point.mailboxes.values() {
        let saved = repository.mailbox(&point, entry.mailbox).await?;
        let bodies: Vec<_> = repository.bodies(&saved.bodies, saved.body_hashes()).collect().await;
        for body in bodies {
            assert_eq!(hash(&body.content?), body.hash);
        }
    }
    Ok(())
}

#[test]
fn objects_that_were_changed_without_the_key() {
    let runtime = runtime();
    let (world, content) = runtime.block_on(world());
    let name = world.segment(3);
    let samples =
        vec![[&[0], &content[..]].concat(), [&[1], &decrypted(&world.key, &content)[..]].concat()];
    let words: &[&[u8]] =
        &[b"\n-> X25519 ", b"\n-> scrypt ", b"\n--- ", b"77777777777\0", b"\x28\xb5\x2f\xfd"];
    fuzzing::run(Target { name: "backup objects", samples, words, longest: 80_000 }, |input| {
        // The first byte decides whether the rest is encrypted, which needs only the public key.
        let replacement = match input.split_first() {
            Some((first, plain)) if first % 2 == 1 => archive::encrypt(&world.key, [plain, &[]]),
            _ => Bytes::copy_from_slice(input.get(1..).unwrap_or_default()),
        };
        world.target.corrupt(&name.to_string(), replacement);
        runtime.block_on(async {
            let repository = world.open().await;
            let (read, verified) =
                (world.read(&repository, 3, ANN).await, repository.verify(name).await);
            assert!(read.as_ref().err().is_none_or(|error| error.object() == Some(name)));
            assert!(read.is_ok() || verified.is_err());
            all(&[code(&read), code(&verified)])
        })
    });
}

#[test]
fn authentic_indexes() {
    let runtime = runtime();
    let (world, content) = runtime.block_on(world());
    let (kind, (index, members)) = (world.segment(3).kind, unpack(&world, &content));
    world.target.lose(&world.segment(3).to_string());
    let target =
        Target { name: "backup indexes", samples: vec![index], words: JSON, longest: 4_000 };
    fuzzing::run(target, |input| {
        // Most inputs are no index at all, and need no object to show that.
        match serde_json::from_slice::<Index>(input) {
            Ok(_) => {
                runtime.block_on(exercise(&world, sealer(&world).seal_raw(kind, input, &members)))
            }
            Err(_) => 0,
        }
    });
}

#[test]
fn authentic_members() {
    let runtime = runtime();
    let (world, content) = runtime.block_on(world());
    let (kind, (index, members)) = (world.segment(3).kind, unpack(&world, &content));
    world.target.lose(&world.segment(3).to_string());
    let index: Index = serde_json::from_slice(&index).unwrap();
    let sample = |first: u8, member: &Member| {
        let stored = &members[member.offset as usize..][..member.length as usize];
        [&[first], &archive::expand(stored, member.size.into()).unwrap()[..]].concat()
    };
    let samples = vec![sample(0, &index.blocks[0].member), sample(1, &index.catalog[0])];
    let words: &[&[u8]] =
        &[b"\xff\xff\xff\xff\x0f", b"\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01", b"\x0a\x00"];
    fuzzing::run(Target { name: "backup members", samples, words, longest: 8_000 }, |input| {
        let Some((first, plain)) = input.split_first() else { return 0 };
        let (mut index, mut members, stored) =
            (index.clone(), members.clone(), archive::compress(plain));
        let member = Member {
            object: index.objects.iter().position(|it| *it == Carrier(None)).unwrap() as u32,
            offset: archive::append(&mut members, "fuzzed", &stored),
            length: stored.len() as u32,
            size: plain.len() as u32,
            blake3: blake3::hash(&stored).to_string(),
        };
        match first % 2 {
            0 => index.blocks = vec![Block { member, mailboxes: vec![ANN.into(), BEN.into()] }],
            _ => index.catalog = vec![member],
        }
        runtime.block_on(exercise(&world, sealer(&world).seal(kind, index, members)))
    });
}

#[test]
fn names_keys_settings_and_configs() {
    let world = runtime().block_on(World::random(3, 9));
    let mut samples: Vec<_> = world.target.names().into_iter().map(String::into_bytes).collect();
    samples.dedup_by_key(|name| name[..3].to_vec());
    samples.push(format!("marks/000000000001-erasure-{ANN}-{}", "0".repeat(48)).into());
    samples.push(world.key.file_text().into());
    samples.push(world.target.content("config").unwrap().into());
    let settings = Settings::new(backup_target::Settings::directory("store"), "key".into());
    samples.push(settings.to_toml().unwrap().into());
    fuzzing::run(Target { name: "backup texts", samples, words: JSON, longest: 1_000 }, |input| {
        let text = String::from_utf8_lossy(input);
        let name = text.parse::<ObjectName>();
        assert!(name.ok().is_none_or(|name| name.to_string() == text));
        let config = Config::decode(input, &world.key, "here");
        assert!(config.as_ref().ok().is_none_or(|config| config == world.repository.config()));
        let name = name.map_or(0, |name| fuzzing::kind(&name.kind));
        all(&[
            name,
            code(&config),
            code(&Key::parse(&text)),
            code(&Settings::parse(&text, Path::new("f"))),
        ])
    });
}
