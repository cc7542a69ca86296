use super::*;
use crate::control::Order;
use crate::control::command::{CopySuspension, NodeOrder};
use crate::scene::{NOW, Scene};

#[test]
fn what_people_forgot_is_named_with_the_command_that_ends_it() {
    let mut scene = Scene::new("A1 A2 A3", &["DB1"]);
    scene.done(Order::DrainNode(NodeOrder { node: 2 }));
    let suspension = CopySuspension { database: 16, node: 3, activation_only: true, last_index: 0 };
    scene.done(Order::SuspendCopy(suspension));
    let after = scene.control.settings.nag_after_ms;
    assert_eq!(forgotten(&scene.control, NOW + after - 1), []);
    let found = forgotten(&scene.control, NOW + after);
    assert_eq!(
        found[0].words,
        "node n2 has been in maintenance for 4 h, requested by ann (because); to end it, run \
         `dagctl node undrain n2`"
    );
    assert!(found[1].words.contains("activation of the copy of DB1 on n3"), "{found:?}");
    scene.done(Order::UndrainNode(NodeOrder { node: 2 }));
    assert_eq!(forgotten(&scene.control, NOW + after).len(), 1);
}
