//! A program that a test runs beside itself.

use std::ops::{Deref, DerefMut};
use std::process::{Child, Command};

use local_cluster::process::{Lifetime, start};
use rustix::process::{Pid, Signal, kill_process};

/// A child process that is killed when this is dropped, or when the test's process ends. Declare it before the
/// directory that it uses, so that it is dropped first.
#[derive(Debug)]
pub struct TestProcess(Child);

impl TestProcess {
    /// Starts the command, and does not wait for it.
    pub fn start(command: Command) -> anyhow::Result<Self> {
        Ok(Self(start(command, Lifetime::WithParent)?))
    }

    /// Sends it a signal.
    pub fn signal(&self, signal: Signal) -> anyhow::Result<()> {
        Ok(kill_process(Pid::from_child(&self.0), signal)?)
    }
}

impl Deref for TestProcess {
    type Target = Child;

    fn deref(&self) -> &Child {
        &self.0
    }
}

impl DerefMut for TestProcess {
    fn deref_mut(&mut self) -> &mut Child {
        &mut self.0
    }
}

impl Drop for TestProcess {
    fn drop(&mut self) {
        drop(self.0.kill().and(self.0.wait()));
    }
}
