use super::AccessChange::{Block, Grant, Revoke, Unblock};
use super::*;
use crate::control::Order;
use crate::control::state::audit;
use crate::scene::Scene;

fn order(change: AccessChange, entries: &[(&str, &[Role])]) -> ChangeAccess {
    let entry = |(name, roles): &(&str, &[Role])| AccessEntry {
        name: name.to_string(),
        roles: Roles::of(roles).0,
    };
    let entries = entries.iter().map(entry).collect();
    ChangeAccess { change: change.into(), entries, by_settings: false }
}

/// An order of ann, who makes all orders of a scene.
fn of(change: AccessChange, name: &str, roles: &[Role]) -> Order {
    Order::ChangeAccess(order(change, &[(name, roles)]))
}

fn enforced() -> Scene {
    enforced_in(Scene::new("A1", &[]))
}

fn enforced_in(mut scene: Scene) -> Scene {
    scene.done(of(Grant, "ann", &[Role::Operator]));
    scene
}

#[test]
fn the_first_grants_make_their_maker_an_operator() {
    let mut scene = Scene::new("A1", &[]);
    assert_eq!(scene.refused(of(Grant, "bob", &[Role::Operator])), "first-operator");
    assert_eq!(scene.refused(of(Grant, "ann", &[Role::Viewer])), "first-operator");
    scene.done(of(Block, "eve", &[]));
    assert!(!scene.control.access.is_enforced());
    scene.done(of(Grant, "ann", &[Role::Operator]));
    assert_eq!(
        scene.control.access,
        AccessRecord { revision: scene.index, operators: 1, names: 2 }
    );
}

#[test]
fn the_last_operator_stays() {
    let mut scene = enforced();
    assert_eq!(scene.refused(of(Revoke, "ann", &[])), LAST_OPERATOR);
    assert_eq!(scene.refused(of(Block, "ann", &[])), "not-oneself");
    scene.done(of(Grant, "bob", &[Role::Operator]));
    let both = order(Revoke, &[("ann", &[]), ("bob", &[Role::Operator])]);
    assert_eq!(scene.refused(Order::ChangeAccess(both)), LAST_OPERATOR);
    scene.done(of(Block, "bob", &[]));
    assert_eq!(scene.refused(of(Revoke, "ann", &[])), LAST_OPERATOR, "a blocked one is none");
}

#[test]
fn whoever_was_revoked_changes_nothing_unless_settings_name_them() {
    let mut scene = enforced();
    scene.done(of(Grant, "bob", &[Role::Operator]));
    scene.done(of(Revoke, "ann", &[]));
    assert_eq!(scene.refused(of(Revoke, "bob", &[])), CALLER_IS_OPERATOR);
    let again = order(Grant, &[("ann", &[Role::Operator])]);
    scene.done(Order::ChangeAccess(ChangeAccess { by_settings: true, ..again }));
    assert_eq!(scene.control.access.operators, 2);
}

#[test]
fn the_role_backup_needs_version_3_and_a_name_that_reaches_the_listener_for_operators() {
    assert_eq!(
        enforced_in(Scene::of_version(2, "A1", &[])).refused(of(Grant, "vault", &[Role::Backup])),
        "role-possible"
    );
    let mut scene = Scene::new("A1", &[]);
    scene.done(of(Grant, "ann", &[Role::Operator]));
    scene.done(of(Grant, "vault", &[Role::Backup]));
    for name in ["clients/vault", "anonymous"] {
        assert_eq!(scene.refused(of(Grant, name, &[Role::Backup])), "role-possible");
    }
}

#[test]
fn a_delegate_needs_version_3_and_is_never_the_last_operator() {
    assert_eq!(
        enforced_in(Scene::of_version(2, "A1", &[])).refused(of(
            Grant,
            "console",
            &[Role::Delegate]
        )),
        "role-possible"
    );
    let mut scene = Scene::new("A1", &[]);
    let both = [Role::Delegate, Role::Operator];
    assert_eq!(scene.refused(of(Grant, "ann", &both)), "first-operator");
    scene.done(of(Grant, "ann", &[Role::Operator]));
    scene.done(of(Grant, "console", &both));
    assert_eq!(scene.refused(of(Revoke, "ann", &[])), LAST_OPERATOR);
    assert_eq!(scene.refused(of(Grant, "ann", &[Role::Delegate])), LAST_OPERATOR);
    assert_eq!(scene.refused(of(Grant, "clients/console", &[Role::Delegate])), "role-possible");
}

#[test]
fn revoking_the_role_delegate_alone_makes_no_operator() {
    let mut scene = Scene::new("A1", &[]);
    scene.done(of(Grant, "ann", &[Role::Operator]));
    scene.done(of(Grant, "console", &[Role::Delegate, Role::Operator]));
    assert_eq!(scene.refused(of(Revoke, "console", &[Role::Delegate])), "delegate-last");
    scene.done(of(Revoke, "console", &[Role::Operator]));
    scene.done(of(Revoke, "console", &[Role::Delegate]));
    assert_eq!(grants(&scene.state).unwrap().len(), 1);
}

#[test]
fn an_order_is_carried_out_whole_or_not_at_all() {
    let mut scene = enforced();
    scene.done(of(Block, "eve", &[]));
    for (name, role, check) in [
        ("clients/bob", Role::Operator, "role-possible"),
        ("anonymous", Role::Provisioner, "role-possible"),
        ("bob", Role::Node, "role-possible"),
        ("eve", Role::Mail, "not-blocked"),
        ("", Role::Mail, "names"),
    ] {
        let order = order(Grant, &[("mx", &[Role::Delivery]), (name, &[role])]);
        assert_eq!(scene.refused(Order::ChangeAccess(order)), check);
    }
    assert_eq!(grants(&scene.state).unwrap().len(), 2);
}

#[test]
fn each_change_of_a_name_has_its_row_and_a_repetition_none() {
    let mut scene = enforced();
    let twice = order(Grant, &[("mx", &[Role::Delivery]), ("mx", &[Role::Creator])]);
    for order in [
        Order::ChangeAccess(twice),
        of(Block, "mx", &[]),
        of(Unblock, "mx", &[]),
        of(Revoke, "mx", &[]),
    ] {
        scene.done(order.clone());
        scene.done(order);
    }
    let rows = audit(&scene.state, 0, 100).unwrap().into_iter().filter(|row| row.object == "mx");
    let rows: Vec<String> = rows.map(|row| format!("{}: {}", row.action, row.change)).collect();
    let expected = [
        "grant: no role -> delivery, creator",
        "block: delivery, creator -> delivery, creator (blocked)",
        "unblock: delivery, creator (blocked) -> delivery, creator",
        "revoke: delivery, creator -> no role",
    ];
    assert_eq!(rows, expected);
    assert_eq!(scene.control.access.names, 1);
}
