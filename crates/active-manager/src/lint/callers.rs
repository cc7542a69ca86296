//! Front ends that call what no front end needs, or that send no inventory.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::vec::Vec;

use dag_types::Roles;

use super::{Code, Finding};
use crate::access::checks::CallerReport;
use crate::access::{Grant, Name};

/// A finding for each front end that called more than mail needs, and was not granted that.
pub fn lint_callers(grants: &BTreeMap<Name, Grant>, callers: &[CallerReport]) -> Vec<Finding> {
    let front_ends = callers.iter().filter(|caller| caller.is_front_end && !caller.is_node);
    let front_ends: BTreeSet<&str> = front_ends.map(|caller| &*caller.name).collect();
    let mut called: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for caller in callers.iter().filter(|caller| front_ends.contains(&*caller.name)) {
        let grant = grants.get(&*caller.name).copied().unwrap_or_default();
        for (method, _) in
            caller.beyond(grant.roles.union(Roles::FRONT_END)).filter(|_| !grant.blocked)
        {
            called.entry(&caller.name).or_default().insert(method);
        }
    }
    let finding = |(name, methods): (&str, BTreeSet<&str>)| Finding {
        code: Code::FrontEndOversteps,
        subject: name.into(),
        node: None,
        database: None,
        found: format!("it called {}", Vec::from_iter(methods).join(", ")),
        advice:
            "`dagctl access callers` shows the source addresses; grant it only the roles that it \
             needs (see docs/access.md)"
                .into(),
    };
    called.into_iter().map(finding).collect()
}

/// The front ends that are connected and have never sent an inventory. They may be gateways of an earlier release or
/// other programs, so the finding is informational.
pub fn unreported_front_ends(callers: &[CallerReport]) -> Option<Finding> {
    let has_reported = |it: &&CallerReport| it.methods.iter().any(|it| it.0 == "ReportFrontEnd");
    let name = |caller: &CallerReport| format!("{} at {}", caller.name, caller.address);
    let reported: BTreeSet<_> = callers.iter().filter(has_reported).map(name).collect();
    let connected = callers.iter().filter(|it| it.is_front_end && !it.is_node && it.idle.0 == 0);
    let others: BTreeSet<_> = connected.map(name).filter(|it| !reported.contains(it)).collect();
    (!others.is_empty()).then(|| Finding {
        code: Code::DriftUnknown,
        subject: "front ends".into(),
        node: None,
        database: None,
        found: format!("no inventory has arrived from {}", Vec::from_iter(others).join(", ")),
        advice: "upgrade those that are gateways of an earlier release; other programs are not \
                 compared"
            .into(),
    })
}

#[cfg(test)]
mod tests {
    use dag_types::Role;

    use super::*;

    #[test]
    fn a_front_end_is_named_for_what_it_calls_from_any_address() {
        let caller = |name: &str, is_front_end, method, role: Role| CallerReport {
            name: name.into(),
            is_front_end,
            methods: alloc::vec![(method, role.into())],
            ..CallerReport::default()
        };
        let callers = [
            caller("webmail", true, "FetchMessage", Role::Mail),
            caller("webmail", false, "UpdateMailbox", Role::Provisioner),
            caller("panel", true, "UpdateMailbox", Role::Provisioner),
            caller("ann", false, "RemoveNode", Role::Operator),
        ];
        let granted = Grant { roles: Role::Provisioner.into(), blocked: false };
        let grants = BTreeMap::from([(Name::stored("panel".into()), granted)]);
        let found = lint_callers(&grants, &callers);
        let found: Vec<_> = found.iter().map(|it| (&*it.subject, &*it.found)).collect();
        assert_eq!(found, [("webmail", "it called UpdateMailbox")]);
    }
}
