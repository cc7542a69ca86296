//! The listener of `dagctl init` and `dagctl invite`. It exists only while the command runs.

use std::cell::RefCell;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use enrolment::layout::{Port, Terms};
use enrolment::ledger::{Action, Denial, Invitation, Ledger, Phase};
use enrolment::message::{REQUEST_MAX, Response};
use enrolment::refusal::Refusal;
use enrolment::token::{Pin, Token};
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use serde::Serialize;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Mutex, RwLock};
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;

use super::signer::Signer;
use super::wire::{self, STEP};
use super::{cluster, date, now, place, random, refused};
use crate::admin::Admin;
use crate::change::typed_command;
use crate::failure::Result;
use crate::moment::validity_days;
use crate::output::Form;

/// The connections that one address may hold.
const PER_PEER: usize = 16;
/// The connections beyond which only invited addresses are accepted.
const CROWD: usize = 256;
const PAUSE: Duration = Duration::from_millis(50);

/// The options of every command that prints tokens.
#[derive(Debug, Clone, Default, clap::Args)]
pub struct TokenArgs {
    /// Time for which a token can be used, from 1s to 7d
    #[arg(long, value_name = "TIME", default_value = "15m", value_parser = token_validity)]
    pub valid_for: u64,
    /// Validity period of the certificates, in days or with a unit such as 52w. Renewals keep it
    #[arg(long, default_value = "365", value_parser = validity)]
    pub days: Duration,
}

/// Less than a day is for tests of the renewal.
fn validity(text: &str) -> Result<Duration, String> {
    match (validity_days(text), text.parse()) {
        (Ok(days), _) => Ok(Duration::from_secs(days * 86_400)),
        (_, Ok(units::Span(span))) if (120..86_400).contains(&span.as_secs()) => Ok(span),
        (_, Ok(units::Span(span))) if span.as_secs() < 120 => {
            Err("that is too short, and m means minutes. For a month, write 30".into())
        }
        (Err(error), _) => Err(error),
    }
}

fn token_validity(text: &str) -> Result<u64, String> {
    match units::duration::seconds(text).map_err(|error| error.to_string())?.as_secs() {
        seconds @ 1..=604_800 => Ok(seconds),
        _ => Err("a token must be valid for 1s to 7d".into()),
    }
}

/// A token, as it is printed.
#[derive(Serialize)]
struct TokenLine {
    machine: String,
    address: IpAddr,
    token: String,
    expires: String,
}

/// What an inviter is made from.
pub struct Setup {
    /// Where it listens.
    pub address: IpAddr,
    /// Whom it invites. There is at least one.
    pub wanted: Vec<Terms>,
    /// For how many seconds a new token is valid.
    pub validity: u64,
    /// Where it stores its ledger.
    pub file: PathBuf,
    pub signer: Signer,
    /// The cluster in which newcomers get their roles before they get their certificates.
    pub admin: Option<Admin>,
    pub form: Form,
}

/// See the module.
pub struct Inviter {
    setup: Setup,
    ledger: Mutex<Ledger>,
    pin: Pin,
    listener: TcpListener,
    acceptor: TlsAcceptor,
    /// The address of each open connection.
    peers: RefCell<Vec<IpAddr>>,
    /// Shared from a decision until its response has been sent.
    responding: RwLock<()>,
}

impl Inviter {
    /// Starts to listen, and brings the ledger up to date.
    pub async fn open(setup: Setup, ledger: Ledger, reissue: &[String]) -> Result<Self> {
        let endpoint = Port::Enrolment.on(setup.address, setup.wanted[0].layout.offset());
        let listener = TcpListener::bind(endpoint).await.map_err(|error| {
            refused(Refusal::MachineNotReady, format!("Cannot listen on {endpoint}.")).why(error)
        })?;
        let inviter = Self {
            ledger: Mutex::new(ledger),
            pin: wire::pin_of(setup.signer.authority.pem())?,
            listener,
            acceptor: wire::acceptor(&setup.signer.authority, setup.signer.end()?)?,
            peers: RefCell::default(),
            responding: RwLock::default(),
            setup,
        };
        inviter.refresh(reissue).await?;
        Ok(inviter)
    }

    async fn refresh(&self, reissue: &[String]) -> Result {
        let Setup { wanted, validity, file, .. } = &self.setup;
        let mut ledger = self.ledger.lock().await;
        ledger.invite(wanted, reissue, now(), *validity, random).map_err(|refusal| {
            refused(refusal, "The cluster is already being created with other arguments.")
                .next("repeat the earlier command; afterwards, `dagctl invite` adds machines")
        })?;
        place::store(file, &*ledger)
    }

    /// Records how far the cluster's creation has come.
    pub async fn enter(&self, phase: Phase) -> Result {
        let mut ledger = self.ledger.lock().await;
        ledger.set_phase(phase);
        place::store(&self.setup.file, &*ledger)
    }

    fn token_of(&self, invitation: &Invitation) -> Token {
        invitation.token(self.setup.address, self.pin)
    }

    /// A valid token for a machine, unless it has joined.
    pub async fn open_token(&self, name: &str) -> Result<Option<Token>> {
        self.refresh(&[]).await?;
        let ledger = self.ledger.lock().await;
        let found = ledger.invitations().iter().find(|it| it.name() == name && !it.is_confirmed());
        Ok(found.map(|invitation| self.token_of(invitation)))
    }

    /// Prints the tokens of all machines but `own`, and waits until those machines have joined.
    pub async fn await_others(&self, own: Option<&str>) -> Result {
        let form = self.setup.form;
        let awaited = async || {
            let ledger = self.ledger.lock().await;
            let open = ledger.invitations().iter().filter(|it| !it.is_confirmed());
            open.filter(|it| Some(it.name()) != own).cloned().collect::<Vec<_>>()
        };
        let names =
            |all: &[Invitation]| all.iter().map(Invitation::name).collect::<Vec<_>>().join(", ");
        let mut open = awaited().await;
        let tokens: Vec<Token> = open.iter().map(|invitation| self.token_of(invitation)).collect();
        for token in &tokens {
            let line = TokenLine {
                machine: token.name.clone(),
                address: token.address,
                token: token.to_string(),
                expires: date(token.expiry),
            };
            form.print_line(&line, |it| format!("On {}: dagctl join {}", it.machine, it.token))?;
        }
        if let Some(first) = tokens.iter().min_by_key(|token| token.expiry) {
            form.say(format!(
                "\nWaiting for {} on {}. Keep this command running.\n\
                 Each token works once, on its own machine, until {}.",
                names(&open),
                first.endpoint(),
                date(first.expiry)
            ));
        }
        while !open.is_empty() {
            if open.iter().all(|invitation| invitation.has_lapsed(now())) {
                let what = format!("{} did not join in time.", names(&open));
                return Err(refused(Refusal::TokenExpired, what)
                    .why("the same command prints new tokens, and keeps the machines that have joined")
                    .next(typed_command()));
            }
            sleep(PAUSE).await;
            open = awaited().await;
        }
        Ok(())
    }

    /// Answers newcomers while `work` runs.
    pub async fn serve<T>(&self, work: impl Future<Output = Result<T>>) -> Result<T> {
        let mut work = std::pin::pin!(async {
            let done = work.await;
            drop(self.responding.write().await);
            done
        });
        let mut connections = FuturesUnordered::new();
        loop {
            tokio::select! {
                done = &mut work => return done,
                Some(()) = connections.next() => {}
                accepted = self.listener.accept() => match accepted {
                    Ok((stream, peer)) if self.has_room(peer.ip()) => {
                        self.peers.borrow_mut().push(peer.ip());
                        connections.push(self.converse(stream, peer.ip()));
                    }
                    Ok(_) => {}
                    Err(_) => sleep(PAUSE).await,
                },
            }
        }
    }

    fn has_room(&self, peer: IpAddr) -> bool {
        let peers = self.peers.borrow();
        let is_invited = self.setup.wanted.iter().any(|terms| terms.machine.ip() == peer);
        peers.iter().filter(|it| **it == peer).count() < PER_PEER
            && (is_invited || peers.len() < CROWD)
    }

    /// A client that stalls holds nothing but its own connection.
    async fn converse(&self, stream: TcpStream, peer: IpAddr) {
        let hear = async {
            let mut stream = self.acceptor.accept(stream).await.ok()?;
            let request = wire::receive(&mut stream, REQUEST_MAX).await.ok()?;
            Some((stream, request))
        };
        if let Ok(Some((mut stream, request))) = timeout(STEP, hear).await {
            let _responding = self.responding.read().await;
            let response = self.respond(&request, peer).await.unwrap_or_else(|failure| {
                self.setup.form.say(format!("Cannot serve {peer}: {failure}"));
                let causes: Vec<String> = [failure.what].into_iter().chain(failure.why).collect();
                Response::refused(Refusal::InviterUnavailable, causes.join("\n"))
            });
            // A newcomer that misses the response asks again.
            let _ = timeout(STEP, wire::send(&mut stream, &response)).await;
        }
        let mut peers = self.peers.borrow_mut();
        if let Some(at) = peers.iter().position(|it| *it == peer) {
            peers.swap_remove(at);
        }
    }

    /// The ledger changes only if everything that the response needs has succeeded.
    async fn respond(&self, request: &[u8], peer: IpAddr) -> Result<Response> {
        let Setup { signer, admin, file, form, .. } = &self.setup;
        let mut ledger = self.ledger.lock().await;
        let mut next = ledger.clone();
        let (response, news) = match next.handle(request, peer, now()) {
            Err(denial) => return Ok(self.deny(&denial, peer)),
            Ok(Action::Acknowledge(name)) => (
                Response { is_confirmed: true, ..Response::default() },
                format!("{name} is set up."),
            ),
            Ok(Action::Welcome(terms, keys)) => {
                if let Some(admin) = admin {
                    cluster::grant([&terms.machine], admin).await?;
                }
                let news = format!("{} has presented its token.", terms.machine.name);
                let welcome = Some(signer.welcome(*terms, &keys)?);
                (Response { welcome, ..Response::default() }, news)
            }
        };
        if next != *ledger {
            place::store(file, &next)?;
            *ledger = next;
            form.say(news);
        }
        Ok(response)
    }

    fn deny(&self, denial: &Denial, peer: IpAddr) -> Response {
        if let Some(name) = &denial.name {
            let code = denial.refusal.code();
            self.setup.form.say(format!("Rejected the token of {name} from {peer} ({code})."));
        }
        Response::refused(denial.refusal, format!("the request came from {peer}"))
    }
}
