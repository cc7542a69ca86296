//! `dagctl user sync`: new accounts with their mailboxes, the same file again, and new passwords for all.

use std::fmt::Write as _;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::path::Path;
use std::time::Instant;

use anyhow::ensure;
use serde_json::Value;

use crate::arena::{Arena, Layout};
use crate::report::{Line, Report};
use crate::series::Series;

const DATABASES: usize = 4;
const DOMAINS: usize = 100;

/// A passwd file whose hashes have the form of SHA512-CRYPT, and differ for each user and generation.
fn file(accounts: usize, generation: usize) -> String {
    let mut file = String::new();
    for user in 0..accounts {
        let digits = |part: usize| {
            let mut hasher = DefaultHasher::new();
            (user, generation, part).hash(&mut hasher);
            format!("{:016x}", hasher.finish())
        };
        let digest: String = (1..=6).map(digits).collect();
        let hash = format!("{{SHA512-CRYPT}}$6${}${digest:.86}", digits(0));
        writeln!(file, "user{user}@d{}.example.org:{hash}", user % DOMAINS).expect("a string");
    }
    file
}

/// Each round has a new cluster.
pub async fn run(
    folder: &Path,
    accounts: usize,
    rounds: u32,
    report: &mut Report,
) -> anyhow::Result<()> {
    let mut runs = [(0, "created"), (0, "unchanged"), (1, "updated")].map(|(generation, count)| {
        let name = format!("sync of {accounts} accounts, all {count}, s");
        (generation, count, Series { name, values: Vec::new() })
    });
    for _ in 0..rounds {
        let layout = Layout { tls: true, ..Layout::new("three-node", DATABASES, 0)? };
        let arena = Arena::of(folder, layout).await?;
        let path = arena.cluster.folder().join("users");
        for (generation, count, series) in &mut runs {
            std::fs::write(&path, file(accounts, *generation))?;
            let begun = Instant::now();
            let output = arena.dagctl(&["user", "sync", &path.to_string_lossy(), "-o", "json"])?;
            series.values.push(begun.elapsed().as_secs_f64());
            let result: Value = serde_json::from_str(&output)?;
            ensure!(result[*count] == accounts, "{} accounts were {count}", result[*count]);
        }
        arena.verify()?;
    }
    runs.into_iter().try_for_each(|(.., series)| report.add(Line::Series(series)))
}
