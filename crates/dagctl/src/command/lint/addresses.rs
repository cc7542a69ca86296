//! The findings about addresses, forwards and domains. They are advice, and change no exit code.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::time::Duration;

use active_manager::lint::Code;
use dag_admin::accounts::{Accounts, key};
use dag_admin::addresses::{AddressSet, domain_key, folded_by_postfix, unforwarded_aliases};
use dag_api::admin::v1::{CopyStatus, GetStatusResponse, LintFinding};
use dag_client::v1::{Forward, ListAccountsRequest, ListForwardsRequest};
use dag_types::DatabaseId;

use crate::admin::Admin;
use crate::command::mailbox::entries;
use crate::failure::Result;

/// How long reading the directory may take.
const PATIENCE: Duration = Duration::from_secs(30);
/// The items that one finding lists.
const LISTED: usize = 10;

/// What the directory has.
#[derive(Default)]
struct Contents {
    domains: Vec<String>,
    synced_domains: Vec<String>,
    forwards: Vec<Forward>,
    /// The addresses of each live mailbox by its ID, the primary one first.
    mailboxes: BTreeMap<String, Vec<String>>,
    /// The IDs of the mailboxes whose accounts are disabled.
    disabled: HashSet<String>,
}

/// The findings, or why the directory cannot be read.
pub async fn check(status: &GetStatusResponse, admin: &Admin) -> Result<Vec<LintFinding>, String> {
    let mut directory = status.copies.iter().filter(|it| it.database_id == DatabaseId::DIRECTORY.0);
    if !directory.any(|it| it.status() == CopyStatus::Mounted) {
        return Err("the directory is not mounted".into());
    }
    match tokio::time::timeout(PATIENCE, Contents::read(admin)).await {
        Ok(Ok(contents)) => Ok(contents.findings()),
        Ok(Err(failure)) => Err(failure.why.join("; ")),
        Err(_) => Err("the directory did not respond in time".into()),
    }
}

impl Contents {
    async fn read(admin: &Admin) -> Result<Self> {
        let accounts = Accounts::connect(admin).await?;
        let (domains, synced_domains) = accounts.domains_with_synced().await?;
        let mut contents = Self { domains, synced_domains, ..Self::default() };
        // The mail server then has its own tables.
        if contents.domains.is_empty() {
            return Ok(contents);
        }
        contents.forwards = accounts.forwards(ListForwardsRequest::default()).await?;
        let entries = entries("", admin).await?.into_iter();
        for entry in entries.filter(|it| it.deleted_until_ms == 0 && !it.reserved_only) {
            let addresses = contents.mailboxes.entry(entry.mailbox_id).or_default();
            addresses
                .insert(if entry.alias_of.is_empty() { 0 } else { addresses.len() }, entry.address);
        }
        if !contents.synced_domains.is_empty() {
            let listed = accounts.list(ListAccountsRequest::default()).await?.into_iter();
            contents.disabled = listed.filter(|it| it.disabled).map(|it| it.mailbox_id).collect();
        }
        Ok(contents)
    }

    fn findings(&self) -> Vec<LintFinding> {
        let hosted: HashSet<String> = self.domains.iter().map(|it| key(it)).collect();
        let forwards: HashMap<String, &Forward> =
            self.forwards.iter().map(|it| (key(&it.source), it)).collect();
        let addresses = || self.mailboxes.values().flatten();
        let (mailboxes, sources) = (AddressSet::of(addresses()), AddressSet::of(forwards.keys()));

        let (parked, unhosted): (Vec<_>, Vec<_>) = addresses()
            .filter(|it| !hosted.contains(&domain_key(it)))
            .partition(|it| directory::address::is_parked(it));
        let of_mailboxes = self.mailboxes.values().flat_map(|own| {
            let is_lost = |it: &&String| {
                folded_by_postfix(it).is_some_and(|it| !AddressSet::of(&own[..]).has(&it))
            };
            own.iter().filter(move |it| is_lost(it)).collect::<Vec<_>>()
        });
        let of_forwards = self.forwards.iter().map(|it| &it.source).filter(|it| {
            !mailboxes.has(it) && folded_by_postfix(it).is_some_and(|it| !sources.has(&it))
        });
        let dangling = self.forwards.iter().flat_map(|Forward { source, targets }| {
            let exists = |it: &str| {
                it.starts_with('@')
                    || mailboxes.has(it)
                    || (sources.has(it) && key(it) != key(source))
            };
            let missing = targets.iter().filter(|it| match directory::address::is_parked(it) {
                // A live one is reported as parked, and its own forward applies to no mail.
                true => !mailboxes.has(it) && key(it) != key(source),
                false => hosted.contains(&domain_key(it)) && !exists(it),
            });
            missing.map(|target| format!("{target} in {source}")).collect::<Vec<_>>()
        });
        let aliases = self
            .mailboxes
            .values()
            .flat_map(|own| unforwarded_aliases(own, |source| forwards.get(source).copied()));

        let in_use = self.mailboxes.iter().filter(|(id, _)| !self.disabled.contains(*id));
        let in_use = in_use.flat_map(|(_, addresses)| addresses).chain(forwards.keys());
        let in_use: HashSet<String> = in_use.map(|it| domain_key(it)).collect();
        let unused: Vec<&String> =
            self.synced_domains.iter().filter(|it| !in_use.contains(&key(it))).collect();
        let has_postmaster = |domain: &&String| {
            let names = ["postmaster", "", "*"].map(|local| format!("{local}@{domain}"));
            names.iter().any(|it| mailboxes.has(it) || sources.has(it))
        };
        let silent = self.domains.iter().filter(|it| !has_postmaster(it) && !unused.contains(it));

        let findings = [
            finding(
                (Code::AddressUnreachable, "addresses in domains that are not hosted"),
                unhosted.iter(),
                "`dagctl domain add DOMAIN`, unless the gateways' configuration lists the domain",
            ),
            finding(
                (Code::AddressUnreachable, "mailboxes that a merge has parked"),
                parked.iter(),
                "`dagctl mailbox add-address` and then `remove-address` for the parked one, or \
                 `dagctl mailbox join`; see docs/runbooks/merge-finished.md",
            ),
            finding(
                (Code::AddressUnreachable, "addresses that Postfix folds into others"),
                of_mailboxes.chain(of_forwards),
                "also add the spelling with ss for \u{df}, or \u{3c3} for \u{3c2}; such a domain works only \
                 in its xn-- form",
            ),
            finding(
                (Code::ForwardTargetMissing, "targets without a mailbox or a forward"),
                dangling,
                "`dagctl forward set ADDRESS TARGETS`, or `dagctl forward remove ADDRESS`",
            ),
            finding(
                (Code::AliasNotForwarded, "aliases of mailboxes that are forwarded without a copy"),
                aliases,
                "`dagctl forward add ALIAS ADDRESS`, with the mailbox's primary address",
            ),
            finding(
                (Code::NoPostmaster, "domains without a postmaster"),
                silent,
                "`dagctl forward add postmaster@DOMAIN ADDRESS`",
            ),
            finding(
                (Code::DomainUnused, "domains that only a sync has added"),
                unused.iter(),
                "remove its disabled accounts and run `dagctl domain remove DOMAIN`, or keep it with \
                 `dagctl domain add DOMAIN`",
            ),
        ];
        findings.into_iter().flatten().collect()
    }
}

fn finding(
    (code, subject): (Code, &str),
    items: impl Iterator<Item = impl ToString>,
    advice: &str,
) -> Option<LintFinding> {
    let mut items: Vec<String> = items.map(|item| item.to_string()).collect();
    items.sort();
    (!items.is_empty()).then(|| LintFinding {
        informational: true,
        code: code.name().into(),
        subject: subject.into(),
        found: units::show::listed(&items, LISTED),
        why: code.why().into(),
        advice: advice.into(),
        ..LintFinding::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(text: &str) -> Vec<String> {
        text.split_whitespace().map(str::to_owned).collect()
    }

    #[test]
    fn only_what_cannot_receive_its_mail_is_reported() {
        let mailboxes = [
            "ann@a a@a",
            "bob@a b@a",
            "wei\u{df}@a",
            "gro\u{df}@a gross@a",
            "cat@other",
            "off@synced",
            "on@used",
        ];
        let forwards = [
            ("postmaster@a", "Ann+p@a gone@a x@outside"),
            ("bob@a", "x@outside"),
            ("left@a", "left@a x@outside"),
            ("@used", "postmaster@a"),
        ];
        let contents = Contents {
            domains: words("a empty synced used"),
            synced_domains: words("synced used"),
            forwards: forwards
                .map(|(it, to)| Forward { source: it.into(), targets: words(to) })
                .into(),
            mailboxes: mailboxes.map(|it| (it.to_owned(), words(it))).into(),
            disabled: ["off@synced".to_owned()].into(),
        };
        let found = contents.findings().into_iter().map(|it| format!("{} {}", it.code, it.found));
        let expected = [
            "ADDRESS_UNREACHABLE cat@other",
            "ADDRESS_UNREACHABLE wei\u{df}@a",
            "FORWARD_TARGET_MISSING gone@a in postmaster@a and left@a in left@a",
            "ALIAS_NOT_FORWARDED b@a",
            "NO_POSTMASTER empty",
            "DOMAIN_UNUSED synced",
        ];
        assert_eq!(Vec::from_iter(found), expected);
    }
}
