//! From another server's access control lists to ours.
//!
//! Dovecot lets a user's entry replace those of groups, and a group's replace that of `anyone`. Here they add up, so a
//! narrower entry also gets a denial of what it lacks. Nobody gains a right by the import.

use std::collections::{BTreeMap, BTreeSet};

use dag_client::Error;
use dag_client::v1::ResolveAddressRequest;

use super::Heir;
use crate::import::report::Report;

/// Each identifier with its letters, as GETACL shows them.
pub type Entries = BTreeMap<String, String>;

const LETTERS: &str = "lrswipkxtea";

/// Dovecot's order of precedence.
fn rank(grantee: &str) -> u8 {
    if grantee == "anyone" { 0 } else { 2 - u8::from(grantee.starts_with('$')) }
}

/// Our letters, in our order. The obsolete ones count only without their successors (RFC 4314 2.1.1).
fn letters(given: &str) -> String {
    let is_old = !given.contains(['k', 'x', 't', 'e']);
    let given = if is_old { given.replace('c', "kx").replace('d', "te") } else { given.into() };
    LETTERS.chars().filter(|it| given.contains(*it)).collect()
}

fn with_denials(mut entries: Entries) -> Entries {
    let grants = Vec::from_iter(entries.clone().into_iter().filter(|it| !it.0.starts_with('-')));
    for (grantee, own) in &grants {
        let wider = grants.iter().filter(|(other, _)| rank(other) < rank(grantee));
        let lacking = wider.flat_map(|(_, it)| it.chars()).filter(|it| !own.contains(*it));
        let denial = entries.entry(format!("-{grantee}")).or_default();
        *denial = letters(&String::from_iter(denial.chars().chain(lacking)));
    }
    entries.retain(|_, letters| !letters.is_empty());
    entries
}

impl Heir<'_> {
    /// The entries by the names that the nodes show, without the owner's.
    pub(super) async fn translate(
        &self,
        path: &str,
        entries: Entries,
        report: &mut Report,
    ) -> Result<Entries, Error> {
        let (mut ours, owner) = (Entries::new(), self.primary(self.address).await?);
        for (identifier, given) in entries {
            let (sign, name) =
                identifier.strip_prefix('-').map_or(("", &*identifier), |it| ("-", it));
            let name = match name {
                "owner" => continue,
                "anyone" | "authenticated" | "anonymous" => "anyone".into(),
                _ if name.starts_with(['!', '#']) => {
                    // It may take rights away, so the others must not apply without it.
                    let why =
                        format!("the identifier {name} has no equivalent, so none is imported");
                    report.leave(format!("the rights on {path}"), why);
                    return Ok(Entries::new());
                }
                _ if name.starts_with('$') => name.to_lowercase(),
                login => self.primary(self.addresses.get(login).map_or(login, |it| it)).await?,
            };
            if name != owner {
                ours.insert(format!("{sign}{name}"), letters(&given));
            }
        }
        Ok(with_denials(ours))
    }

    async fn primary(&self, user: &str) -> Result<String, Error> {
        let domain = self.address.rsplit('@').next().unwrap_or_default();
        let address = if user.contains('@') { user.into() } else { format!("{user}@{domain}") };
        let request = ResolveAddressRequest { address: address.clone(), ..Default::default() };
        let found = self.client.resolve_address(request).await?.mailbox_address;
        Ok(if found.is_empty() { address } else { found }.to_lowercase())
    }
}

/// The users who must move together, from each owner with the grantees. `anyone` and groups stand for their members.
pub fn together<'a>(
    shares: impl Iterator<Item = (&'a str, &'a BTreeSet<String>)>,
) -> Vec<BTreeSet<String>> {
    let mut groups: Vec<BTreeSet<String>> = Vec::new();
    for (owner, grantees) in shares.filter(|(_, grantees)| !grantees.is_empty()) {
        let domain = owner.rsplit('@').next().unwrap_or_default();
        let named =
            |it: &String| if it.contains('@') { it.clone() } else { format!("{it} of {domain}") };
        let mut group =
            BTreeSet::from_iter(grantees.iter().map(named).chain([owner.to_lowercase()]));
        let known = Vec::from_iter(groups.extract_if(.., |it| !it.is_disjoint(&group)));
        group.extend(known.into_iter().flatten());
        groups.push(group);
    }
    groups
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nobody_gains_a_right_that_a_narrower_entry_has_kept_from_them() {
        let entries =
            |all: &[(&str, &str)]| all.iter().map(|it| (it.0.into(), it.1.into())).collect();
        let theirs = [("anyone", "lr"), ("$staff", "lrw"), ("ben", "l"), ("eve", "")];
        let ours = [&theirs[..3], &[("-ben", "rw"), ("-eve", "lrw")]].concat();
        assert_eq!(with_denials(entries(&theirs)), entries(&ours));
        assert_eq!([letters("dlc"), letters("lkcd")], ["lkxte", "lk"]);
    }

    #[test]
    fn users_who_share_with_a_common_one_move_together() {
        let grantees = ["c@x", "c@x", "anyone"].map(|it| BTreeSet::from([it.to_owned()]));
        let groups = together(["a@x", "b@x", "d@x"].into_iter().zip(&grantees));
        let groups = Vec::from_iter(groups.into_iter().map(|it| Vec::from_iter(it).join(", ")));
        assert_eq!(groups, ["a@x, b@x, c@x", "anyone of x, d@x"]);
    }
}
