//! Follows forwards, to resolve an address or to find a loop.
//!
//! The first of these that exists decides about an address:
//!
//! 1. its forward, and then its mailbox;
//! 2. the same two without the `+detail`;
//! 3. the catch-all of its domain, and then the mailbox with the address `*@domain`.
//!
//! A catch-all that lists `@domain` makes its own domain an *alias domain*, whose mail goes to the same local part there.
//! The forward of an address with the detail [`SEND_AS`] forwards nothing, and lists the users who may send as that
//! address. Both follow renames and backups as every forward does. Grants have their own merge rule.
//!
//! A forward that lists its own source means the source's mailbox. Every other way back to a forward is a loop, and
//! is refused when it is set. A loop can still arise when a mailbox is purged or a site is merged, so [`resolve`]
//! follows each forward only once. If a loop has no way out, mail goes to the mailbox at which it closes.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use dag_types::StateView;
use dag_types::change::Fault;

use super::order::{ItemResult, Refusal};
use super::record::{ForwardRecord, Target, forward, is_hosted};
use crate::address::{self, Address};
use crate::query;
use crate::record::MailboxRecord;

/// The most addresses that one address may lead to, counting those of forwards on the way.
pub const ADDRESSES_MAX: usize = 5_000;

/// The detail that turns the forward of a mailbox's address into its send-as grants.
pub const SEND_AS: &str = "+holdfast-send-as";

/// What a mail server needs to know about an address.
#[derive(Debug, Default, PartialEq)]
pub struct Resolution {
    /// The live mailbox that has the address, whatever its forwards say.
    pub mailbox: Option<MailboxRecord>,
    /// Where its mail goes: mailboxes, and addresses outside the hosted domains.
    pub targets: Vec<String>,
    /// A forward or a catch-all applies.
    pub is_forwarded: bool,
    /// The primary addresses of the mailboxes whose users may send as it.
    pub owners: Vec<String>,
    /// It leads to more than [`ADDRESSES_MAX`] addresses, so `targets` is incomplete.
    pub is_truncated: bool,
}

/// How addresses are read.
pub struct Spelling<'a> {
    /// The characters that start a detail.
    pub delimiters: &'a str,
    /// The forms other than the folded one in which a mailbox may have an address.
    pub other_forms: &'a dyn Fn(&str) -> Vec<String>,
}

enum Step {
    Forward(ForwardRecord),
    Mailbox,
    Unknown,
}

struct Router<'a, V> {
    view: &'a V,
    spelling: &'a Spelling<'a>,
    /// The forward that is being checked. It replaces the stored one, and deleted mailboxes count meanwhile.
    proposed: Option<&'a ForwardRecord>,
}

impl<V: StateView> Router<'_, V> {
    /// The address as it is, and without its detail.
    fn names(&self, folded: &str) -> Vec<String> {
        let (local, domain) = folded.rsplit_once('@').unwrap_or_default();
        let base = local.split(|it: char| self.spelling.delimiters.contains(it)).next();
        let base = base.filter(|base| !base.is_empty() && *base != local);
        [Some(folded.into()), base.map(|base| format!("{base}@{domain}"))]
            .into_iter()
            .flatten()
            .collect()
    }

    fn forward(&self, source: &str) -> Result<Option<ForwardRecord>, Fault<V::Error>> {
        match self.proposed.filter(|proposed| proposed.source == source) {
            Some(proposed) => Ok(Some(proposed.clone())),
            None => forward(self.view, source),
        }
    }

    fn exact_mailbox(&self, name: &str) -> Result<Option<MailboxRecord>, Fault<V::Error>> {
        let others = (self.spelling.other_forms)(name);
        for form in [name].into_iter().chain(others.iter().map(String::as_str)) {
            let Ok(address) = Address::parse(form) else { continue };
            let found = query::by_address(self.view, &address)?;
            let counts =
                |it: &MailboxRecord| it.is_live() || (it.confirmed && self.proposed.is_some());
            if found.as_ref().is_some_and(counts) {
                return Ok(found);
            }
        }
        Ok(None)
    }

    fn mailbox(&self, folded: &str) -> Result<Option<MailboxRecord>, Fault<V::Error>> {
        for name in self.names(folded) {
            if let Some(found) = self.exact_mailbox(&name)? {
                return Ok(Some(found));
            }
        }
        Ok(None)
    }

    /// `from` is the source of the forward that lists the address.
    fn step(&self, folded: &str, from: &str) -> Result<Step, Fault<V::Error>> {
        for name in self.names(folded) {
            let is_grant = self.proposed.is_none() && is_grants(&name);
            let forward = self.forward(&name)?.filter(|_| !is_grant);
            if (forward.is_none() || name == from) && self.exact_mailbox(&name)?.is_some() {
                return Ok(Step::Mailbox);
            }
            if let Some(forward) = forward {
                return Ok(Step::Forward(forward));
            }
        }
        let source = format!("@{}", domain_of(folded));
        if let Some(mut catch_all) = self.forward(&source)? {
            // Each address of an alias domain is followed on its own, and only the domains are checked for loops.
            if let ([target], None) = (&mut catch_all.targets[..], self.proposed)
                && target.folded.starts_with('@')
            {
                target.address.insert_str(0, local_of(folded));
                target.folded.insert_str(0, local_of(folded));
                catch_all.source = folded.into();
            }
            return Ok(Step::Forward(catch_all));
        }
        let folded = format!("*{source}");
        let Some(mailbox) = self.exact_mailbox(&folded)? else { return Ok(Step::Unknown) };
        let targets = [Target { address: mailbox.address, folded }].into();
        Ok(Step::Forward(ForwardRecord { source, targets, ..ForwardRecord::default() }))
    }

    fn owners(
        &self,
        mailbox: Option<&MailboxRecord>,
        forward: Option<&ForwardRecord>,
    ) -> Result<Vec<String>, Fault<V::Error>> {
        let mut mailboxes = Vec::from_iter(mailbox.cloned());
        let granting = forward.filter(|it| mailbox.is_none() && !it.source.starts_with('@'));
        let granted =
            |it: &MailboxRecord| self.forward(&grants_of(&it.address.to_ascii_lowercase()));
        let granted = mailbox.map(granted).transpose()?.flatten();
        for target in granting.into_iter().chain(&granted).flat_map(|forward| &forward.targets) {
            mailboxes.extend(self.mailbox(&target.folded)?);
        }
        let owners: BTreeSet<String> = mailboxes.into_iter().map(|it| it.address).collect();
        Ok(owners.into_iter().collect())
    }
}

/// The source of the row that holds the send-as grants of a mailbox with this primary address.
pub fn grants_of(address: &str) -> String {
    format!("{}{SEND_AS}@{}", local_of(address), domain_of(address))
}

pub(super) fn is_grants(source: &str) -> bool {
    local_of(source).ends_with(SEND_AS)
}

fn local_of(address: &str) -> &str {
    address.rsplit_once('@').map_or("", |(local, _)| local)
}

fn domain_of(address: &str) -> &str {
    address.rsplit_once('@').map_or("", |(_, domain)| domain)
}

/// Finds the mailbox, the final targets and the owners of an address.
pub fn resolve<V: StateView>(
    view: &V,
    address: &Target,
    spelling: &Spelling<'_>,
) -> Result<Resolution, Fault<V::Error>> {
    if address::is_parked(&address.folded) {
        return Ok(Resolution::default());
    }
    let router = Router { view, spelling, proposed: None };
    let mailbox = router.mailbox(&address.folded)?;
    let mut resolution = Resolution::default();
    let first = match router.step(&address.folded, "")? {
        Step::Forward(forward) => Some(forward),
        Step::Mailbox => {
            resolution.targets.push(address.address.clone());
            None
        }
        Step::Unknown => None,
    };
    resolution.owners = router.owners(mailbox.as_ref(), first.as_ref())?;
    resolution.is_forwarded = first.is_some();
    resolution.mailbox = mailbox;
    let first_source = first.as_ref().map(|forward| forward.source.clone());
    let mut followed = BTreeSet::from_iter(first_source.clone());
    // The copy for the source's own mailbox keeps its detail.
    let spelled = |target: Target| match first_source.as_ref() == Some(&target.folded) {
        true => address.address.clone(),
        false => target.address,
    };
    let mut waiting = VecDeque::from_iter(first);
    let (mut found, mut paths) = (BTreeSet::new(), Paths::default());
    let mut visited = 0;
    while let Some(forward) = waiting.pop_front() {
        visited += forward.targets.len();
        if visited > ADDRESSES_MAX {
            return Ok(Resolution { is_truncated: true, ..resolution });
        }
        for target in forward.targets {
            let is_final = match router.step(&target.folded, &forward.source)? {
                _ if address::is_parked(&target.folded) => false,
                Step::Mailbox => true,
                Step::Unknown => !is_hosted(view, domain_of(&target.folded))?,
                Step::Forward(next) => {
                    paths
                        .senders
                        .entry(next.source.clone())
                        .or_default()
                        .push(forward.source.clone());
                    match followed.insert(next.source.clone()) {
                        true => waiting.push_back(next),
                        false => paths.revisits.push((next.source, target.clone())),
                    }
                    false
                }
            };
            paths.exits.extend(is_final.then(|| forward.source.clone()));
            if is_final && found.insert(target.folded.clone()) {
                resolution.targets.push(spelled(target));
            }
        }
    }
    for target in paths.dead_ends() {
        if router.mailbox(&target.folded)?.is_some() && found.insert(target.folded.clone()) {
            resolution.targets.push(spelled(target));
        }
    }
    Ok(resolution)
}

/// How the forwards that [`resolve`] has followed lead to each other, by their sources.
#[derive(Default)]
struct Paths {
    /// For each forward, those that lead to it.
    senders: BTreeMap<String, Vec<String>>,
    /// The forwards that have a final target.
    exits: Vec<String>,
    /// The targets that led to a forward which had been followed already.
    revisits: Vec<(String, Target)>,
}

impl Paths {
    /// The revisited targets from which no final target can be reached.
    fn dead_ends(mut self) -> impl Iterator<Item = Target> {
        while let Some(source) = self.exits.pop() {
            self.exits.extend(self.senders.remove(&source).unwrap_or_default());
        }
        let is_dead = move |(source, _): &(String, Target)| self.senders.contains_key(source);
        self.revisits.into_iter().filter(is_dead).map(|(_, target)| target)
    }
}

/// Why a forward cannot be set, if it cannot. Adds the addresses that it has looked at to `total`.
pub(super) fn check<V: StateView>(
    view: &V,
    proposed: &ForwardRecord,
    total: &mut usize,
) -> Result<Option<ItemResult>, Fault<V::Error>> {
    let spelling = Spelling { delimiters: "+", other_forms: &|_| Vec::new() };
    let router = Router { view, spelling: &spelling, proposed: Some(proposed) };
    let mut followed = BTreeSet::new();
    let mut waiting = VecDeque::from([proposed.clone()]);
    let mut visited = 0;
    while let Some(forward) = waiting.pop_front() {
        visited += forward.targets.len();
        if visited > ADDRESSES_MAX {
            return Ok(Some(Refusal::TooManyTargets.into()));
        }
        *total += forward.targets.len();
        for target in &forward.targets {
            let Step::Forward(next) = router.step(&target.folded, &forward.source)? else {
                continue;
            };
            if next.source == proposed.source {
                let is_direct = forward.source == proposed.source;
                let through = if is_direct { &target.address } else { &forward.source };
                return Ok(Some(ItemResult { through: through.clone(), ..Refusal::Loop.into() }));
            }
            if followed.insert(next.source.clone()) {
                waiting.push_back(next);
            }
        }
    }
    Ok(None)
}
