//! Reports this gateway's version, configuration, system, certificates and users to the nodes, so that drift is found.

use std::net::SocketAddr;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use anyhow::anyhow;
use certificates::pem;
use daemon::inventory::{Inventory, InventoryItem, NOT_SET, System};
use dag_api::mailbox::v1::ReportFrontEndRequest;
use dag_api::mailbox::v1::front_end_service_client::FrontEndServiceClient;
use dag_client::Tls;
use futures::future::join_all;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use crate::auth::Census;
use crate::gateway::Gateway;
use crate::settings::{
    Auth, Drift, Imap, Listen, Lmtp, NodesTls, Outbox, Pop3, ProxyProtocol, Service, Settings,
};

const PATIENCE: Duration = Duration::from_secs(10);

/// Reports until the process ends. Mail never waits for it.
pub async fn report(gateway: Arc<Gateway>) {
    let drift = &gateway.settings.drift;
    let heading = ReportFrontEndRequest {
        name: drift.name.clone().unwrap_or_else(|| default_name(&gateway.settings.listen)),
        group: drift.group.clone().unwrap_or_else(|| default_group(&gateway.settings.listen)),
        instance: uuid::Uuid::new_v4().as_u64_pair().1,
        interval_ms: drift.interval.0.as_millis() as u64,
        items: Vec::new(),
        newest_dag_version: dag_types::ReadableVersions::OURS.newest.0,
    };
    let mut surveyor = Surveyor {
        system: System::new(&drift.system_root, &drift.packages),
        census: Census::default(),
        gateway: gateway.clone(),
    };
    let mut had_failed = false;
    loop {
        let taking = spawn_blocking(move || {
            (surveyor.take(), surveyor.gateway.settings.read_nodes_tls(), surveyor)
        });
        let Ok((items, tls, returned)) = taking.await else { return };
        surveyor = returned;
        let request = ReportFrontEndRequest { items, ..heading.clone() };
        let nodes = gateway.nodes();
        let sending = nodes.iter().map(|node| async {
            let tls = tls.as_ref().map_err(|error| anyhow!("{error:#}"))?;
            timeout(PATIENCE, send(node, tls.as_ref(), request.clone())).await?
        });
        let results: Vec<anyhow::Result<()>> = join_all(sending).await;
        // One node is enough, because the nodes pass it on.
        let has_failed = results.iter().all(Result::is_err);
        if let Some(Err(error)) = results.first().filter(|_| has_failed && !had_failed) {
            let error = format!("{error:#}");
            tracing::info!(error, "no node has accepted this gateway's inventory; retrying");
        }
        had_failed = has_failed;
        sleep(drift.interval.0).await;
    }
}

async fn send(node: &str, tls: Option<&Tls>, request: ReportFrontEndRequest) -> anyhow::Result<()> {
    let channel = crate::members::connect(node, tls).await?;
    let response = FrontEndServiceClient::new(channel).report_front_end(request).await;
    response.map(drop).map_err(|status| anyhow!("{node}: {}", status.message()))
}

/// The setting `hostname` is often the same on all gateways, and one machine may run several.
fn default_name(listen: &Listen) -> String {
    let machine = rustix::system::uname().nodename().to_string_lossy().into_owned();
    let name = match mail_address(listen) {
        Some(address) if address.ip().is_unspecified() => format!("{machine}:{}", address.port()),
        Some(address) => format!("{machine}/{address}"),
        // The inventory reveals no path.
        None => {
            let path = listen.api.as_ref().map(|it| std::path::absolute(it).unwrap_or(it.clone()));
            let digest = blake3::hash(path.unwrap_or_default().as_os_str().as_encoded_bytes());
            format!("{machine}/api-{}", &digest.to_hex()[..8])
        }
    };
    name.chars().filter(|letter| Drift::is_name_character(*letter)).collect()
}

/// A gateway that serves only its socket runs beside a front end, and would differ from every other gateway.
fn default_group(listen: &Listen) -> String {
    if mail_address(listen).is_some() { String::new() } else { "api".into() }
}

fn mail_address(listen: &Listen) -> Option<SocketAddr> {
    listen.services().next().map(|(_, address)| address)
}

struct Surveyor {
    gateway: Arc<Gateway>,
    system: System,
    census: Census,
}

impl Surveyor {
    fn take(&mut self) -> Vec<InventoryItem> {
        let Gateway { settings, authenticator, certificate, .. } = &*self.gateway;
        let mut inventory = Inventory::of_program(env!("CARGO_PKG_VERSION"), daemon::COMMIT);
        add_settings(&mut inventory, settings);
        // A gateway that has learned the servers does not depend on its list.
        let nodes = self.gateway.members.lock().unwrap_or_else(PoisonError::into_inner).count();
        inventory.setting("nodes", format_args!("{nodes} listed"));
        inventory.system(&self.system);
        self.census.take(authenticator, &mut inventory);
        if let Some(certificate) = certificate {
            inventory.host_names("host names of tls.certificate", &certificate.leaf());
            inventory.expiry("tls.certificate", certificate.expiry());
        }
        if let Some(files) = &settings.nodes_tls {
            add_nodes_tls(&mut inventory, files);
        }
        inventory.into_items()
    }
}

fn add_nodes_tls(inventory: &mut Inventory, files: &NodesTls) {
    const CAUSE: &str = "the file cannot be read, or holds no certificate";
    let key = "nodes_tls.authority";
    match pem::load(key, &files.authority, pem::chain) {
        Ok((text, _)) => inventory.authorities(key, &text),
        Err(_) => inventory.unreadable_certificate(key, CAUSE),
    }
    let key = "nodes_tls.certificate";
    match pem::load(key, &files.certificate, |text| pem::expiry(&pem::chain(text)?[0])) {
        Ok((_, expiry)) => inventory.expiry(key, expiry),
        Err(_) => inventory.unreadable_certificate(key, CAUSE),
    }
}

/// Every field is named, so that a new setting cannot be forgotten here.
fn add_settings(inventory: &mut Inventory, settings: &Settings) {
    let Settings {
        hostname: _,
        nodes: _,
        log_level,
        patience_seconds,
        insecure,
        listen:
            Listen {
                lmtp: lmtp_address,
                imap: imap_address,
                imaps,
                reading_room,
                pop3,
                pop3s,
                managesieve,
                password,
                api,
                web,
            },
        pop3: Pop3 { uidl_format },
        outbox: Outbox { smtp: _, rspamd, rspamd_password_file },
        tls,
        nodes_tls,
        proxy_protocol: ProxyProtocol { from, listeners },
        auth,
        imap:
            Imap {
                create_mailboxes,
                connections_per_user,
                proxies,
                separator,
                prefix,
                shared_prefix,
                shared_by_local_part,
                shared_explicit_inbox,
                share_across_domains,
            },
        lmtp: Lmtp { senders, create_mailboxes_in, delimiters, spam_fields },
        quota_warnings,
        postfix,
        drift: Drift { interval, name: _, group: _, packages: _, system_root: _ },
    } = settings;
    for (key, is_set) in [
        ("listen.lmtp", lmtp_address.is_some()),
        ("listen.imap", imap_address.is_some()),
        ("listen.imaps", imaps.is_some()),
        ("listen.reading_room", reading_room.is_some()),
        ("listen.pop3", pop3.is_some()),
        ("listen.pop3s", pop3s.is_some()),
        ("listen.managesieve", managesieve.is_some()),
        ("outbox.smtp", settings.outbox_smtp().is_some()),
        ("outbox.rspamd_password_file", rspamd_password_file.is_some()),
        ("listen.password", password.is_some()),
        ("listen.api", api.is_some()),
        ("listen.web", web.is_some()),
        ("tls", tls.is_some()),
        ("nodes_tls", nodes_tls.is_some()),
        ("proxy_protocol.from", !from.is_empty()),
        ("imap.proxies", !proxies.is_empty()),
        ("lmtp.senders", !senders.is_empty()),
    ] {
        inventory.presence(key, is_set);
    }
    inventory.setting("log_level", log_level);
    inventory.setting("patience_seconds", patience_seconds.as_secs_f64());
    inventory.setting("insecure", insecure);
    inventory.setting("drift.interval", interval);
    // These listeners count only if they are configured, as in the inventories of release 0.4.
    let is_later = |it| matches!(it, Service::Pop3 | Service::Pop3s | Service::Managesieve);
    let matters =
        |it: &&Service| !is_later(**it) || settings.listen.services().any(|(set, _)| set == **it);
    inventory.set("proxy_protocol.listeners", listeners.iter().filter(matters).map(|it| it.name()));
    inventory.setting("pop3.uidl_format", uidl_format);
    inventory.setting("outbox.rspamd", format_args!("{} listed", rspamd.len()));
    inventory.setting("imap.separator", separator);
    inventory.setting("imap.prefix", prefix);
    let shared_prefix = shared_prefix.clone().unwrap_or_else(|| format!("Shared{separator}"));
    inventory.setting("imap.shared_prefix", shared_prefix);
    inventory.setting("imap.shared_by_local_part", shared_by_local_part);
    inventory.setting("imap.shared_explicit_inbox", shared_explicit_inbox);
    inventory.setting("imap.share_across_domains", share_across_domains);
    inventory.setting("imap.create_mailboxes", create_mailboxes);
    inventory.setting("imap.connections_per_user", connections_per_user);
    inventory
        .set("lmtp.create_mailboxes_in", create_mailboxes_in.iter().map(|it| it.to_lowercase()));
    inventory.set("lmtp.delimiters", delimiters.chars());
    inventory.set("lmtp.spam_fields", spam_fields.iter().map(|it| it.to_lowercase()));
    inventory.presence("quota_warnings", quota_warnings.is_some());
    if let Some(warnings) = quota_warnings {
        warnings.describe(inventory);
    }
    add_auth(inventory, auth);
    add_postfix(inventory, postfix);
}

fn add_postfix(inventory: &mut Inventory, settings: &crate::settings::Postfix) {
    let crate::settings::Postfix {
        directory,
        auth,
        lookup,
        policy,
        from,
        domains,
        alert_domains,
        connections,
    } = settings;
    inventory.presence("postfix.directory", directory.is_some());
    inventory.presence("postfix.auth", auth.is_some());
    inventory.presence("postfix.lookup", lookup.is_some());
    inventory.presence("postfix.policy", policy.is_some());
    inventory.presence("postfix.from", !from.is_empty());
    inventory.set("postfix.domains", domains.iter().map(|it| it.to_lowercase()));
    inventory.presence("postfix.alert_domains", !alert_domains.is_empty());
    inventory.setting("postfix.connections", connections);
}

fn add_auth(inventory: &mut Inventory, auth: &Auth) {
    let Auth {
        directory,
        passwd_file,
        dovecot_socket,
        dovecot_recheck_seconds,
        master_file,
        probe_password_file,
        domain,
        ignored_fields,
        common_password: _,
    } = auth;
    inventory.setting("auth.directory", directory);
    inventory.presence("auth.passwd_file", passwd_file.is_some());
    inventory.presence("auth.dovecot_socket", dovecot_socket.is_some());
    inventory.presence("auth.master_file", master_file.is_some());
    inventory.presence("auth.probe_password_file", probe_password_file.is_some());
    inventory.setting("auth.dovecot_recheck_seconds", dovecot_recheck_seconds.as_secs_f64());
    let domain = domain.as_ref().map_or_else(|| NOT_SET.into(), |it| it.to_lowercase());
    inventory.setting("auth.domain", domain);
    inventory.set("auth.ignored_fields", ignored_fields);
}
