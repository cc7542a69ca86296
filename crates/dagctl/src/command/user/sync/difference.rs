//! What a sync changes.
//!
//! Each account records what the source said at the last sync. A value is applied only if the source has changed it
//! since, so that a password from webmail, or an operator's `user disable`, outlasts the next run. The
//! sync lifts only the restrictions that it has set.

use std::collections::{HashMap, HashSet};

use credentials::Password;
use dag_admin::accounts::key;
use dag_admin::addresses::domain_key;
use dag_client::v1::{Account, AccountChange, Expectation, TextList};
use directory::accounts::baseline::{Baseline, Block};
use serde::Serialize;

use super::source::{Entry, Problem, Secret, Source};

/// What happens to an account that an earlier sync brought and that the source no longer lists.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum Missing {
    /// Disable the account until the file lists it again
    #[default]
    Disable,
    /// Remove the account, and keep its mailbox
    Remove,
    /// Leave the account as it is
    Keep,
}

/// How the source is applied.
#[derive(Debug, Default, clap::Args)]
pub struct Policy {
    /// What to do with accounts that an earlier sync brought and that the file no longer lists
    #[arg(long, value_name = "ACTION", value_enum, default_value_t)]
    pub missing: Missing,
    /// Sync only the addresses in these domains, and ignore all other lines and accounts
    #[arg(long, value_name = "DOMAIN", value_delimiter = ',', value_parser = crate::items::name)]
    pub domain: Vec<String>,
    /// Also undo what was changed in Holdfast since the last sync, including passwords
    #[arg(long)]
    pub overwrite: bool,
    /// Add no hosted domain. New accounts in other domains are rejected
    #[arg(long)]
    pub no_new_domains: bool,
}

impl Policy {
    /// Whether the sync is responsible for this address.
    pub fn covers(&self, address: &str) -> bool {
        let domain = address.rsplit('@').next().unwrap_or_default();
        self.domain.is_empty() || self.domain.iter().any(|it| key(it) == key(domain))
    }
}

/// What an account that no sync has seen is compared with. A source can restrict it, but lifts no restriction.
fn unrestricted() -> Baseline {
    let none = || digest(&[]);
    Baseline { block: Block::None, services: none(), networks: none(), password: none() }
}

/// The block of an account whose row is inactive or missing.
fn block(old: &Baseline, account: &Account) -> Block {
    match old.block {
        Block::None if account.disabled => Block::ByOperator,
        Block::None => Block::BySync,
        known => known,
    }
}

fn digest(items: &[String]) -> String {
    if items.is_empty() {
        return "-".into();
    }
    blake3::hash(items.join(",").as_bytes()).to_hex()[..24].to_owned()
}

/// What happens to one account.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Action {
    Create,
    Update,
    Disable,
    Remove,
}

/// The change of one account.
#[derive(Debug, Clone, Serialize)]
pub struct Step {
    pub address: String,
    pub action: Action,
    /// Null if the source does not list the account.
    pub line: Option<usize>,
    /// What an update changes. Empty if it only records the source's values.
    pub fields: Vec<&'static str>,
    #[serde(skip)]
    pub change: AccountChange,
}

/// Values that were changed in Holdfast, and that stay although the source differs.
#[derive(Debug, Clone, Serialize)]
pub struct Kept {
    pub address: String,
    pub fields: Vec<&'static str>,
}

/// The result of comparing a source with the accounts.
#[derive(Debug, Default)]
pub struct Difference {
    pub steps: Vec<Step>,
    pub kept: Vec<Kept>,
    /// The listed accounts that need no change.
    pub unchanged: usize,
    /// The enabled accounts that this source is responsible for.
    pub enabled: usize,
    /// Listed addresses whose mailbox is deleted.
    pub deleted: Vec<String>,
    /// Inactive new addresses that would have been the only reason to host their domains.
    pub unhosted: Vec<String>,
    /// Lines that name a mailbox by an alias, or that of an earlier line.
    pub problems: Vec<Problem>,
}

impl Difference {
    pub fn between(source: &Source, accounts: &[Account], policy: &Policy) -> Self {
        let mut positions = HashMap::new();
        for (position, account) in accounts.iter().enumerate() {
            let addresses = std::iter::once(&account.address).chain(&account.other_addresses);
            positions.extend(addresses.map(|address| (key(address), position)));
        }
        let mut difference = Self::default();
        // For each account, the line that lists it.
        let mut lines = vec![None; accounts.len()];
        let mut pairs = Vec::new();
        for entry in source.entries.iter().filter(|entry| policy.covers(&entry.address)) {
            let Some(&position) = positions.get(&key(&entry.address)) else {
                pairs.push((entry, None));
                continue;
            };
            let account = &accounts[position];
            if key(&account.address) != key(&entry.address) && !is_same_user(entry, account) {
                difference.problems.push(alias(entry, &account.address));
                continue;
            }
            let first = *lines[position].get_or_insert(entry.line);
            if first != entry.line {
                let text = format!("{} has the same mailbox as line {first}", entry.address);
                difference.problems.push(Problem { line: entry.line, key: None, text });
            } else if accounts[position].mailbox_deleted {
                difference.deleted.push(entry.address.clone());
            } else {
                difference.enabled += usize::from(!accounts[position].disabled);
                pairs.push((entry, Some(&accounts[position])));
            }
        }
        for problem in source.problems.iter().chain(&difference.problems) {
            if let Some(position) = problem.key.as_ref().and_then(|key| positions.get(key)) {
                lines[*position].get_or_insert(problem.line);
            }
        }
        for (step, kept) in compare_all(&pairs, policy.overwrite) {
            difference.unchanged += usize::from(step.is_none());
            difference.steps.extend(step);
            difference.kept.extend(kept);
        }
        let unlisted = accounts.iter().zip(lines).filter(|(_, line)| line.is_none());
        for (account, _) in
            unlisted.filter(|(it, _)| !it.mailbox_deleted && policy.covers(&it.address))
        {
            let Some(baseline) = Baseline::parse(&account.source_hash) else { continue };
            difference.enabled += usize::from(!account.disabled);
            let mut missing = policy.missing;
            // The account would come back enabled with its row.
            let is_blocked = account.disabled && block(&baseline, account) == Block::ByOperator;
            if missing == Missing::Remove && is_blocked && !policy.overwrite {
                missing = Missing::Disable;
                difference
                    .kept
                    .push(Kept { address: account.address.clone(), fields: vec!["disabled"] });
            }
            difference.steps.extend(retire(account, baseline, missing, policy.overwrite));
        }
        difference
    }

    /// The addresses that get an account.
    pub fn created(&self) -> Vec<&str> {
        let created = self.steps.iter().filter(|step| step.action == Action::Create);
        created.map(|step| step.address.as_str()).collect()
    }

    /// Drops the inactive new accounts that would add a domain. `hosted` has the keys of the hosted domains.
    pub fn skip_unhosted(&mut self, mut hosted: HashSet<String>, policy: &Policy) {
        let is_inactive = |step: &Step| step.change.disabled == Some(true);
        let active = self.steps.iter().filter(|it| it.action == Action::Create && !is_inactive(it));
        hosted.extend(active.filter(|_| !policy.no_new_domains).map(|it| domain_key(&it.address)));
        let is_unhosted = |step: &mut Step| {
            step.action == Action::Create
                && is_inactive(step)
                && !hosted.contains(&domain_key(&step.address))
        };
        self.unhosted = self.steps.extract_if(.., is_unhosted).map(|step| step.address).collect();
    }

    /// The number of accounts that would be disabled or removed.
    pub fn losses(&self) -> usize {
        self.steps.iter().filter(|it| matches!(it.action, Action::Disable | Action::Remove)).count()
    }
}

fn alias(Entry { line, address, .. }: &Entry, primary: &str) -> Problem {
    let text = format!(
        "{address} is an alias of the mailbox {primary}; list that address instead, or remove the \
         alias with `dagctl mailbox remove-address`"
    );
    Problem { line: *line, key: Some(key(address)), text }
}

/// Whether a row has the password that the account had in the source at the last sync, as it does after a rename.
fn is_same_user(entry: &Entry, account: &Account) -> bool {
    let old = Baseline::parse(&account.source_hash);
    old.is_some_and(|old| password(entry, account, &old).1 == old.password)
}

/// The hash that a row gives the account, and what the baseline records of it.
fn password(entry: &Entry, account: &Account, old: &Baseline) -> (String, String) {
    match &entry.secret {
        Secret::Locked => (account.password_hash.clone(), old.password.clone()),
        Secret::Hash(hash) => (hash.clone(), digest(std::slice::from_ref(hash))),
        Secret::Clear(clear) => {
            let is_same = Password::parse(&old.password, "").is_ok_and(|it| it.matches(clear));
            let hash =
                if is_same { old.password.clone() } else { credentials::hash_imported(clear) };
            (hash.clone(), hash)
        }
    }
}

/// Uses all processors, because each clear-text password takes about a millisecond.
fn compare_all(
    pairs: &[(&Entry, Option<&Account>)],
    overwrite: bool,
) -> Vec<(Option<Step>, Option<Kept>)> {
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| {
        let parts = pairs.chunks(pairs.len().div_ceil(threads).max(1)).map(|part| {
            let results =
                part.iter().map(move |(entry, account)| compare(entry, *account, overwrite));
            scope.spawn(move || results.collect::<Vec<_>>())
        });
        let parts: Vec<_> = parts.collect();
        parts.into_iter().flat_map(|part| part.join().expect("comparing does not panic")).collect()
    })
}

fn compare(
    entry: &Entry,
    account: Option<&Account>,
    overwrite: bool,
) -> (Option<Step>, Option<Kept>) {
    let blank = Account::default();
    let current = account.unwrap_or(&blank);
    let old = Baseline::parse(&current.source_hash).unwrap_or_else(unrestricted);
    let (hash, password) = password(entry, current, &old);
    let new = Baseline {
        block: if entry.is_disabled { block(&old, current) } else { Block::None },
        services: digest(&entry.services),
        networks: digest(&entry.networks),
        password,
    };

    let mut fields = Vec::new();
    let mut kept = Vec::new();
    let mut applies = |field, differs: bool, has_changed: bool| {
        let applies = differs && (has_changed || overwrite);
        if differs {
            if applies { &mut fields } else { &mut kept }.push(field);
        }
        applies
    };
    let list = |items: &[String]| TextList { items: items.to_vec() };
    let (services, networks) = (normal(&current.services), normal(&current.networks));
    // An empty list allows everything, so it replaces only a list that came from the source.
    let may_replace = |listed: &[String], stored: &[String], baseline: &str| {
        !listed.is_empty() || digest(stored) == baseline
    };
    let may_be_another_user = old.block != Block::None && new.password != old.password;
    let change = AccountChange {
        password_hash: applies(
            "password",
            hash != current.password_hash,
            new.password != old.password,
        )
        .then_some(hash),
        disabled: applies(
            "disabled",
            entry.is_disabled != current.disabled,
            old.block == if entry.is_disabled { Block::None } else { Block::BySync },
        )
        .then_some(entry.is_disabled),
        services: applies(
            "services",
            entry.services != services,
            new.services != old.services && may_replace(&entry.services, &services, &old.services),
        )
        .then(|| list(&entry.services)),
        networks: applies(
            "networks",
            entry.networks != networks,
            new.networks != old.networks && may_replace(&entry.networks, &networks, &old.networks),
        )
        .then(|| list(&entry.networks)),
        replace_app_passwords: may_be_another_user && !current.app_passwords.is_empty(),
        ..recording(&entry.address, account, &new)
    };
    fields.extend(change.replace_app_passwords.then_some("app_passwords"));
    let action = match account {
        None => Action::Create,
        Some(_) if change.disabled == Some(true) => Action::Disable,
        Some(_) => Action::Update,
    };
    let is_needed = !fields.is_empty() || change.source_hash.as_ref() != Some(&current.source_hash);
    let address = || entry.address.clone();
    let step = is_needed.then(|| Step {
        address: address(),
        action,
        line: Some(entry.line),
        fields,
        change,
    });
    (step, (!kept.is_empty()).then(|| Kept { address: address(), fields: kept }))
}

/// A node may write a network in another form than the source does.
fn normal(stored: &[String]) -> Vec<String> {
    let normal = |text: &String| {
        credentials::passwd::network(text).map_or(text.clone(), |it| it.trunc().to_string())
    };
    let mut stored: Vec<String> = stored.iter().map(normal).collect();
    stored.sort();
    stored.dedup();
    stored
}

/// A change that stores the baseline. It fails if the account has changed since it was read.
fn recording(address: &str, account: Option<&Account>, baseline: &Baseline) -> AccountChange {
    let expect = if account.is_some() { Expectation::Existing } else { Expectation::New };
    AccountChange {
        user: account.map_or(address, |it| &it.mailbox_id).to_owned(),
        expect: expect.into(),
        expected_version: account.map_or(0, |it| it.version),
        source_hash: Some(baseline.to_string()),
        ..AccountChange::default()
    }
}

fn retire(account: &Account, old: Baseline, missing: Missing, overwrite: bool) -> Option<Step> {
    let is_settled = old.block != Block::None && (account.disabled || !overwrite);
    let new = Baseline { block: block(&old, account), ..old };
    let change = recording(&account.address, Some(account), &new);
    let (action, change) = match missing {
        Missing::Keep => return None,
        Missing::Remove => (Action::Remove, AccountChange { remove: true, ..change }),
        Missing::Disable if is_settled => return None,
        Missing::Disable if account.disabled => (Action::Update, change),
        Missing::Disable => (Action::Disable, AccountChange { disabled: Some(true), ..change }),
    };
    Some(Step { address: account.address.clone(), action, line: None, fields: Vec::new(), change })
}
