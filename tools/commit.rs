//! The build script of `daemon`: from which commit the programs are built, for `--version`, `dagctl status`
//! and the API.
//!
//! `HOLDFAST_COMMIT` says it where there is no repository, as in a package built from a tarball. The quick
//! profile says `development` and does not look: else each commit would compile all programs anew.

use std::process::Command;

fn main() {
    println!("cargo:rerun-if-changed=../../tools/commit.rs");
    println!("cargo:rerun-if-env-changed=HOLDFAST_COMMIT");
    let said = std::env::var("HOLDFAST_COMMIT").ok().filter(|commit| !commit.is_empty());
    let commit = match std::env::var("PROFILE").as_deref() {
        _ if said.is_some() => said,
        Ok("release") => {
            watch();
            commit()
        }
        _ => Some("development".to_owned()),
    };
    println!("cargo:rustc-env=HOLDFAST_COMMIT={}", commit.as_deref().unwrap_or("unknown"));
}

/// Asks git, which may be missing; the sources may also lie in somebody else's repository.
fn git(words: &[&str]) -> Option<String> {
    let answer = Command::new("git").args(words).output().ok()?;
    let text = String::from_utf8(answer.stdout).ok()?;
    answer.status.success().then(|| text.trim().to_owned())
}

/// Has cargo ask again when another commit is checked out. A file that does not exist would have it ask
/// at each build.
fn watch() {
    for file in ["HEAD", "logs/HEAD"] {
        let path = git(&["rev-parse", "--git-path", file]);
        if let Some(path) = path.filter(|path| std::path::Path::new(path).exists()) {
            println!("cargo:rerun-if-changed={path}");
        }
    }
}

fn commit() -> Option<String> {
    let ours = git(&["rev-parse", "--show-prefix"])?.starts_with("crates/");
    let commit = git(&["rev-parse", "--short=12", "HEAD"]).filter(|_| ours)?;
    let changed = !git(&["status", "--porcelain", "--untracked-files=no"])?.is_empty();
    Some(if changed { format!("{commit}-changed") } else { commit })
}
