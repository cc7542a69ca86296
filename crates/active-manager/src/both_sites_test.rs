use super::*;
use crate::control::MergeRecord;
use crate::scene::{Scene, store};
use crate::seed::check_removal;

#[test]
fn the_sites_are_apart_without_one_of_them_or_before_a_merge_but_not_for_one_server() {
    let are_together = |change: fn(&mut Scene)| {
        let mut scene = Scene::new("A1 A2 B3 B4 C5w", &["DB1"]);
        change(&mut scene);
        are_together(&scene.control, &scene.reports).passed
    };
    assert!(are_together(|scene| scene.lose(3)));
    assert!(!are_together(|scene| [3, 4].into_iter().for_each(|node| scene.lose(node))));
    assert!(!are_together(|scene| scene.control.sites[1].started = false));
    assert!(!are_together(|scene| {
        scene.control.merges.push(MergeRecord { node: 1, store: store(1), round: 1, result: None });
    }));
}

#[test]
fn the_last_copy_in_one_of_two_sites_is_not_removed() {
    let is_refused = |shape, node| {
        let scene = Scene::new(shape, &["DB1"]);
        let checks =
            check_removal(&scene.control, &scene.reports, &scene.database("DB1"), NodeId(node));
        checks.iter().any(|check| check.name == BOTH_SITES && !check.passed)
    };
    assert!(is_refused("A1 A2 B3", 3));
    assert!(!is_refused("A1 A2 B3", 2) && !is_refused("A1 B2 C3", 3) && !is_refused("A1 A2 A3", 3));
}
