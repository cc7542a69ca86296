//! The release check's own checkout, which edits in the working tree cannot reach.

use std::fs;
use std::path::Path;
use std::time::Instant;

use anyhow::{Context as _, ensure};

use super::execution::{NO_SHELL, ensure_space, shell};
use super::plan::Plan;
use crate::process::{command, output};

/// The commit of the working tree, which must have no other changes.
pub fn clean_commit() -> anyhow::Result<String> {
    let changes = output(&mut command("git status --porcelain"))?;
    ensure!(
        changes.is_empty(),
        "the check tests a commit, so commit or stash these changes:\n{changes}"
    );
    Ok(output(&mut command("git rev-parse --short=12 HEAD"))?.trim().to_owned())
}

/// Makes the checkout the current directory, and continues its build. Returns whether the build is complete.
pub fn enter_and_build(
    home: &Path,
    commit: &str,
    plan: &Plan,
    end: Instant,
) -> anyhow::Result<bool> {
    // One line for each finished step, which names the commit.
    const PROGRESS: &str = "target/debug/release-check-steps";
    // The files that those steps have left among the results. If one is gone, they run again.
    const BUILT: &str = "built.txt";
    let (checkout, results) = (home.join("checkout"), home.join(commit));
    let progress = fs::read_to_string(checkout.join(PROGRESS)).unwrap_or_default();
    let has_results = fs::read_to_string(results.join(BUILT))
        .is_ok_and(|names| names.lines().all(|name| results.join(name).exists()));
    let done = progress.lines().take_while(|line| has_results && *line == commit).count();
    if done == 0 && !progress.is_empty() {
        fs::remove_file(checkout.join(PROGRESS))?;
    }
    output(command("tools/checkout").arg(&checkout))?;
    std::env::set_current_dir(&checkout)?;
    ensure!(clean_commit()? == commit, "the commit changed while the check started; call again");
    for (index, step) in plan.build.iter().enumerate().skip(done) {
        if Instant::now() >= end {
            return Ok(false);
        }
        ensure_space(home, plan.free_gib)?;
        println!("==> {step}");
        let status = shell(step, 240, &results)?.status().context(NO_SHELL)?;
        ensure!(
            status.success(),
            "`{step}` failed in {}; fix the cause and call again",
            checkout.display()
        );
        fs::create_dir_all("target/debug")?;
        fs::write(results.join(BUILT), output(command("ls -I logs").arg(&results))?)?;
        fs::write(PROGRESS, format!("{commit}\n").repeat(index + 1))?;
    }
    Ok(true)
}
