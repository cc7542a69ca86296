//! The form "Is my account affected?" in the front page.
//!
//! A response depends on the domain alone. Nothing else that was typed is looked up, shown or logged.

use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use askama::Template;
use dag_admin::customer::Domain;
use service_health::lookup::{Allowance, Limits};

use super::client::Client;
use super::files::Version;
use super::settings::Lookup;
use crate::lock;
use crate::lookup::{Census, Conditions, Wording};
use crate::status_page::LOOKUP_SLOT;
use crate::watch::now_ms;
use crate::web::Markup;

/// The form, with the answer once it has been sent.
#[derive(Default, Template)]
#[template(path = "customers/form.html")]
pub struct Section {
    domain: String,
    wording: Option<Markup>,
}

impl Section {
    pub fn invalid() -> Self {
        let wording = Wording::refusal("This is not a domain.", "A domain looks like example.org.");
        Self { domain: String::new(), wording: Markup::of(&wording).ok() }
    }

    pub fn insert_into(&self, page: &[u8]) -> Vec<u8> {
        String::from_utf8_lossy(page).replacen(LOOKUP_SLOT, &self.to_string(), 1).into_bytes()
    }
}

pub struct Form {
    directory: PathBuf,
    started: Instant,
    allowance: Mutex<Allowance<Client>>,
    census: Mutex<Option<(Version, Arc<Census>)>>,
}

impl Form {
    pub fn new(settings: Lookup) -> Self {
        let limits = Limits { each: settings.per_client.get(), total: settings.total.get() };
        Self {
            directory: settings.directory,
            started: Instant::now(),
            allowance: Mutex::new(Allowance::new(limits)),
            census: Mutex::default(),
        }
    }

    /// Counts a lookup, or returns the seconds to wait.
    pub fn admit(&self, client: Client) -> Result<(), u64> {
        lock(&self.allowance).take(client, self.started.elapsed().as_secs())
    }

    /// The domain in a posted form. A word without a dot is more likely a user's name.
    pub fn domain(body: &[u8]) -> Option<Domain> {
        let (_, typed) = form_urlencoded::parse(body).find(|(key, _)| key == "domain")?;
        Domain::parse(&typed).filter(|domain| domain.ascii().contains('.'))
    }

    /// Waits for the disk. A file that cannot be read is reported to `failed`, and the answer admits the gap.
    pub fn answer(&self, domain: &Domain, failed: impl Fn(&anyhow::Error)) -> Section {
        let conditions = Conditions::load(&self.directory).inspect_err(&failed).unwrap_or_default();
        let census = self.census().inspect_err(&failed).unwrap_or_default();
        let databases = census.as_ref().map_or(Vec::new(), |census| census.databases(domain));
        let whose = format!("at {domain}");
        let wording = Wording::new(
            conditions.as_ref(),
            census.as_deref(),
            &databases,
            Some(&whose),
            now_ms(),
        );
        Section { domain: domain.to_string(), wording: Markup::of(&wording).ok() }
    }

    fn census(&self) -> anyhow::Result<Option<Arc<Census>>> {
        let mut cached = lock(&self.census);
        let version =
            std::fs::metadata(self.directory.join(Census::FILE)).ok().map(|it| Version::of(&it));
        if version.is_none() || version != cached.as_ref().map(|(known, _)| *known) {
            *cached = version.zip(Census::load(&self.directory)?.map(Arc::new));
        }
        Ok(cached.as_ref().map(|(_, census)| census.clone()))
    }
}
