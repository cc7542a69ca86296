//! A proxy before an IMAP server that cuts, delays or rejects at a chosen point of a conversation.
//!
//! The points are the greetings and the commands, counted across connections from 0.

use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::TcpStream;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::scripted_imap::Listener;

/// What happens to an answer.
#[derive(Debug, Clone, Copy)]
pub enum Fault {
    /// The connection is closed after so many bytes, modulo the length of the answer.
    Cut(usize),
    /// The connection falls silent after so many bytes, modulo the length of the answer.
    Stall(usize),
    /// The second half of the answer comes late.
    Delay,
    /// This status replaces the whole answer.
    Reject(&'static str),
    /// This status replaces the tagged OK, after the data.
    RejectLate(&'static str),
    /// The server says BYE instead of the tagged OK, and closes the connection.
    Bye,
}

/// Which answers suffer from a fault.
#[derive(Debug, Clone, Copy)]
pub enum Span {
    /// Only the one at the point.
    Once,
    /// That one, and the answers to all repetitions of its command.
    SameCommand,
    /// That one and all later ones.
    Outage,
}

/// A fault, and where it strikes.
#[derive(Debug, Clone, Copy)]
pub struct Injection {
    /// The first point that it affects.
    pub point: usize,
    /// What happens.
    pub fault: Fault,
    /// For how long.
    pub span: Span,
}

#[derive(Default)]
struct History {
    injection: Option<Injection>,
    /// The command at each point so far. It is empty for a greeting.
    commands: Vec<String>,
}

impl History {
    fn fault_for(&mut self, command: &str) -> Option<Fault> {
        self.commands.push(command.to_owned());
        let Injection { point, fault, span } = self.injection?;
        let first = self.commands.get(point)?;
        let strikes = match span {
            Span::Once => self.commands.len() == point + 1,
            Span::SameCommand => first == command,
            Span::Outage => true,
        };
        strikes.then_some(fault)
    }
}

/// The proxy.
pub struct FaultProxy {
    /// Where it listens.
    pub listener: Listener,
    history: Arc<Mutex<History>>,
}

impl FaultProxy {
    /// Starts it before the server on this port of 127.0.0.1.
    pub fn start(port: u16) -> io::Result<Self> {
        let history = Arc::new(Mutex::new(History::default()));
        let shared = history.clone();
        Ok(Self {
            listener: Listener::start(move |client| relay(&client, port, &shared))?,
            history,
        })
    }

    /// Starts to count from 0 again, and returns the commands at the points so far.
    pub fn inject(&self, injection: Option<Injection>) -> Vec<String> {
        let fresh = History { injection, commands: Vec::new() };
        std::mem::replace(&mut *self.history.lock().expect("no relay panics"), fresh).commands
    }
}

fn relay(mut client: &TcpStream, port: u16, history: &Mutex<History>) -> io::Result<()> {
    let mut server = &TcpStream::connect(("127.0.0.1", port))?;
    let (mut commands, mut answers) = (BufReader::new(client).lines(), BufReader::new(server));
    let mut line = "* ".to_owned();
    loop {
        let (tag, command) = line.split_once(' ').unwrap_or_default();
        let (mut data, mut status) = (String::new(), String::new());
        while !status.starts_with(&format!("{tag} ")) {
            data += &std::mem::take(&mut status);
            if answers.read_line(&mut status)? == 0 {
                return Ok(());
            }
        }
        let whole = format!("{data}{status}").into_bytes();
        let fault = history.lock().expect("no relay panics").fault_for(command);
        match fault {
            None => client.write_all(&whole)?,
            Some(Fault::Cut(at)) => return client.write_all(&whole[..at % whole.len()]),
            Some(Fault::Stall(at)) => {
                client.write_all(&whole[..at % whole.len()])?;
                return commands.try_for_each(|line| line.map(drop));
            }
            Some(Fault::Delay) => {
                let (first, second) = whole.split_at(whole.len() / 2);
                client.write_all(first)?;
                std::thread::sleep(Duration::from_millis(5));
                client.write_all(second)?;
            }
            Some(Fault::Reject(status)) => write!(client, "{tag} {status}\r\n")?,
            Some(Fault::RejectLate(status)) => write!(client, "{data}{tag} {status}\r\n")?,
            Some(Fault::Bye) => return write!(client, "{data}* BYE Internal error\r\n"),
        }
        let Some(next) = commands.next() else { return Ok(()) };
        line = next?;
        server.write_all(format!("{line}\r\n").as_bytes())?;
    }
}
