//! Checks and folds the items of a request. An error never repeats a hash.

use std::collections::BTreeSet;
use std::net::IpAddr;

use dag_api::mailbox::v1 as api;
use dag_api::{Problem, Reason};
use dag_node::store::machine::View;
use dag_types::{MailboxId, parking};
use directory::accounts::{
    APP_PASSWORDS_MAX, AccountChange, Expectation, ForwardChange, NewAppPassword, Target, TextList,
};
use directory::address::Address;
use directory::{MailboxRecord, query};

use super::super::{locate, probe};
use super::Fault;
use crate::names;

const ITEMS_MAX: usize = dag_api::limits::PAGE_MAX as usize;
const HASH_BYTES_MAX: usize = 1_024;
const NAME_BYTES_MAX: usize = 64;
const NETWORKS_MAX: usize = 64;
const TARGETS_MAX: usize = 1_000;
/// Longer than any address, even in its `xn--` form. Folding is not attempted beyond it.
const TEXT_BYTES_MAX: usize = 1_024;
const SERVICES: [&str; 4] = ["imap", "smtp", "pop3", "sieve"];

pub(super) fn invalid(check: &str, text: impl Into<String>) -> Problem {
    Problem::new(Reason::InvalidRequest, text).check(check)
}

/// A caller's text as an error may show it.
fn quoted(text: &str) -> String {
    format!("`{:.80}`", text.escape_debug().to_string())
}

pub(super) fn check_count(items: usize) -> Result<(), Problem> {
    if items <= ITEMS_MAX {
        return Ok(());
    }
    let text = format!("a request may have {ITEMS_MAX} items; send them in several requests");
    Err(Problem::new(Reason::TooLarge, text).limit(items as u64, ITEMS_MAX as u64))
}

/// An address as it was written, and in the one form that all its spellings share.
pub(super) fn address(text: &str) -> Result<Target, Problem> {
    let fault = |why| invalid("address", format!("{} is not an address: {why}", quoted(text)));
    if text.len() > TEXT_BYTES_MAX {
        return Err(fault("it is too long".into()));
    }
    Address::parse(text).map_err(|error| fault(error.to_string()))?;
    let folded = Address::parse(&names::address(text)).map_err(|error| fault(error.to_string()))?;
    Ok(Target { address: text.to_owned(), folded: folded.as_str().to_owned() })
}

/// The folded domain of an address that a mailbox has.
pub(crate) fn domain_of(address: &str) -> String {
    names::address(address).rsplit_once('@').unwrap_or_default().1.to_ascii_lowercase()
}

/// A domain in lower case and in Unicode form.
pub(crate) fn domain(text: &str) -> Result<String, Problem> {
    let is_label = |label: &str| {
        (1..=63).contains(&label.len())
            && !label.starts_with('-')
            && !label.ends_with('-')
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    };
    let name = text.strip_suffix('.').unwrap_or(text);
    let ascii = (name.len() <= TEXT_BYTES_MAX).then(|| idna::domain_to_ascii(name).ok()).flatten();
    let ascii = ascii.filter(|ascii| ascii.len() <= 253 && ascii.split('.').all(is_label));
    let ascii = ascii.ok_or_else(|| {
        let text = format!("{} is not a domain; use a name such as example.org", quoted(text));
        invalid("domain", text)
    })?;
    let address = format!("postmaster@{ascii}");
    locate::check_new(&address)?;
    Ok(domain_of(&address))
}

/// The folded source of a forward: an address, or `@domain`.
pub(super) fn source(text: &str) -> Result<String, Problem> {
    if let Some(name) = text.strip_prefix('@').or_else(|| text.strip_prefix("*@")) {
        return Ok(format!("@{}", domain(name)?));
    }
    let folded = address(text)?.folded;
    // A parked mailbox keeps its forward, which can be removed and restored.
    if !parking::is_parked(&folded) {
        domain(&domain_of(&folded))?;
    }
    Ok(folded)
}

pub(super) fn forward(change: &api::ForwardChange) -> Result<ForwardChange, Problem> {
    if change.targets.len() > TARGETS_MAX {
        return Err(invalid("targets", format!("a forward may have {TARGETS_MAX} targets")));
    }
    let mut targets = Vec::new();
    let mut known = BTreeSet::new();
    for text in &change.targets {
        let is_alias_domain = text.trim().starts_with('@')
            && change.source.trim().starts_with('@')
            && change.targets.len() == 1;
        let target = match is_alias_domain {
            true => source(text).map(|folded| Target { address: folded.clone(), folded })?,
            false => address(text)?,
        };
        probe::check_not_reserved(&target.folded)?;
        if known.insert(target.folded.clone()) {
            targets.push(target);
        }
    }
    let expect = expectation(change.expect)?.into();
    Ok(ForwardChange { source: source(&change.source)?, targets, expect })
}

/// A mailbox as a request names it.
#[derive(Clone)]
pub(super) enum User {
    Id(MailboxId),
    Address(Target),
}

impl User {
    pub(super) fn parse(text: &str) -> Result<Self, Problem> {
        match text.parse() {
            Ok(id) if !text.contains('@') => Ok(Self::Id(id)),
            _ => address(text).map(Self::Address),
        }
    }

    /// Its entry, which may be reserved or deleted, and the form of the address under which it was found.
    pub(super) fn find(&self, view: &View<'_>) -> Result<Option<(MailboxRecord, String)>, Fault> {
        let address = match self {
            Self::Id(id) => return Ok(query::by_id(view, *id)?.map(|found| (found, String::new()))),
            Self::Address(address) => address,
        };
        for form in names::addresses(&address.address) {
            let Ok(parsed) = Address::parse(&form) else { continue };
            if let Some(found) = query::by_address(view, &parsed)? {
                return Ok(Some((found, form)));
            }
        }
        Ok(None)
    }
}

/// The fields of a change. Its mailbox is filled in when the directory is read.
pub(super) fn account(change: &api::AccountChange) -> Result<AccountChange, Problem> {
    let header = AccountChange {
        database: change.database_id,
        expect: expectation(change.expect)?.into(),
        expected_version: change.expected_version,
        remove: change.remove,
        ..AccountChange::default()
    };
    if change.remove {
        return Ok(header);
    }
    if change.add_app_passwords.len().max(change.remove_app_passwords.len()) > APP_PASSWORDS_MAX {
        return Err(too_many_app_passwords());
    }
    let added = change.add_app_passwords.iter().map(app_password);
    let added: Vec<NewAppPassword> = added.collect::<Result<_, _>>()?;
    if added.iter().map(|it| &it.name).collect::<BTreeSet<_>>().len() < added.len() {
        return Err(invalid("app-password-name", "two app passwords have the same name"));
    }
    change.remove_app_passwords.iter().try_for_each(|name| check_app_name(name))?;
    Ok(AccountChange {
        password_hash: change.password_hash.as_deref().map(hash).transpose()?,
        source_hash: change.source_hash.as_deref().map(hash).transpose()?,
        disabled: change.disabled,
        services: change.services.as_ref().map(|list| services(&list.items)).transpose()?,
        networks: change.networks.as_ref().map(|list| networks(&list.items)).transpose()?,
        groups: change.groups.as_ref().map(|list| groups(&list.items)).transpose()?,
        add_app_passwords: added,
        remove_app_passwords: change.remove_app_passwords.clone(),
        replace_app_passwords: change.replace_app_passwords,
        ..header
    })
}

pub(super) fn not_hosted() -> Problem {
    let problem = Problem::new(Reason::CheckFailed, "the domain is not hosted here; add it first");
    problem.check("domain-not-hosted").next("dagctl domain add DOMAIN")
}

pub(super) fn too_many_app_passwords() -> Problem {
    let text = format!("an account may have {APP_PASSWORDS_MAX} app passwords; remove one first");
    Problem::new(Reason::CheckFailed, text).check("app-passwords")
}

fn expectation(number: i32) -> Result<Expectation, Problem> {
    match api::Expectation::try_from(number) {
        Ok(api::Expectation::Unspecified) => Ok(Expectation::Any),
        Ok(api::Expectation::New) => Ok(Expectation::New),
        Ok(api::Expectation::Existing) => Ok(Expectation::Existing),
        Err(_) => {
            Err(invalid("expect", format!("this node does not know the expectation {number}")))
        }
    }
}

pub(super) fn hash(text: &str) -> Result<String, Problem> {
    if text.len() > HASH_BYTES_MAX || text.contains(char::is_control) {
        let text = format!("a hash may have {HASH_BYTES_MAX} bytes, and no control characters");
        return Err(invalid("hash", text));
    }
    Ok(text.to_owned())
}

fn app_password(given: &api::AppPassword) -> Result<NewAppPassword, Problem> {
    check_app_name(&given.name)?;
    if given.hash.is_empty() {
        return Err(invalid("hash", "an app password needs a hash"));
    }
    Ok(NewAppPassword { name: given.name.clone(), hash: hash(&given.hash)? })
}

fn check_app_name(name: &str) -> Result<(), Problem> {
    if (1..=NAME_BYTES_MAX).contains(&name.len()) && !name.contains(char::is_control) {
        return Ok(());
    }
    let text = format!(
        "the name of an app password needs 1 to {NAME_BYTES_MAX} bytes, and no control characters"
    );
    Err(invalid("app-password-name", text))
}

fn services(texts: &[String]) -> Result<TextList, Problem> {
    let mut items: Vec<String> = Vec::new();
    for text in texts {
        let known = SERVICES.iter().find(|name| name.eq_ignore_ascii_case(text.trim()));
        let name = known.ok_or_else(|| {
            let all = SERVICES.join(", ");
            invalid("services", format!("there is no service {}; use {all}", quoted(text)))
        })?;
        if !items.iter().any(|item| item == name) {
            items.push((*name).to_owned());
        }
    }
    Ok(TextList { items })
}

fn networks(texts: &[String]) -> Result<TextList, Problem> {
    if texts.len() > NETWORKS_MAX {
        return Err(invalid("networks", format!("an account may have {NETWORKS_MAX} networks")));
    }
    if let Some(text) = texts.iter().find(|text| !is_network(text.trim())) {
        let text = format!("{} is not a network; use a form such as 192.0.2.0/24", quoted(text));
        return Err(invalid("networks", text));
    }
    Ok(TextList { items: texts.iter().map(|text| text.trim().to_owned()).collect() })
}

/// The name of a group, in lower case.
pub(crate) fn group(text: &str) -> Result<String, Problem> {
    let name = text.trim().trim_start_matches('$').to_lowercase();
    let is_allowed = |it: char| it.is_alphanumeric() || ".-_".contains(it);
    if (1..=NAME_BYTES_MAX).contains(&name.len()) && name.chars().all(is_allowed) {
        return Ok(name);
    }
    let text = format!("a group's name needs 1 to {NAME_BYTES_MAX} letters, digits or . - _");
    Err(invalid("group", text))
}

fn groups(texts: &[String]) -> Result<TextList, Problem> {
    // An actor also has its mailbox and its domain.
    let most = mailbox::limits::IDENTIFIERS_PER_ACTOR.max as usize - 2;
    if texts.len() > most {
        return Err(invalid("groups", format!("an account may have {most} groups")));
    }
    let names: Result<BTreeSet<_>, _> = texts.iter().map(|it| group(it)).collect();
    Ok(TextList { items: names?.into_iter().collect() })
}

fn is_network(text: &str) -> bool {
    let (address, length) = text.split_once('/').unwrap_or((text, "0"));
    let Ok(address) = address.parse::<IpAddr>() else { return false };
    let bits = if address.is_ipv4() { 32 } else { 128 };
    length.parse::<u8>().is_ok_and(|number| number <= bits && number.to_string() == length)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_spellings_of_a_name_are_folded_to_one() {
        for text in ["Ex\u{c4}mple.ORG", "xn--exmple-cua.org.", "exa\u{308}mple.org"] {
            assert_eq!(domain(text).unwrap(), "ex\u{e4}mple.org");
            assert_eq!(source(&format!("*@{text}")).unwrap(), "@ex\u{e4}mple.org");
        }
        assert_eq!(source("J\u{d6}RG@XN--exmple-cua.org").unwrap(), "j\u{f6}rg@ex\u{e4}mple.org");
        assert_eq!(source("Ann+Lists@Example.org").unwrap(), "ann+lists@example.org");
    }

    #[test]
    fn what_is_not_a_domain_is_rejected() {
        let long = "x".repeat(64) + ".org";
        for text in ["", ".", "a..b", "-a.org", "a b.org", "ann@a.org", "*.a.org", "a/b", &long] {
            assert_eq!(domain(text).unwrap_err().reason, Reason::InvalidRequest, "{text}");
        }
        assert!(domain(dag_types::probe::DOMAIN).is_err());
    }

    #[test]
    fn a_network_is_an_address_with_an_optional_length() {
        for text in ["192.0.2.1", "192.0.2.0/24", "0.0.0.0/0", "2001:db8::/128"] {
            assert!(is_network(text), "{text}");
        }
        for text in ["", "local", "192.0.2.0/33", "192.0.2.0/", "192.0.2.0/+8", "::/129", "1.2.3"] {
            assert!(!is_network(text), "{text}");
        }
    }
}
