//! Findings about message bodies that the nodes cannot repair by themselves.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::{Code, Finding};
use crate::control::{ControlState, DatabaseRecord};
use crate::report::Reports;

pub(super) fn findings(
    state: &ControlState,
    reports: &Reports,
    database: &DatabaseRecord,
) -> Vec<Finding> {
    let (id, name, mut found) = (database.id(), &database.name, Vec::new());
    let mut say =
        |code, node, message| found.push(Finding { code, node, database: Some(id), message });
    let nodes =
        database.replicas.iter().map(|copy| copy.node()).filter(|node| reports.reaches(*node));
    let damaged = nodes.filter_map(|node| Some((node, reports.copy(id, node)?.damage.as_ref()?)));
    for (node, damage) in damaged.clone() {
        let copy = format!("{name} on {}", state.name_of(node));
        if damage.awaited > 0 {
            let what = counted(damage.awaited, "message body is", "message bodies are");
            let why = "a copy that is needed for the repair has not answered";
            say(Code::BodiesUnrepaired, Some(node), format!("{copy}: {what} damaged, and {why}"));
        }
        if damage.is_disk_failing {
            say(
                Code::DiskFailing,
                Some(node),
                format!("{copy}: its disk keeps losing message bodies"),
            );
        }
    }
    // The active copy is the first to learn of a repair.
    let active = reports.active(id);
    let best = damaged.max_by_key(|(node, damage)| (Some(*node) == active, damage.lost_messages));
    if let Some((_, damage)) = best.filter(|(_, damage)| damage.lost_messages > 0) {
        let what = counted(damage.lost_messages, "message", "messages");
        let mut message = format!("{what} of {name} cannot be read on any copy");
        if !damage.lost_names.is_empty() {
            let has_more = damage.lost_messages > damage.lost_names.len() as u64;
            message += if has_more { ", including " } else { ": " };
            message += &damage.lost_names.join(", ");
        }
        say(Code::MessageLost, None, message);
    }
    found
}

fn counted(count: u64, one: &str, several: &str) -> String {
    format!("{count} {}", if count == 1 { one } else { several })
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use super::*;
    use crate::health::advice::Adviser;
    use crate::report::DamageReport;
    use crate::scene::Scene;

    fn found(scene: &Scene) -> Vec<(Code, String)> {
        let found = findings(&scene.control, &scene.reports, &scene.database("DB1"));
        found.into_iter().map(|it| (it.code, it.message)).collect()
    }

    #[test]
    fn a_lost_message_is_named_once_and_the_active_copy_knows_best() {
        let mut scene = Scene::new("A1 A2 A3", &["DB1"]);
        let lost_names = vec!["ann@example.org (INBOX, UID 2)".into()];
        let lost = DamageReport { lost_messages: 1, lost_names, ..DamageReport::default() };
        (2..=3).for_each(|node| scene.copy("DB1", node).damage = Some(lost.clone()));
        let message = "1 message of DB1 cannot be read on any copy: ann@example.org (INBOX, UID 2)";
        assert_eq!(found(&scene), [(Code::MessageLost, message.into())]);

        let all = crate::health::findings(&scene.control, &scene.reports);
        let advice = Adviser::new(&scene.control, &scene.reports, &all).advice(&all[0]);
        assert_eq!(
            advice.command.as_deref(),
            Some("dagctl mail repair --plan"),
            "without a backup"
        );

        scene.copy("DB1", 1).damage = Some(DamageReport::default());
        assert_eq!(found(&scene), []);
    }

    #[test]
    fn a_repair_in_progress_is_no_finding_but_one_that_waits_is() {
        let mut scene = Scene::new("A1 A2 A3", &["DB1"]);
        let mut damage = DamageReport { unrepaired: 2, ..DamageReport::default() };
        scene.copy("DB1", 2).damage = Some(damage.clone());
        assert_eq!(found(&scene), []);
        (damage.awaited, damage.is_disk_failing) = (2, true);
        scene.copy("DB1", 2).damage = Some(damage);
        let codes: Vec<Code> = found(&scene).into_iter().map(|(code, _)| code).collect();
        assert_eq!(codes, [Code::BodiesUnrepaired, Code::DiskFailing]);
    }
}
