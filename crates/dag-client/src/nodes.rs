//! The nodes known, one channel to each, and where each database is believed to be active.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dag_types::DatabaseId;
use tokio::time::Instant;
use tonic::transport::Endpoint;

use crate::client::InvalidEndpoint;
use crate::detour::Detours;
use crate::options::{Jitter, Options};
use crate::person::PersonChannel;
use crate::tls::Tls;

/// A DAG has tens of nodes; more endpoints than this come from hints that make no sense.
const NODES_MAX: usize = 256;
/// Of an HTTP/2 frame that a node may send: a mail of every day in one of them.
const FRAME_BYTES: u32 = 256 << 10;
/// The files of certificates are not read more often.
const READ_AGAIN: Duration = Duration::from_secs(1);
/// A node that has refused a connection is passed over for this long, even if the others still name it.
const REFUSAL_MEMORY: Duration = Duration::from_millis(250);
/// For this long after a node was lost, its databases are expected to appear elsewhere at any moment.
const FAILOVER: Duration = Duration::from_secs(2);
/// Meanwhile a pause lasts this long, or a quarter of the time since the loss if that is more.
const FAILOVER_PAUSE: Duration = Duration::from_millis(20);

/// Who is asked.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Whom {
    /// Any node.
    Anyone,
    /// The node where this database is active.
    Active(DatabaseId),
}

#[derive(Clone)]
pub(crate) struct Node {
    number: usize,
    pub(crate) endpoint: Arc<str>,
    pub(crate) channel: PersonChannel,
}

pub(crate) struct Nodes {
    detours: Arc<Detours>,
    jitter: Jitter,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    nodes: Vec<Node>,
    active: HashMap<DatabaseId, usize>,
    /// Who is asked when nothing better is known.
    favourite: usize,
    /// The nodes that have not responded since a call to them failed.
    losses: HashMap<usize, Loss>,
    tls: Option<Tls>,
    /// When its files were read again last.
    read_at: Option<Instant>,
}

struct Loss {
    since: Instant,
    refused_at: Option<Instant>,
}

impl State {
    fn is_refusing(&self, number: usize) -> bool {
        let refused_at = self.losses.get(&number).and_then(|loss| loss.refused_at);
        refused_at.is_some_and(|at| at.elapsed() < REFUSAL_MEMORY)
    }

    /// This node, or the next one if this one refuses connections.
    fn first_listening(&self, from: usize) -> usize {
        let mut numbers = (from..self.nodes.len()).chain(0..from);
        numbers.find(|number| !self.is_refusing(*number)).unwrap_or(from)
    }
}

impl Nodes {
    pub(crate) fn new(
        endpoints: impl IntoIterator<Item = String>,
        options: &Options,
    ) -> Result<Self, InvalidEndpoint> {
        let state = State { tls: options.tls.clone(), ..State::default() };
        let nodes = Self {
            detours: Detours::new(options.connect),
            jitter: options.jitter.clone(),
            state: Mutex::new(state),
        };
        for endpoint in endpoints {
            nodes.learn(&endpoint)?;
        }
        let empty = nodes.state().nodes.is_empty();
        if empty { Err(InvalidEndpoint::None) } else { Ok(nodes) }
    }

    pub(crate) fn choose(&self, whom: Whom) -> Node {
        let state = self.state();
        let active = match whom {
            Whom::Anyone => None,
            Whom::Active(database) => state.active.get(&database),
        };
        let active = active.copied().filter(|number| !state.is_refusing(*number));
        state.nodes[active.unwrap_or_else(|| state.first_listening(state.favourite))].clone()
    }

    /// How many are known.
    pub(crate) fn count(&self) -> usize {
        self.state().nodes.len()
    }

    /// A node answered: it is asked first from now on.
    pub(crate) fn worked(&self, whom: Whom, node: &Node) {
        let mut state = self.state();
        state.favourite = node.number;
        state.losses.remove(&node.number);
        if let Whom::Active(database) = whom {
            state.active.insert(database, node.number);
        }
    }

    /// A node did not answer, or is not the one: the next is asked.
    pub(crate) fn failed(&self, whom: Whom, node: &Node) {
        let mut state = self.state();
        if let Whom::Active(database) = whom
            && state.active.get(&database) == Some(&node.number)
        {
            state.active.remove(&database);
        }
        if [state.favourite, state.first_listening(state.favourite)].contains(&node.number) {
            state.favourite = (node.number + 1) % state.nodes.len();
        }
        self.renew(&mut state);
    }

    /// A call ended without a response, so the node may have died.
    pub(crate) fn lost(&self, whom: Whom, node: &Node, was_refused: bool) {
        self.failed(whom, node);
        let (mut state, now) = (self.state(), Instant::now());
        let loss = state.losses.entry(node.number).or_insert(Loss { since: now, refused_at: None });
        loss.refused_at = was_refused.then_some(now);
    }

    /// Shortens a pause in the search for an active copy if a node has just been lost.
    pub(crate) fn search_pause(&self, usual: Duration) -> Duration {
        let age = self.state().losses.values().map(|loss| loss.since.elapsed()).min();
        match age.filter(|age| *age < FAILOVER) {
            Some(age) => usual.min(self.jitter.spread(FAILOVER_PAUSE.max(age / 4))),
            None => usual,
        }
    }

    /// A node refused the certificate's name, and the files may have another by now.
    pub(crate) fn refused_caller(&self) {
        self.renew(&mut self.state());
    }

    /// Somebody says where a database is active. `None` if that is no endpoint, or refuses connections.
    pub(crate) fn hint(&self, database: DatabaseId, endpoint: &str) -> Option<Node> {
        let node = self.learn(endpoint).ok()?;
        let mut state = self.state();
        state.active.insert(database, node.number);
        (!state.is_refusing(node.number)).then_some(node)
    }

    /// The same node on a connection of its own, without pings. It closes with the last clone.
    pub(crate) fn unshared(&self, node: &Node) -> Node {
        let tls = self.state().tls.clone();
        let Ok(endpoint) = self.endpoint(&node.endpoint, tls.as_ref()) else { return node.clone() };
        Node {
            channel: PersonChannel::new(self.detours.channel(&endpoint), tls.as_ref()),
            ..node.clone()
        }
    }

    pub(crate) fn learn(&self, endpoint: &str) -> Result<Node, InvalidEndpoint> {
        let mut state = self.state();
        if let Some(node) = state.nodes.iter().find(|node| &*node.endpoint == endpoint) {
            return Ok(node.clone());
        }
        if state.nodes.len() >= NODES_MAX || !endpoint.contains("://") {
            return Err(InvalidEndpoint::Malformed { endpoint: endpoint.to_owned() });
        }
        let channel = self.channel(endpoint, state.tls.as_ref())?;
        let node = Node { number: state.nodes.len(), endpoint: endpoint.into(), channel };
        state.nodes.push(node.clone());
        Ok(node)
    }

    /// Makes all channels anew where the certificates' files have changed: nodes close the connections of a
    /// certificate that has ended. Files that do not fit, such as a new certificate beside its old key, change nothing.
    fn renew(&self, state: &mut State) {
        if state.read_at.is_some_and(|at| at.elapsed() < READ_AGAIN) {
            return;
        }
        state.read_at = Some(Instant::now());
        let Some(tls) = state.tls.as_ref().and_then(Tls::renewed) else { return };
        let renewed = |node: &Node| {
            self.channel(&node.endpoint, Some(&tls)).map(|channel| Node { channel, ..node.clone() })
        };
        if let Ok(nodes) = state.nodes.iter().map(renewed).collect() {
            (state.nodes, state.tls) = (nodes, Some(tls));
        }
    }

    fn channel(&self, endpoint: &str, tls: Option<&Tls>) -> Result<PersonChannel, InvalidEndpoint> {
        let endpoint = self
            .endpoint(endpoint, tls)?
            .http2_keep_alive_interval(Duration::from_secs(1))
            .keep_alive_timeout(Duration::from_secs(1));
        self.detours.add_relay(&endpoint);
        Ok(PersonChannel::new(self.detours.channel(&endpoint), tls))
    }

    fn endpoint(&self, endpoint: &str, tls: Option<&Tls>) -> Result<Endpoint, InvalidEndpoint> {
        let invalid = |_| InvalidEndpoint::Malformed { endpoint: endpoint.to_owned() };
        Ok(secure(Endpoint::from_shared(endpoint.to_owned()).map_err(invalid)?, tls)?
            .initial_stream_window_size(1 << 20)
            .initial_connection_window_size(8 << 20)
            .max_frame_size(FRAME_BYTES))
    }

    fn state(&self) -> std::sync::MutexGuard<'_, State> {
        self.state.lock().expect("nobody panics while holding it")
    }
}

/// What was meant to be private is never sent where it is not.
fn secure(endpoint: Endpoint, tls: Option<&Tls>) -> Result<Endpoint, InvalidEndpoint> {
    let name = || endpoint.uri().to_string().trim_end_matches('/').to_owned();
    let scheme = if tls.is_some() { "https" } else { "http" };
    if endpoint.uri().scheme_str() != Some(scheme) {
        return Err(InvalidEndpoint::Scheme { endpoint: name(), scheme });
    }
    let Some(tls) = tls else { return Ok(endpoint) };
    let certificates = |problem| InvalidEndpoint::Certificates { endpoint: name(), problem };
    tls.secure(endpoint.clone()).map_err(certificates)
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    const DATABASE: DatabaseId = DatabaseId(16);
    const WHOM: Whom = Whom::Active(DATABASE);

    /// Three nodes that are never dialled, and the first one, which has just refused a connection.
    fn after_crash() -> (Nodes, Node) {
        let endpoints = (0..3).map(|number| format!("http://n{number}.invalid"));
        let nodes = Nodes::new(endpoints, &Options::default()).unwrap();
        let dead = nodes.choose(WHOM);
        nodes.lost(WHOM, &dead, true);
        (nodes, dead)
    }

    #[tokio::test(start_paused = true)]
    async fn the_survivors_are_asked_in_turn_although_they_name_the_dead_node() {
        let (nodes, dead) = after_crash();
        for expected in [1, 2, 1, 2] {
            let node = nodes.choose(WHOM);
            assert_eq!(node.number, expected);
            nodes.failed(WHOM, &node);
            assert!(nodes.hint(DATABASE, &dead.endpoint).is_none());
        }
        advance(REFUSAL_MEMORY).await;
        assert!(nodes.hint(DATABASE, &dead.endpoint).is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn pauses_are_short_after_a_crash_but_not_throughout_an_outage() {
        let ((nodes, dead), usual) = (after_crash(), Duration::from_secs(1));
        assert!(nodes.search_pause(usual) <= FAILOVER_PAUSE);
        advance(FAILOVER).await;
        nodes.lost(WHOM, &dead, true);
        assert_eq!(nodes.search_pause(usual), usual);
        nodes.worked(WHOM, &dead);
        nodes.lost(WHOM, &dead, false);
        assert!(nodes.search_pause(usual) <= FAILOVER_PAUSE);
    }
}
