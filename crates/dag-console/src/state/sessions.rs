//! One-time links and sessions. They are kept in memory, under a hash of their token.

use std::collections::HashMap;
use std::sync::Mutex;
use std::time::{Duration, Instant, SystemTime};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::rand::{SecureRandom as _, SystemRandom};

use crate::lock;

const LINK_LASTS: Duration = Duration::from_secs(10 * 60);
const SESSION_LASTS: Duration = Duration::from_secs(8 * 60 * 60);
/// Links, and sessions, of one name. The oldest makes room, so nobody can displace somebody else's.
const PER_NAME_MAX: usize = 256;

/// 256 random bits, fit for a path and for a cookie.
pub fn random_token() -> String {
    let mut bits = [0; 32];
    SystemRandom::new().fill(&mut bits).expect("the kernel has random numbers");
    URL_SAFE_NO_PAD.encode(bits)
}

/// Both clocks: one can be set back, and the other stands still while the machine sleeps.
#[derive(Debug, Clone, Copy)]
pub struct Moment {
    wall: SystemTime,
    steady: Instant,
}

impl Moment {
    pub fn now() -> Self {
        Self { wall: SystemTime::now(), steady: Instant::now() }
    }

    fn after(self, span: Duration) -> Self {
        Self { wall: self.wall + span, steady: self.steady + span }
    }

    fn has_reached(self, end: Self) -> bool {
        self.wall >= end.wall || self.steady >= end.steady
    }
}

/// Why a token does not count.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Lapse {
    Unknown,
    Used,
    Expired,
    /// This name was blocked after the token was issued.
    Revoked(String),
}

/// A link or a session. It is remembered after it has lapsed, so that a refusal can say why.
struct Ticket {
    name: String,
    issued: Instant,
    end: Moment,
    certificate_end: Option<SystemTime>,
    lapse: Option<Lapse>,
}

impl Ticket {
    fn lapse(&self, now: Moment) -> Option<Lapse> {
        self.lapse.clone().or(now.has_reached(self.end).then_some(Lapse::Expired))
    }
}

#[derive(Default)]
struct Tickets(HashMap<blake3::Hash, Ticket>);

impl Tickets {
    /// Returns the token, and how long it lasts.
    fn issue(
        &mut self,
        name: &str,
        lasts: Duration,
        certificate_end: Option<SystemTime>,
        now: Moment,
    ) -> (String, Duration) {
        self.0.retain(|_, ticket| !now.has_reached(ticket.end.after(SESSION_LASTS)));
        let own = || self.0.iter().filter(|(_, ticket)| ticket.name == name);
        if own().count() >= PER_NAME_MAX
            && let Some((&key, _)) =
                own().min_by_key(|(_, it)| (it.lapse(now).is_none(), it.issued))
        {
            self.0.remove(&key);
        }
        let left = certificate_end.map(|end| end.duration_since(now.wall).unwrap_or_default());
        let lasts = left.map_or(lasts, |left| left.min(lasts));
        let (token, name, end) = (random_token(), name.to_owned(), now.after(lasts));
        let ticket = Ticket { name, issued: now.steady, end, certificate_end, lapse: None };
        self.0.insert(blake3::hash(token.as_bytes()), ticket);
        (token, lasts)
    }

    fn valid(&mut self, token: &str, now: Moment) -> Result<&mut Ticket, Lapse> {
        let ticket = self.0.get_mut(&blake3::hash(token.as_bytes())).ok_or(Lapse::Unknown)?;
        ticket.lapse(now).map_or(Ok(ticket), Err)
    }
}

#[derive(Default)]
pub struct Sessions {
    links: Mutex<Tickets>,
    sessions: Mutex<Tickets>,
}

impl Sessions {
    /// Returns a link's token, and how long it lasts.
    pub fn issue_link(
        &self,
        name: &str,
        certificate_end: Option<SystemTime>,
        now: Moment,
    ) -> (String, Duration) {
        lock(&self.links).issue(name, LINK_LASTS, certificate_end, now)
    }

    /// Whom a link would sign in. This does not spend it.
    pub fn inspect_link(&self, token: &str, now: Moment) -> Result<String, Lapse> {
        lock(&self.links).valid(token, now).map(|link| link.name.clone())
    }

    /// Spends a link. Returns the session's token, and how long it lasts.
    pub fn redeem(&self, token: &str, now: Moment) -> Result<(String, Duration), Lapse> {
        let mut links = lock(&self.links);
        let link = links.valid(token, now)?;
        link.lapse = Some(Lapse::Used);
        Ok(lock(&self.sessions).issue(&link.name, SESSION_LASTS, link.certificate_end, now))
    }

    /// Whose session this is.
    pub fn find(&self, token: &str, now: Moment) -> Result<String, Lapse> {
        lock(&self.sessions).valid(token, now).map(|session| session.name.clone())
    }

    pub fn end(&self, token: &str) {
        lock(&self.sessions).0.remove(&blake3::hash(token.as_bytes()));
    }

    /// Ends the links and sessions of blocked names for good: lifting a block must not revive a stolen one.
    pub fn revoke(&self, is_blocked: impl Fn(&str) -> bool) {
        for tickets in [&self.links, &self.sessions] {
            for ticket in lock(tickets).0.values_mut().filter(|it| is_blocked(&it.name)) {
                ticket.lapse = Some(Lapse::Revoked(ticket.name.clone()));
            }
        }
    }

    /// The sessions that have not ended.
    pub fn count(&self) -> usize {
        let now = Moment::now();
        lock(&self.sessions).0.values().filter(|session| session.lapse(now).is_none()).count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn a_link_works_once_and_is_no_session() {
        let (sessions, now) = (Sessions::default(), Moment::now());
        let (link, _) = sessions.issue_link("ann", None, now);
        assert_eq!(sessions.find(&link, now), Err(Lapse::Unknown));
        assert_eq!(sessions.inspect_link(&link, now).as_deref(), Ok("ann"));
        let (session, _) = sessions.redeem(&link, now).unwrap();
        assert_eq!(sessions.redeem(&link, now), Err(Lapse::Used));
        assert_eq!(sessions.redeem(&session, now), Err(Lapse::Unknown));
        assert!(sessions.find(&session, now.after(SESSION_LASTS - SECOND)).is_ok());
        assert_eq!(sessions.find(&session, now.after(SESSION_LASTS)), Err(Lapse::Expired));
    }

    #[test]
    fn a_link_expires_by_either_clock() {
        let (sessions, now) = (Sessions::default(), Moment::now());
        let (link, _) = sessions.issue_link("ann", None, now);
        let late = now.after(LINK_LASTS);
        for late in [Moment { wall: late.wall, ..now }, Moment { steady: late.steady, ..now }] {
            assert_eq!(sessions.redeem(&link, late), Err(Lapse::Expired));
        }
        assert!(sessions.redeem(&link, now.after(LINK_LASTS - SECOND)).is_ok());
    }

    #[test]
    fn a_session_ends_with_the_certificate_that_asked_for_its_link() {
        let (sessions, now) = (Sessions::default(), Moment::now());
        let (link, _) = sessions.issue_link("ann", Some(now.wall + 60 * SECOND), now);
        let (session, lasts) = sessions.redeem(&link, now.after(20 * SECOND)).unwrap();
        assert_eq!(lasts, 40 * SECOND);
        assert_eq!(sessions.find(&session, now.after(60 * SECOND)), Err(Lapse::Expired));
    }

    #[test]
    fn a_flood_of_links_displaces_only_that_names_oldest() {
        let (sessions, now) = (Sessions::default(), Moment::now());
        let [ann, bob] = ["ann", "bob"].map(|name| sessions.issue_link(name, None, now).0);
        for _ in 0..PER_NAME_MAX {
            sessions.issue_link("bob", None, now.after(SECOND));
        }
        assert!(sessions.inspect_link(&ann, now).is_ok());
        assert_eq!(sessions.inspect_link(&bob, now), Err(Lapse::Unknown));
        assert_eq!(lock(&sessions.links).0.len(), PER_NAME_MAX + 1);
    }
}
