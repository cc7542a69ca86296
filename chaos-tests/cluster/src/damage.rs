//! What disks do to files: a flipped bit, a zeroed or misplaced block, a cut end.

use std::collections::BTreeMap;
use std::fs::{self, OpenOptions};
use std::io::ErrorKind;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, ensure};
use local_cluster::mail::Dice;
use testkit::scratch::ScratchCluster;

use crate::{ask, node, wait};

/// All files below a folder, the largest first. A running node may delete some of them meanwhile.
pub fn files_below(folder: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    let mut folders = vec![folder.to_path_buf()];
    while let Some(next) = folders.pop() {
        let entries = match fs::read_dir(&next) {
            Err(error) if error.kind() == ErrorKind::NotFound && next != folder => continue,
            entries => entries.with_context(|| format!("read {}", next.display()))?,
        };
        for entry in entries {
            let entry = entry?;
            let facts = match entry.metadata() {
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                facts => facts?,
            };
            if facts.is_dir() {
                folders.push(entry.path());
            } else {
                found.push((facts.len(), entry.path()));
            }
        }
    }
    found.sort_by(|a, b| b.cmp(a));
    Ok(found.into_iter().map(|(_, path)| path).collect())
}

/// Flips one bit of a byte.
pub fn flip_bit(file: &Path, at: u64) -> anyhow::Result<()> {
    let opened = OpenOptions::new().read(true).write(true).open(file)?;
    let mut byte = [0];
    opened
        .read_exact_at(&mut byte, at)
        .with_context(|| format!("read {} at {at}", file.display()))?;
    byte[0] ^= 0x10;
    opened.write_all_at(&byte, at)?;
    Ok(opened.sync_all()?)
}

/// Flips a bit near the beginning of each file below a folder that has `part` in its name, outside the trash.
pub fn flip_each(folder: &Path, part: &str) -> anyhow::Result<()> {
    let is_meant = |file: &PathBuf| {
        file.file_name().is_some_and(|name| name.to_string_lossy().contains(part))
            && !file.components().any(|it| it.as_os_str() == "trash")
    };
    let files: Vec<PathBuf> = files_below(folder)?.into_iter().filter(is_meant).collect();
    ensure!(!files.is_empty(), "no {part} below {}", folder.display());
    files.iter().try_for_each(|file| flip_bit(file, 20))
}

/// Cuts a file off after this many bytes.
pub fn cut(file: &Path, size: u64) -> anyhow::Result<()> {
    let opened = OpenOptions::new().write(true).open(file)?;
    ensure!(opened.metadata()?.len() > size, "{} is not longer than {size}", file.display());
    opened.set_len(size)?;
    Ok(opened.sync_all()?)
}

/// A kind of damage to a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Harm {
    /// One bit changes.
    FlippedBit,
    /// A block reads as zeros.
    ZeroedBlock,
    /// A block has the content of another one, from the same file if it has several.
    MisplacedBlock,
    /// The file ends early.
    Truncation,
}

impl Harm {
    /// Every kind.
    pub const ALL: [Self; 4] =
        [Self::FlippedBit, Self::ZeroedBlock, Self::MisplacedBlock, Self::Truncation];

    /// Damages a file at a byte that is in use, and returns its position. Hard links share the damage.
    pub fn inflict(self, file: &Path, dice: &mut Dice) -> anyhow::Result<u64> {
        const BLOCK: usize = 4096;
        let content = fs::read(file)?;
        let used: Vec<usize> = (0..content.len()).filter(|at| content[*at] != 0).collect();
        let at = *draw(&used, dice).with_context(|| format!("{} is blank", file.display()))?;
        let start = at - at % BLOCK;
        let block = &content[start..content.len().min(start + BLOCK)];
        let mut written = match self {
            Self::FlippedBit => return flip_bit(file, at as u64).map(|()| at as u64),
            Self::Truncation => return cut(file, at as u64).map(|()| at as u64),
            Self::ZeroedBlock => Vec::new(),
            Self::MisplacedBlock => {
                let is_other = |other: &&[u8]| *other != block && other.iter().any(|it| *it != 0);
                let others: Vec<&[u8]> = content.chunks(BLOCK).filter(is_other).collect();
                draw(&others, dice).map_or_else(|| numbered(0, BLOCK), |other| other.to_vec())
            }
        };
        written.resize(block.len(), 0);
        let opened = OpenOptions::new().write(true).open(file)?;
        opened.write_all_at(&written, start as u64)?;
        Ok(opened.sync_all().map(|()| at as u64)?)
    }
}

/// One of the items, unless there is none.
pub fn draw<'a, T>(items: &'a [T], dice: &mut Dice) -> Option<&'a T> {
    items.get(dice.below(items.len().max(1) as u64) as usize)
}

/// The files of a node that are not empty and match a pattern such as `copies/16/gen-*/log/*.seg`, by name.
pub fn files_like(
    cluster: &ScratchCluster,
    node: &str,
    pattern: &str,
) -> anyhow::Result<Vec<PathBuf>> {
    let root = &cluster.node(node)?.folder;
    let fits = |(name, part): (&str, &str)| match part.split_once('*') {
        Some((start, end)) => name.starts_with(start) && name.ends_with(end),
        None => name == part,
    };
    let mut files = files_below(root)?;
    files.retain(|file| {
        let path = file.strip_prefix(root).unwrap_or(file).to_string_lossy();
        path.split('/').count() == pattern.split('/').count()
            && path.split('/').zip(pattern.split('/')).all(fits)
            && file.metadata().is_ok_and(|it| it.len() > 0)
    });
    files.sort();
    Ok(files)
}

/// Whether every copy in a status has been scrubbed after this moment.
pub fn is_scrubbed(status: &serde_json::Value, since: SystemTime) -> bool {
    let since = since.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64;
    ask::items(&status["copies"]).all(|copy| copy["scrub"]["sound_at_ms"].as_u64() > Some(since))
}

/// Where the bytes of this text stand in a file; the first place.
pub fn find(file: &Path, text: &[u8]) -> anyhow::Result<Option<u64>> {
    let content = fs::read(file)?;
    Ok(content.windows(text.len()).position(|window| window == text).map(|at| at as u64))
}

/// The first bytes of every zstd frame (RFC 8878 3.1.1).
pub const ZSTD_MAGIC: [u8; 4] = [0x28, 0xb5, 0x2f, 0xfd];

/// The position of a byte inside the first message of a file: one that is compressed, or has a `From` field.
pub fn find_mail(file: &Path) -> anyhow::Result<Option<u64>> {
    let compressed = find(file, &ZSTD_MAGIC)?.map(|at| at + 20);
    let plain = find(file, b"From: ")?.map(|at| at + 3);
    Ok(compressed.into_iter().chain(plain).min())
}

/// The file of a log that holds a text, and where it stands; none: it is not there yet. A start reads all
/// entries that are not purged, so damage there is found at once; that in a table waits for a reader.
pub fn in_log(log: &Path, text: &[u8]) -> anyhow::Result<Option<(PathBuf, u64)>> {
    for file in files_below(log)? {
        match find(&file, text) {
            Ok(Some(at)) => return Ok(Some((file, at))),
            // A running node may have removed the file since it was listed.
            Err(error) if file.exists() => return Err(error),
            Ok(None) | Err(_) => {}
        }
    }
    Ok(None)
}

/// A message of about this size whose text occurs in no other. It is stored as it is with `compression=false`.
pub fn numbered(number: u64, bytes: usize) -> Vec<u8> {
    let lines = "The rest is the same in every message.\r\n".repeat(bytes / 40);
    format!("From: a@example.org\r\nSubject: number {number}\r\n\r\n<<{number}>>\r\n{lines}").into()
}

/// Where the [`numbered`] messages lie in the body files of a running node's copy. It takes a snapshot, which flushes
/// the state and then shares these files.
pub fn locate_bodies(
    cluster: &ScratchCluster,
    node: &str,
    database: &str,
) -> anyhow::Result<BTreeMap<u64, (PathBuf, u64)>> {
    let snapshot = format!("snapshot create {database} --node {node}");
    wait::for_success(Duration::from_secs(60), || ask::json(cluster, &snapshot))?;
    let is_live = |file: &PathBuf| {
        let folder = file
            .parent()
            .and_then(Path::parent)
            .filter(|it| !it.parent().is_some_and(|it| it.ends_with("trash")));
        file.extension().is_some_and(|it| it == "body")
            && file.parent().is_some_and(|it| it.ends_with("state"))
            && folder
                .and_then(Path::file_name)
                .is_some_and(|it| it.to_string_lossy().starts_with("gen-"))
    };
    let mut found = BTreeMap::new();
    for file in files_below(&node::copies_of(cluster, node, database)?)?.into_iter().filter(is_live)
    {
        let content = fs::read(&file)?;
        for at in (0..content.len()).filter(|at| content[*at..].starts_with(b"\r\n\r\n<<")) {
            let digits = content[at + 6..].split(|byte| *byte == b'>').next().unwrap_or_default();
            if let Ok(number) = String::from_utf8_lossy(digits).parse() {
                found.insert(number, (file.clone(), at as u64));
            }
        }
    }
    Ok(found)
}

/// Flips a bit in each of these [`numbered`] messages in a running node's copy. Each must have at least 1 KiB.
pub fn flip_bodies(
    cluster: &ScratchCluster,
    node: &str,
    database: &str,
    numbers: impl IntoIterator<Item = u64>,
) -> anyhow::Result<()> {
    let places = locate_bodies(cluster, node, database)?;
    numbers.into_iter().try_for_each(|number| {
        let (file, at) =
            places.get(&number).with_context(|| format!("no file has message {number}"))?;
        flip_bit(file, *at)
    })
}

/// How many bodies a node has repaired, according to its log.
pub fn repairs(cluster: &ScratchCluster, node: &str) -> anyhow::Result<usize> {
    let log = fs::read_to_string(&cluster.node(node)?.log)?;
    Ok(log.matches("repaired a damaged message body").count())
}
