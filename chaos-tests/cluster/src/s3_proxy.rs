//! A proxy on loopback that gives an [`S3Server`] the faults of a provider.
//!
//! It passes requests on unchanged, so their signatures stay valid.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use crate::s3_server::S3Server;

/// What goes wrong. An object is selected by a part of its name.
#[derive(Debug, Clone, Default)]
pub struct Faults {
    /// The share of the requests, chosen at random, that get `503 SlowDown`.
    pub throttled_percent: u8,
    /// From the first read of such an object, every connection is closed without a response for this long.
    pub outage: Option<(String, Duration)>,
    /// Reads of such an object get `403 InvalidObjectState`.
    pub archived: Option<String>,
}

enum Fate {
    Passed,
    Dropped,
    Rejected(u16, &'static str),
}

#[derive(Debug, Default)]
struct State {
    faults: Faults,
    outage_end: Option<Instant>,
    requests: u64,
    injected: u64,
    is_stopped: bool,
}

impl State {
    fn decide(&mut self, head: &str) -> Fate {
        let path = head.split(['?', '\r']).next().unwrap_or_default();
        let reads = |name: &String| path.starts_with("GET ") && path.contains(name);
        if let Some((_, length)) = self.faults.outage.take_if(|(name, _)| reads(name)) {
            self.outage_end = Some(Instant::now() + length);
        }
        self.requests += 1;
        let random = u32::from(blake3::hash(&self.requests.to_le_bytes()).as_bytes()[0]);
        let fate = if self.outage_end.is_some_and(|end| Instant::now() < end) {
            Fate::Dropped
        } else if random * 100 / 256 < u32::from(self.faults.throttled_percent) {
            Fate::Rejected(503, "SlowDown")
        } else if self.faults.archived.as_ref().is_some_and(reads) {
            Fate::Rejected(403, "InvalidObjectState")
        } else {
            return Fate::Passed;
        };
        self.injected += 1;
        fate
    }
}

/// A proxy; it stops listening with this value.
#[derive(Debug)]
pub struct S3Proxy {
    address: SocketAddr,
    state: Arc<Mutex<State>>,
}

impl S3Proxy {
    /// Starts a proxy without faults.
    pub fn before(server: &S3Server) -> anyhow::Result<Self> {
        let behind = server.address();
        let listener = TcpListener::bind((behind.ip(), 0))?;
        let proxy = Self { address: listener.local_addr()?, state: Arc::default() };
        let state = proxy.state.clone();
        thread::spawn(move || {
            for client in listener.incoming().flatten().take_while(|_| !lock(&state).is_stopped) {
                let state = state.clone();
                thread::spawn(move || relay(&client, behind, &state));
            }
        });
        Ok(proxy)
    }

    /// The URL to use in place of the server's.
    pub fn endpoint(&self) -> String {
        format!("http://{}", self.address)
    }

    /// Replaces the faults, and resets [`Self::injected`].
    pub fn inject(&self, faults: Faults) {
        *lock(&self.state) = State { faults, ..State::default() };
    }

    /// How many requests have met a fault.
    pub fn injected(&self) -> u64 {
        lock(&self.state).injected
    }
}

impl Drop for S3Proxy {
    fn drop(&mut self) {
        lock(&self.state).is_stopped = true;
        // A connection wakes the listener.
        let _ = TcpStream::connect(self.address);
    }
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Serves one connection. The client awaits each response before its next request, so two responses never mix.
fn relay(client: &TcpStream, behind: SocketAddr, state: &Mutex<State>) -> io::Result<()> {
    let server = TcpStream::connect(behind)?;
    client.set_nodelay(true).and(server.set_nodelay(true))?;
    thread::scope(|scope| {
        scope.spawn(|| {
            let _ = io::copy(&mut &server, &mut &*client);
            client.shutdown(Shutdown::Both)
        });
        let passed = pass_requests(client, &server, state);
        server.shutdown(Shutdown::Both).and(passed)
    })
}

fn pass_requests(
    mut client: &TcpStream,
    mut server: &TcpStream,
    state: &Mutex<State>,
) -> io::Result<()> {
    let mut requests = BufReader::new(client);
    loop {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            if requests.read_line(&mut head)? == 0 {
                return Ok(());
            }
        }
        let length = head.lines().find_map(|it| it.strip_prefix("content-length: ")?.parse().ok());
        let mut body = vec![0; length.unwrap_or(0)];
        requests.read_exact(&mut body)?;
        let fate = lock(state).decide(&head);
        match fate {
            Fate::Passed => server.write_all(&[head.as_bytes(), &body].concat())?,
            Fate::Dropped => return Ok(()),
            Fate::Rejected(status, code) => {
                let text = format!("<Error><Code>{code}</Code><Message>Injected</Message></Error>");
                let text = if head.starts_with("HEAD ") { "" } else { &text };
                let length = text.len();
                let response =
                    format!("HTTP/1.1 {status} X\r\ncontent-length: {length}\r\n\r\n{text}");
                client.write_all(response.as_bytes())?;
            }
        }
    }
}
