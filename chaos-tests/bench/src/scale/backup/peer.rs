//! The size of a full backup of real messages and the time of their export, beside restic with the same Maildir.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Instant;

use anyhow::ensure;

use super::agent::Agent;
use crate::arena::{Arena, Layout};
use crate::disk;
use crate::scale::{Ratio, Run, corpus, megabytes, turns};

const ADDRESS: &str = "ann@example.org";

/// Backs the corpus up with both programs, and gets it back with both.
pub async fn measure(run: &mut Run<'_>) -> anyhow::Result<()> {
    let Some(corpus) = &run.options.corpus else { return run.skip("it needs --corpus") };
    if Command::new("restic").arg("version").stdout(Stdio::null()).status().is_err() {
        return run.skip("restic is not installed");
    }
    let messages = corpus::read(corpus)?;
    let count = run.scaled(messages.len() as u64) as usize;
    let arena = Arena::of(run.folder, Layout::new("single-node", 1, 0)?).await?;
    let agent = Agent::new(&arena, run.folder)?;
    let [maildir, settings, out] = ["Maildir", "backup.toml", "out"].map(|name| agent.path(name));
    for part in ["cur", "new", "tmp"] {
        fs::create_dir_all(Path::new(&maildir).join(part))?;
    }
    for number in 0..count {
        let file = Path::new(&maildir).join(format!("cur/{number}.bench:2,S"));
        fs::write(file, corpus::unique(&messages, number))?;
    }
    arena.dagctl(&["mail", "import", &maildir, "--to", ADDRESS, "--create"])?;
    let stored = arena.client()?.mailbox(ADDRESS).await?.messages as usize;
    agent.once().await?;
    restic(&agent, &["init"])?;
    restic(&agent, &["backup", &maildir])?;
    let size = |name| disk::length(Path::new(&agent.path(name))).map(megabytes);
    let name = "Size of a full backup of the corpus: Holdfast / restic";
    run.ratio(Ratio::of(name, "MB", size("repository")?, size("restic")?)?.target(1.6, 1.1))?;

    let export = ["mail", "export", ADDRESS, &out, "--all-folders", "--form", "maildir"];
    let export = [&export[..], &["--from-backup", "--backup-settings", &settings]].concat();
    let mut seconds = [Vec::new(), Vec::new()];
    for place in (0..run.rounds(5)).flat_map(|round| turns(round, 2)) {
        disk::settle(run.folder)?;
        let begin = Instant::now();
        match place {
            0 => arena.dagctl(&export).map(drop)?,
            _ => restic(&agent, &["restore", "latest", "--target", &out])?,
        }
        seconds[place].push(begin.elapsed().as_secs_f64());
        let files = cluster::damage::files_below(Path::new(&out))?.len();
        ensure!(files >= stored, "only {files} of {stored} messages came back");
        fs::remove_dir_all(&out)?;
    }
    let name = "Export of the corpus's mailbox / `restic restore`";
    run.ratio(Ratio::of_rounds(name, "s", seconds)?.target(1.5, 1.0))
}

fn restic(agent: &Agent, words: &[&str]) -> anyhow::Result<()> {
    let mut command = Command::new("restic");
    command.args(["--repo", &agent.path("restic"), "--cache-dir", &agent.path("restic-cache")]);
    let output = command.args(words).env("RESTIC_PASSWORD", "bench").output()?;
    ensure!(output.status.success(), "restic {words:?}: {output:?}");
    Ok(())
}
