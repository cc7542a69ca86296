//! A service from its parsed command line to its exit code.

use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context as _;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::runtime::Builder;
use tokio::signal::unix::{SignalKind, signal};

use crate::journal::error_prefix;
use crate::user::become_user;

/// A service manager does not restart a service after this exit code.
const EXIT_CONFIGURATION: u8 = 2;

/// Marks an error that only a change of the configuration ends.
#[derive(Debug, thiserror::Error)]
#[error("cannot start")]
pub struct Misconfigured;

/// Another instance has the service's directory. That may end at any time, so it is never [`Misconfigured`].
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct AlreadyRunning(pub String);

/// What a panic does.
#[derive(Debug, Clone, Copy)]
pub enum PanicPolicy {
    /// It ends the process. This suits a node, which must not continue after a failed safety check.
    Abort,
    /// The same, unless this function says that the panicking thread is in code whose panics are caught.
    AbortUnless(fn() -> bool),
    /// It ends only its task, so that one session or page does not take the others with it.
    Unwind,
}

impl PanicPolicy {
    /// Applies the policy to the whole process.
    pub fn install(self) {
        if !matches!(self, Self::Unwind) {
            let report = std::panic::take_hook();
            std::panic::set_hook(Box::new(move |panic| {
                report(panic);
                if !matches!(self, Self::AbortUnless(is_caught) if is_caught()) {
                    std::process::abort();
                }
            }));
        }
    }
}

/// A service, with the options that every service has.
#[derive(Debug)]
pub struct Program<'a> {
    /// The name with which its errors start.
    pub name: &'a str,
    /// The user as whom the packaged service runs.
    pub service_user: &'a str,
    /// What a panic does.
    pub panic: PanicPolicy,
    /// The value of `--config`, unless the program was started in a way that reads no file.
    pub config: Option<&'a Path>,
    /// Whether `--check` was given.
    pub check: bool,
    /// The value of `--user`.
    pub user: Option<&'a str>,
}

impl Program<'_> {
    /// Calls `check` or `serve`, and prints its error. Call this before any thread exists.
    pub fn run(
        &self,
        check: impl FnOnce() -> anyhow::Result<()>,
        serve: impl FnOnce() -> anyhow::Result<()>,
    ) -> ExitCode {
        self.panic.install();
        let result = if self.check {
            self.check_as_user(check)
        } else {
            survive_hangup().and_then(|()| serve())
        };
        let Err(error) = result else { return ExitCode::SUCCESS };
        let is_misconfigured =
            self.check || (error.is::<Misconfigured>() && !error.is::<AlreadyRunning>());
        let text = format!("{error:#}");
        let file = self.config.filter(|_| is_misconfigured);
        let is_named = file.is_some_and(|file| text.contains(&*file.to_string_lossy()));
        eprintln!("{}{}: {}{text}", error_prefix(), self.name, label(file.filter(|_| !is_named)));
        if is_named && file.is_some_and(|file| !file.exists()) {
            eprintln!("To use another configuration file, add --config FILE.");
        }
        if is_misconfigured { EXIT_CONFIGURATION.into() } else { ExitCode::FAILURE }
    }

    fn check_as_user(&self, check: impl FnOnce() -> anyhow::Result<()>) -> anyhow::Result<()> {
        match become_user(self.user, self.service_user)? {
            Some(user) => check().with_context(|| format!("checked as the user {user}"))?,
            None => check()?,
        }
        println!("{}the configuration is valid", label(self.config));
        Ok(())
    }
}

fn label(file: Option<&Path>) -> String {
    file.map(|file| format!("{}: ", file.display())).unwrap_or_default()
}

/// Keeps a reload from killing a service that is still starting. Tokio's handler outlives its runtime.
fn survive_hangup() -> anyhow::Result<()> {
    let runtime = Builder::new_current_thread().enable_io().build()?;
    let _entered = runtime.enter();
    signal(SignalKind::hangup()).map(drop).context("cannot install signal handlers")
}

/// Runs `work` on a runtime with this many threads, or with one for each core. The log ends with it.
pub fn block_on(
    threads: Option<usize>,
    work: impl Future<Output = anyhow::Result<()>>,
) -> anyhow::Result<()> {
    let mut builder = Builder::new_multi_thread();
    if let Some(threads) = threads {
        builder.worker_threads(threads);
    }
    let runtime = builder.enable_all().build()?;
    let result = runtime.block_on(work);
    // Tasks that are still running now fail only because they are cancelled, which is no fault to report.
    crate::log::end();
    // A call to a file system that hangs must not keep the process from ending.
    runtime.shutdown_timeout(Duration::from_secs(5));
    result
}

/// Raises the limit on open files as far as the system permits.
pub fn raise_file_limit() {
    let files = getrlimit(Resource::Nofile);
    let _ = setrlimit(Resource::Nofile, Rlimit { current: files.maximum, ..files });
}
