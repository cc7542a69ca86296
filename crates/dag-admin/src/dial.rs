//! The part of a connection below TLS: the name, the socket, and whether anything has arrived on it.
//!
//! The kernel of a frozen node still accepts connections. Only a byte from the other side shows that it runs.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs as _};
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared, select_ok};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::oneshot;
use units::HostPort;

/// How long a lookup is reused, counted from its start.
const REUSED_FOR: Duration = Duration::from_secs(20);

type Lookup = Shared<BoxFuture<'static, Result<Vec<SocketAddr>, String>>>;

/// Resolves names. All calls share one lookup of a name, so a slow name server delays a command only once.
#[derive(Debug, Clone, Default)]
pub(crate) struct Resolver(Arc<Mutex<BTreeMap<HostPort, (Instant, Lookup)>>>);

impl Resolver {
    /// At least one address, or why there is none.
    pub(crate) async fn resolve(&self, address: &HostPort) -> Result<Vec<SocketAddr>, String> {
        match address.socket() {
            Some(socket) => Ok(vec![socket]),
            None => self.lookup(address).await,
        }
    }

    fn lookup(&self, address: &HostPort) -> Lookup {
        let mut lookups = self.0.lock().expect("no panic while held");
        lookups.retain(|_, (begun, _)| begun.elapsed() < REUSED_FOR);
        let begin = || {
            let name = address.to_string();
            let found = tokio::task::spawn_blocking(move || name.to_socket_addrs());
            let found = found.map(|found| match found.map_err(io::Error::other).flatten() {
                Ok(sockets) if sockets.len() > 0 => Ok(sockets.collect()),
                Ok(_) => Err("it has no address".to_owned()),
                Err(error) => Err(error.to_string()),
            });
            (Instant::now(), found.boxed().shared())
        };
        lookups.entry(address.clone()).or_insert_with(begin).1.clone()
    }
}

/// A connection that reports when the other side first sends something or closes it.
pub(crate) struct Socket {
    stream: TcpStream,
    heard: Option<oneshot::Sender<()>>,
    /// A weak reference to it shows whether the connection is still open.
    pub(crate) life: Arc<()>,
}

impl Socket {
    /// Connects to whichever of these addresses accepts first. There must be at least one.
    pub(crate) async fn open(
        sockets: &[SocketAddr],
        source: Option<IpAddr>,
    ) -> io::Result<(Self, oneshot::Receiver<()>)> {
        let connect = async |to: SocketAddr| {
            let socket = if to.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
            if let Some(source) = source.filter(|it| it.is_ipv4() == to.is_ipv4()) {
                socket.bind(SocketAddr::new(source, 0))?;
            }
            socket.connect(to).await
        };
        let attempts = sockets.iter().map(|socket| connect(*socket).boxed());
        let (stream, _) = select_ok(attempts).await?;
        stream.set_nodelay(true)?;
        let (sender, heard) = oneshot::channel();
        Ok((Self { stream, heard: Some(sender), life: Arc::default() }, heard))
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let read = Pin::new(&mut self.stream).poll_read(context, buffer);
        if let Some(heard) = self.heard.take_if(|_| read.is_ready()) {
            let _ = heard.send(());
        }
        read
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
