//! A client that keeps using the service, and records what worked. It shares no code with the console's probes.

use std::io::{BufRead as _, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{anyhow, ensure};
use certificates::{client, pem};
use rustix::net::{self, AddressFamily, SocketFlags, SocketType};
use tokio_rustls::rustls::{ClientConfig, ClientConnection, StreamOwned};

use super::frontage::Frontage;
use crate::ANN;

/// The services, in the order of a customer's results.
pub const SERVICES: [&str; 3] = ["receiving", "reading", "sending"];
/// Each service is tried at this pace, whether or not earlier attempts have ended.
const PACE: Duration = Duration::from_millis(500);

/// It stops when it is dropped.
#[derive(Debug)]
pub struct Customer {
    /// The start and the service of each attempt that has failed.
    failures: Arc<Mutex<Vec<(Instant, usize)>>>,
}

struct MailProgram {
    /// In the order of [`Frontage::ports`].
    addresses: [SocketAddr; 4],
    tls: Arc<ClientConfig>,
    patience: Duration,
}

impl Customer {
    /// Starts to use these ports as Ann. It trusts the CA in `authority`, and waits so long for each response.
    pub fn start(
        frontage: &Frontage,
        authority: &Path,
        patience: Duration,
    ) -> anyhow::Result<Self> {
        let roots = pem::roots(&std::fs::read(authority)?).map_err(|why| anyhow!(why))?;
        let tls = Arc::new(client::trusting(roots).with_no_client_auth());
        let addresses = frontage.ports().map(|it| it.address);
        let program = Arc::new(MailProgram { addresses, tls, patience });
        let failures = Arc::new(Mutex::new(Vec::new()));
        let (shared, origin) = (Arc::downgrade(&failures), Instant::now());
        thread::spawn(move || {
            for round in 0.. {
                let start = origin + PACE * round;
                thread::sleep(start.saturating_duration_since(Instant::now()));
                let Some(failures) = shared.upgrade() else { return };
                for service in 0..SERVICES.len() {
                    let (program, failures) = (program.clone(), Arc::downgrade(&failures));
                    thread::spawn(move || {
                        program.attempt(service).err()?;
                        failures.upgrade()?.lock().ok()?.push((start, service));
                        Some(())
                    });
                }
            }
        });
        Ok(Self { failures })
    }

    /// For each service, the seconds for which it has failed since then.
    pub fn downtime(&self, since: Instant) -> [f64; 3] {
        let failures = self.failures.lock().expect("no panic while it is held");
        let count = |service| failures.iter().filter(|it| it.0 >= since && it.1 == service).count();
        [0, 1, 2].map(|service| count(service) as f64 * PACE.as_secs_f64())
    }
}

impl MailProgram {
    fn attempt(&self, service: usize) -> anyhow::Result<()> {
        let [lmtp, imaps, smtp, submission] = self.addresses;
        let hello = [("", "220"), ("EHLO example.net", "250")];
        match SERVICES[service] {
            "receiving" => {
                talk(self.connect(smtp)?, &[hello[0], hello[1], ("MAIL FROM:<>", "250")])?;
                let recipient = format!("RCPT TO:<{ANN}>");
                let text = format!("Subject: {:?}\r\n\r\nText\r\n.", Instant::now());
                let start = [("", "220"), ("LHLO example.net", "250"), ("MAIL FROM:<>", "250")];
                let rest = [(&*recipient, "250"), ("DATA", "354"), (&*text, "250")];
                talk(self.connect(lmtp)?, &[start, rest].concat())
            }
            "reading" => {
                let session = ClientConnection::new(self.tls.clone(), imaps.ip().into())?;
                let steps = [("a LOGIN ann secret", "a OK"), ("a EXAMINE INBOX", "a OK")];
                talk(StreamOwned::new(session, self.connect(imaps)?), &steps)
            }
            _ => {
                let login = ("AUTH PLAIN AGFubgBzZWNyZXQ=", "235");
                talk(self.connect(submission)?, &[hello[0], hello[1], login])
            }
        }
    }

    /// Connects from the port's own address, by which the port tells the customer from the probes.
    fn connect(&self, address: SocketAddr) -> anyhow::Result<TcpStream> {
        let socket =
            net::socket_with(AddressFamily::INET, SocketType::STREAM, SocketFlags::CLOEXEC, None)?;
        let stream = TcpStream::from(socket);
        // This also limits the time to connect.
        stream.set_write_timeout(Some(self.patience))?;
        net::bind(&stream, &SocketAddr::new(address.ip(), 0))?;
        net::connect(&stream, &address)?;
        stream.set_read_timeout(Some(self.patience))?;
        stream.set_nodelay(true)?;
        Ok(stream)
    }
}

/// Sends each command unless it is empty, and expects the last line of its response to start with this text.
fn talk(stream: impl Read + Write, steps: &[(&str, &str)]) -> anyhow::Result<()> {
    let mut stream = BufReader::new(stream);
    for (command, wanted) in steps {
        if !command.is_empty() {
            stream.get_mut().write_all(format!("{command}\r\n").as_bytes())?;
        }
        let mut line = "*".to_owned();
        while line.starts_with('*') || line.get(3..4) == Some("-") {
            line.clear();
            stream.read_line(&mut line)?;
        }
        ensure!(line.starts_with(wanted), "{command}: {line}");
    }
    Ok(())
}
