//! Calls that a delegate, such as a console, makes for people.
//!
//! The delegate names the person, and no node can verify that. Its own roles therefore limit what it can do in
//! anybody's name, and it can call only the methods that are marked as delegable.

use dag_types::{Mutant, Role, Roles};

use super::{Grant, Identity, Name, Policy, Refusal};

/// What a method requires of its callers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Requirement {
    /// Any one of them allows a call.
    pub roles: Roles,
    /// A delegate may call it.
    pub delegable: bool,
    /// The delegate itself needs one of these. None: one of `roles`.
    pub delegate_roles: Option<Roles>,
}

impl Policy {
    /// The role in which a call is made, which is the person's if the caller names one. None if roles are not
    /// enforced.
    pub fn admit_call(
        &self,
        caller: &Identity,
        person: Option<&Name>,
        method: Requirement,
    ) -> Result<Option<Role>, Refusal> {
        let grant = self.grant(caller);
        // The operator in a node's settings must be able to repair the grants, whatever they say.
        let is_delegate =
            self.enforced && grant.roles.contains(Role::Delegate) && !self.is_by_settings(caller);
        match (is_delegate, person) {
            (false, None) => self.admit(caller, method.roles),
            (false, Some(_)) if grant.blocked => Err(Refusal::Blocked),
            (false, Some(_)) => Err(Refusal::NotDelegate),
            // No grant takes the role of a node away, because mail would stop.
            (true, None) if method.roles.contains(Role::Node) && self.is_node(caller) => {
                Ok(Some(Role::Node))
            }
            (true, _) => self.admit_delegate(grant, person.map(Name::as_str), method).map(Some),
        }
    }

    /// Whether a caller could still call a method, for itself or for some person.
    pub fn may_call(&self, caller: &Identity, method: Requirement) -> bool {
        matches!(self.admit_call(caller, None, method), Ok(_) | Err(Refusal::PersonMissing))
    }

    /// The role of a call that another node has admitted and forwards, judged again by this node's grants.
    pub fn admit_forwarded(
        &self,
        name: &str,
        delegate: Option<&str>,
        method: Requirement,
    ) -> Result<Option<Role>, Refusal> {
        let grant = self.granted(delegate.unwrap_or(name));
        if self.enforced && grant.roles.contains(Role::Delegate) {
            return self.admit_delegate(grant, delegate.and(Some(name)), method).map(Some);
        }
        let role = grant.roles.intersection(method.roles).iter().next();
        match delegate {
            _ if grant.blocked => Err(Refusal::Blocked),
            Some(_) => Err(Refusal::NotDelegate),
            None if self.enforced => role.map(Some).ok_or(Refusal::RoleMissing),
            None => Ok(None),
        }
    }

    fn admit_delegate(
        &self,
        delegate: Grant,
        person: Option<&str>,
        method: Requirement,
    ) -> Result<Role, Refusal> {
        let allowed = |roles: Roles| roles.intersection(method.roles).iter().next();
        if delegate.blocked {
            return Err(Refusal::Blocked);
        }
        if !method.delegable {
            return Err(Refusal::NotDelegable);
        }
        // The methods of gRPC itself list every role.
        let is_own = method.roles.contains(Role::Delegate) && !method.roles.contains(Role::Viewer);
        if is_own && person.is_none() {
            return Ok(Role::Delegate);
        }
        let lent = delegate.roles.of_delegate();
        let own = allowed(method.delegate_roles.map_or(lent, |it| it.intersection(lent)));
        let own = own.ok_or(Refusal::RoleMissing)?;
        match person.map(|name| self.granted(name)) {
            None => allowed(Role::Viewer.into()).ok_or(Refusal::PersonMissing),
            Some(_) if Mutant::PersonNotChecked.planted() => Ok(own),
            Some(person) if person.blocked => Err(Refusal::PersonBlocked),
            Some(person) => allowed(person.roles.of_person()).ok_or(Refusal::PersonRoleMissing),
        }
    }

    fn granted(&self, name: &str) -> Grant {
        self.grants.get(name).copied().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use alloc::string::ToString;
    use alloc::vec;

    use dag_types::NodeId;
    use dag_types::Role::{Delegate, Mail, Node, Operator, Provisioner, Support, Viewer};

    use super::*;
    use crate::access::NodeHosts;
    use crate::control::access::GrantRecord;

    const fn delegable(roles: &[Role]) -> Requirement {
        Requirement { roles: Roles::of(roles), delegable: true, delegate_roles: None }
    }

    const VIEW: Requirement = delegable(&[Operator, Viewer]);
    const MOVE: Requirement = delegable(&[Operator]);
    const LOOK: Requirement = delegable(&[Operator, Support, Mail]);
    const PURGE: Requirement = Requirement { delegable: false, ..MOVE };
    const PROVISION: Requirement = Requirement {
        delegate_roles: Some(Roles::of(&[Provisioner])),
        ..delegable(&[Operator, Provisioner])
    };

    fn policy() -> Policy {
        let grants: [(&str, &[Role], bool); 9] = [
            ("desk", &[Delegate, Provisioner], false),
            ("console", &[Delegate, Operator], false),
            ("exposed", &[Delegate], false),
            ("stolen", &[Delegate, Operator], true),
            ("ann", &[Operator], false),
            ("sam", &[Support], false),
            ("vic", &[Viewer], false),
            ("imap", &[Mail], false),
            ("eve", &[Operator], true),
        ];
        let records = grants.map(|(name, roles, blocked)| GrantRecord {
            name: name.into(),
            roles: Roles::of(roles).0,
            blocked,
        });
        Policy {
            enforced: true,
            grants: Policy::table(&records),
            nodes: vec![NodeHosts::new(NodeId(1), [&"10.0.0.1:1".to_string()])],
            settings_operator: None,
        }
    }

    fn caller(name: &str) -> Identity {
        let address = [10, 0, 0, 1].into();
        Identity { name: Name::parse(name), address, is_local: false, hosts: vec![], ends: None }
    }

    #[test]
    fn a_delegated_call_needs_a_role_of_both_names() {
        for (name, person, method, expected) in [
            ("console", Some("ann"), MOVE, Ok(Operator)),
            ("console", Some("sam"), LOOK, Ok(Support)),
            ("console", Some("vic"), VIEW, Ok(Viewer)),
            ("console", None, VIEW, Ok(Viewer)),
            ("console", None, MOVE, Err(Refusal::PersonMissing)),
            ("console", None, LOOK, Err(Refusal::PersonMissing)),
            ("console", None, PURGE, Err(Refusal::NotDelegable)),
            ("console", Some("ann"), PURGE, Err(Refusal::NotDelegable)),
            ("console", Some("vic"), MOVE, Err(Refusal::PersonRoleMissing)),
            ("console", Some("nobody"), VIEW, Err(Refusal::PersonRoleMissing)),
            ("console", Some("console"), MOVE, Err(Refusal::PersonRoleMissing)),
            ("console", Some("imap"), LOOK, Err(Refusal::PersonRoleMissing)),
            ("console", Some("eve"), VIEW, Err(Refusal::PersonBlocked)),
            ("console", Some("ann"), PROVISION, Err(Refusal::RoleMissing)),
            ("desk", Some("ann"), PROVISION, Ok(Operator)),
            ("desk", Some("sam"), PROVISION, Err(Refusal::PersonRoleMissing)),
            ("exposed", Some("ann"), VIEW, Ok(Operator)),
            ("exposed", Some("ann"), MOVE, Err(Refusal::RoleMissing)),
            ("stolen", Some("ann"), VIEW, Err(Refusal::Blocked)),
            ("vic", Some("ann"), VIEW, Err(Refusal::NotDelegate)),
            ("vic", None, MOVE, Err(Refusal::RoleMissing)),
            ("eve", None, MOVE, Err(Refusal::Blocked)),
            ("ann", None, PURGE, Ok(Operator)),
        ] {
            let named = person.map(|it| Name::parse(it).unwrap());
            let direct = policy().admit_call(&caller(name), named.as_ref(), method);
            assert_eq!(direct, expected.map(Some), "{name} for {person:?}: {method:?}");
            let (who, delegate) = (person.unwrap_or(name), person.and(Some(name)));
            assert_eq!(policy().admit_forwarded(who, delegate, method), direct, "{name}, {who}");
        }
    }

    #[test]
    fn nobody_names_a_person_while_roles_are_not_enforced() {
        let (open, ann) = (Policy { enforced: false, ..policy() }, Name::parse("ann").ok());
        let admitted = open.admit_call(&caller("console"), ann.as_ref(), VIEW);
        assert_eq!(admitted, Err(Refusal::NotDelegate));
    }

    #[test]
    fn the_role_locks_out_neither_a_node_nor_the_operator_of_the_settings() {
        let node = Identity { hosts: vec!["10.0.0.1".into()], ..caller("console") };
        let exchange = Requirement { roles: Node.into(), ..PURGE };
        assert_eq!(policy().admit_call(&node, None, exchange), Ok(Some(Node)));
        let repair = Policy { settings_operator: Name::parse("console").ok(), ..policy() };
        assert_eq!(repair.admit_call(&caller("console"), None, PURGE), Ok(Some(Operator)));
    }

    #[test]
    fn a_connection_stays_open_for_what_it_could_do_for_some_person() {
        let may = |name, method| policy().may_call(&caller(name), method);
        assert!(may("console", MOVE) && may("exposed", VIEW));
        assert!(!may("console", PURGE) && !may("exposed", MOVE) && !may("stolen", VIEW));
    }
}
