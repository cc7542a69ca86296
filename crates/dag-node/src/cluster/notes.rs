//! What happened on this node and belongs into the control log, told to the control leader: then it stands in
//! `dagctl events`.
//!
//! Things happen whether or not anybody can be told. What could not be told waits here, in order, for as long as
//! this process lives.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dag_api::Problem;
use tokio::sync::Notify;
use tonic::Status;

use crate::node::Node;

/// After a first failure. Whoever tells of a failover may be the next to be lost.
const AGAIN: Duration = Duration::from_millis(200);
/// The pause after many failures.
const AGAIN_MAX: Duration = Duration::from_secs(30);
/// The pause after a note, for each database. Every node reads the records of all databases after each note, and the
/// notes of a mass failover must not take the time that the failover needs.
const SPACING: Duration = Duration::from_micros(400);
/// More than wait are not told; the oldest go first.
const MOST: usize = 1_000;

/// Something that happened.
pub trait Note: Clone + PartialEq + Send + Sync + 'static {
    /// Where notes of this kind wait.
    fn notes(node: &Node) -> &Notes<Self>;

    /// Tells the control leader, whoever it is.
    fn send(&self, node: &Arc<Node>) -> impl Future<Output = Result<(), String>> + Send;
}

/// What waits to be told.
#[derive(Debug)]
pub struct Notes<T> {
    waiting: Mutex<VecDeque<T>>,
    /// There is a new one.
    came: Notify,
}

impl<T> Default for Notes<T> {
    fn default() -> Self {
        Self { waiting: Mutex::default(), came: Notify::new() }
    }
}

impl<T: Clone + PartialEq> Notes<T> {
    /// One more.
    pub fn add(&self, note: T) {
        let mut waiting = self.waiting.lock().expect(UNPOISONED);
        if waiting.len() == MOST {
            waiting.pop_front();
        }
        waiting.push_back(note);
        self.came.notify_one();
    }

    fn first(&self) -> Option<T> {
        self.waiting.lock().expect(UNPOISONED).front().cloned()
    }

    /// It was told.
    fn done(&self, note: &T) {
        let mut waiting = self.waiting.lock().expect(UNPOISONED);
        if waiting.front() == Some(note) {
            waiting.pop_front();
        }
    }
}

/// Tells of everything of a kind, until the node is stopped.
pub async fn tell<T: Note>(node: Arc<Node>) {
    let (notes, mut pause) = (T::notes(&node), AGAIN);
    while !node.stopping.is_cancelled() {
        let Some(note) = notes.first() else {
            tokio::select! {
                () = notes.came.notified() => {}
                () = node.stopping.cancelled() => {}
            }
            continue;
        };
        match note.send(&node).await {
            Ok(()) => {
                notes.done(&note);
                pause = AGAIN;
                node.pause(SPACING * node.control().map_or(0, |it| it.databases.len() as u32))
                    .await;
            }
            Err(why) => {
                tracing::debug!(why, "an event for the control log is waiting to be recorded");
                tokio::select! {
                    () = tokio::time::sleep(pause) => {}
                    () = node.stopping.cancelled() => {}
                }
                pause = (pause * 2).min(AGAIN_MAX);
            }
        }
    }
}

/// What came of telling it. What the control group refuses for good is told: a repetition would only be refused
/// again, and keep the notes behind it waiting.
pub fn told(result: Result<(), Problem>) -> Result<(), String> {
    match result {
        Err(problem) if problem.is_retryable() => Err(problem.message),
        Err(problem) => {
            tracing::warn!(why = problem.message, "an event for the control log was rejected");
            Ok(())
        }
        Ok(()) => Ok(()),
    }
}

/// The same of an answer over the network.
pub fn answered<T>(result: Result<T, Status>) -> Result<(), String> {
    match result {
        Ok(_) => Ok(()),
        Err(status) => match Problem::from_status(&status) {
            Some(problem) => told(Err(problem)),
            None => Err(status.message().to_owned()),
        },
    }
}

const UNPOISONED: &str = "no holder of this lock panics";
