//! The nodes known, one channel to each, and where each database is believed to be active.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use dag_types::DatabaseId;
use tonic::transport::Endpoint;

use crate::client::InvalidEndpoint;
use crate::options::Options;
use crate::person::PersonChannel;
use crate::tls::Tls;

/// A DAG has tens of nodes; more endpoints than this come from hints that make no sense.
const NODES_MAX: usize = 256;
/// Of an HTTP/2 frame that a node may send: a mail of every day in one of them.
const FRAME_BYTES: u32 = 256 << 10;
/// The files of certificates are not read more often.
const READ_AGAIN: Duration = Duration::from_secs(1);

/// Who is asked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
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
    connect: Duration,
    state: Mutex<State>,
}

struct State {
    nodes: Vec<Node>,
    active: HashMap<DatabaseId, usize>,
    /// Who is asked when nothing better is known.
    favourite: usize,
    tls: Option<Tls>,
    /// When its files were read again last.
    read_at: Option<Instant>,
}

impl Nodes {
    pub(crate) fn new(
        endpoints: impl IntoIterator<Item = String>,
        options: &Options,
    ) -> Result<Self, InvalidEndpoint> {
        let state = State {
            nodes: Vec::new(),
            active: HashMap::new(),
            favourite: 0,
            tls: options.tls.clone(),
            read_at: None,
        };
        let nodes = Self { connect: options.connect, state: Mutex::new(state) };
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
        state.nodes[active.copied().unwrap_or(state.favourite)].clone()
    }

    /// How many are known.
    pub(crate) fn count(&self) -> usize {
        self.state().nodes.len()
    }

    /// A node answered: it is asked first from now on.
    pub(crate) fn worked(&self, whom: Whom, node: &Node) {
        let mut state = self.state();
        state.favourite = node.number;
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
        if state.favourite == node.number {
            state.favourite = (node.number + 1) % state.nodes.len();
        }
        self.renew(&mut state);
    }

    /// A node refused the certificate's name, and the files may have another by now.
    pub(crate) fn refused_caller(&self) {
        self.renew(&mut self.state());
    }

    /// Somebody says where a database is active. `None` where that is no endpoint.
    pub(crate) fn hint(&self, database: DatabaseId, endpoint: &str) -> Option<Node> {
        let node = self.learn(endpoint).ok()?;
        self.state().active.insert(database, node.number);
        Some(node)
    }

    /// The same node on a connection of its own, without pings. It closes with the last clone.
    pub(crate) fn unshared(&self, node: &Node) -> Node {
        let tls = self.state().tls.clone();
        let Ok(endpoint) = self.endpoint(&node.endpoint, tls.as_ref()) else { return node.clone() };
        Node { channel: PersonChannel::new(endpoint.connect_lazy(), tls.as_ref()), ..node.clone() }
    }

    fn learn(&self, endpoint: &str) -> Result<Node, InvalidEndpoint> {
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
        let channel = self
            .endpoint(endpoint, tls)?
            .http2_keep_alive_interval(Duration::from_secs(1))
            .keep_alive_timeout(Duration::from_secs(1))
            .connect_lazy();
        Ok(PersonChannel::new(channel, tls))
    }

    fn endpoint(&self, endpoint: &str, tls: Option<&Tls>) -> Result<Endpoint, InvalidEndpoint> {
        let invalid = |_| InvalidEndpoint::Malformed { endpoint: endpoint.to_owned() };
        Ok(secure(Endpoint::from_shared(endpoint.to_owned()).map_err(invalid)?, tls)?
            .connect_timeout(self.connect)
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
