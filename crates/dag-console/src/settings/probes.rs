//! `[probes]`, and the addresses that are probed.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, anyhow, ensure};
use serde::Deserialize;
use service_health::availability::Objective;
use service_health::probe::{Component, Components, Entrance, Options, Relay};
use tokio_rustls::rustls::pki_types::ServerName;
use units::HostPort;
use units::Span;

use super::Gateway;
use crate::groups::check_name;

const DAY: u64 = 86_400;
/// A gateway accepts 100 unauthenticated connections from one address, and a probe opens two.
const CONCURRENCY_MAX: usize = 40;
const ENTRANCES_MAX: usize = 64;
/// Submission with implicit TLS (RFC 8314 3.3).
const SUBMISSIONS: &str = ":465";

#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Settings {
    /// The gateways' `auth.probe_password_file`.
    pub password_file: PathBuf,
    #[serde(default = "seconds::<30>")]
    pub interval: Span,
    #[serde(default = "seconds::<5>")]
    retry: Span,
    #[serde(default = "seconds::<10>")]
    pub timeout: Span,
    #[serde(default = "default_concurrency")]
    concurrency: usize,
    /// In percent.
    #[serde(default = "default_objective")]
    objective: f64,
    #[serde(default = "seconds::<{ 30 * DAY }>")]
    period: Span,
    /// CAs that are trusted in addition to the DAG's and the system's.
    pub authority: Option<PathBuf>,
    /// The name in the gateways' certificates, if it is not the host of their addresses.
    server_name: Option<String>,
    /// Allows passwords on connections without TLS.
    #[serde(default)]
    pub insecure: bool,
    /// The console has a network of its own, so a site that neither it nor the other site reaches is down.
    #[serde(default)]
    pub third_site: bool,
    #[serde(default)]
    public: Vec<Public>,
    /// An ordinary user's address.
    pub account: Option<String>,
    pub account_password_file: Option<PathBuf>,
    /// The mail exchanger of the account's domain.
    pub mx: Option<HostPort>,
    #[serde(default = "seconds::<300>")]
    pub mx_interval: Span,
    /// The gateways and then the public addresses.
    #[serde(skip)]
    pub endpoints: Vec<Endpoint>,
    /// The mail servers' ports.
    #[serde(skip)]
    pub relays: Vec<(Relay, Address)>,
}

/// An address that users connect to.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
struct Public {
    name: String,
    lmtp: Option<HostPort>,
    imap: Option<HostPort>,
    imaps: Option<HostPort>,
    reading_room: Option<HostPort>,
    smtp: Option<HostPort>,
    submission: Option<HostPort>,
    submissions: Option<HostPort>,
}

/// An entrance with its addresses.
#[derive(Debug, Clone)]
pub struct Endpoint {
    pub entrance: Entrance,
    pub addresses: Components<Option<Address>>,
}

#[derive(Debug, Clone)]
pub struct Address {
    pub socket: HostPort,
    /// What its certificate must be valid for.
    pub name: ServerName<'static>,
    /// Whether TLS starts with the first byte. Otherwise STARTTLS is used.
    pub has_implicit_tls: bool,
    /// The same server's port with implicit TLS. A mail program uses only one of the two, so both must work.
    pub companion: Option<Box<Address>>,
}

fn seconds<const SECONDS: u64>() -> Span {
    Span(Duration::from_secs(SECONDS))
}

fn default_concurrency() -> usize {
    CONCURRENCY_MAX
}

fn default_objective() -> f64 {
    99.9
}

impl Settings {
    /// For the gateway that `holdfast-front --local` runs.
    pub fn local(password_file: &Path) -> anyhow::Result<Self> {
        let text = "password_file = ''\ninsecure = true\n[[public]]\nname = 'local'\n\
                    lmtp = '127.0.0.1:1024'\nimap = '127.0.0.1:1143'\nreading_room = '127.0.0.1:2143'";
        let mut settings = Self { password_file: password_file.into(), ..files::parse_toml(text)? };
        settings.complete(Path::new(""), &[]).map(|()| settings)
    }

    /// Validates the settings, lets their paths start at `base`, and gathers the addresses.
    pub fn complete(&mut self, base: &Path, gateways: &[Gateway]) -> anyhow::Result<()> {
        let optional = self.authority.iter_mut().chain(&mut self.account_password_file);
        for path in optional.chain([&mut self.password_file]) {
            *path = base.join(&*path);
        }
        self.check_numbers()?;
        self.check_account()?;
        self.endpoints = self.gather(gateways)?;
        self.relays = self.gather_relays(gateways)?;
        ensure!(
            self.endpoints.len() <= ENTRANCES_MAX,
            "probes: at most {ENTRANCES_MAX} gateways and public addresses can be probed"
        );
        let [lmtp, imap, ..] = Components::from_fn(|component| {
            self.endpoints.iter().any(|it| it.entrance.offers[component])
        })
        .0;
        ensure!(
            lmtp && imap,
            "probes: a probe delivers a message and reads it. Give the entries of `gateways` their `lmtp` \
             address, and their `imap` or `imaps` address"
        );
        Ok(())
    }

    fn check_numbers(&self) -> anyhow::Result<()> {
        for (key, span, seconds, words) in [
            ("interval", self.interval, 1..=3_600, "1s and 1h"),
            ("retry", self.retry, 1..=60, "1s and 1m"),
            ("timeout", self.timeout, 2..=120, "2s and 2m"),
            ("period", self.period, 6 * 3_600..=390 * DAY, "6h and 390d"),
            ("mx_interval", self.mx_interval, 5..=DAY, "5s and 1d"),
        ] {
            ensure!(
                seconds.contains(&span.0.as_secs()),
                "probes.{key}: it must be between {words}"
            );
        }
        ensure!(self.retry <= self.interval, "probes.retry: it must not exceed probes.interval");
        ensure!(
            (1..=CONCURRENCY_MAX).contains(&self.concurrency),
            "probes.concurrency: it must be between 1 and {CONCURRENCY_MAX}"
        );
        ensure!(
            (50.0..100.0).contains(&self.objective),
            "probes.objective: expected a percentage of at least 50 and below 100, such as 99.9"
        );
        Ok(())
    }

    fn check_account(&mut self) -> anyhow::Result<()> {
        ensure!(
            self.account.is_some() == self.account_password_file.is_some(),
            "probes.account and probes.account_password_file: set both or neither"
        );
        ensure!(
            self.mx.is_none() || self.account.is_some(),
            "probes.mx: its messages go to probes.account, which is not set"
        );
        if let Some(account) = &mut self.account {
            *account = account.trim().to_owned();
            let has_parts =
                account.split_once('@').is_some_and(|(a, b)| !a.is_empty() && !b.is_empty());
            let is_plain = account.chars().all(|it| it.is_ascii_graphic() && !"<>".contains(it));
            ensure!(
                has_parts && is_plain && !dag_types::probe::is_reserved(account),
                "probes.account: expected an ordinary user's address in ASCII, such as monitor@example.org"
            );
        }
        Ok(())
    }

    fn gather(&self, gateways: &[Gateway]) -> anyhow::Result<Vec<Endpoint>> {
        let direct = gateways.iter().map(|it| {
            (&it.name, it.site.clone(), false, [&it.lmtp, &it.imap, &it.imaps, &it.reading_room])
        });
        let has_relay =
            |it: &Public| it.smtp.is_some() || it.submission.is_some() || it.submissions.is_some();
        let public = (self.public.iter())
            .map(|it| (&it.name, None, true, [&it.lmtp, &it.imap, &it.imaps, &it.reading_room]));
        let mut endpoints: Vec<Endpoint> = Vec::new();
        for (name, site, is_public, [lmtp, imap, imaps, reading_room]) in direct.chain(public) {
            let key = if is_public { "probes.public" } else { "gateways" };
            ensure!(
                imap.is_none() || imaps.is_none(),
                "{key}: give {name:?} `imap` or `imaps`, not both"
            );
            let server_name = self.server_name.as_deref().filter(|_| !is_public);
            let address = |socket: Option<&HostPort>, has_implicit_tls| {
                socket.map(|it| Address::new(it, server_name, has_implicit_tls)).transpose()
            };
            let addresses = Components([
                address(lmtp.as_ref(), false)?,
                address(imap.as_ref().or(imaps.as_ref()), imaps.is_some())?,
                None,
                address(reading_room.as_ref(), false)?,
            ]);
            let offers = Components::from_fn(|component| addresses[component].is_some());
            if offers == Components::default() {
                ensure!(
                    !is_public || self.public.iter().any(|it| it.name == *name && has_relay(it)),
                    "{key}: {name:?} needs `lmtp`, `imap`, `imaps`, `reading_room`, `smtp` or `submission`"
                );
                continue;
            }
            check_name(name).map_err(|why| anyhow!("{key}: {why}"))?;
            let is_new = endpoints.iter().all(|it| it.entrance.name != *name);
            ensure!(is_new, "{key}: the name {name:?} is used twice");
            let entrance = Entrance { name: name.clone(), site, is_public, offers };
            endpoints.push(Endpoint { entrance, addresses });
        }
        Ok(endpoints)
    }

    fn gather_relays(&self, gateways: &[Gateway]) -> anyhow::Result<Vec<(Relay, Address)>> {
        let direct = gateways
            .iter()
            .map(|it| (&*it.name, false, [&it.smtp, &it.submission, &it.submissions]));
        let public = self
            .public
            .iter()
            .map(|it| (&*it.name, true, [&it.smtp, &it.submission, &it.submissions]));
        let mut relays = Vec::new();
        for (name, is_public, [smtp, submission, submissions]) in
            direct.chain(public).chain([("", true, [&self.mx, &None, &None])])
        {
            let server_name = self.server_name.as_deref().filter(|_| !is_public);
            let address = |socket: &Option<HostPort>, is_implicit: bool| {
                let new = |it| {
                    Address::new(
                        it,
                        server_name,
                        is_implicit || it.to_string().ends_with(SUBMISSIONS),
                    )
                };
                socket.as_ref().map(new).transpose()
            };
            let sending = match (address(submission, false)?, address(submissions, true)?) {
                (Some(first), second) => Some(Address { companion: second.map(Box::new), ..first }),
                (None, second) => second,
            };
            for (component, address) in
                [(Component::Receiving, address(smtp, false)?), (Component::Sending, sending)]
            {
                relays.extend(
                    address.map(|it| (Relay { name: name.to_owned(), component, is_public }, it)),
                );
            }
        }
        Ok(relays)
    }

    /// The components that have an objective here.
    pub fn promised(&self) -> Vec<Component> {
        let has_sending = self.relays.iter().any(|(it, _)| it.component == Component::Sending);
        if has_sending { Component::PROMISED.into() } else { Component::ESSENTIAL.into() }
    }

    pub fn objective(&self) -> Objective {
        Objective { ratio: self.objective / 100.0, period: self.period.0.as_secs() }
    }

    pub fn options(&self) -> Options {
        let millis = |span: Span| span.0.as_millis() as u64;
        Options {
            entrances: self.endpoints.iter().map(|it| it.entrance.clone()).collect(),
            relays: self.relays.iter().map(|(relay, _)| relay.clone()).collect(),
            interval: millis(self.interval),
            retry: millis(self.retry),
            timeout: millis(self.timeout),
            concurrency: self.concurrency,
            has_account: self.account.is_some(),
            exchanger_interval: self.mx.as_ref().map(|_| millis(self.mx_interval)),
        }
    }
}

impl Address {
    pub fn new(
        socket: &HostPort,
        name: Option<&str>,
        has_implicit_tls: bool,
    ) -> anyhow::Result<Self> {
        let text = socket.to_string();
        let host = text.rsplit_once(':').map_or("", |(host, _)| host).trim_matches(['[', ']']);
        let name = name.map_or(host, str::trim);
        let name = ServerName::try_from(name.to_owned())
            .with_context(|| format!("probes: no certificate can be valid for {name:?}"))?;
        Ok(Self { socket: socket.clone(), name, has_implicit_tls, companion: None })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GATEWAY: &str =
        "name = 'g'\nmetrics = 'g:1'\nlmtp = '[::1]:24'\nimaps = 'G.example.org:993'\n";

    fn parse(gateway: &str, probes: &str) -> anyhow::Result<Settings> {
        let mut settings: Settings = toml::from_str(&format!("password_file = 'p'\n{probes}"))?;
        settings.complete(Path::new("/etc"), &[toml::from_str(gateway)?]).map(|()| settings)
    }

    #[test]
    fn only_gateways_are_verified_by_the_server_name() {
        let probes = "objective = 99\nserver_name = 'mail.test'\npublic = [{name = 'p', imap = 'p.test:143'}]";
        let settings = parse(GATEWAY, probes).unwrap();
        assert_eq!(settings.password_file, Path::new("/etc/p"));
        assert_eq!(settings.objective(), Objective { ratio: 0.99, period: 30 * DAY });
        let imap = |at: usize| {
            let address = settings.endpoints[at].addresses[Component::Reading].as_ref().unwrap();
            (address.name.to_str().into_owned(), address.has_implicit_tls)
        };
        assert_eq!([imap(0), imap(1)], [("mail.test".into(), true), ("p.test".into(), false)]);
    }

    #[test]
    fn a_mistake_is_named() {
        for (probes, named) in [
            ("objective = 0.999", "percentage"),
            ("objective = 100", "percentage"),
            ("objective = nan", "percentage"),
            ("interval = '0s'", "probes.interval"),
            ("interval = '2s'", "probes.retry"),
            ("concurrency = 0", "probes.concurrency"),
            ("account = 'a@b'", "both or neither"),
            ("account = \"a@b\\r\\nDATA\"\naccount_password_file = 'a'", "ordinary"),
            ("mx = 'mx:25'", "probes.account"),
            ("public = [{name = 'p'}]", "needs `lmtp`"),
            ("public = [{name = 'g', imap = 'p:1'}]", "used twice"),
            ("public = [{name = 'p', imap = 'p:1', imaps = 'p:2'}]", "not both"),
            ("server_name = 'a b'", "no certificate"),
        ] {
            let error = format!("{:#}", parse(GATEWAY, probes).unwrap_err());
            assert!(error.contains(named), "{probes}: {error}");
        }
        let error = parse("name = 'g'\nmetrics = 'g:1'", "").unwrap_err().to_string();
        assert!(error.contains("`lmtp` address"), "{error}");
    }
}
