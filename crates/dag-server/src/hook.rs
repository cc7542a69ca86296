//! Running an executable of the operator's own, for a hook of the DAG.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use tokio::io::AsyncWriteExt;
use tokio::process::Command;

/// Bytes of what an executable says that are kept.
const SAID: usize = 1000;

/// Runs an executable to its end or its limit. Gives what it said, or why it failed.
pub async fn execute(program: &Path, told: String, limit: Duration) -> Result<String, String> {
    let mut child = Command::new(program)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .env_clear()
        .env("PATH", daemon::inventory::HOOK_PATH)
        .kill_on_drop(true)
        .spawn()
        .map_err(|error| format!("cannot start {}: {error}", program.display()))?;
    let stdin = child.stdin.take();
    let ended = async {
        if let Some(mut stdin) = stdin {
            // One that does not read is none the worse for it.
            let _ = stdin.write_all(told.as_bytes()).await;
        }
        child.wait_with_output().await
    };
    let output = match tokio::time::timeout(limit, ended).await {
        Ok(output) => output.map_err(|error| error.to_string())?,
        Err(_) => return Err(format!("killed after {} ms", limit.as_millis())),
    };
    let text = if output.status.success() { &output.stdout } else { &output.stderr };
    let said = String::from_utf8_lossy(&text[..text.len().min(SAID)]).trim().to_owned();
    match output.status.success() {
        true => Ok(said),
        false => Err(format!("{}: {said}", output.status)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: Duration = Duration::from_millis(300);

    #[tokio::test]
    async fn a_hook_reads_what_happened_and_what_it_says_is_kept() {
        let said = execute(Path::new("/bin/cat"), "{\"operation\":7}\n".into(), LIMIT).await;
        assert_eq!(said, Ok("{\"operation\":7}".into()));
    }

    #[tokio::test]
    async fn a_hook_that_fails_or_hangs_or_is_missing_says_so() {
        let failed = execute(Path::new("/bin/false"), String::new(), LIMIT).await;
        assert!(failed.is_err_and(|why| why.contains("exit status: 1")));
        let missing = execute(Path::new("/no/such/hook"), String::new(), LIMIT).await;
        assert!(missing.is_err_and(|why| why.contains("/no/such/hook")));
        let hangs = execute(Path::new("/usr/bin/yes"), String::new(), LIMIT).await;
        assert_eq!(hangs, Err("killed after 300 ms".into()));
    }
}
