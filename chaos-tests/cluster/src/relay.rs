//! An SMTP server that keeps what a gateway's outbox sends. It refuses recipients at `refused.example`,
//! and responds to a message for `slow.example` only after a first lease of the outbox has ended.

use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

/// The lease lasts 30 seconds, and a node looks for ended ones every ten.
const SLOW_RESPONSE: Duration = Duration::from_secs(45);

/// It runs until the test's process ends.
pub struct Relay {
    /// Where it listens.
    pub address: SocketAddr,
    /// While this is set, it closes each connection at once.
    pub is_down: AtomicBool,
    accepted: Mutex<Vec<String>>,
}

impl Relay {
    /// Starts it on a free port.
    pub fn start() -> io::Result<Arc<Self>> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let (address, accepted) = (listener.local_addr()?, Mutex::default());
        let relay = Arc::new(Self { address, is_down: false.into(), accepted });
        let server = relay.clone();
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let server = server.clone();
                std::thread::spawn(move || server.serve(&stream));
            }
        });
        Ok(relay)
    }

    /// The transactions that have this text, each with its commands and its message.
    pub fn accepted(&self, text: &str) -> Vec<String> {
        let all = self.accepted.lock().unwrap_or_else(PoisonError::into_inner);
        all.iter().filter(|it| it.contains(text)).cloned().collect()
    }

    fn serve(&self, mut stream: &TcpStream) -> io::Result<()> {
        if self.is_down.load(Ordering::Relaxed) {
            return Ok(());
        }
        stream.write_all(b"220 relay\r\n")?;
        let (mut transaction, mut is_in_message) = (String::new(), false);
        for line in BufReader::new(stream).lines() {
            let line = line?;
            transaction.extend([&line, "\n"]);
            let response = match (is_in_message, line.as_str()) {
                (true, ".") => {
                    let is_slow = transaction.contains("@slow.example>");
                    let message = std::mem::take(&mut transaction);
                    self.accepted.lock().unwrap_or_else(PoisonError::into_inner).push(message);
                    if is_slow {
                        std::thread::sleep(SLOW_RESPONSE);
                    }
                    "250 queued\r\n"
                }
                (true, _) => continue,
                (_, "DATA") => "354 go on\r\n",
                _ if line.ends_with("@refused.example>") => "550 no such user\r\n",
                _ => "250 ok\r\n",
            };
            is_in_message = response.starts_with("354");
            stream.write_all(response.as_bytes())?;
        }
        Ok(())
    }
}
