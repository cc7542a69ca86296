//! What addresses, forwards and domains mean for each other, as warnings for the commands that change them.

use std::collections::{HashMap, HashSet};

pub use active_manager::control::deferral::PERIOD_MS as DEFERRAL_MS;
use dag_client::v1::Forward;
use directory::accounts::release::without_detail;

use crate::accounts::{folded, key};

/// A set of addresses, which matches all their spellings and their `+detail` forms.
pub struct AddressSet(HashSet<String>);

impl AddressSet {
    /// The set of these addresses.
    pub fn of(addresses: impl IntoIterator<Item = impl AsRef<str>>) -> Self {
        Self(addresses.into_iter().map(|address| key(address.as_ref())).collect())
    }

    /// Whether an address is one of them.
    pub fn has(&self, address: &str) -> bool {
        let address = key(address);
        self.0.contains(&address) || without_detail(&address).is_some_and(|it| self.0.contains(&it))
    }

    /// Whether a forward has one of them as its source or as a target.
    pub fn is_named_by(&self, forward: &Forward) -> bool {
        self.has(&forward.source) || forward.targets.iter().any(|target| self.has(target))
    }
}

/// The [`key`] of an address's domain.
pub fn domain_key(address: &str) -> String {
    key(address.rsplit('@').next().unwrap_or_default())
}

/// A forward in the words of a warning.
pub fn described(forward: &Forward) -> String {
    format!("the forward of {} to {}", forward.source, forward.targets.join(", "))
}

/// Whether a forward leaves a copy in its source's mailbox.
fn keeps_copy(forward: &Forward) -> bool {
    let source = key(&forward.source);
    forward.targets.iter().any(|target| key(target) == source)
}

/// A warning for each of these addresses whose forward keeps no copy in its mailbox.
pub fn diversions(forwards: &[Forward], addresses: &AddressSet) -> Vec<String> {
    let own = forwards.iter().filter(|it| addresses.has(&it.source) && !keeps_copy(it));
    own.map(|Forward { source, .. }| {
        format!("the mail for {source} is forwarded, and its mailbox receives no copy")
    })
    .collect()
}

/// The warnings for addresses that get a mailbox: the forwards that name them already, and what Postfix cannot look up.
pub fn arrivals(forwards: &[Forward], addresses: &[impl AsRef<str>]) -> Vec<String> {
    let set = AddressSet::of(addresses);
    let mut warnings = diversions(forwards, &set);
    for forward in forwards {
        let listed = forward.targets.iter().find(|target| set.has(target));
        if let Some(address) = listed {
            let forward = described(forward);
            warnings.push(format!("{forward} exists already, and now applies to {address}"));
        }
    }
    warnings.extend(addresses.iter().filter_map(|address| folding_warning(address.as_ref())));
    warnings
}

/// What became of the forwards when these addresses left their mailbox, and which still name them.
pub fn departures(before: &[Forward], after: &[Forward], addresses: &AddressSet) -> Vec<String> {
    let old: HashMap<&str, &Forward> = before.iter().map(|it| (&*it.source, it)).collect();
    let sources: HashSet<&str> = after.iter().map(|it| &*it.source).collect();
    let removed = before.iter().filter(|it| !sources.contains(&*it.source));
    let mut notes: Vec<String> =
        removed.map(|it| format!("{} was removed", described(it))).collect();
    for forward in after {
        let Forward { source, targets } = forward;
        if old.get(&**source) != Some(&forward) {
            notes.push(format!("the forward of {source} now goes to {}", targets.join(", ")));
        } else if addresses.is_named_by(forward) {
            notes.push(format!(
                "{} stays, and would apply to the address's next owner; change it with `dagctl \
                 forward set` or `dagctl forward remove`",
                described(forward)
            ));
        }
    }
    notes
}

/// The aliases whose mail stays in a mailbox although that of its primary address does not. `addresses` has the primary
/// address first, and `forward_of` finds a forward by the [`key`] of its source.
pub fn unforwarded_aliases<'a, 'f>(
    addresses: &'a [String],
    forward_of: impl Fn(&str) -> Option<&'f Forward>,
) -> Vec<&'a str> {
    let Some((primary, aliases)) = addresses.split_first() else { return Vec::new() };
    let Some(forward) = forward_of(&key(primary)) else { return Vec::new() };
    let own = AddressSet::of(addresses);
    if forward.targets.iter().any(|target| own.has(target)) {
        return Vec::new();
    }
    let source = |alias: &str| {
        key(alias.strip_prefix('*').filter(|it| it.starts_with('@')).unwrap_or(alias))
    };
    aliases
        .iter()
        .map(String::as_str)
        .filter(|alias| forward_of(&source(alias)).is_none())
        .collect()
}

/// The warning about [`unforwarded_aliases`], if there are any.
pub fn alias_warning(forwards: &[Forward], addresses: &[String]) -> Option<String> {
    let aliases =
        unforwarded_aliases(addresses, |it| forwards.iter().find(|f| key(&f.source) == it));
    let (first, primary) = (aliases.first()?, addresses.first()?);
    Some(format!(
        "the forward of {primary} does not cover {}, whose mail stays in the mailbox; use `dagctl \
         forward add {first} {primary}`",
        aliases.join(", ")
    ))
}

/// The address that Postfix looks up instead of this one, if that is another. It applies Unicode's full case folding,
/// which also replaces ß, a final sigma and ligatures.
pub fn folded_by_postfix(address: &str) -> Option<String> {
    if address.is_ascii() {
        return None;
    }
    let address = folded(address);
    let fold = |letter: char| match letter {
        // The dotless i has no folding, although it has a capital.
        '\u{131}' => letter.to_string(),
        _ => letter.to_uppercase().flat_map(char::to_lowercase).collect(),
    };
    Some(folded(&address.chars().map(fold).collect::<String>())).filter(|it| *it != address)
}

/// The warning about an address that Postfix takes for another.
pub fn folding_warning(address: &str) -> Option<String> {
    let other = folded_by_postfix(address)?;
    let advice = if domain_key(address) == domain_key(&other) {
        format!("give {other} the same mailbox or forward")
    } else {
        format!("only the form {} works", key(address))
    };
    Some(format!("Postfix looks {address} up as {other}, and does not find it; {advice}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn forward(source: &str, targets: &str) -> Forward {
        Forward { source: source.into(), targets: targets.split(' ').map(Into::into).collect() }
    }

    #[test]
    fn postfix_folds_more_than_lower_case() {
        for (address, expected) in [
            ("Wei\u{df}@example.org", Some("weiss@example.org")),
            ("u@stra\u{df}e.test", Some("u@strasse.test")),
            ("\u{3bf}\u{3c2}@example.org", Some("\u{3bf}\u{3c3}@example.org")),
            ("J\u{d6}rg@b\u{fc}cher.test", None),
            ("\u{131}s\u{131}k@example.org", None),
        ] {
            assert_eq!(folded_by_postfix(address).as_deref(), expected, "{address}");
        }
        assert!(folding_warning("u@stra\u{df}e.test").unwrap().contains("u@xn--strae-oqa.test"));
    }

    #[test]
    fn a_forward_that_stays_is_reported_like_one_that_changes() {
        let before =
            [forward("cat@x", "cat@x p@y"), forward("all@x", "Cat+a@x b@x"), forward("o@x", "b@x")];
        let cat = AddressSet::of(["cat@x"]);
        let stayed = departures(&before, &before, &cat);
        assert!(stayed.len() == 2 && stayed.iter().all(|it| it.contains("stays")), "{stayed:?}");
        assert_eq!(
            departures(&before, &[forward("all@x", "b@x"), forward("o@x", "b@x")], &cat),
            [
                "the forward of cat@x to cat@x, p@y was removed",
                "the forward of all@x now goes to b@x"
            ]
        );
    }

    #[test]
    fn an_alias_needs_a_forward_if_the_mailbox_keeps_no_copy() {
        let addresses = ["bob@x".to_owned(), "b@x".to_owned()];
        assert!(alias_warning(&[forward("bob@x", "p@y")], &addresses).is_some());
        assert!(alias_warning(&[forward("bob@x", "p@y b@x")], &addresses).is_none());
        assert!(
            alias_warning(&[forward("bob@x", "p@y"), forward("b@x", "bob@x")], &addresses)
                .is_none()
        );
    }
}
