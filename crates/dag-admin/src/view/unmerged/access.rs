//! The changes of roles and blocks. Each function returns `None` if its change is in effect.

use dag_api::admin::v1::{ListAccessResponse, UnmergedChange};
use dag_types::{Role, Roles};
use directory::report::ChangeKind;

use super::remedy::{Explanation, by_hand, chain, operands, with};

/// `all` are the changes of the whole DAG.
pub(super) fn grant(
    change: &UnmergedChange,
    all: &[UnmergedChange],
    access: &ListAccessResponse,
) -> Option<Explanation> {
    let lacking = |change: &UnmergedChange| {
        let (roles, is_blocked) = present(access, &change.text);
        (Roles(change.number as u32).without(roles), is_blocked)
    };
    let (roles, is_blocked) = Some(lacking(change)).filter(|(roles, _)| !roles.is_empty())?;
    let description = format!("{} was granted {roles}", change.text);
    if is_blocked {
        return Some(by_hand(&description, "The name is blocked here, and can get no role."));
    }
    // The first grant turns access control on, so it has to include everybody.
    let together = all.iter().filter(|it| match access.enforced {
        true => *it == change,
        false => it.kind == ChangeKind::DagGrant.code() && !lacking(it).1,
    });
    let pairs: Vec<String> = together.map(|it| pair(&it.text, lacking(it).0)).collect();
    Some(with(&description, format!("access grant {}", operands(pairs.iter().map(String::as_str)))))
}

pub(super) fn revocation(
    change: &UnmergedChange,
    access: &ListAccessResponse,
) -> Option<Explanation> {
    let (name, (has, is_blocked)) = (&change.text, present(access, &change.text));
    let roles = Some(Roles(change.number as u32).intersection(has)).filter(|it| !it.is_empty())?;
    let step = |verb, roles| format!("access {verb} {}", operands([pair(name, roles).as_str()]));
    let rest = has.without(roles);
    // A delegate loses that role only together with all others.
    let command = match roles.contains(Role::Delegate) {
        true if rest.is_empty() || is_blocked => step("revoke", has),
        true => chain([step("revoke", has), step("grant", rest)]),
        false => step("revoke", roles),
    };
    Some(with(&format!("{name} lost {roles}"), command))
}

pub(super) fn block(change: &UnmergedChange, access: &ListAccessResponse) -> Option<Explanation> {
    let (text, name) = (&change.text, operands([change.text.as_str()]));
    match (change.number != 0, present(access, text).1) {
        // The name may have called only the lost site.
        (true, false) => Some(with(
            &format!("{text} was blocked"),
            format!("access block --skip name-known {name}"),
        )),
        (false, true) => {
            Some(with(&format!("{text} was unblocked"), format!("access unblock {name}")))
        }
        _ => None,
    }
}

/// The roles of a name, and whether it is blocked.
fn present(access: &ListAccessResponse, name: &str) -> (Roles, bool) {
    let grant = access.grants.iter().find(|grant| grant.name == name);
    let roles = grant.iter().flat_map(|grant| &grant.roles).filter_map(|role| Role::named(role));
    (Roles::of(&roles.collect::<Vec<_>>()), grant.is_some_and(|grant| grant.blocked))
}

fn pair(name: &str, roles: Roles) -> String {
    format!("{name}={}", roles.iter().map(Role::name).collect::<Vec<_>>().join(","))
}
