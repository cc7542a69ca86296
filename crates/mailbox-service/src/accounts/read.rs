//! Lists, logins and lookups. Only the directory's mounted active copy says that something does not exist.

use std::time::Duration;

use active_manager::control::deferral::Deferral;
use bytes::Bytes;
use dag_api::convert::timestamp;
use dag_api::mailbox::v1 as api;
use dag_api::{Problem, Reason, Token};
use dag_node::request::admission::Kind;
use dag_node::store::machine::View;
use dag_types::{MailboxId, Millis, parking};
use directory::accounts::routing::{self, ADDRESSES_MAX, Resolution, Spelling};
use directory::accounts::{
    self, ACCOUNTS, AccountRecord, AppPassword, DOMAINS, DomainRecord, FORWARDS, ForwardRecord,
    feed,
};
use directory::{MailboxRecord, query};
use prost::Message as _;
use tokio::time::Instant;

use super::super::locate::directory_fault;
use super::super::{MailboxServer, Seen, restoring};
use super::input::{self, User};
use super::{DIRECTORY, Fault};
use crate::names;

const PAGE_MAX: usize = 5_000;
/// A response ends with the item that takes it over this size.
const RESPONSE_BYTES: usize = 2 << 20;
/// The longest time for which `WatchLogins` waits, and the time between its looks at this node's copy.
const WATCH: Duration = Duration::from_secs(1);
const LOOK: Duration = Duration::from_millis(20);

/// Which hashes a response has.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Hashes {
    None,
    OfPasswords,
    All,
}

impl MailboxServer {
    pub(super) async fn account_page(
        &self,
        request: api::ListAccountsRequest,
        hashes: Hashes,
        end: Instant,
    ) -> Result<api::ListAccountsResponse, Problem> {
        let user = given(&request.user).map(User::parse).transpose()?;
        let domain = given(&request.domain).map(input::domain).transpose()?;
        let after = parse_page_token(&request.page_token)?;
        let limit = Some(request.page_size as usize).filter(|size| (1..PAGE_MAX).contains(size));
        let horizon_ms = self.node.expiry_horizon().0;
        let read = move |view: &View<'_>| {
            let (rows, mut next): (Vec<AccountRecord>, _) = match &user {
                None => accounts::page(view, ACCOUNTS, &after, limit.unwrap_or(PAGE_MAX))?,
                Some(user) => (Vec::from_iter(find_account(view, user)?.map(|it| it.1)), None),
            };
            let mut found: Vec<api::Account> = Vec::new();
            let mut bytes = 0;
            for account in rows.into_iter().filter(AccountRecord::is_present) {
                let id = MailboxId::from_slice(&account.mailbox).unwrap_or_default();
                let mailbox = query::by_id(view, id)?.filter(|mailbox| {
                    (mailbox.is_live() || mailbox.deleted_until_ms > horizon_ms)
                        && domain
                            .as_ref()
                            .is_none_or(|it| *it == input::domain_of(&mailbox.address))
                });
                let Some(mailbox) = mailbox else { continue };
                let shown = api_account(mailbox, account, hashes);
                bytes += shown.encoded_len();
                found.push(shown);
                if bytes > RESPONSE_BYTES {
                    next = Some(Bytes::copy_from_slice(&id.0));
                    break;
                }
            }
            Ok((found, next))
        };
        let Seen { value: (accounts, next), token, .. } = self.read_directory(end, read).await?;
        Ok(api::ListAccountsResponse { accounts, next_page_token: page_token(next), token })
    }

    pub(super) async fn domain_page(
        &self,
        request: api::ListHostedDomainsRequest,
        end: Instant,
    ) -> Result<api::ListHostedDomainsResponse, Problem> {
        let after = parse_page_token(&request.page_token)?;
        let read = move |view: &View<'_>| {
            accounts::page::<_, DomainRecord>(view, DOMAINS, &after, PAGE_MAX)
        };
        let Seen { value: (rows, next), token, .. } = self.read_directory(end, read).await?;
        let present = || rows.iter().filter(|it| it.is_present());
        Ok(api::ListHostedDomainsResponse {
            domains: present().map(|it| it.name.clone()).collect(),
            synced_domains: present().filter(|it| it.is_synced).map(|it| it.name.clone()).collect(),
            next_page_token: page_token(next),
            token,
        })
    }

    pub(super) async fn forward_page(
        &self,
        request: api::ListForwardsRequest,
        end: Instant,
    ) -> Result<api::ListForwardsResponse, Problem> {
        let source = given(&request.source).map(input::source).transpose()?;
        let domain = given(&request.domain).map(input::domain).transpose()?;
        let after = parse_page_token(&request.page_token)?;
        let read = move |view: &View<'_>| match source {
            None => accounts::page(view, FORWARDS, &after, PAGE_MAX),
            Some(source) => Ok((Vec::from_iter(accounts::forward(view, &source)?), None)),
        };
        let Seen { value: (rows, next), token, .. } = self.read_directory(end, read).await?;
        let suffix = domain.map(|domain| format!("@{domain}")).unwrap_or_default();
        let shown = |forward: ForwardRecord| api::Forward {
            source: forward.source,
            targets: forward.targets.into_iter().map(|target| target.address).collect(),
        };
        let is_wanted = |it: &ForwardRecord| it.is_present() && it.source.ends_with(&suffix);
        let forwards = rows.into_iter().filter(is_wanted).map(shown).collect();
        Ok(api::ListForwardsResponse { forwards, next_page_token: page_token(next), token })
    }

    pub(super) async fn logins(
        &self,
        request: api::GetLoginsRequest,
        deadline: Instant,
    ) -> Result<api::GetLoginsResponse, Problem> {
        input::check_count(request.users.len())?;
        let api::GetLoginsRequest { users, stale } = request;
        if stale {
            let _permit = self.node.admit(DIRECTORY, Kind::Read, 0)?;
            let group = self.node.group(DIRECTORY)?;
            let applied = group.status().applied.map_or(0, |at| at.index);
            let token = Some(self.node.token(&group, applied).into());
            let view = group.view();
            let read = move || find_logins(&View(&*view), &users, api::LoginState::Unknown);
            let logins =
                self.pools.reads.turn(dag_types::MailboxId::NIL).await.run(move |_| read()).await?;
            let logins = logins.map_err(|fault| directory_fault(&fault))?;
            return Ok(api::GetLoginsResponse { logins, token });
        }
        // Asked before the read, because a restore that has finished since may have brought the account.
        let absent = restoring::check_not_restoring(&self.node)
            .map_or(api::LoginState::Unknown, |()| api::LoginState::NotFound);
        let read = move |view: &View<'_>| find_logins(view, &users, absent);
        let Seen { value: logins, token, .. } = self.read_directory(deadline, read).await?;
        Ok(api::GetLoginsResponse { logins, token })
    }

    pub(super) async fn changed_logins(
        &self,
        request: api::WatchLoginsRequest,
        end: Instant,
    ) -> Result<api::WatchLoginsResponse, Problem> {
        let group = self.node.group(DIRECTORY)?;
        let branch = branch(&self.node.token(&group, 0));
        let known =
            request.position.strip_prefix(&branch[..]).and_then(|rest| rest.try_into().ok());
        let known = known.map(u64::from_be_bytes);
        let until = Instant::now() + WATCH.min(end.saturating_duration_since(Instant::now()) / 2);
        let is_quiet = || {
            let position = feed::position(&View(&*group.view()));
            group.serving().is_ok() && position.is_ok_and(|position| Some(position) == known)
        };
        while is_quiet() && Instant::now() < until && self.node.pause(LOOK).await {}
        let read = move |view: &View<'_>| {
            let changed = known.map(|known| feed::since(view, known)).transpose()?;
            Ok((feed::position(view)?, changed.flatten()))
        };
        // If the branch has changed meanwhile, the next call finds that out from this position.
        let Seen { value: (position, changed), token, .. } = self.read_directory(end, read).await?;
        let ids = changed.iter().flatten().filter_map(|id| MailboxId::from_slice(id));
        Ok(api::WatchLoginsResponse {
            position: [&branch[..], &position.to_be_bytes()].concat().into(),
            mailbox_ids: ids.map(|id| id.to_string()).collect(),
            everything: changed.is_none(),
            token,
        })
    }

    pub(super) async fn resolve(
        &self,
        request: api::ResolveAddressRequest,
        deadline: Instant,
    ) -> Result<api::ResolveAddressResponse, Problem> {
        let api::ResolveAddressRequest { address: text, delimiters } = request;
        let is_domain = !text.contains('@');
        let domain = input::domain(text.rsplit_once('@').map_or(&text[..], |(_, domain)| domain));
        let address = input::address(&text).ok();
        let is_valid = address.is_some();
        let deferral = restoring::deferral(&self.node);
        let read = move |view: &View<'_>| {
            let is_hosted =
                domain.map_or(Ok(false), |domain| accounts::is_hosted(view, &domain))?;
            let other_forms = |name: &str| names::addresses(name).split_off(1);
            let spelling = Spelling { delimiters: &delimiters, other_forms: &other_forms };
            let resolution =
                address.map(|it| routing::resolve(view, &it, &spelling)).transpose()?;
            Ok((is_hosted, resolution.unwrap_or_default()))
        };
        let Seen { value: (domain_hosted, resolution), token, .. } =
            self.read_directory(deadline, read).await?;
        let Resolution { mailbox, targets, is_forwarded, owners, is_truncated } = resolution;
        if is_truncated {
            let text = format!("the forwards lead to more than {ADDRESSES_MAX} addresses");
            return Err(Problem::new(Reason::CheckFailed, text).check("forward-size"));
        }
        let deferral = deferral?;
        let is_certain = match deferral {
            // The restore may still bring the domain, the mailbox, or the mailbox's own forward.
            Some(Deferral::Filling) => is_domain && domain_hosted,
            _ => !domain_hosted || !is_valid || !targets.is_empty(),
        };
        if let Some(deferral) = deferral.filter(|_| !is_certain) {
            return Err(restoring::deferred(deferral, true));
        }
        let reference = |mailbox: &MailboxRecord| api::MailboxRef {
            mailbox_id: mailbox.id().to_string(),
            database_id: mailbox.database,
            ..Default::default()
        };
        Ok(api::ResolveAddressResponse {
            domain_hosted,
            mailbox: mailbox.as_ref().map(reference),
            mailbox_address: mailbox.map(|mailbox| mailbox.address).unwrap_or_default(),
            targets,
            forwarded: is_forwarded,
            owners,
            token,
            defers_unknown: deferral.is_some(),
        })
    }
}

/// Identifies a history of the directory. A position in the feed means nothing in another one.
fn branch(token: &Token) -> Vec<u8> {
    [&token.lineage.activation.0[..], &token.generation.0.to_be_bytes()].concat()
}

fn given(text: &str) -> Option<&str> {
    Some(text).filter(|text| !text.is_empty())
}

/// All three tables have ids of sixteen bytes.
fn page_token(after: Option<Bytes>) -> String {
    after.and_then(|id| MailboxId::from_slice(&id)).map(|id| id.to_string()).unwrap_or_default()
}

fn parse_page_token(token: &str) -> Result<Vec<u8>, Problem> {
    let id = given(token).map(str::parse::<MailboxId>).transpose().map_err(|_| {
        input::invalid("page_token", "the page token is invalid; use that of the previous page")
    })?;
    Ok(id.map(|id| id.0.to_vec()).unwrap_or_default())
}

fn find_account(
    view: &View<'_>,
    user: &User,
) -> Result<Option<(MailboxRecord, AccountRecord)>, Fault> {
    let Some((mailbox, _)) = user.find(view)? else { return Ok(None) };
    Ok(accounts::account(view, &mailbox.mailbox)?.map(|account| (mailbox, account)))
}

/// `absent` is the state of a valid name that has no account.
fn find_logins(
    view: &View<'_>,
    users: &[String],
    absent: api::LoginState,
) -> Result<Vec<api::Login>, Fault> {
    let mut logins = Vec::new();
    let mut bytes = 0;
    let is_open = |it: &MailboxRecord| it.is_live() && !it.texts().all(parking::is_parked);
    for user in users {
        let (state, account) = match User::parse(user) {
            Err(_) => (api::LoginState::NotFound, None),
            Ok(User::Address(address)) if parking::is_parked(&address.folded) => {
                (api::LoginState::NotFound, None)
            }
            Ok(user) => match find_account(view, &user)?.filter(|(mailbox, _)| is_open(mailbox)) {
                None => (absent, None),
                Some((mailbox, account)) => (
                    api::LoginState::Found,
                    Some(api_account(mailbox, account, Hashes::OfPasswords)),
                ),
            },
        };
        let login = api::Login { state: state.into(), account };
        bytes += login.encoded_len();
        logins.push(login);
        if bytes > RESPONSE_BYTES {
            break;
        }
    }
    Ok(logins)
}

fn api_account(mailbox: MailboxRecord, account: AccountRecord, hashes: Hashes) -> api::Account {
    let shown = |hash: &str, is_shown: bool| if is_shown { hash.to_owned() } else { String::new() };
    let app_password = |entry: &AppPassword| api::AppPassword {
        name: entry.name.clone(),
        hash: shown(&entry.hash, hashes != Hashes::None),
        create_time: Some(timestamp(Millis(entry.at.ms))),
    };
    api::Account {
        mailbox_id: mailbox.id().to_string(),
        database_id: mailbox.database,
        mailbox_deleted: !mailbox.is_live(),
        groups: account.groups_at_home(&mailbox.address),
        address: mailbox.address,
        other_addresses: mailbox.other_addresses,
        password_hash: shown(&account.password_hash, hashes != Hashes::None),
        has_password: !account.password_hash.is_empty(),
        source_hash: shown(&account.source_hash, hashes == Hashes::All),
        app_passwords: account.app_passwords().map(app_password).collect(),
        change_time: Some(timestamp(Millis(account.changed_at().ms))),
        version: account.version,
        disabled: account.disabled,
        services: account.services,
        networks: account.networks,
    }
}
