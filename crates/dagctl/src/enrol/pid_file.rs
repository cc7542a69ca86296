//! Finds a daemon that runs without systemd, even if the command that started it was killed at any moment.
//!
//! The daemon records its own ID, and holds a lock on that file as its standard input. The lock also covers the
//! moments at its start and end in which `/proc` does not identify it, so that no second daemon is started beside it.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use local_cluster::process::ProcessName;

const SHELL: &str = "/bin/sh";
/// For a process to appear or to disappear.
const PATIENCE: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(10);

pub struct PidFile(pub PathBuf);

impl PidFile {
    /// A command that runs `program` as this file's daemon, once the previous one has ended.
    pub fn command(&self, program: &Path) -> io::Result<Command> {
        let file = OpenOptions::new().read(true).create(true).append(true).open(&self.0)?;
        let end = Instant::now() + PATIENCE;
        while let Err(error) = file.try_lock() {
            if let TryLockError::Error(error) = error {
                return Err(error);
            }
            if Instant::now() >= end {
                return Err(io::Error::other(
                    "a daemon that this file does not name still holds it; find it with `fuser`, and stop it",
                ));
            }
            std::thread::sleep(POLL);
        }
        let mut command = Command::new(SHELL);
        command.args(["-c", "echo $$ >\"$0\" && exec \"$@\""]).arg(&self.0).arg(program);
        command.stdin(file);
        Ok(command)
    }

    /// The daemon, if it runs with `settings` among its arguments.
    pub fn process(&self, settings: &Path) -> Option<ProcessName> {
        let end = Instant::now() + PATIENCE;
        loop {
            let process = self.recorded(settings);
            if process.is_some() || !self.is_locked() || Instant::now() >= end {
                return process;
            }
            std::thread::sleep(POLL);
        }
    }

    fn is_locked(&self) -> bool {
        File::open(&self.0).is_ok_and(|it| matches!(it.try_lock(), Err(TryLockError::WouldBlock)))
    }

    fn recorded(&self, settings: &Path) -> Option<ProcessName> {
        let pid: u32 = fs::read_to_string(&self.0).ok()?.trim().parse().ok()?;
        let words = fs::read_to_string(format!("/proc/{pid}/cmdline")).ok()?;
        let program = fs::read_link(format!("/proc/{pid}/exe")).ok()?;
        let program = Path::new(program.to_str()?.trim_end_matches(" (deleted)"));
        let mut words = words.split('\0');
        let is_ours = words.next() != Some(SHELL) && words.any(|it| Path::new(it) == settings);
        ProcessName::of(pid, program).ok().filter(|_| is_ours)
    }
}

#[cfg(test)]
mod tests {
    use rustix::process::Signal;

    use super::*;

    #[test]
    fn a_daemon_is_found_before_it_has_recorded_its_id() {
        let directory = tempfile::tempdir().unwrap();
        let file = PidFile(directory.path().join("daemon.pid"));
        let argument = Path::new("60");
        let mut command = file.command(Path::new("sleep")).unwrap();
        let starter = std::thread::spawn(move || {
            std::thread::sleep(Duration::from_millis(200));
            command.arg(argument).spawn().unwrap().wait().unwrap();
        });
        let process = file.process(argument).expect("the daemon is about to start");
        assert!(process.signal(Signal::KILL).unwrap());
        starter.join().unwrap();
        assert!(file.process(argument).is_none());
        file.command(Path::new("sleep")).unwrap();
    }
}
