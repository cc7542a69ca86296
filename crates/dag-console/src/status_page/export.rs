//! The hook that copies the public directory to a web host. Nothing else waits for it.

use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::io::AsyncReadExt as _;
use tokio::process::Command;
use tokio::time::{sleep, timeout};

use crate::console::Console;
use crate::lock;
use crate::state::calendar;
use crate::state::status_page::Task;

/// The bytes of a failing hook's error output that are reported.
const SAID_MAX: u64 = 500;
const RETRY_AFTER: Duration = Duration::from_secs(2);

/// Makes each publication public: by the hook, one run at a time, or immediately if there is no hook.
pub(super) async fn run(console: Arc<Console>) {
    let page = &console.status_page;
    let Some(settings) = page.settings() else { return };
    let published: Gauge = Gauge::default();
    let failures: Counter = Counter::default();
    let help =
        "When the status page was last written and exported, in seconds since the Unix epoch";
    lock(&console.registry).register("status_page_published_seconds", help, published.clone());
    let help = "Runs of the status page's export hook that failed or timed out";
    lock(&console.registry).register("status_page_export_failures", help, failures.clone());
    loop {
        page.export_wanted.notified().await;
        let written = *page.written.borrow();
        let started = calendar::now();
        let is_current = !lock(&page.troubles).contains_key(&Task::Write);
        let exported = match &settings.export {
            Some(program) => execute(program, &settings.directory, settings.export_timeout.0).await,
            None => Ok(()),
        };
        page.finished(Task::Export, exported.clone().err());
        if exported.is_err() {
            failures.inc();
            sleep(RETRY_AFTER).await;
            page.export_soon();
        } else if is_current {
            page.confirm(written);
            published.set(started as i64);
        }
    }
}

/// Kills a hook with everything that it started, unless it has exited.
struct Group(Option<Pid>);

impl Drop for Group {
    fn drop(&mut self) {
        if let Some(leader) = self.0 {
            let _ = kill_process_group(leader, Signal::KILL);
        }
    }
}

async fn execute(program: &Path, directory: &Path, limit: Duration) -> Result<(), String> {
    let mut child = Command::new(program)
        .arg(directory)
        .env_clear()
        .env("PATH", "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin")
        .envs(std::env::var_os("HOME").map(|home| ("HOME", home)))
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .process_group(0)
        .spawn()
        .map_err(|error| format!("cannot start {}: {error}", program.display()))?;
    let mut group = Group(child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?)));
    let mut stderr = child.stderr.take().expect("it is piped");
    let mut said = Vec::new();
    // A process that the hook leaves behind, such as a shared SSH connection, may keep the pipe open.
    let listen = async {
        let _ = (&mut stderr).take(SAID_MAX).read_to_end(&mut said).await;
        let _ = tokio::io::copy(&mut stderr, &mut tokio::io::sink()).await;
        std::future::pending::<()>().await;
    };
    let exit = async {
        let status = timeout(limit, child.wait()).await;
        if status.is_ok() {
            group.0 = None;
        }
        if matches!(status, Ok(Ok(status)) if !status.success()) {
            // Its last words may still be in the pipe.
            sleep(Duration::from_millis(100)).await;
        }
        status
    };
    let status = tokio::select! {
        status = exit => status,
        () = listen => unreachable!("it never finishes"),
    };
    match status {
        Ok(Ok(status)) if status.success() => Ok(()),
        Ok(Ok(status)) => Err(format!("{status} {:?}", String::from_utf8_lossy(&said).trim())),
        Ok(Err(error)) => Err(error.to_string()),
        Err(_) => Err(format!("it was killed after {} s", limit.as_secs_f32())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The shell takes the hook's argument as its script.
    async fn hook(script: &str, limit: Duration) -> Result<(), String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, script).unwrap();
        execute(Path::new("/bin/sh"), file.path(), limit).await
    }

    #[tokio::test]
    async fn a_failure_has_a_bounded_cause() {
        let limit = Duration::from_secs(60);
        assert_eq!(hook("true", limit).await, Ok(()));
        let error = hook("yes denied | head -n 100000 >&2; exit 3", limit).await.unwrap_err();
        assert!(error.starts_with("exit status: 3 \"denied") && error.len() < 1_000, "{error}");
        let error = execute(Path::new("/no/hook"), Path::new("."), limit).await.unwrap_err();
        assert!(error.contains("cannot start /no/hook"), "{error}");
    }

    #[tokio::test]
    async fn a_hook_that_hangs_is_killed_with_its_children() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let script = format!("exec 9>{}; flock 9; sleep 600 & wait", file.path().display());
        let error = hook(&script, Duration::from_secs(1)).await.unwrap_err();
        assert_eq!(error, "it was killed after 1 s");
        // The child inherited the lock.
        let released = async {
            while file.as_file().try_lock().is_err() {
                sleep(Duration::from_millis(10)).await;
            }
        };
        timeout(Duration::from_secs(60), released).await.unwrap();
    }
}
