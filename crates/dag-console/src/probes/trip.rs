//! One probe: deliver a message, read it, compare it and expunge it.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use dag_types::DatabaseId;
use futures::future::OptionFuture;
use service_health::probe::{Attempt, Component, Components, Outcome, Subject, Task};
use tokio::time::{Instant, sleep};

use super::metrics::Metrics;
use super::wire::{Dial, Result};
use super::{imap, lmtp};
use crate::settings::probes::{Address, Settings};
use crate::state::probes::secrets::Secrets;
use crate::state::probes::successes::Successes;
use crate::watch::now_ms;
use crate::words;

/// A gateway delays the response to a wrong password by up to 16 seconds. That must not look like a timeout.
const PENALTY: Duration = Duration::from_secs(20);
/// How often the account is searched for a message that was sent to the mail exchanger.
const POLL: Duration = Duration::from_secs(2);
/// The longest that such a message may take.
const TRANSIT_MAX: Duration = Duration::from_secs(120);
/// The header that marks a probe's message.
const HEADER: &str = "X-Holdfast-Probe";
/// How many of the account's late messages one probe removes.
const LATE_MAX: usize = 100;

/// What all probes share.
pub struct Prober<'a> {
    pub settings: &'a Settings,
    pub metrics: &'a Metrics,
    pub successes: &'a Successes,
    /// The start of the steady clock.
    pub origin: Instant,
    /// When a server last sent a greeting.
    pub greeted: Cell<u64>,
    /// The account's password was accepted when it was last judged.
    pub is_password_right: Cell<bool>,
}

/// A message that no other probe sends.
pub struct Message {
    token: String,
    recipient: String,
}

struct Trip<'a> {
    prober: &'a Prober<'a>,
    secrets: &'a Secrets,
    task: &'a Task,
}

impl Message {
    pub fn new(token: String, recipient: &str) -> Self {
        Self { token, recipient: recipient.to_owned() }
    }

    pub fn body(&self) -> String {
        let check = blake3::hash(self.token.as_bytes()).to_hex();
        format!("A Holdfast console sent this message to test the mail service.\r\n{check}\r\n")
    }

    fn text(&self) -> String {
        let Self { token, recipient } = self;
        let date = words::format(now_ms(), "%a, %d %b %Y %H:%M:%S +0000");
        format!(
            "From: <{recipient}>\r\nTo: <{recipient}>\r\nDate: {date}\r\nSubject: Probe {token}\r\n\
             Message-ID: <{token}@{}>\r\nAuto-Submitted: auto-generated\r\n{HEADER}: 1\r\n\r\n{}",
            self.domain(),
            self.body()
        )
    }

    fn domain(&self) -> &str {
        self.recipient.rsplit_once('@').map_or("", |(_, domain)| domain)
    }

    async fn find(&self, session: &mut imap::Session) -> Result<Vec<u32>> {
        session.select().await?;
        session.search(&format!("SUBJECT {}", self.token)).await
    }

    /// Checks that the message is there and intact, and removes it.
    pub async fn collect(&self, session: &mut imap::Session) -> Result<()> {
        let uids = self.find(session).await?;
        let Some(uid) = uids.first() else {
            return Err(session.wire.failure("the message was accepted, but is not in the INBOX"));
        };
        if !session.fetch(*uid).await?.ends_with(format!("\r\n\r\n{}", self.body()).as_bytes()) {
            return Err(session
                .wire
                .failure("the message differs from the one that was delivered"));
        }
        session.expunge(&uids).await
    }
}

impl Prober<'_> {
    /// The steady clock, in milliseconds.
    pub fn now(&self) -> u64 {
        self.origin.elapsed().as_millis() as u64
    }

    pub async fn run(
        &self,
        task: Task,
        secrets: Arc<Secrets>,
    ) -> (Task, Components<Option<Attempt>>) {
        let trip = Trip { prober: self, secrets: &secrets, task: &task };
        let attempts = match task.subject {
            Subject::Database(id) => trip.database(DatabaseId(id)).await,
            Subject::Account => trip.account().await,
            Subject::Exchanger => [trip.exchanger().await, None, None, None],
            Subject::Relay(at) => [Some(trip.relay(at).await), None, None, None],
        };
        (task, Components(attempts))
    }
}

impl Trip<'_> {
    /// Delivery and login run concurrently, so that each has a result even if the other hangs.
    async fn database(&self, id: DatabaseId) -> [Option<Attempt>; 4] {
        let user = dag_types::probe::address(id);
        let message = Message::new(token(), &user);
        let login =
            |component| self.login(component, &user, &self.secrets.passwords.probe, Duration::ZERO);
        let round_trip = async {
            let delivery = self.if_tried(Component::Receiving, self.deliver(&user, Some(&message)));
            let session = self.if_tried(Component::Reading, login(Component::Reading));
            let is_good = |it: &Option<Attempt>| it.iter().any(|it| it.outcome == Outcome::Good);
            // Samples are frequent, so sessions that waited for their deliveries would reach the gateway's limit.
            let (delivery, session) = match self.task.sampled {
                Some(Component::Receiving) => match delivery.await {
                    delivery if is_good(&delivery) => (delivery, session.await),
                    delivery => (delivery, None),
                },
                _ => tokio::join!(delivery, session),
            };
            let reading = session.map(|it| self.read(it, is_good(&delivery).then_some(&message)));
            (delivery, OptionFuture::from(reading).await)
        };
        let emergency = async { self.examine(login(Component::Emergency).await).await };
        let ((receiving, reading), emergency) =
            tokio::join!(round_trip, self.if_tried(Component::Emergency, emergency));
        // The reading room cannot create a probe mailbox, so its absence shows nothing.
        let is_early = |it: &Attempt| matches!(&it.outcome, Outcome::Failed(why) if why.contains(imap::NO_MAILBOX));
        [receiving, reading, None, emergency.filter(|it| !is_early(it))]
    }

    /// Tests the directory and real authentication, and stores nothing.
    async fn account(&self) -> [Option<Attempt>; 4] {
        let Some((user, password)) = self.credentials() else { return Default::default() };
        let reading = async {
            let session = self.login(Component::Reading, user, password, self.grace()).await;
            self.examine(self.note_password(session)).await
        };
        let (receiving, reading) = tokio::join!(
            self.if_tried(Component::Receiving, self.deliver(user, None)),
            self.if_tried(Component::Reading, reading)
        );
        [receiving, reading, None, None].map(|attempt| {
            let Attempt { outcome, finished } = attempt?;
            let outcome = match outcome {
                Outcome::Rejected(why) => Outcome::Rejected(format!("probes.account: {why}")),
                other => other,
            };
            Some(Attempt { outcome, finished })
        })
    }

    /// Opens a session with a mail server, and sends nothing.
    async fn relay(&self, at: usize) -> Attempt {
        let Prober { settings, successes, .. } = self.prober;
        let (relay, address) = &settings.relays[at];
        let socket = address.socket.to_string();
        let on_greeting = || self.note_greeting();
        let dial = self.dial_relay(at, &on_greeting);
        let session = match relay.component {
            Component::Sending => {
                let dial = Dial { deadline: self.deadline() + self.grace(), ..dial };
                let second = address.companion.as_deref().map(|address| Dial { address, ..dial });
                let second =
                    second.map(|it| lmtp::Session::submission(it, None, settings.insecure));
                let session =
                    lmtp::Session::submission(dial, self.credentials(), settings.insecure);
                match tokio::join!(session, OptionFuture::from(second)) {
                    (Ok(_), Some(Err(outcome))) => Err(outcome),
                    (session, _) => self.note_password(session),
                }
            }
            _ => async { lmtp::Session::smtp(dial, None).await?.offer_mail().await }.await,
        };
        match session {
            Ok(session) => {
                let attempt = self.attempt(Ok(()));
                successes.add(&socket);
                session.quit().await;
                attempt
            }
            // Many networks drop outgoing SMTP.
            Err(Outcome::Silent(why)) if !successes.has(&socket) => {
                self.attempt(Err(Outcome::Rejected(why)))
            }
            Err(outcome) => self.attempt(Err(outcome)),
        }
    }

    /// None if the account cannot be read, which other probes report.
    async fn exchanger(&self) -> Option<Attempt> {
        let settings = self.prober.settings;
        let (user, password) = self.credentials()?;
        let at = settings.relays.iter().position(|(relay, _)| relay.name.is_empty())?;
        let message = Message::new(token(), user);
        let mut session = self.login(Component::Reading, user, password, PENALTY).await.ok()?;
        let send = async {
            let on_greeting = || self.note_greeting();
            let dial = self.dial_relay(at, &on_greeting);
            let mut sender = lmtp::Session::smtp(dial, Some(message.domain())).await?;
            sender.address(user).await?;
            sender.data(&message.text()).await?;
            sender.quit().await;
            Ok(())
        };
        match send.await {
            Ok(()) => {}
            // The exchanger's relay reports these.
            Err(Outcome::Silent(_) | Outcome::Unreachable(_)) => return None,
            // Greylisting and other policies concern this sender alone.
            Err(Outcome::Failed(why)) if why.contains(": 450 ") || why.contains(" 4.7.") => {
                return Some(self.attempt(Err(Outcome::Rejected(why))));
            }
            Err(outcome) => return Some(self.attempt(Err(outcome))),
        }
        let patience = settings.mx_interval.0.min(TRANSIT_MAX);
        let sent = Instant::now();
        let mut uids = Vec::new();
        while uids.is_empty() && sent.elapsed() < patience {
            sleep(POLL).await;
            session.wire.deadline = self.deadline();
            uids = message.find(&mut session).await.ok()?;
        }
        let attempt = self.attempt(if uids.is_empty() {
            let seconds = patience.as_secs();
            Err(Outcome::Failed(format!(
                "the message was accepted, but did not reach the INBOX in {seconds} s"
            )))
        } else {
            self.prober.metrics.time("mx", sent.elapsed());
            Ok(())
        });
        // What is left here is removed by a later probe. Other consoles may still wait for newer messages.
        let late = session.search(&format!("HEADER {HEADER} 1 OLDER 3600")).await;
        uids.extend(late.into_iter().flatten().take(LATE_MAX));
        if uids.is_empty() || session.expunge(&uids).await.is_ok() {
            session.logout().await;
        }
        Some(attempt)
    }

    /// Without a message, it only asks whether the recipient is accepted.
    async fn deliver(&self, recipient: &str, message: Option<&Message>) -> Attempt {
        let started = Instant::now();
        let on_greeting = || self.note_greeting();
        let transaction = async {
            let mut session =
                lmtp::Session::lmtp(self.dial(Component::Receiving, &on_greeting)).await?;
            session.address(recipient).await?;
            if let Some(message) = message {
                session.data(&message.text()).await?;
                self.prober.metrics.time("deliver", started.elapsed());
            }
            Ok(session)
        };
        match transaction.await {
            Ok(session) => {
                let attempt = self.attempt(Ok(()));
                session.quit().await;
                attempt
            }
            Err(outcome) => self.attempt(Err(outcome)),
        }
    }

    async fn login(
        &self,
        component: Component,
        user: &str,
        password: &str,
        grace: Duration,
    ) -> Result<imap::Session> {
        let started = Instant::now();
        let on_greeting = || self.note_greeting();
        let dial = self.dial(component, &on_greeting);
        let mut session = imap::Session::open(dial, self.prober.settings.insecure).await?;
        session.wire.deadline += grace;
        session.login(user, password).await?;
        let stage = match (self.task.subject, component) {
            (Subject::Database(_), Component::Emergency) => "emergency_login",
            (Subject::Database(_), _) => "login",
            _ => "account_login",
        };
        self.prober.metrics.time(stage, started.elapsed());
        Ok(session)
    }

    /// Without a message, it only opens the INBOX.
    async fn read(&self, session: Result<imap::Session>, message: Option<&Message>) -> Attempt {
        let Some(message) = message else { return self.examine(session).await };
        self.conclude(session, async |session| {
            let started = Instant::now();
            message.collect(session).await?;
            self.prober.metrics.time("read", started.elapsed());
            Ok(())
        })
        .await
    }

    async fn examine(&self, session: Result<imap::Session>) -> Attempt {
        self.conclude(session, async |session| session.examine().await).await
    }

    async fn conclude(
        &self,
        session: Result<imap::Session>,
        work: impl AsyncFnOnce(&mut imap::Session) -> Result<()>,
    ) -> Attempt {
        let mut session = match session {
            Ok(session) => session,
            Err(outcome) => return self.attempt(Err(outcome)),
        };
        session.wire.deadline = self.deadline();
        let attempt = self.attempt(work(&mut session).await);
        if attempt.outcome == Outcome::Good {
            session.logout().await;
        }
        attempt
    }

    async fn if_tried<T>(&self, component: Component, work: impl Future<Output = T>) -> Option<T> {
        OptionFuture::from(self.task.via[component].map(|_| work)).await
    }

    fn dial<'b>(&'b self, component: Component, on_greeting: &'b dyn Fn()) -> Dial<'b> {
        let via = self.task.via[component].expect("only a component with an entrance is tried");
        let address = self.prober.settings.endpoints[via].addresses[component].as_ref();
        let address = address.expect("an entrance offers only what it has an address for");
        self.dial_at(address, via, on_greeting)
    }

    /// A mail server may delay its greeting on purpose.
    fn dial_relay<'b>(&'b self, at: usize, on_greeting: &'b dyn Fn()) -> Dial<'b> {
        let Settings { endpoints, relays, .. } = self.prober.settings;
        let dial = self.dial_at(&relays[at].1, endpoints.len() + at, on_greeting);
        Dial { deadline: dial.deadline + PENALTY, ..dial }
    }

    fn dial_at<'b>(
        &'b self,
        address: &'b Address,
        tls: usize,
        on_greeting: &'b dyn Fn(),
    ) -> Dial<'b> {
        Dial {
            address,
            tls: &self.secrets.tls[tls],
            authorities: &self.secrets.authorities,
            trusts_public: self.secrets.trusts_public,
            successes: self.prober.successes,
            deadline: self.deadline(),
            on_greeting,
        }
    }

    fn credentials(&self) -> Option<(&str, &str)> {
        self.prober.settings.account.as_deref().zip(self.secrets.passwords.account.as_deref())
    }

    fn deadline(&self) -> Instant {
        Instant::now() + self.prober.settings.timeout.0
    }

    /// How much longer than other steps the account's login may take.
    fn grace(&self) -> Duration {
        if self.prober.is_password_right.get() { Duration::ZERO } else { PENALTY }
    }

    fn note_password<T>(&self, login: Result<T>) -> Result<T> {
        if matches!(login, Ok(_) | Err(Outcome::Rejected(_))) {
            self.prober.is_password_right.set(login.is_ok());
        }
        login
    }

    fn note_greeting(&self) {
        self.prober.greeted.set(self.prober.now());
    }

    fn attempt(&self, result: Result<()>) -> Attempt {
        Attempt { outcome: result.err().unwrap_or(Outcome::Good), finished: self.prober.now() }
    }
}

fn token() -> String {
    blake3::hash(crate::state::sessions::random_token().as_bytes()).to_hex()[..32].to_owned()
}

#[cfg(test)]
pub mod tests {
    use super::super::wire::tests::scripted;
    use super::*;

    fn message() -> Message {
        Message::new("token".into(), "a@b")
    }

    /// What a server sends to a probe that finds this body.
    pub fn responses(change: impl FnOnce(String) -> String) -> String {
        let text = format!("Received: by x\r\n\r\n{}", change(message().body()));
        let fetched = format!("* 1 FETCH (UID 7 BODY[] {{{}}}\r\n{text})\r\np OK\r\n", text.len());
        format!(
            "* 1 EXISTS\r\np OK\r\n* SEARCH 7\r\np OK\r\n{fetched}p OK\r\n* 1 EXPUNGE\r\np OK\r\n"
        )
    }

    pub async fn collect(responses: &[u8]) -> Result<()> {
        let mut session = imap::Session { wire: scripted(responses) };
        session.wire.is_established = true;
        message().collect(&mut session).await
    }

    #[tokio::test]
    async fn only_the_intact_message_and_its_removal_are_a_success() {
        let good = responses(|body| body);
        assert_eq!(collect(good.as_bytes()).await, Ok(()));
        for (responses, wanted) in [
            (responses(|body| body.replace("test", "tset")), "differs"),
            (responses(|body| body + "more"), "differs"),
            (good.replace("SEARCH 7", "SEARCH"), "not in the INBOX"),
            (good.replace("EXPUNGE\r\np OK", "EXPUNGE\r\np NO full"), "IMAP EXPUNGE: NO full"),
        ] {
            let outcome = collect(responses.as_bytes()).await;
            assert!(
                matches!(&outcome, Err(Outcome::Failed(why)) if why.contains(wanted)),
                "{outcome:?}"
            );
        }
    }
}
