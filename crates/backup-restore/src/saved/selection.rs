//! Which mailboxes of a restore point a command means.

use std::collections::BTreeMap;
use std::fmt;

use backup::{Point, Repository};
use dag_admin::exit::Exit;
use dag_admin::failure::{Failure, Result};
use dag_api::Reason;
use dag_types::MailboxId;
use directory::MailboxRecord;
use jiff::Timestamp;
use unicode_normalization::UnicodeNormalization as _;

use super::exact;
use crate::repository::cannot_use;

/// A mailbox that a command means.
#[derive(Debug, Clone)]
pub struct Chosen {
    /// The mailbox's id.
    pub id: MailboxId,
    /// The address under which it is shown.
    pub address: String,
    /// The time of a restore point that has it.
    pub saved_at: Timestamp,
}

/// What was typed in place of an address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Whose {
    /// The mailbox with this address or alias.
    Address(String),
    /// The mailbox with this id.
    Id(MailboxId),
    /// `@example.org`: the mailboxes whose main address is in this domain. An alias does not count, because its mailbox
    /// may be another customer's.
    Domain(String),
    /// `all`.
    All,
}

impl Whose {
    /// Reads an argument.
    pub fn parse(text: &str) -> Result<Self> {
        let text = text.trim();
        match text.rsplit_once('@') {
            Some(("" | "*", domain)) if !domain.is_empty() => {
                Ok(Self::Domain(usual_domain(domain)))
            }
            Some((_, domain)) if !domain.is_empty() => Ok(Self::Address(text.to_owned())),
            None if text == "all" => Ok(Self::All),
            _ => text.to_ascii_lowercase().parse().map(Self::Id).map_err(|_| {
                Failure::new(Exit::Usage, format!("`{text}` does not specify a mailbox."))
                    .why("use an address, a mailbox ID, or `@` and a domain, such as @example.org")
            }),
        }
    }

    /// Whether it may mean several mailboxes.
    pub fn is_plural(&self) -> bool {
        matches!(self, Self::Domain(_) | Self::All)
    }

    /// The directory's records that it means, including deleted ones, ordered by address. For an address, that is
    /// the live mailbox, or else the one that was deleted last.
    pub fn records<'p>(&self, point: &'p Point) -> Vec<&'p MailboxRecord> {
        let all = point.directory.values().filter(|record| record.confirmed);
        let mut found: Vec<&MailboxRecord> = match self {
            Self::Id(id) => point.directory.get(id).into_iter().collect(),
            Self::Address(address) => {
                let wanted = usual(address);
                let same = all.filter(|record| record.texts().any(|text| usual(text) == wanted));
                let best = || same.max_by_key(|record| (record.is_live(), record.deleted_until_ms));
                point
                    .find(address)
                    .filter(|record| record.is_live())
                    .or_else(best)
                    .into_iter()
                    .collect()
            }
            Self::Domain(domain) => all.filter(|record| is_in(&record.address, domain)).collect(),
            Self::All => all.collect(),
        };
        found.sort_by_cached_key(|record| record.address.to_lowercase());
        found
    }

    /// The one mailbox that an address or an id means. An id also finds a mailbox that the directory does not list.
    pub fn one(&self, point: &Point) -> Option<MailboxId> {
        match self {
            Self::Id(id) if point.entry(*id).is_ok() => Some(*id),
            _ => self.records(point).first().map(|record| record.id()),
        }
    }

    /// The mailboxes that it means which had messages between two points, but exist at neither. The one that was
    /// saved last comes last.
    pub async fn transient(
        &self,
        repository: &Repository,
        start: &Point,
        end: &Point,
    ) -> Result<Vec<Chosen>> {
        let unreadable = || cannot_use("look for purged mailboxes in the backup");
        let ever = repository.highest_counters().await.map_err(unreadable())?.counters.into_keys();
        let is_known = |id| start.entry(id).is_ok() || end.entry(id).is_ok();
        let mut by_point: BTreeMap<u64, Vec<MailboxId>> = BTreeMap::new();
        let unknown = ever.filter(|it| !it.is_holding && !is_known(it.id)).map(|it| it.id);
        for id in unknown.filter(|id| !repository.is_erased(*id)) {
            let history = repository.history(id, start.number, end.number).await;
            let mut steps = history.map_err(unreadable())?.steps.into_iter();
            if let Some(last) = steps.rfind(|it| it.entry.is_some_and(|entry| entry.messages > 0)) {
                by_point.entry(last.number).or_default().push(id);
            }
        }
        let mut chosen = Vec::new();
        for (number, ids) in by_point {
            let point = repository.point(number).await.map_err(unreadable())?;
            let records = self.records(&point).into_iter().filter(|it| ids.contains(&it.id()));
            chosen.extend(records.map(|record| Chosen::of(record, &point)));
        }
        Ok(chosen)
    }

    /// A note for each live mailbox that has only an alias in the domain.
    pub fn aliases_only(&self, point: &Point) -> Vec<String> {
        let Self::Domain(domain) = self else { return Vec::new() };
        let others = point.directory.values();
        let others = others.filter(|record| record.is_live() && !is_in(&record.address, domain));
        let note = |record: &MailboxRecord| {
            let alias = record.other_addresses.iter().find(|alias| is_in(alias, domain))?;
            Some(format!(
                "{} was skipped: only its alias {alias} is in the domain.",
                record.address
            ))
        };
        others.filter_map(note).collect()
    }

    /// The failure if it means nothing at this point.
    pub fn not_found(&self, point: &Point) -> Failure {
        let (number, time) = (point.number, exact(point.time()));
        let wanted = match self {
            Self::Domain(domain) => format!("in the domain {domain}"),
            Self::All => "at all".to_owned(),
            one => one.to_string(),
        };
        let what = format!("Restore point {number}, of {time}, has no mailbox {wanted}.");
        let failure = Failure::new(Exit::Failed, what)
            .why("if it was deleted or renamed before that time, choose an earlier one with --at");
        Failure { reason: Some(Reason::MailboxNotFound.as_str()), ..failure }
    }
}

impl Chosen {
    /// A mailbox that a point lists.
    pub fn of(record: &MailboxRecord, point: &Point) -> Self {
        Self { id: record.id(), address: record.address.clone(), saved_at: point.time() }
    }
}

impl fmt::Display for Whose {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Address(address) => f.write_str(address),
            Self::Id(id) => id.fmt(f),
            Self::Domain(domain) => write!(f, "@{domain}"),
            Self::All => f.write_str("all"),
        }
    }
}

/// One form for all spellings that a node takes for the same address.
fn usual(address: &str) -> String {
    let (local, domain) = address.rsplit_once('@').unwrap_or((address, ""));
    let local: String = local.nfc().flat_map(char::to_lowercase).nfc().collect();
    format!("{local}@{}", usual_domain(domain))
}

fn usual_domain(domain: &str) -> String {
    idna::domain_to_unicode(domain).0
}

fn is_in(address: &str, domain: &str) -> bool {
    address.rsplit_once('@').is_some_and(|(_, own)| usual_domain(own) == domain)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_argument_is_an_address_an_id_a_domain_or_all() {
        let id = MailboxId([0xab; 16]);
        for (text, expected) in [
            (" Ann@example.org ", Whose::Address("Ann@example.org".into())),
            ("@Example.ORG", Whose::Domain("example.org".into())),
            ("*@xn--exmple-cua.org", Whose::Domain("ex\u{e4}mple.org".into())),
            (&id.to_string().to_uppercase(), Whose::Id(id)),
            ("all", Whose::All),
        ] {
            assert_eq!(Whose::parse(text), Ok(expected), "{text}");
        }
        for text in ["", "@", "ann@", "example.org", "ALL"] {
            assert_eq!(Whose::parse(text).map_err(|it| it.exit), Err(Exit::Usage), "{text}");
        }
    }

    #[test]
    fn a_domain_includes_its_spellings_but_no_subdomain_or_longer_name() {
        for address in ["ann@EX\u{c4}MPLE.org", "ann@xn--exmple-cua.org"] {
            assert!(is_in(address, "ex\u{e4}mple.org"), "{address}");
        }
        for address in ["ann@mail.example.org", "ann@myexample.org", "example.org@other.net"] {
            assert!(!is_in(address, "example.org"), "{address}");
        }
        assert_eq!(usual("JO\u{308}RG@Example.org"), usual("j\u{f6}rg@example.org"));
    }
}
