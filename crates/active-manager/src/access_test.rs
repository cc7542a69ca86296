use alloc::vec;

use super::*;

const VIEWERS: Roles = Roles::of(&[Role::Operator, Role::Viewer, Role::Node]);
const NODES: Roles = Roles::of(&[Role::Node]);

fn caller(name: &str, hosts: &[&str], address: &str) -> Identity {
    Identity {
        name: Name::parse(name),
        address: address.parse().unwrap(),
        is_local: false,
        hosts: hosts.iter().map(|host| host.to_string()).collect(),
        ends: Some(Millis(100)),
    }
}

fn person(name: &str) -> Identity {
    caller(name, &[], "192.0.2.9")
}

fn node(number: u64, address: &str) -> NodeHosts {
    NodeHosts::new(NodeId(number), [&address.to_string()])
}

fn policy() -> Policy {
    let record = |name: &str, role: Role, blocked| GrantRecord {
        name: name.into(),
        roles: Roles::from(role).0,
        blocked,
    };
    let records = [
        record("ann", Role::Operator, false),
        record("clients/ann", Role::Mail, false),
        record("eve", Role::Operator, true),
        record("n1", Role::Viewer, true),
    ];
    Policy {
        enforced: true,
        grants: Policy::table(&records),
        nodes: vec![node(1, "10.0.0.1:1"), node(2, "N2.Example.org.:1"), node(3, "[fd00:0::3]:1")],
        settings_operator: None,
    }
}

#[test]
fn a_name_has_the_roles_that_were_granted_under_its_authority() {
    let admit = |name| policy().admit(&person(name), VIEWERS);
    assert_eq!(admit("ann"), Ok(Some(Role::Operator)));
    assert_eq!(admit("clients/ann"), Err(Refusal::RoleMissing));
    assert_eq!(admit("bob"), Err(Refusal::RoleMissing));
    assert_eq!(admit("eve"), Err(Refusal::Blocked));
    assert_eq!(admit(""), Err(Refusal::Nameless(Nameless::Missing)));
    assert_eq!(policy().admit(&person("ann"), NODES), Err(Refusal::RoleMissing));
}

#[test]
fn without_a_grant_only_blocks_count() {
    let open = Policy { enforced: false, ..policy() };
    assert_eq!(open.admit(&person(""), NODES), Ok(None));
    assert_eq!(open.admit_as(&person("bob"), NodeId(1)), Ok(()));
    assert_eq!(open.admit(&person("eve"), VIEWERS), Err(Refusal::Blocked));
}

#[test]
fn the_settings_name_an_operator_whatever_the_grants_say() {
    let policy = Policy { settings_operator: Name::parse("eve").ok(), ..policy() };
    assert_eq!(policy.admit(&person("eve"), VIEWERS), Ok(Some(Role::Operator)));
    assert_eq!(policy.admit(&person("clients/eve"), VIEWERS), Err(Refusal::RoleMissing));
}

#[test]
fn a_node_is_who_shows_its_certificate_from_its_address() {
    let (policy, one) = (policy(), NodeId(1));
    let behind_nat = caller("n1", &["10.0.0.1", "192.0.2.1"], "192.0.2.1");
    assert_eq!(policy.admit(&behind_nat, NODES), Ok(Some(Role::Node)), "blocked or not");
    assert_eq!(policy.admit_as(&behind_nat, one), Ok(()));
    assert_eq!(policy.admit_as(&behind_nat, NodeId(3)), Err(Refusal::NodeMismatch(NodeId(3))));
    let stolen = caller("x", &["10.0.0.1"], "10.0.0.66");
    assert_eq!(policy.admit(&stolen, VIEWERS), Err(Refusal::NodeElsewhere(one)));
    assert_eq!(policy.admit_as(&stolen, one), Err(Refusal::NodeElsewhere(one)));
    let removed = caller("n4", &["10.0.0.4"], "10.0.0.4");
    assert_eq!(policy.admit(&removed, NODES), Err(Refusal::NotMember));
    assert_eq!(policy.admit(&removed, NODES.union(VIEWERS)), Err(Refusal::NotMember));
    let person = caller("zoe", &["zoe"], "10.0.0.4");
    assert_eq!(policy.admit(&person, NODES.union(VIEWERS)), Err(Refusal::RoleMissing));
    assert_eq!(policy.admit_as(&caller("", &["fd00::3"], "fd00::3"), NodeId(3)), Ok(()));
    for (host, is_node) in [("n2.example.org", true), ("*.example.org", true), ("*.org", false)] {
        assert_eq!(policy.is_node(&caller("", &[host], "10.9.9.9")), is_node, "{host}");
    }
    assert!(!policy.is_node(&caller("", &["*.0.0.1"], "10.0.0.1")));
}

#[test]
fn no_date_ends_a_node() {
    let ended = |caller: &Identity, now| policy().has_ended(caller, Millis(now));
    assert!(!ended(&person("ann"), 100) && ended(&person("ann"), 101));
    assert!(!ended(&caller("n1", &["10.0.0.1"], "10.0.0.1"), 101));
}

#[test]
fn a_member_vouches_for_new_hosts_and_not_for_its_own_as_another_node() {
    let said = [node(2, "10.0.0.1:1"), node(4, "10.0.0.4:1")];
    assert_eq!(vouched(&policy().nodes, &said), [node(4, "10.0.0.4:1")]);
}
