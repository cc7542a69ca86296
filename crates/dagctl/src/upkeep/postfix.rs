//! Watches the Postfix that is connected to this machine's gateway, and gives it the certificates for SNI.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant, SystemTime};

use dag_api::admin::v1::PostfixState;
use files::Access;

use super::programs::{output, run, run_for_lines};
use super::queue::{LIST, Queued, RETRIED, Summary};
use super::shared::{certificate_files, leaf};
use crate::enrol::place::{self, Place};
use crate::failure::Result;

/// Settings that decide which mail is accepted, and that have no reason to differ between servers.
pub(super) const COMPARED: [&str; 16] = [
    "body_checks",
    "header_checks",
    "message_size_limit",
    "milter_default_action",
    "recipient_canonical_maps",
    "recipient_delimiter",
    "sender_dependent_default_transport_maps",
    "smtpd_client_restrictions",
    "smtpd_end_of_data_restrictions",
    "smtpd_helo_restrictions",
    "smtpd_recipient_restrictions",
    "smtpd_relay_restrictions",
    "smtpd_sender_restrictions",
    "smtpd_tls_security_level",
    "transport_maps",
    "virtual_alias_maps",
];
/// Filters, whose addresses may differ. Only their number is compared.
const COUNTED: [&str; 3] = ["content_filter", "non_smtpd_milters", "smtpd_milters"];
const OTHERS: [&str; 5] = [
    "config_directory",
    "daemon_directory",
    "queue_directory",
    "tls_server_sni_maps",
    "virtual_mailbox_maps",
];
/// A bounce for an address that one server has rewritten can arrive at any other.
pub(super) const SRS_SECRET: &str = "etc/postsrsd.secret";
/// A new server reports this among its settings until it has its filters.
pub(super) const AWAITS_FILTERS: &str = "holdfast_awaits_filters";
const SNI_MAP: &str = "holdfast-sni";
/// How often deferred messages are retried, and a long queue is read.
const QUEUE_INTERVAL: Duration = Duration::from_secs(30);

/// What is remembered from look to look.
#[derive(Default)]
pub struct Watch {
    was_stopped: bool,
    /// The queue at its last listing.
    summary: Summary,
    last_retry: Option<Instant>,
    /// The messages that were retried then.
    retried: Vec<String>,
    /// The time of the gateway's socket for lookups, as of the previous look.
    socket: Option<Option<SystemTime>>,
}

impl Watch {
    /// None unless a Postfix is connected. Mail that has waited for longer than `limit` is late.
    pub async fn look(&mut self, place: &Place, limit: Duration) -> Result<Option<PostfixState>> {
        let Some(settings) = settings(place).await? else { return Ok(None) };
        let is_stopped = !is_running(&settings).await?;
        // A restart is no finding.
        let running = !(std::mem::replace(&mut self.was_stopped, is_stopped) && is_stopped);
        // An smtpd process remembers a failed lookup until it ends, and would go on deferring that recipient.
        let socket = lookup_socket_time(&settings);
        let is_new = self.socket.replace(socket).is_some_and(|it| it != socket);
        if is_new && socket.is_some() && !is_stopped {
            tracing::info!("reloading Postfix, because the gateway has started or recovered");
            run(&["postfix", "reload"]).await?;
        }
        let is_due = self.last_retry.is_none_or(|at| at.elapsed() >= QUEUE_INTERVAL);
        if is_due || self.summary.is_short() {
            let is_back = self.list(limit).await?;
            if is_due {
                self.last_retry = Some(Instant::now());
            }
            if is_due && !is_stopped {
                self.retry(is_back).await?;
            }
        }
        let words = |name: &str| settings[name].split([',', ' ', '\t']).filter(|it| !it.is_empty());
        let compared = COMPARED
            .map(|name| (name.into(), digest(Vec::from_iter(words(name)).join(" ").as_bytes())));
        let secret = place::read(&place.path(SRS_SECRET))?
            .filter(|_| settings["recipient_canonical_maps"].contains("tcp:"))
            .map(|it| (format!("/{SRS_SECRET}"), digest(it.trim_ascii())));
        let counted = COUNTED.map(|name| (name.into(), words(name).count() as u64));
        let awaits = place.awaited_filters().exists().then(|| (AWAITS_FILTERS.to_owned(), 1));
        Ok(Some(PostfixState {
            running,
            late_messages: self.summary.late,
            oldest_ms: self.summary.oldest_ms,
            waiting_messages: self.summary.waiting,
            settings: compared.into_iter().chain(counted).chain(secret).chain(awaits).collect(),
            ..PostfixState::default()
        }))
    }

    /// Counts the queue. Returns whether a message of the last retry is no longer deferred.
    async fn list(&mut self, limit: Duration) -> Result<bool> {
        let now = jiff::Timestamp::now().as_second().unsigned_abs();
        let mut summary = Summary::default();
        let mut relieved = self.retried.clone();
        let count = |line: &str| {
            if let Some(queued) = Queued::parse(line) {
                relieved.retain(|id| *id != queued.queue_id || !queued.is_deferred_by_outage());
                summary.add(queued, now, limit);
            }
            Ok(())
        };
        run_for_lines(LIST, count).await?;
        self.summary = summary;
        Ok(!relieved.is_empty())
    }

    /// After an outage, Postfix would wait for up to an hour more. A few messages show whether service is back.
    async fn retry(&mut self, is_back: bool) -> Result {
        self.retried.clear();
        if is_back && self.summary.deferred > RETRIED {
            return run(&["postqueue", "-f"]).await.map(drop);
        }
        for (_, id) in self.summary.newest_deferred.iter().rev() {
            run(&["postqueue", "-i", id]).await?;
            self.retried.push(id.clone());
        }
        Ok(())
    }
}

fn digest(bytes: &[u8]) -> u64 {
    let hash = blake3::hash(bytes);
    u64::from_be_bytes(std::array::from_fn(|at| hash.as_bytes()[at]))
}

/// Makes Postfix choose among the installed certificates as the gateway does. It changes nothing if Postfix does so.
pub async fn offer_certificates(place: &Place) -> Result {
    let Some(settings) = settings(place).await? else { return Ok(()) };
    let mut found = Vec::new();
    for file in certificate_files(place) {
        found.extend(
            place::read(&file)?.and_then(|text| Some((leaf(&text)?, blake3::hash(&text), file))),
        );
    }
    found.sort_by_key(|it| it.0.expiry);
    let mut lines = BTreeMap::new();
    for (details, digest, file) in &found {
        for host in &details.hosts {
            let key = host.trim_start_matches('*');
            lines.insert(key, format!("# {digest}\n{key} {}\n", file.display()));
        }
    }
    let source = Path::new(&settings["config_directory"]).join(SNI_MAP);
    let (text, table) =
        (lines.into_values().collect::<String>(), format!("hash:{}", source.display()));
    let (applied, tables) = (place.state(SNI_MAP), &settings["tls_server_sni_maps"]);
    if place::read(&applied)?.unwrap_or_default() == text.as_bytes()
        && (text.is_empty() || tables.contains(&table))
    {
        return Ok(());
    }
    // The table contains the keys, and gets the mode of its source.
    place::write(&source, text.as_bytes(), Access::mode(0o600))?;
    run(&["postmap", "-F", &table]).await?;
    if !tables.contains(&table) {
        run(&["postconf", "-e", &format!("tls_server_sni_maps={table} {tables}")]).await?;
    }
    if is_running(&settings).await? {
        run(&["postfix", "reload"]).await?;
    }
    place::write(&applied, text.as_bytes(), Access::mode(0o600))
}

/// The settings that matter here, if a Postfix is connected to the gateway.
pub(super) async fn settings(place: &Place) -> Result<Option<BTreeMap<&'static str, String>>> {
    // Postfix's programs read this variable. A directory that stands for a machine must leave the real Postfix alone.
    let directory = std::env::var_os("MAIL_CONFIG")
        .or_else(|| (*place == Place::system()).then(|| "/etc/postfix".into()));
    if !directory.is_some_and(|it| Path::new(&it).join("main.cf").exists())
        || !Path::new("/usr/sbin/postconf").exists()
    {
        return Ok(None);
    }
    let names: Vec<&str> = COMPARED.into_iter().chain(COUNTED).chain(OTHERS).collect();
    let text = run(&[&["postconf"][..], &names].concat()).await?;
    let value =
        |name: &str| text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(" ="));
    let settings: BTreeMap<_, _> = names
        .into_iter()
        .map(|name| (name, value(name).unwrap_or_default().trim().to_owned()))
        .collect();
    Ok(settings["virtual_mailbox_maps"].contains("/lookup:recipient").then_some(settings))
}

/// The gateway sets this time at each start, and when its lookups of domains have stopped failing.
fn lookup_socket_time(settings: &BTreeMap<&str, String>) -> Option<SystemTime> {
    Path::new(&settings["queue_directory"])
        .join(lookup_socket(settings)?)
        .metadata()
        .ok()?
        .modified()
        .ok()
}

/// The path of the gateway's socket for lookups, from the queue directory.
pub(super) fn lookup_socket<'s>(settings: &'s BTreeMap<&str, String>) -> Option<&'s str> {
    let mut tables = settings["virtual_mailbox_maps"].split([',', ' ', '\t']);
    tables.find_map(|it| it.strip_prefix("socketmap:unix:")?.strip_suffix(":recipient"))
}

/// `postfix status` would write to the mail log each time. `master -t` succeeds if no master is running.
pub(super) async fn is_running(settings: &BTreeMap<&str, String>) -> Result<bool> {
    Ok(!output(&[&format!("{}/master", settings["daemon_directory"]), "-t"])
        .await?
        .status
        .success())
}
