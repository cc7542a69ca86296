//! Connects to a node directly, or through another node while that fails.
//!
//! A node that only its clients cannot reach stays active, because one faulty client could otherwise move databases.
//! The relayed connection is the same as a direct one, with its own TLS session.

use std::collections::HashMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use dag_api::mailbox::v1::RelayRequest;
use dag_api::mailbox::v1::relay_service_client::RelayServiceClient;
use futures::future::select_ok;
use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _, stream};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, lookup_host};
use tokio::time::{Instant, sleep, timeout};
use tonic::transport::{Channel, Endpoint, Uri};

/// A node that has crashed is replaced sooner, so no detour delays the search for its successor.
const DETOUR_AFTER: Duration = Duration::from_secs(1);
/// How often a relayed connection checks whether a direct one is possible again.
const DIRECT_INTERVAL: Duration = Duration::from_secs(5);

trait Connection: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Connection for T {}

/// The ways to all nodes of one client.
pub(crate) struct Detours {
    connect: Duration,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// A direct channel to each node, by its address.
    relays: Vec<(String, Channel)>,
    /// The relay that is asked next.
    turn: usize,
    /// Since when direct connections to an address have failed.
    failing: HashMap<String, Instant>,
}

fn address(uri: &Uri) -> String {
    let port = uri.port_u16().unwrap_or(if uri.scheme_str() == Some("https") { 443 } else { 80 });
    format!("{}:{port}", uri.host().unwrap_or_default())
}

impl Detours {
    pub(crate) fn new(connect: Duration) -> Arc<Self> {
        Arc::new(Self { connect, state: Mutex::default() })
    }

    /// Lets this node relay connections to the others.
    pub(crate) fn add_relay(&self, endpoint: &Endpoint) {
        let (address, mut state) = (address(endpoint.uri()), self.state());
        state.relays.retain(|(known, _)| *known != address);
        state.relays.push((address, endpoint.clone().connect_timeout(self.connect).connect_lazy()));
    }

    /// A channel that connects at its first call.
    pub(crate) fn channel(self: &Arc<Self>, endpoint: &Endpoint) -> Channel {
        let detours = self.clone();
        endpoint.connect_with_connector_lazy(tower::service_fn(move |uri: Uri| {
            let detours = detours.clone();
            async move { detours.connect(&address(&uri)).await.map(TokioIo::new) }.boxed()
        }))
    }

    async fn connect(&self, address: &str) -> io::Result<Box<dyn Connection>> {
        let start = Instant::now();
        let mut refusal = None;
        let mut ways = vec![
            async {
                let direct = direct(address, self.connect).await;
                refusal = direct.as_ref().err().map(|it| io::Error::new(it.kind(), it.to_string()));
                let direct = direct?;
                self.state().failing.remove(address);
                Ok::<Box<dyn Connection>, io::Error>(Box::new(direct))
            }
            .boxed(),
        ];
        if let Some(relay) = self.relay_to(address) {
            ways.push(self.relayed(relay, address).boxed());
        }
        let connected = select_ok(ways).await.map(|(connection, _)| connection);
        connected.map_err(|error| {
            let mut state = self.state();
            state.failing.entry(address.to_owned()).or_insert(start);
            state.turn += 1;
            refusal.unwrap_or(error)
        })
    }

    fn relay_to(&self, address: &str) -> Option<Channel> {
        let state = self.state();
        state.failing.get(address).filter(|since| since.elapsed() >= DETOUR_AFTER)?;
        let others = state.relays.iter().filter(|(relay, _)| relay != address);
        let turn = state.turn % others.clone().count().max(1);
        others.map(|(_, channel)| channel.clone()).nth(turn)
    }

    async fn relayed(&self, relay: Channel, address: &str) -> io::Result<Box<dyn Connection>> {
        let (connection, written, inlet) = dag_api::relay::connection();
        let first = RelayRequest { address: address.to_owned(), ..Default::default() };
        let rest = written.map(|data| RelayRequest { data, ..Default::default() });
        let mut client = RelayServiceClient::new(relay);
        let call = client.relay(stream::iter([first]).chain(rest));
        let arriving = timeout(self.connect, call).await?.map_err(io::Error::other)?.into_inner();
        let (address, limit) = (address.to_owned(), self.connect);
        let is_reachable = async move {
            sleep(DIRECT_INTERVAL).await;
            while direct(&address, limit).await.is_err() {
                sleep(DIRECT_INTERVAL).await;
            }
        };
        tokio::spawn(inlet.feed(arriving.map_ok(|it| it.data).take_until(is_reachable)));
        Ok(Box::new(connection))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no panic while it is held")
    }
}

/// The lookup of a name does not count towards the limit, and a dead address of it does not delay the others.
async fn direct(address: &str, limit: Duration) -> io::Result<TcpStream> {
    let attempts = lookup_host(address).await?.map(|it| TcpStream::connect(it).boxed());
    let attempts = Vec::from_iter(attempts);
    if attempts.is_empty() {
        return Err(io::ErrorKind::AddrNotAvailable.into());
    }
    let (stream, _) = timeout(limit, select_ok(attempts)).await??;
    stream.set_nodelay(true)?;
    Ok(stream)
}
