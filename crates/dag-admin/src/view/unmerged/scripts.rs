//! The changes of Sieve scripts.

use dag_api::admin::v1::UnmergedChange;
use directory::report::ChangeKind;

use super::remedy::{Explanation, by_hand, operands, with};
use crate::manifest::Manifest;

/// Returns `None` if the change is in effect.
pub(super) fn explain(
    kind: ChangeKind,
    change: &UnmergedChange,
    mailbox: Option<&Manifest>,
) -> Option<Explanation> {
    let UnmergedChange { address, number, text: name, .. } = change;
    let words = operands([address.as_str(), name.as_str()]);
    let is_active = |it: &Manifest| it.active_script.as_deref().unwrap_or_default() == name;
    Some(match kind {
        _ if address.is_empty() => {
            let done = if *number == 0 { "removed" } else { "saved" };
            by_hand(
                &format!("the operator's script \"{name}\" was {done}"),
                "Repeat it with `dagctl sieve`.",
            )
        }
        ChangeKind::ActiveScript if mailbox.is_some_and(is_active) => return None,
        ChangeKind::ActiveScript if name.is_empty() => with(
            "filtering was turned off",
            format!("sieve deactivate {}", operands([address.as_str()])),
        ),
        ChangeKind::ActiveScript => {
            with(&format!("the script \"{name}\" was activated"), format!("sieve activate {words}"))
        }
        _ if *number != 0 => by_hand(
            &format!("the script \"{name}\" was saved"),
            format!(
                "That text is kept as an inactive script, \"{}\".",
                mailbox::name_beside(name, 1)
            ),
        ),
        _ if mailbox.is_some_and(|it| !it.scripts.contains_key(name)) => return None,
        _ => with(&format!("the script \"{name}\" was removed"), format!("sieve remove {words}")),
    })
}
