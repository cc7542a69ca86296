//! What stands between users and the gateways: a load balancer, and the ports of a mail server.

use std::collections::HashMap;
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::{IpAddr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use local_cluster::mail::Dice;

/// What a port does with new connections.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Admission {
    /// It serves them.
    All,
    /// It closes two of every four from each address, chosen at random. All callers thus lose the same share.
    Half,
    /// Nothing listens.
    None,
}

/// A port that serves until it is dropped.
#[derive(Debug)]
pub struct Port {
    /// Where it listens.
    pub address: SocketAddr,
    admission: Arc<Mutex<Admission>>,
}

impl Port {
    /// Passes each connection to the first of these servers that accepts it.
    pub fn balancer(address: SocketAddr, servers: Vec<SocketAddr>) -> Self {
        Self::open(address, move |client| {
            let server = TcpStream::connect(&servers[..])?;
            server.set_nodelay(true)?;
            thread::scope(|threads| {
                for (mut from, mut to) in [(&client, &server), (&server, &client)] {
                    threads.spawn(move || {
                        drop(io::copy(&mut from, &mut to));
                        drop(to.shutdown(Shutdown::Both));
                    });
                }
            });
            Ok(())
        })
    }

    /// Greets as an SMTP server, and agrees to every command. A login is checked at one of these IMAP servers.
    pub fn mail_server(
        address: SocketAddr,
        servers: Vec<SocketAddr>,
        has_filter: Arc<AtomicBool>,
    ) -> Self {
        let accepts = move |proof: &str| {
            let server = TcpStream::connect(&servers[..])?;
            writeln!(&server, "a AUTHENTICATE PLAIN {proof}\r")?;
            let response =
                BufReader::new(server).lines().map_while(Result::ok).find(|it| it.starts_with('a'));
            io::Result::Ok(response.is_some_and(|it| it.starts_with("a OK")))
        };
        Self::open(address, move |client| {
            (&client).write_all(b"220 mx\r\n")?;
            BufReader::new(&client).lines().try_for_each(|line| {
                let line = line?;
                let reply = match line.strip_prefix("AUTH PLAIN ").map(&accepts) {
                    Some(Ok(true)) => "235 yes\r\n",
                    Some(_) => "454 later\r\n",
                    None if line.starts_with("MAIL") && !has_filter.load(Ordering::Relaxed) => {
                        "451 4.7.1 later\r\n"
                    }
                    None if line == "QUIT" => "221 bye\r\n",
                    None => "250 yes\r\n",
                };
                (&client).write_all(reply.as_bytes())
            })
        })
    }

    /// Changes what happens to new connections.
    pub fn admit(&self, admission: Admission) {
        *self.admission.lock().expect("no panic while it is held") = admission;
    }

    fn open(
        address: SocketAddr,
        serve: impl Fn(TcpStream) -> io::Result<()> + Send + Sync + 'static,
    ) -> Self {
        let admission = Arc::new(Mutex::new(Admission::All));
        let (shared, serve) = (Arc::downgrade(&admission), Arc::new(serve));
        let listen = move || {
            let listener = TcpListener::bind(address).expect("the address is the test's own");
            listener.set_nonblocking(true).expect("it is a socket");
            listener
        };
        let (mut listener, mut dice) = (Some(listen()), Dice::new(address.port().into()));
        let mut lots = HashMap::<IpAddr, Vec<bool>>::new();
        let mut closes = move |caller: SocketAddr| {
            let lots = lots.entry(caller.ip()).or_default();
            if lots.is_empty() {
                lots.extend([true, true, false, false]);
            }
            lots.swap_remove(dice.below(lots.len() as u64) as usize)
        };
        thread::spawn(move || {
            while let Some(admission) = shared.upgrade().and_then(|it| Some(*it.lock().ok()?)) {
                listener =
                    (admission != Admission::None).then(|| listener.take().unwrap_or_else(listen));
                match listener.as_ref().map(TcpListener::accept) {
                    Some(Ok((_, caller))) if admission == Admission::Half && closes(caller) => {}
                    Some(Ok((client, _))) => {
                        let serve = serve.clone();
                        thread::spawn(move || {
                            client.set_nodelay(true).and_then(|()| serve(client))
                        });
                    }
                    _ => thread::sleep(Duration::from_millis(10)),
                }
            }
        });
        Self { address, admission }
    }
}

/// All ports that users and senders connect to.
#[derive(Debug)]
pub struct Frontage {
    /// The balancer, for deliveries.
    pub lmtp: Port,
    /// The balancer, for reading.
    pub imaps: Port,
    /// The mail exchanger.
    pub smtp: Port,
    /// The port for submission.
    pub submission: Port,
    /// Without its filter, the mail server defers every sender.
    pub has_filter: Arc<AtomicBool>,
}

impl Frontage {
    /// Opens the ports at this address, in front of these gateways.
    pub fn open(host: IpAddr, gateways: &[super::Gateway]) -> Self {
        let servers = |at: usize| Vec::from_iter(gateways.iter().map(|it| it.mail_addresses()[at]));
        let balancer = |at| Port::balancer((host, servers(at)[0].port()).into(), servers(at));
        let has_filter = Arc::new(AtomicBool::new(true));
        Self {
            lmtp: balancer(0),
            imaps: balancer(2),
            smtp: Port::mail_server((host, 1025).into(), Vec::new(), has_filter.clone()),
            submission: Port::mail_server((host, 1587).into(), servers(1), has_filter.clone()),
            has_filter,
        }
    }

    /// The settings with which a console probes them, as lines of the table `[probes]`.
    pub fn settings(&self) -> String {
        let [lmtp, imaps, smtp, submission] = self.ports().map(|it| it.address);
        format!(
            "insecure = true\npublic = [{{name = 'mail', lmtp = '{lmtp}', imaps = '{imaps}', smtp = '{smtp}', \
             submission = '{submission}'}}]\n"
        )
    }

    /// In the order of the fields.
    pub fn ports(&self) -> [&Port; 4] {
        [&self.lmtp, &self.imaps, &self.smtp, &self.submission]
    }
}
