//! What disks do to files: a flipped bit, a cut end.

use std::collections::BTreeMap;
use std::fs::{self, OpenOptions};
use std::io::ErrorKind;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, ensure};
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
        if let Some(at) = find(&file, text)? {
            return Ok(Some((file, at)));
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
