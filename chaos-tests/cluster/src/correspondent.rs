//! A sender that remembers which messages were acknowledged, and checks them over IMAP.

use std::time::Duration;

use anyhow::ensure;
use local_cluster::mail::dense_lines;
use testkit::scratch::ScratchCluster;

use crate::front::{Front, Wire};
use crate::{ask, wait};

const PATIENCE: Duration = Duration::from_secs(90);

/// A gateway, and the messages that it has acknowledged for ann in DB1.
pub struct Correspondent {
    /// The gateway and its cluster.
    pub front: Front,
    acknowledged: usize,
}

impl Correspondent {
    /// Creates DB1 in a DAG, starts a gateway and delivers the first messages.
    pub fn before(cluster: ScratchCluster) -> anyhow::Result<Self> {
        cluster.dagctl(["db", "create", "DB1"])?;
        ask::wait_healthy(&cluster, PATIENCE)?;
        cluster.dagctl(["mailbox", "create", "ann@example.org"])?;
        let front = Front::before(cluster, "patience_seconds = 4")?;
        let mut this = Self { front, acknowledged: 0 };
        this.deliver(4).map(|()| this)
    }

    /// Delivers messages, and retries each one as a mail server would.
    pub fn deliver(&mut self, count: usize) -> anyhow::Result<()> {
        for _ in 0..count {
            wait::for_success(PATIENCE, || self.attempt())
                .map_err(|error| error.context(format!("message {}", self.acknowledged)))?;
        }
        Ok(())
    }

    /// Fails unless the next message gets a temporary error. The next delivery retries that message.
    pub fn expect_deferral(&mut self) -> anyhow::Result<()> {
        let codes = self.attempt().err().map(|error| error.to_string());
        let is_deferred = |codes: &String| codes.split(' ').any(|code| code == "451");
        ensure!(codes.as_ref().is_some_and(is_deferred), "not deferred: {codes:?}");
        Ok(())
    }

    /// Fails unless the inbox has exactly the acknowledged messages, each of them complete.
    pub fn expect_all(&self) -> anyhow::Result<()> {
        let mut ann = self.front.login("ann")?;
        ann.expect("SELECT INBOX", &format!("* {} EXISTS", self.acknowledged))?;
        for number in 0..self.acknowledged {
            ann.expect(&format!("FETCH {} BODY.PEEK[]", number + 1), &message(number))?;
        }
        Ok(())
    }

    /// Tries once to deliver the next message.
    pub fn attempt(&mut self) -> anyhow::Result<()> {
        let number = self.acknowledged;
        Wire::lmtp(self.front.host)?.deliver(
            &format!("q{number}"),
            "ann@example.org",
            &message(number),
        )?;
        self.acknowledged += 1;
        Ok(())
    }
}

/// Every fourth message is large enough for a body file.
fn message(number: usize) -> String {
    let size = if number.is_multiple_of(4) { 160_000 } else { 20 };
    format!("Subject: {number}\r\n\r\n{}", dense_lines(number as u64, size))
}
