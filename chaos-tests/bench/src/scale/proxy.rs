//! TCP proxies on loopback that delay and count what passes through them.
//!
//! They hold data back without limiting its rate, so the only windows are the application's own.

use std::io::{self, Read as _, Write as _};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};

const READ_BYTES: usize = 256 << 10;
/// The reads that one direction of a connection may hold back.
const HELD_READS: usize = 4_096;

/// Proxies that share one delay and one counter. They stop accepting when this value is dropped.
#[derive(Default)]
pub struct Link {
    shared: Arc<Shared>,
    listening: Vec<SocketAddr>,
}

#[derive(Default)]
struct Shared {
    one_way_us: AtomicU64,
    bytes: AtomicU64,
    closed: AtomicBool,
}

/// Listens on a free port of 127.0.0.1.
pub fn listener() -> io::Result<TcpListener> {
    TcpListener::bind((Ipv4Addr::LOCALHOST, 0))
}

impl Link {
    /// Forwards the listener's connections to `target`.
    pub fn forward(&mut self, listener: TcpListener, target: SocketAddr) -> io::Result<()> {
        self.listening.push(listener.local_addr()?);
        let shared = self.shared.clone();
        thread::spawn(move || {
            let is_open = |_: &_| !shared.closed.load(Ordering::SeqCst);
            for client in listener.incoming().take_while(is_open).flatten() {
                // If the target is down, the client sees its connection close.
                let _ = join(&shared, &client, target);
            }
        });
        Ok(())
    }

    /// Delays each direction by half of this from now on.
    pub fn set_round_trip(&self, round_trip: Duration) {
        self.shared.one_way_us.store(round_trip.as_micros() as u64 / 2, Ordering::Relaxed);
    }

    /// The bytes that have passed so far, in both directions.
    pub fn bytes(&self) -> u64 {
        self.shared.bytes.load(Ordering::Relaxed)
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.shared.closed.store(true, Ordering::SeqCst);
        for address in &self.listening {
            // Wakes the thread that accepts there.
            let _ = TcpStream::connect(address);
        }
    }
}

fn join(shared: &Arc<Shared>, client: &TcpStream, target: SocketAddr) -> io::Result<()> {
    let server = TcpStream::connect(target)?;
    for (from, to) in [(client, &server), (&server, client)] {
        to.set_nodelay(true)?;
        carry(shared.clone(), from.try_clone()?, to.try_clone()?);
    }
    Ok(())
}

/// Copies one direction of a connection: one thread reads, and another writes when the data is due.
fn carry(shared: Arc<Shared>, mut from: TcpStream, mut to: TcpStream) {
    let (hold, held) = mpsc::sync_channel::<(Instant, Vec<u8>)>(HELD_READS);
    thread::spawn(move || {
        let mut buffer = vec![0; READ_BYTES];
        while let Ok(length @ 1..) = from.read(&mut buffer) {
            shared.bytes.fetch_add(length as u64, Ordering::Relaxed);
            let delay = Duration::from_micros(shared.one_way_us.load(Ordering::Relaxed));
            if hold.send((Instant::now() + delay, buffer[..length].to_vec())).is_err() {
                break;
            }
        }
    });
    thread::spawn(move || {
        let _ = held.into_iter().try_for_each(|(due, data)| {
            thread::sleep(due.saturating_duration_since(Instant::now()));
            to.write_all(&data)
        });
        let _ = to.shutdown(Shutdown::Write);
    });
}

/// The bytes per second that one connection carries through a proxy with this delay.
pub fn capacity(round_trip: Duration, bytes: u64) -> anyhow::Result<f64> {
    let (mut link, entry, sink) = (Link::default(), listener()?, listener()?);
    let mut client = TcpStream::connect(entry.local_addr()?)?;
    link.set_round_trip(round_trip);
    link.forward(entry, sink.local_addr()?)?;
    let mut server = io::BufReader::with_capacity(READ_BYTES, sink.accept()?.0);
    let begin = Instant::now();
    thread::spawn(move || {
        let block = vec![0; READ_BYTES];
        (0..bytes.div_ceil(READ_BYTES as u64)).try_for_each(|_| client.write_all(&block))
    });
    let received = io::copy(&mut server, &mut io::sink())?;
    anyhow::ensure!(received >= bytes, "the proxy passed on {received} of {bytes} bytes");
    Ok(received as f64 / begin.elapsed().as_secs_f64())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_directions_are_delayed_and_counted() -> io::Result<()> {
        let (mut link, entry, echo) = (Link::default(), listener()?, listener()?);
        let mut client = TcpStream::connect(entry.local_addr()?)?;
        let round_trip = Duration::from_millis(40);
        link.set_round_trip(round_trip);
        link.forward(entry, echo.local_addr()?)?;
        let server = echo.accept()?.0;
        thread::spawn(move || io::copy(&mut &server, &mut &server));
        let (begin, mut answer) = (Instant::now(), String::new());
        client.write_all(b"hello")?;
        client.shutdown(Shutdown::Write)?;
        client.read_to_string(&mut answer)?;
        assert!(begin.elapsed() >= round_trip);
        assert_eq!((answer.as_str(), link.bytes()), ("hello", 10));
        Ok(())
    }
}
