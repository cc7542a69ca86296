//! Changes of accounts, domains and forwards, and the creation of an account's mailbox.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use dag_api::mailbox::v1 as api;
use dag_api::{Problem, Reason};
use dag_node::cluster::access::Caller;
use dag_node::host::Host;
use dag_node::request::{deadline, status};
use dag_node::store::machine::View;
use dag_types::{DatabaseId, MailboxId};
use directory::accounts::{
    self, ACCOUNTS, AccountChange, AccountRecord, DomainChange, Effect, Expectation, FORWARDS,
    ForwardRecord, ItemResult, Refusal, SetAccounts, SetDomains, SetForwards, Stamp, baseline,
};
use directory::{Order, placing};
use futures::future::join_all;
use futures::{StreamExt as _, stream};
use mailbox::Outcome;
use mailbox::command::CreateMailbox;
use tokio::time::Instant;

use super::super::settings::core_settings;
use super::super::{MailboxServer, Seen, probe, restoring, unexpected};
use super::batch::{Batch, is_change};
use super::input::{self, User};
use super::{DIRECTORY, Fault};
use crate::names;

/// How many mailboxes are created at a time. Their databases commit them together.
const CREATIONS_AT_A_TIME: usize = 200;
const ROWS_PER_PAGE: usize = 1_000;

impl MailboxServer {
    pub(super) async fn change_accounts(
        &self,
        request: api::SetAccountsRequest,
        caller: &Caller,
        end: Instant,
    ) -> Result<api::SetAccountsResponse, Problem> {
        input::check_count(request.changes.len())?;
        let parse = |change: &api::AccountChange| -> Result<_, Problem> {
            probe::check_not_reserved(&change.user)?;
            Ok((User::parse(&change.user)?, input::account(change)?))
        };
        let items = request.changes.iter().map(parse).collect();
        let order = self.accounts_order(request.add_domains);
        let Seen { value: mut batch, mut token, .. } =
            self.evaluate_accounts(items, order.clone(), end).await?;
        self.explain_missing_databases(&mut batch, end).await;
        if request.dry_run {
            self.plan_creations(&mut batch, end).await;
        } else if !batch.select(is_change).is_empty() {
            let (object, change) = describe(&batch);
            let begun = self.node.audit_change(caller, "set accounts", object, change).await;
            let done = self.apply_accounts(&mut batch, &request.changes, order, end).await;
            // A mailbox that could not be created leaves the row's counts in doubt.
            let failure =
                batch.slots.iter().find_map(|it| it.as_ref().err().filter(|it| it.is_retryable()));
            let outcome = done.clone().and_then(|_| failure.cloned().map_or(Ok(()), Err));
            begun.in_steps().end(&outcome, end).await;
            token = done?.or(token);
            if request.changes.iter().any(|it| it.groups.is_some()) {
                crate::sharing::outlast_readers().await;
            }
        }
        let mut results = batch.api_results("account");
        for (shown, slot) in results.iter_mut().zip(&batch.slots) {
            shown.mailbox_created = slot.as_ref().is_ok_and(|(item, result)| {
                is_reserved(result) || (item.is_mailbox_made && result.effect() == Effect::Created)
            });
        }
        let added_domains = batch.added_domains.into_iter().collect();
        Ok(api::SetAccountsResponse { results, added_domains, token })
    }

    pub(super) async fn change_own_password(
        &self,
        request: api::ChangePasswordRequest,
        caller: &Caller,
        end: Instant,
    ) -> Result<api::ChangePasswordResponse, Problem> {
        input::check_count(1)?;
        if request.old_password_hash.is_empty() || request.new_password_hash.is_empty() {
            return Err(input::invalid("hash", "both the old and the new hash are needed"));
        }
        let user = User::Id(dag_api::convert::mailbox_id(&request.mailbox_id)?);
        let item = AccountChange {
            expect: Expectation::Existing.into(),
            expected_password_hash: Some(input::hash(&request.old_password_hash)?),
            password_hash: Some(input::hash(&request.new_password_hash)?),
            ..AccountChange::default()
        };
        let order = self.accounts_order(false);
        let Seen { value: mut batch, token, .. } =
            self.evaluate_accounts(vec![Ok((user, item))], order.clone(), end).await?;
        let written = self.propose_items(&mut batch, is_change, order, end).await?;
        let api::ItemResult { mailbox_id, version, .. } = batch.results("account").remove(0)?;
        if written.is_some() {
            // At most one row a minute, so that a user cannot quickly push others out of the audit log.
            let object = format!("mailbox {mailbox_id}");
            self.node.audit_done(caller, "change password", &[object]).await;
        }
        Ok(api::ChangePasswordResponse { version, token: written.or(token) })
    }

    pub(super) async fn change_domains(
        &self,
        request: api::SetDomainsRequest,
        caller: &Caller,
        end: Instant,
    ) -> Result<api::SetDomainsResponse, Problem> {
        input::check_count(request.changes.len())?;
        let parse = |change: &api::DomainChange| -> Result<_, Problem> {
            Ok(DomainChange {
                name: input::domain(&change.name)?,
                remove: change.remove,
                is_synced: change.synced,
            })
        };
        let items: Vec<_> = request.changes.iter().map(parse).collect();
        let stamp = self.node.account_stamp();
        let order = move |changes| Order::SetDomains(SetDomains { stamp, changes });
        let now_ms = self.node.directory_stamp().0;
        let evaluate = move |view: &View<'_>| {
            let removes = items.iter().flatten().any(|item| item.remove);
            let uses = if removes { domain_uses(view, now_ms)? } else { BTreeMap::new() };
            let checked = items.into_iter().map(|item| check_unused(item?, &uses)).collect();
            Batch::evaluate(view, now_ms, checked, order)
        };
        let Seen { value: mut batch, mut token, .. } = self.read_directory(end, evaluate).await?;
        if !request.dry_run {
            let audit = (caller, "set domains", "domains");
            token = self.apply_audited(&mut batch, order, audit, end).await?.or(token);
        }
        Ok(api::SetDomainsResponse { results: batch.api_results("domain"), token })
    }

    pub(super) async fn change_forwards(
        &self,
        request: api::SetForwardsRequest,
        caller: &Caller,
        end: Instant,
    ) -> Result<api::SetForwardsResponse, Problem> {
        input::check_count(request.changes.len())?;
        let api::SetForwardsRequest { changes, add_domains, dry_run } = request;
        let stamp = self.node.account_stamp();
        let order = move |changes| Order::SetForwards(SetForwards { stamp, changes, add_domains });
        let now_ms = self.node.directory_stamp().0;
        let evaluate = move |view: &View<'_>| {
            Batch::evaluate(view, now_ms, changes.iter().map(input::forward).collect(), order)
        };
        let Seen { value: mut batch, mut token, .. } = self.read_directory(end, evaluate).await?;
        if !dry_run {
            let audit = (caller, "set forwards", "forwards");
            token = self.apply_audited(&mut batch, order, audit, end).await?.or(token);
        }
        let results = batch.api_results("forward");
        let added_domains = batch.added_domains.into_iter().collect();
        Ok(api::SetForwardsResponse { results, added_domains, token })
    }

    /// Proposes the items that change something, with a row in the audit log.
    pub(super) async fn apply_audited<T: Clone>(
        &self,
        batch: &mut Batch<T>,
        order: impl Fn(Vec<T>) -> Order,
        (caller, action, object): (&Caller, &str, &str),
        end: Instant,
    ) -> Result<Option<api::CommitToken>, Problem> {
        let summary = batch.summary();
        if summary.is_empty() {
            return Ok(None);
        }
        let begun = self.node.audit_change(caller, action, object.into(), summary).await;
        batch.added_domains.clear();
        let done = self.propose_items(batch, is_change, order, end).await;
        begun.end(&done, end).await;
        done
    }

    /// Evaluates an order with a single result, and applies it. Returns whether it changes anything.
    pub(super) async fn change_row(
        &self,
        order: Order,
        is_dry_run: bool,
        audit: (&Caller, &str, &str),
        noun: &str,
        end: Instant,
    ) -> Result<(bool, Option<api::CommitToken>), Problem> {
        let order = move |_: Vec<()>| order.clone();
        let evaluated = order.clone();
        let now_ms = self.node.directory_stamp().0;
        let evaluate =
            move |view: &View<'_>| Batch::evaluate(view, now_ms, vec![Ok(())], evaluated);
        let Seen { value: mut batch, token, .. } = self.read_directory(end, evaluate).await?;
        let applied = if is_dry_run {
            None
        } else {
            self.apply_audited(&mut batch, order, audit, end).await?
        };
        let changed = batch.results(noun).remove(0)?.effect() != api::Effect::Unchanged;
        Ok((changed, applied.or(token)))
    }

    /// Makes the orders of one call. They reserve no mailbox while a restore may still bring its address.
    fn accounts_order(
        &self,
        add_domains: bool,
    ) -> impl Fn(Vec<AccountChange>) -> Order + Clone + Send + Sync + use<> {
        let control = self.node.control().filter(|state| !state.dag.restoring);
        let databases = control.iter().flat_map(|state| &state.databases);
        let accepting = databases.filter(|record| record.accepts_mailboxes());
        let candidates: Vec<u64> = accepting.map(|record| record.database).collect();
        let mut preferred = candidates.clone();
        preferred.retain(|database| !self.node.is_interrupted(DatabaseId(*database)));
        if preferred.is_empty() {
            preferred.clone_from(&candidates);
        }
        let stamp = self.node.account_stamp();
        let losses = self.node.control().map(|state| state.open_losses(DIRECTORY));
        let went_on = losses.iter().flatten().map(|loss| Stamp { ms: loss.until_ms, ..stamp });
        let unmerged_before = went_on.max().unwrap_or_default();
        let empty = SetAccounts {
            stamp,
            changes: Vec::new(),
            add_domains,
            candidates,
            preferred,
            unmerged_before,
            marks_domains: true,
        };
        move |changes| Order::SetAccounts(SetAccounts { changes, ..empty.clone() })
    }

    async fn evaluate_accounts(
        &self,
        items: Vec<Result<(User, AccountChange), Problem>>,
        order: impl Fn(Vec<AccountChange>) -> Order + Clone + Send + 'static,
        end: Instant,
    ) -> Result<Seen<Batch<AccountChange>>, Problem> {
        let now_ms = self.node.directory_stamp().0;
        let host = self.node.host.clone();
        self.read_directory(end, move |view| {
            let mut named = BTreeSet::new();
            let mut located = Vec::new();
            for item in items {
                located.push(match item {
                    Ok((user, item)) => locate(view, &*host, &user, item, &mut named)?,
                    Err(problem) => Err(problem),
                });
            }
            let mut batch = Batch::evaluate(view, now_ms, located, order)?;
            // Their domains are added only when their mailboxes exist.
            for item in batch.select(is_reserved) {
                if !accounts::is_hosted(view, &item.domain)? {
                    batch.added_domains.insert(item.domain);
                }
            }
            Ok(batch)
        })
        .await
    }

    /// Replaces "no database" with its cause, which may be that this node has not heard of a new one yet.
    async fn explain_missing_databases(&self, batch: &mut Batch<AccountChange>, end: Instant) {
        let mut causes: BTreeMap<u64, Problem> = BTreeMap::new();
        let deadline = self.step_deadline(end);
        for slot in &mut batch.slots {
            let wanted = match slot {
                Ok((item, result)) if *result == ItemResult::from(Refusal::NoDatabase) => {
                    item.database
                }
                _ => continue,
            };
            let cause = match causes.get(&wanted) {
                Some(cause) => cause.clone(),
                None => self.why_no_database(DatabaseId(wanted), deadline).await,
            };
            causes.insert(wanted, cause.clone());
            *slot = Err(cause);
        }
    }

    async fn why_no_database(&self, wanted: DatabaseId, deadline: Instant) -> Problem {
        let probe = if wanted.0 == 0 { DatabaseId::FIRST_MAILBOX_DATABASE } else { wanted };
        let checked = restoring::check_not_restoring(&self.node)
            .and_then(|()| restoring::check_not_holding(&self.node, wanted))
            .and_then(|()| super::super::check_is_mailbox_database(probe));
        match checked {
            Ok(()) => {
                self.node.without_copy(probe, status::not_active(probe, None), deadline).await
            }
            Err(problem) => problem,
        }
    }

    /// Fails the items whose mailbox could not be created. One evaluated creation stands for all in its database.
    async fn plan_creations(&self, batch: &mut Batch<AccountChange>, end: Instant) {
        let planner = Self { anywhere: self.anywhere.with_dry_run(), ..self.clone() };
        let mut samples = BTreeMap::new();
        for (item, result) in batch.slots.iter().flatten().filter(|(_, it)| is_reserved(it)) {
            let (mailbox, database) = (result.mailbox.clone(), result.database);
            samples.insert(database, AccountChange { mailbox, database, ..item.clone() });
        }
        let made = join_all(samples.values().map(|item| planner.make_reserved(item, None, end)));
        let made: BTreeMap<_, _> = samples.keys().zip(made.await).collect();
        for slot in &mut batch.slots {
            let reserved = slot.as_ref().ok().filter(|(_, result)| is_reserved(result));
            if let Some(Err(problem)) = reserved.map(|(_, result)| &made[&result.database]) {
                *slot = Err(problem.clone());
            }
        }
    }

    /// Applies the changes and reserves the new mailboxes, creates those, and confirms them with their accounts.
    async fn apply_accounts(
        &self,
        batch: &mut Batch<AccountChange>,
        requested: &[api::AccountChange],
        order: impl Fn(Vec<AccountChange>) -> Order,
        end: Instant,
    ) -> Result<Option<api::CommitToken>, Problem> {
        batch.added_domains.clear();
        let first = self.propose_items(batch, is_change, &order, end).await?;
        // A third of the time is kept for the confirmation, so that even a slow call makes progress.
        let creations_end = end - end.saturating_duration_since(Instant::now()) / 3;
        let mut creations = Vec::new();
        for (slot, requested) in batch.slots.iter_mut().zip(requested) {
            creations.push(async move {
                let Ok((item, result)) = slot else { return };
                if !is_reserved(result) {
                    return;
                }
                item.mailbox = result.mailbox.clone();
                item.database = result.database;
                item.is_mailbox_made = true;
                let settings = requested.settings.clone();
                let made = self.make_reserved(item, settings, creations_end).await;
                if let Err(problem) = made {
                    *slot = Err(problem);
                }
            });
        }
        stream::iter(creations).buffer_unordered(CREATIONS_AT_A_TIME).collect::<()>().await;
        Ok(self.propose_items(batch, is_reserved, &order, end).await?.or(first))
    }

    async fn make_reserved(
        &self,
        item: &AccountChange,
        settings: Option<api::MailboxSettings>,
        end: Instant,
    ) -> Result<(), Problem> {
        deadline::check(end)?;
        let database = DatabaseId(item.database);
        let id = MailboxId::from_slice(&item.mailbox).ok_or_else(|| unexpected(database))?;
        let settings = settings.or_else(|| self.default_settings()).as_ref().map(core_settings);
        let create =
            CreateMailbox { settings, ..CreateMailbox::new(id, vec![item.address.clone()]) };
        match self.anywhere.mailbox(database, create.into(), self.step_deadline(end)).await?.0 {
            Outcome::Rejected(rejection)
                if rejection.reason() != mailbox::Reason::MailboxExists =>
            {
                Err(status::mailbox(&rejection, database))
            }
            _ => Ok(()),
        }
    }
}

fn is_reserved(result: &ItemResult) -> bool {
    result.effect() == Effect::Reserved
}

/// Fills in the item's mailbox as the directory stores it. `named` has the mailboxes of the items before it.
fn locate(
    view: &View<'_>,
    host: &dyn Host,
    user: &User,
    mut item: AccountChange,
    named: &mut BTreeSet<Vec<u8>>,
) -> Result<Result<AccountChange, Problem>, Fault> {
    let found = user.find(view)?;
    let is_sync = item.source_hash.as_deref().and_then(baseline::Baseline::parse).is_some();
    if let (User::Address(_), Some((mailbox, form))) = (user, &found)
        && is_sync
        && mailbox.is_live()
        && !mailbox.address.eq_ignore_ascii_case(form)
    {
        let text = format!(
            "the address is an alias of the mailbox {}; list that address instead, or remove the \
             alias with `dagctl mailbox remove-address`",
            mailbox.address
        );
        return Ok(Err(Problem::new(Reason::CheckFailed, text).check("alias")));
    }
    let name = match user {
        User::Id(id) => {
            item.mailbox = Bytes::copy_from_slice(&id.0);
            id.0.to_vec()
        }
        User::Address(address) => {
            item.mailbox = Bytes::copy_from_slice(&host.random().to_be_bytes());
            let stored = found.as_ref().map(|(_, form)| form.clone());
            item.address = stored.unwrap_or_else(|| names::address(&address.address));
            address.folded.clone().into_bytes()
        }
    };
    if !named.insert(found.as_ref().map_or(name, |(record, _)| record.mailbox.to_vec())) {
        let text = "an earlier item of this request changes the same mailbox";
        return Ok(Err(input::invalid("duplicate", text)));
    }
    let is_operators_block = item.disabled == Some(true) && item.source_hash.is_none();
    if let Some((record, _)) = found.as_ref().filter(|_| is_operators_block) {
        let account = accounts::account(view, &record.mailbox)?;
        item.source_hash = account.and_then(|it| baseline::with_operators_block(&it.source_hash));
    }
    let primary = found.as_ref().map_or(&item.address, |(record, _)| &record.address);
    item.domain = input::domain_of(primary);
    // A new mailbox can replace a deleted one.
    let may_be_new = found.as_ref().is_none_or(|(record, _)| !record.is_live());
    if may_be_new && !item.address.is_empty() && !item.remove {
        return Ok(input::domain(&item.domain).map(|_| item));
    }
    Ok(Ok(item))
}

/// The object and the change of an audit row. A single account is named by its mailbox id, with its fields' names.
fn describe(batch: &Batch<AccountChange>) -> (String, String) {
    let changes: Vec<_> = batch.slots.iter().flatten().filter(|(_, it)| is_change(it)).collect();
    let [(item, result)] = changes[..] else { return ("accounts".into(), batch.summary()) };
    let changes_apps = !item.add_app_passwords.is_empty()
        || !item.remove_app_passwords.is_empty()
        || item.replace_app_passwords;
    let parts = [
        (matches!(result.effect(), Effect::Created | Effect::Reserved), "created"),
        (item.remove, "removed"),
        (item.password_hash.is_some(), "password"),
        (item.disabled == Some(true), "disabled"),
        (item.disabled == Some(false), "enabled"),
        (item.services.is_some(), "services"),
        (item.networks.is_some(), "networks"),
        (item.groups.is_some(), "groups"),
        (changes_apps, "app passwords"),
    ];
    let parts: Vec<_> = parts.iter().filter(|(applies, _)| *applies).map(|(_, it)| *it).collect();
    let mailbox = MailboxId::from_slice(&result.mailbox).unwrap_or_default();
    (format!("mailbox {mailbox}"), parts.join(", "))
}

/// What has an address in a domain.
#[derive(Default)]
struct DomainUses {
    accounts: u64,
    forwards: u64,
}

fn domain_uses(view: &View<'_>, now_ms: u64) -> Result<BTreeMap<String, DomainUses>, Fault> {
    let mut uses: BTreeMap<String, DomainUses> = BTreeMap::new();
    let mut next = Some(Bytes::new());
    while let Some(after) = next {
        let rows: Vec<AccountRecord>;
        (rows, next) = accounts::page(view, ACCOUNTS, &after, ROWS_PER_PAGE)?;
        for account in rows.iter().filter(|account| account.is_present()) {
            let id = MailboxId::from_slice(&account.mailbox).unwrap_or_default();
            let Some(mailbox) = placing::listed(view, id, now_ms)? else { continue };
            for domain in mailbox.texts().map(input::domain_of).collect::<BTreeSet<_>>() {
                uses.entry(domain).or_default().accounts += 1;
            }
        }
    }
    let mut next = Some(Bytes::new());
    while let Some(after) = next {
        let rows: Vec<ForwardRecord>;
        (rows, next) = accounts::page(view, FORWARDS, &after, ROWS_PER_PAGE)?;
        for (_, domain) in rows.iter().filter_map(|forward| forward.source.rsplit_once('@')) {
            uses.entry(domain.to_owned()).or_default().forwards += 1;
        }
    }
    Ok(uses)
}

fn check_unused(
    item: DomainChange,
    uses: &BTreeMap<String, DomainUses>,
) -> Result<DomainChange, Problem> {
    let Some(DomainUses { accounts, forwards }) = uses.get(&item.name).filter(|_| item.remove)
    else {
        return Ok(item);
    };
    let text = format!(
        "the domain is still in use (accounts: {accounts}, forwards: {forwards}), and their mail \
         would be rejected; remove them first"
    );
    Err(Problem::new(Reason::CheckFailed, text).check("domain-in-use"))
}
