//! Grants and blocks: their records, their order, and its transition.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dag_types::change::{Change, Fault, read, read_table};
use dag_types::{DagVersion, LogId, Mutant, Role, Roles, StateView};

use super::apply::{Ruling, Stop, Verdict};
use super::audit;
use super::command::Command;
use super::record::{AuditRow, DAG, DagRecord, text_key};
use super::response::FailedCheck;
use super::state::ControlState;
use crate::access::{Grant, Name};
use crate::health::consoles::GATEWAY_PREFIX;

pub(crate) const ACCESS: &[u8] = &[0x23];
const GRANTS: u8 = 0x24;

/// Names in one order.
pub const ENTRIES_MAX: usize = 10_000;
/// Names with a role or a block.
pub const NAMES_MAX: u32 = 100_000;
/// Of a name in UTF-8, with its authority.
const NAME_BYTES_MAX: usize = 400;

/// The check that refuses a caller who is no operator any more.
pub const CALLER_IS_OPERATOR: &str = "caller-is-operator";
/// The check that keeps one operator.
pub const LAST_OPERATOR: &str = "last-operator";

/// All grants in short. They may be many, so they are read only when this has changed.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct AccessRecord {
    /// The entry of the control log that changed them last; 0: none did.
    #[prost(uint64, tag = "1")]
    pub revision: u64,
    /// Operators that are neither blocked nor delegates.
    #[prost(uint32, tag = "2")]
    pub operators: u32,
    /// Names with a role or a block.
    #[prost(uint32, tag = "3")]
    pub names: u32,
}

impl AccessRecord {
    /// Whether roles count. The first grants make an operator, and the last one stays.
    pub fn is_enforced(&self) -> bool {
        self.operators > 0
    }
}

/// What one name may do.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct GrantRecord {
    /// As [`Name`] writes it.
    #[prost(string, tag = "1")]
    pub name: String,
    /// The bits of [`Roles`].
    #[prost(uint32, tag = "2")]
    pub roles: u32,
    /// It may do nothing, whatever its roles.
    #[prost(bool, tag = "3")]
    pub blocked: bool,
}

impl GrantRecord {
    /// Without the name.
    pub fn grant(&self) -> Grant {
        Grant { roles: Roles(self.roles), blocked: self.blocked }
    }

    /// A delegate cannot change grants, so it does not count.
    fn is_operator(&self) -> bool {
        let roles = Roles(self.roles);
        !self.blocked && roles.contains(Role::Operator) && !roles.contains(Role::Delegate)
    }

    fn is_empty(&self) -> bool {
        !self.blocked && self.roles == 0
    }

    fn shown(&self) -> String {
        format!("{}{}", Roles(self.roles), if self.blocked { " (blocked)" } else { "" })
    }
}

/// See [`Order::ChangeAccess`](super::Order::ChangeAccess). The command's `who` is the caller's name.
#[derive(Clone, PartialEq, prost::Message)]
pub struct ChangeAccess {
    /// What is done.
    #[prost(enumeration = "AccessChange", tag = "1")]
    pub change: i32,
    /// To whom.
    #[prost(message, repeated, tag = "2")]
    pub entries: Vec<AccessEntry>,
    /// The settings of the node that was asked make the caller an operator.
    #[prost(bool, tag = "3")]
    pub by_settings: bool,
}

/// One name of a [`ChangeAccess`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct AccessEntry {
    /// As [`Name`] writes it.
    #[prost(string, tag = "1")]
    pub name: String,
    /// The bits of [`Roles`]; in a revocation 0 is all.
    #[prost(uint32, tag = "2")]
    pub roles: u32,
}

/// What a [`ChangeAccess`] does.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, prost::Enumeration)]
#[repr(i32)]
pub enum AccessChange {
    /// Never written.
    Unspecified = 0,
    /// Adds roles.
    Grant = 1,
    /// Takes roles away.
    Revoke = 2,
    /// The name may do nothing.
    Block = 3,
    /// It has its roles again.
    Unblock = 4,
}

impl AccessChange {
    /// As events and commands call it.
    pub fn verb(self) -> &'static str {
        match self {
            Self::Unspecified => "change access",
            Self::Grant => "grant",
            Self::Revoke => "revoke",
            Self::Block => "block",
            Self::Unblock => "unblock",
        }
    }
}

/// What an order would do.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AccessPlan {
    /// Each name that changes, before and after.
    pub changed: Vec<(GrantRecord, GrantRecord)>,
    /// All grants afterwards, in short.
    pub after: AccessRecord,
}

/// The DAG version that a grant of this role needs, if grants are possible at all.
fn first_version(role: Role) -> DagVersion {
    match role {
        Role::Backup => DagVersion::BACKUP,
        Role::Delegate => DagVersion::DELEGATES,
        Role::Login => DagVersion::ACCOUNTS,
        Role::Recoverer => DagVersion::SUPPORT,
        _ => DagVersion::FIRST,
    }
}

/// All grants, ascending by name.
pub fn grants<V: StateView>(view: &V) -> Result<Vec<GrantRecord>, Fault<V::Error>> {
    read_table(view, GRANTS, "a grant")
}

/// What an order of the caller `who` does to this state, or why it is refused.
pub fn plan<V: StateView>(
    view: &V,
    who: &str,
    order: &ChangeAccess,
) -> Result<Result<AccessPlan, FailedCheck>, Fault<V::Error>> {
    let record = |name: &str| {
        let found = read::<V, GrantRecord>(view, &text_key(GRANTS, name), "a grant")?;
        Ok(found.unwrap_or_else(|| GrantRecord { name: name.into(), ..GrantRecord::default() }))
    };
    let before = read::<V, AccessRecord>(view, ACCESS, "the grants")?.unwrap_or_default();
    let caller = record(who)?;
    let may_change = if before.is_enforced() { caller.is_operator() } else { !caller.blocked };
    if !may_change && !order.by_settings {
        let failed = FailedCheck::new(CALLER_IS_OPERATOR, who, caller.shown(), "operator");
        return Ok(Err(failed.advice("another operator has changed it a moment ago")));
    }
    if let Some(failed) = malformed(order) {
        return Ok(Err(failed));
    }
    let dag = read::<V, DagRecord>(view, DAG, "the DAG's record")?.unwrap_or_default();
    let later = Role::ALL.into_iter().filter(|role| dag.version() < first_version(*role));
    let unknown = later.fold(Roles::NONE, |all, role| all.union(role.into()));
    let mut records: BTreeMap<&str, (GrantRecord, GrantRecord)> = BTreeMap::new();
    for entry in &order.entries {
        let stored = record(&entry.name)?;
        let (_, after) = records.entry(&entry.name).or_insert((stored.clone(), stored));
        if let Err(failed) = change_one(after, who, order.change(), Roles(entry.roles), unknown) {
            return Ok(Err(failed));
        }
    }
    let makes_caller_operator = records.get(who).is_some_and(|(_, after)| after.is_operator());
    if !before.is_enforced() && order.change() == AccessChange::Grant && !makes_caller_operator {
        let (found, needed) =
            ("no operator", "whoever makes the first grants is an operator in them");
        let failed = FailedCheck::new("first-operator", who, found, needed);
        return Ok(Err(failed.advice(format!("add {who}=operator to the command"))));
    }
    let changed: Vec<_> = records.into_values().filter(|(before, after)| before != after).collect();
    Ok(count(before, &changed).map(|after| AccessPlan { changed, after }))
}

fn malformed(order: &ChangeAccess) -> Option<FailedCheck> {
    let count = order.entries.len();
    if order.change() == AccessChange::Unspecified || !(1..=ENTRIES_MAX).contains(&count) {
        let needed = format!("one kind of change, for 1 to {ENTRIES_MAX} names");
        return Some(FailedCheck::new("names", "access", format!("{count} names"), needed));
    }
    let is_unfit = |entry: &&AccessEntry| !(1..=NAME_BYTES_MAX).contains(&entry.name.len());
    let bytes = order.entries.iter().find(is_unfit)?.name.len();
    Some(FailedCheck::new("names", "access", format!("a name of {bytes} bytes"), "a name"))
}

/// `unknown`: the roles that came with a later DAG version.
fn change_one(
    record: &mut GrantRecord,
    who: &str,
    change: AccessChange,
    roles: Roles,
    unknown: Roles,
) -> Result<(), FailedCheck> {
    let name = record.name.clone();
    let possible = Name::stored(name.clone()).possible_roles().without(unknown);
    match change {
        AccessChange::Grant if roles.is_empty() || !roles.without(possible).is_empty() => {
            let needed = format!("some of {possible}");
            return Err(FailedCheck::new("role-possible", name, roles.to_string(), needed));
        }
        AccessChange::Grant if record.blocked => {
            let failed = FailedCheck::new("not-blocked", name, "blocked", "a name that is not");
            return Err(failed.advice(
                "give a new key a new name; `dagctl access unblock` lets the old key in again",
            ));
        }
        AccessChange::Block if name == who => {
            let failed = FailedCheck::new("not-oneself", name, "the caller", "another name");
            return Err(failed.advice("grant operator to a new name, and block this one with that"));
        }
        AccessChange::Revoke if frees_delegate(Roles(record.roles), roles) => {
            let found = format!("it would keep {}", Roles(record.roles).without(roles));
            let failed = FailedCheck::new("delegate-last", &name, found, "no other role");
            return Err(failed.advice(format!(
                "without the role delegate, the certificate could use those roles by itself; \
                 revoke them all with `dagctl access revoke {name}`"
            )));
        }
        AccessChange::Grant => record.roles |= roles.0,
        AccessChange::Revoke if roles.is_empty() => record.roles = 0,
        AccessChange::Revoke => record.roles &= !roles.0,
        AccessChange::Block => record.blocked = true,
        AccessChange::Unblock | AccessChange::Unspecified => record.blocked = false,
    }
    Ok(())
}

/// Whether a revocation would turn the roles that limit a delegate into roles of its own.
fn frees_delegate(held: Roles, revoked: Roles) -> bool {
    held.intersection(revoked).contains(Role::Delegate) && !held.without(revoked).is_empty()
}

fn count(
    before: AccessRecord,
    changed: &[(GrantRecord, GrantRecord)],
) -> Result<AccessRecord, FailedCheck> {
    let mut after = before;
    for (old, new) in changed {
        after.operators =
            after.operators + u32::from(new.is_operator()) - u32::from(old.is_operator());
        after.names = after.names + u32::from(!new.is_empty()) - u32::from(!old.is_empty());
    }
    if before.is_enforced() && !after.is_enforced() && !Mutant::LastOperatorRevoked.planted() {
        let last = changed.iter().find(|(old, _)| old.is_operator()).map(|(old, _)| &*old.name);
        let failed = FailedCheck::new(
            LAST_OPERATOR,
            last.unwrap_or_default(),
            "the last operator",
            "one that stays",
        );
        return Err(failed.advice("grant operator to another name first"));
    }
    if after.names > NAMES_MAX.max(before.names) {
        let (found, needed) = (format!("{} names", after.names), format!("at most {NAMES_MAX}"));
        return Err(FailedCheck::new("names", "access", found, needed));
    }
    Ok(after)
}

/// Each name that changes has a row of its own in the audit.
pub(super) fn apply<V: StateView>(
    change: &mut Change<'_, V>,
    at: LogId,
    command: &Command,
    order: &ChangeAccess,
) -> Ruling<V> {
    let AccessPlan { changed, after } = plan(change.before(), &command.who, order)??;
    if changed.is_empty() {
        return Ok(Verdict::was_so());
    }
    change.put(ACCESS, &AccessRecord { revision: at.index, ..after });
    for (old, new) in changed {
        write(change, (at, command), order.change(), &old, &new)?;
    }
    Ok(Verdict::Audited)
}

fn write<V: StateView>(
    change: &mut Change<'_, V>,
    (at, command): (LogId, &Command),
    kind: AccessChange,
    old: &GrantRecord,
    new: &GrantRecord,
) -> Result<(), Fault<V::Error>> {
    match new.is_empty() {
        true => change.delete(text_key(GRANTS, &new.name)),
        false => change.put(text_key(GRANTS, &new.name), new),
    }
    let row = audit::row(at, command, kind.verb(), new.name.clone(), true);
    audit::append(
        change,
        &AuditRow { change: format!("{} -> {}", old.shown(), new.shown()), ..row },
    )
}

/// Applies the revocations and blocks of a lost site, with one record for each name. The last operator stays, so
/// blocks come first: a blocked key may be stolen. Its row in the audit keeps a later merge from trying again.
///
/// The roles of a server that is still a member stay too. The lost site has revoked them by removing it, which is not
/// merged.
pub(super) fn withdraw<V: StateView>(
    change: &mut Change<'_, V>,
    at: LogId,
    command: &Command,
    state: &ControlState,
    withdrawn: &[GrantRecord],
) -> Result<(), Fault<V::Error>> {
    let members = Vec::from_iter(state.nodes.iter().flat_map(|it| server_names(&it.name)));
    let mut all = state.access;
    let command = &Command { reason: "a lost site had withdrawn it".into(), ..command.clone() };
    let (blocks, revocations): (Vec<_>, Vec<_>) = withdrawn.iter().partition(|it| it.blocked);
    for lost in blocks.into_iter().chain(revocations) {
        let key = text_key(GRANTS, &lost.name);
        let old = read::<V, GrantRecord>(change.before(), &key, "a grant")?
            .unwrap_or_else(|| GrantRecord { name: lost.name.clone(), ..GrantRecord::default() });
        let roles = match Roles(lost.roles) {
            _ if members.contains(&lost.name) => old.roles,
            revoked if frees_delegate(Roles(old.roles), revoked) => 0,
            revoked => old.roles & !revoked.0,
        };
        let new = GrantRecord { roles, blocked: old.blocked || lost.blocked, ..old.clone() };
        if new == old {
            continue;
        }
        let kind = if lost.blocked { AccessChange::Block } else { AccessChange::Revoke };
        if let Ok(after) = count(all, &[(old.clone(), new.clone())]) {
            all = AccessRecord { revision: at.index, ..after };
            change.put(ACCESS, &all);
            write(change, (at, command), kind, &old, &new)?;
        } else {
            let row = audit::row(at, command, kind.verb(), old.name.clone(), false);
            audit::append(change, &AuditRow { change: format!("{0} -> {0}", old.shown()), ..row })?;
        }
    }
    Ok(())
}

/// The two names that enrolment gives a server.
fn server_names(server: &str) -> [String; 2] {
    [format!("root-{server}"), format!("clients/{GATEWAY_PREFIX}{server}")]
}

/// Takes the roles from the two names that enrolment gives a server. In a cluster that was set up by hand, the name
/// `root-SERVER` has no grant, and a gateway may well outlive the node of its name.
pub(super) fn revoke_server<V: StateView>(
    change: &mut Change<'_, V>,
    at: LogId,
    command: &Command,
    server: &str,
) -> Result<(), Fault<V::Error>> {
    let [root, gateway] = server_names(server);
    let Some(grant) = read::<V, GrantRecord>(change.before(), &text_key(GRANTS, &root), "a grant")?
    else {
        return Ok(());
    };
    let all = read::<V, AccessRecord>(change.before(), ACCESS, "the grants")?.unwrap_or_default();
    let is_last = grant.is_operator() && all.operators == 1;
    let names = [gateway].into_iter().chain((!is_last).then_some(root));
    let entries = names.map(|name| AccessEntry { name, roles: 0 }).collect();
    let order = ChangeAccess { change: AccessChange::Revoke.into(), entries, by_settings: true };
    match apply(change, at, command, &order) {
        // The removal of the server stands even if its roles cannot be revoked.
        Ok(_) | Err(Stop::Rejected(_)) => Ok(()),
        Err(Stop::Fault(fault)) => Err(fault),
    }
}

/// What a name had before the change that a row of [`apply`] records. None for any other row.
pub(super) fn before(row: &AuditRow) -> Option<GrantRecord> {
    use AccessChange::{Block, Grant, Revoke, Unblock};
    [Grant, Revoke, Block, Unblock].into_iter().find(|change| change.verb() == row.action)?;
    let (shown, _) = row.change.split_once(" -> ")?;
    let roles: Vec<Role> = shown.split([',', ' ']).filter_map(Role::named).collect();
    let blocked = shown.ends_with("(blocked)");
    Some(GrantRecord { name: row.object.clone(), roles: Roles::of(&roles).0, blocked })
}

#[cfg(test)]
#[path = "access_test.rs"]
mod tests;
