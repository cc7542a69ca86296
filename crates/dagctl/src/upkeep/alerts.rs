//! Gives every gateway the domains for alerts that an operator has given to one.

use std::collections::BTreeSet;
use std::path::Path;

use files::Access;

use super::postfix::{lookup_socket, settings};
use super::programs::run;
use super::shared::Store;
use crate::enrol::place::{self, Place};
use crate::enrol::services::Service;
use crate::enrol::settings::SettingsFile;
use crate::exit::Exit;
use crate::failure::{Failure, Result};

const KEY: &str = "postfix.alert_domains";
/// Names the shared file, and this machine's record of its own list at the last look. Each has a domain on a line.
const FILE: &str = "alert-domains";

type Domains = BTreeSet<String>;

/// Passes on the changes of this gateway's list, and adds what others have added to theirs.
pub async fn follow(place: &Place) -> Result {
    let Some(mut gateway) = SettingsFile::read(&Service::Gateway.settings(place))? else {
        return Ok(());
    };
    let store = Store::of(place);
    let own = listed(&gateway);
    let seen = parse(&place::read(&place.state(FILE))?.unwrap_or_default());
    let shared = parse(&store.get(FILE)?.unwrap_or_default().content);
    if own == seen && shared.is_subset(&own) {
        return Ok(());
    }
    let Some(postfix) = settings(place).await? else { return Ok(()) };
    let Some(socket) = lookup_socket(&postfix) else { return Ok(()) };
    let merged = merge(&shared, &seen, &own, &local_domains().await?);
    if merged != shared {
        store.put(FILE, true, text(&merged)).await?;
    }
    if !merged.is_subset(&own) {
        add(&mut gateway, &Path::new(&postfix["queue_directory"]).join(socket), merged).await?;
    }
    let new = listed(&gateway);
    if new != own {
        Service::Gateway.check(place, &gateway).await?;
        gateway.save()?;
        tracing::info!("restarting the gateway with the other servers' domains for alerts");
        Service::Gateway.try_restart(place, None).await?;
    }
    if new != seen {
        place::write(&place.state(FILE), &text(&new), Access::mode(0o600))?;
    }
    Ok(())
}

/// Adds these domains and this machine's own to the gateway's list, unless they are hosted.
pub async fn add(gateway: &mut SettingsFile, lookup: &Path, domains: Domains) -> Result {
    let mut all = listed(gateway);
    for domain in domains.into_iter().chain(local_domains().await?) {
        if !is_hosted(lookup, &domain).await? {
            all.insert(domain);
        }
    }
    gateway.set(KEY, toml_edit::Array::from_iter(all));
    Ok(())
}

/// Asks the gateway's socket for lookups. Fails if the gateway cannot tell now.
pub async fn is_hosted(lookup: &Path, domain: &str) -> Result<bool> {
    let table = format!("socketmap:unix:{}:domain", lookup.display());
    // For one key, `postmap` fails in the same way whether it is missing or unknown.
    let script = "printf '%s\\n' \"$0\" | /usr/sbin/postmap -q - \"$1\" 2>&1 || true";
    let found = run(&["/bin/sh", "-c", script, domain, &table]).await?;
    if found.contains("postmap:") {
        let why = "the gateway cannot tell now which domains are hosted; run `dagctl postfix apply` first, and `dagctl status`";
        let failure = Failure::new(Exit::Refused, "Cannot exempt the alerts. Nothing was changed.");
        return Err(failure.why(why));
    }
    Ok(!found.is_empty())
}

/// The shared list with the changes from `seen` to `own`. Each machine has local domains of its own.
fn merge(shared: &Domains, seen: &Domains, own: &Domains, local: &Domains) -> Domains {
    let added = &(own - seen) - local;
    &(shared | &added) - &(seen - own)
}

/// The domains of this machine's own users, such as root.
async fn local_domains() -> Result<Domains> {
    let mut origin = run(&["postconf", "-xh", "myorigin"]).await?;
    if origin.starts_with('/') {
        origin = std::fs::read_to_string(origin.trim()).unwrap_or_default();
    }
    let host = run(&["postconf", "-xh", "myhostname"]).await?;
    Ok(parse(format!("{origin} {host} localhost").to_ascii_lowercase().as_bytes()))
}

fn listed(gateway: &SettingsFile) -> Domains {
    parse(gateway.texts(KEY).join(" ").as_bytes())
}

fn parse(text: &[u8]) -> Domains {
    String::from_utf8_lossy(text).split_whitespace().map(String::from).collect()
}

fn text(domains: &Domains) -> Vec<u8> {
    Vec::from_iter(domains.iter().map(String::as_str)).join("\n").into_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_operators_changes_reach_the_shared_list() {
        for (shared, seen, own, wanted) in [
            ("", "", "a mx1", "a"),
            ("a", "", "", "a"),
            ("a b", "a mx1", "a c mx1", "a b c"),
            ("a b", "a b mx1", "b mx1", "b"),
            // It was removed on another server, and does not return.
            ("b", "a b mx1", "a b mx1", "b"),
        ] {
            let lists = [shared, seen, own, "mx1"].map(|it| parse(it.as_bytes()));
            let merged = merge(&lists[0], &lists[1], &lists[2], &lists[3]);
            assert_eq!(merged, parse(wanted.as_bytes()), "{shared}, {seen}, {own}");
        }
    }
}
