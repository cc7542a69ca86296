//! What is told of folders: LIST, LSUB, STATUS and the quota.

use std::collections::{BTreeMap, BTreeSet};

use dag_client::v1::query::Condition;
use dag_client::v1::{
    Folder, GetQuotaRequest, ListFoldersRequest, ListSubscriptionsRequest, QuotaResource,
    SpecialUse, SystemFlag,
};
use futures::future::join_all;

use super::code::Code;
use super::command::List;
use super::failure::{Failure, Result};
use super::namespace::mailbox_id;
use super::session::Session;
use crate::account::{self, Account, Listing};
use crate::folders::{self, composed};

/// RFC 6154, RFC 8457.
pub const USES: [(SpecialUse, &str); 8] = [
    (SpecialUse::Archive, "\\Archive"),
    (SpecialUse::Drafts, "\\Drafts"),
    (SpecialUse::Junk, "\\Junk"),
    (SpecialUse::Sent, "\\Sent"),
    (SpecialUse::Trash, "\\Trash"),
    (SpecialUse::Important, "\\Important"),
    (SpecialUse::All, "\\All"),
    (SpecialUse::Flagged, "\\Flagged"),
];

/// The folders that a LIST can show, by their paths with the prefix. Each has the position of its account.
type Visible = BTreeMap<String, (usize, Folder)>;

impl<'a> Session<'a> {
    pub async fn list(&mut self, list: List) -> Result<()> {
        let separator = self.naming().separator();
        if list.patterns == [""] && !list.only_subscribed {
            self.connection.line(format_args!(r#"* LIST (\Noselect) "{separator}" """#));
            return Ok(());
        }
        let pattern = |it| self.naming().unify(&self.decoded(&format!("{}{it}", list.reference)));
        let patterns = Vec::from_iter(list.patterns.iter().map(|it| composed(&pattern(it))));
        let (accounts, folders) = self.visible(&patterns, !list.only_subscribed).await?;
        let with_names = list.only_subscribed || (list.shows_subscribed && accounts.len() > 1);
        let subscribed = self.subscribed(&folders, with_names).await?;
        let is_shared = |(_, (account, _)): &(&String, &(usize, Folder))| *account > 0;
        let above_shared = folders.iter().filter(is_shared).flat_map(|(path, _)| ancestors(path));
        let prefix = self.naming().prefix().strip_suffix('/');
        let levels = BTreeSet::from_iter(above_shared.chain(prefix));
        let with_children: BTreeSet<&str> =
            folders.keys().flat_map(|path| ancestors(path)).collect();
        // LSUB shows a parent for what `%` does not reach (RFC 3501 6.3.9).
        let shows_parents = list.recursive || (list.is_lsub && patterns[0].ends_with('%'));
        let parents: BTreeSet<&str> =
            subscribed.iter().filter(|_| shows_parents).flat_map(|path| ancestors(path)).collect();
        let is_matched = |path: &str| {
            let path = composed(path);
            patterns.iter().any(|pattern| matches(pattern, &path))
        };
        // RFC 5258 3.5: a parent is listed only for a subscription that is not listed itself.
        let mut needed = BTreeSet::new();
        for path in subscribed.iter().filter(|_| shows_parents) {
            tokio::task::consume_budget().await;
            if list.is_lsub || !is_matched(path) {
                needed.extend(ancestors(path));
            }
        }
        let chosen: BTreeSet<&str> = match list.only_subscribed {
            true => subscribed.iter().map(String::as_str).chain(needed).collect(),
            false => folders.keys().map(String::as_str).chain(levels.iter().copied()).collect(),
        };
        for path in chosen {
            tokio::task::consume_budget().await;
            let (found, is_subscribed) = (folders.get(path), subscribed.contains(path));
            let folder = found.map(|(_, folder)| folder);
            let special = USES
                .iter()
                .find(|it| folder.is_some_and(|folder| folder.special_use() == it.0))
                .map(|it| it.1);
            if (list.only_special && special.is_none()) || !is_matched(path) {
                continue;
            }
            let attributes = [
                (list.is_lsub && (folder.is_none() || !is_subscribed)).then_some("\\Noselect"),
                // Clients without LIST-EXTENDED know only the first.
                (!list.is_lsub && folder.is_none()).then_some(if levels.contains(path) {
                    "\\Noselect"
                } else {
                    "\\NonExistent"
                }),
                (list.shows_subscribed && is_subscribed).then_some("\\Subscribed"),
                (!list.is_lsub).then_some(if with_children.contains(path) {
                    "\\HasChildren"
                } else {
                    "\\HasNoChildren"
                }),
                special,
            ];
            let (verb, attributes) = (
                if list.is_lsub { "LSUB" } else { "LIST" },
                attributes.into_iter().flatten().collect::<Vec<_>>().join(" "),
            );
            let more = if list.recursive && parents.contains(path) {
                r#" ("CHILDINFO" ("SUBSCRIBED"))"#
            } else {
                ""
            };
            let name = self.quoted(path);
            self.connection.line(format!("* {verb} ({attributes}) \"{separator}\" {name}{more}"));
            if let Some((account, folder)) = found
                .filter(|_| !list.status.is_empty() && (is_subscribed || !list.only_subscribed))
                && accounts[*account].may(folder, 'r')
            {
                match self.tell_status(&accounts[*account], &name, folder, &list.status).await {
                    // RFC 5819 2.
                    Err(Failure::No(..)) if *account > 0 => {}
                    told => told?,
                }
            }
            self.connection.flush_if_full().await?;
        }
        Ok(())
    }

    /// The user's own folders, and those of the sharers that the patterns can reach.
    async fn visible(
        &mut self,
        patterns: &[String],
        may_narrow: bool,
    ) -> Result<(Vec<Account<'a>>, Visible)> {
        let (gateway, own) = (self.gateway, self.account.own());
        let reaches = |root: &str| {
            patterns.iter().any(|pattern| {
                let fixed = pattern.split(['*', '%']).next().unwrap_or_default();
                !root.is_empty() && (root.starts_with(fixed) || fixed.starts_with(root))
            })
        };
        let mut request = ListFoldersRequest { read: own.read.clone(), ..Default::default() };
        if let [path] = patterns
            && may_narrow
            && !path.contains(['*', '%'])
            && self.naming().prefix().is_empty()
        {
            (request.path, request.with_first_subfolder) = (path.clone(), true);
        }
        let Listing { folders, mut sharers, has_more_sharers: mut is_partial } =
            if reaches(&gateway.shared_prefix) {
                own.with_sharers(ListFoldersRequest::default(), self.by_local_part()).await?
            } else {
                let listed = folders::list_as(&own.client, own.place, request).await;
                let folders = listed.map_err(account::Error::of_read)?;
                Listing { folders, sharers: Vec::new(), has_more_sharers: false }
            };
        sharers.retain(|it| {
            let root = format!("{}{}", gateway.shared_prefix, it.name);
            reaches(&root) && !folders.contains_key(&root)
        });
        let mut visible = Visible::new();
        for (path, folder) in folders {
            self.note_listed(&own, &folder);
            visible.insert(self.prefixed(&path), (0, folder));
        }
        let visits = Vec::from_iter(sharers.iter().map(|it| own.visit(it)));
        let listings = visits.iter().map(|it| gateway.outages.read(it.place, it.folders()));
        for (at, listed) in join_all(listings).await.into_iter().enumerate() {
            let folders = match listed {
                Ok(Ok(folders)) => folders,
                Ok(Err(account::Error::Refused(account::Refusal::NotFound, _))) => continue,
                _ => {
                    is_partial = true;
                    continue;
                }
            };
            for (path, folder) in folders {
                // These two are the owner's.
                let folder = Folder { special_use: 0, subscribed: false, ..folder };
                visible.insert(self.path_in(&visits[at], &path), (at + 1, folder));
            }
        }
        if is_partial {
            // An untagged NO is a warning (RFC 9051 7.1.2).
            self.connection.line("* NO [UNAVAILABLE] some shared folders cannot be listed");
        }
        Ok(([vec![own], visits].concat(), visible))
    }

    /// The LIST response that tells the name of a folder which the client has written differently (RFC 9051 6.3.9.7).
    pub fn listed(&self, stored: &str, given: &str) -> String {
        let line = format!("* LIST () \"{}\" {}", self.naming().separator(), self.name(stored));
        if stored == given { line } else { format!("{line} (\"OLDNAME\" ({}))", self.name(given)) }
    }

    /// `with_names` adds the names that are none of the user's own folders.
    async fn subscribed(&self, folders: &Visible, with_names: bool) -> Result<BTreeSet<String>> {
        let own = folders.iter().filter(|(_, (_, folder))| folder.subscribed);
        let mut all = BTreeSet::from_iter(own.map(|(path, _)| path.clone()));
        if with_names {
            let own = self.account.own();
            let request = ListSubscriptionsRequest { mailbox: None, read: own.read.clone() };
            let names = own.client.subscriptions(own.place.mailbox, request).await;
            let names = names.map_err(account::Error::of_read)?.paths;
            all.extend(names.iter().map(|path| self.prefixed(path)));
        }
        Ok(all)
    }

    pub async fn status(&mut self, name: &str, items: &[&'static str]) -> Result<()> {
        let path = self.path(name);
        let (account, folder) = self.folder(&path, Code::NonExistent).await?;
        account.demand(&folder, "r")?;
        self.note_listed(&account, &folder);
        if items.contains(&"APPENDLIMIT") {
            self.account.read_size_limit().await;
        }
        self.tell_status(&account, &self.name(&path), &folder, items).await
    }

    async fn tell_status(
        &mut self,
        account: &Account<'_>,
        name: &str,
        folder: &Folder,
        items: &[&'static str],
    ) -> Result<()> {
        // No message may arrive below a UIDNEXT that a client knows. Synchronising ensures that.
        let synchronised = match folder.adopts_uids && items.contains(&"UIDNEXT") {
            true => account.sync(folder, folder.highest_modseq).await?.folder,
            false => None,
        };
        let (folder, mut told) = (synchronised.as_ref().unwrap_or(folder), Vec::new());
        for &item in items {
            let value = match item {
                "MESSAGES" => folder.exists,
                "UIDNEXT" => folder.uid_next.into(),
                "UIDVALIDITY" => folder.uid_validity.into(),
                "UNSEEN" => folder.unseen,
                "DELETED" => folder.deleted,
                "SIZE" => folder.size_bytes,
                "APPENDLIMIT" => self.account.size_limit(),
                "HIGHESTMODSEQ" => {
                    self.use_condstore();
                    folder.highest_modseq.max(1)
                }
                "DELETED-STORAGE" if folder.deleted > 0 => account
                    .query(folder, Condition::Flags(SystemFlag::Deleted as u32))
                    .await?
                    .size_bytes
                    .div_ceil(1_024),
                _ => 0,
            };
            told.push(if item == "MAILBOXID" {
                format!("{item} ({})", mailbox_id(account, &folder.folder_id))
            } else {
                format!("{item} {value}")
            });
        }
        self.connection.line(format!("* STATUS {name} ({})", told.join(" ")));
        Ok(())
    }

    /// RFC 9208. The user's own folders have the root `""`, or none where nothing is limited.
    pub async fn quota(&mut self, of_folder: Option<&str>) -> Result<()> {
        let own = self.account.own();
        let request = GetQuotaRequest { mailbox: None, read: own.read.clone() };
        let quotas = match of_folder {
            Some(name) if self.locate(&self.path(name)).await?.is_shared() => Vec::new(),
            _ => {
                let read = own.client.quota(own.place.mailbox, request).await;
                read.map_err(account::Error::of_read)?.quotas
            }
        };
        let limits = quotas.iter().filter(|it| it.limit > 0).filter_map(|it| match it.resource() {
            QuotaResource::Storage => {
                Some(format!("STORAGE {} {}", it.used.div_ceil(1_024), it.limit / 1_024))
            }
            QuotaResource::Message => Some(format!("MESSAGE {} {}", it.used, it.limit)),
            QuotaResource::Mailbox => Some(format!("MAILBOX {} {}", it.used, it.limit)),
            _ => None,
        });
        let limits = limits.collect::<Vec<_>>().join(" ");
        if let Some(name) = of_folder {
            self.connection.line(format!(
                "* QUOTAROOT {}{}",
                self.name(&self.path(name)),
                if limits.is_empty() { "" } else { " \"\"" }
            ));
        }
        if !limits.is_empty() || of_folder.is_none() {
            self.connection.line(format_args!("* QUOTA \"\" ({limits})"));
        }
        Ok(())
    }
}

pub fn ancestors(path: &str) -> impl Iterator<Item = &str> {
    path.match_indices('/').map(|(end, _)| &path[..end])
}

/// `*` stands for anything, `%` for anything within a level. It never backtracks.
fn matches(pattern: &str, path: &str) -> bool {
    // Whether the pattern so far matches the first so many bytes.
    let mut reached: Vec<bool> = (0..=path.len()).map(|length| length == 0).collect();
    for sign in pattern.bytes() {
        if matches!(sign, b'*' | b'%') {
            path.bytes().enumerate().for_each(|(at, byte)| {
                reached[at + 1] |= reached[at] && (sign == b'*' || byte != b'/')
            });
        } else {
            path.bytes()
                .enumerate()
                .rev()
                .for_each(|(at, byte)| reached[at + 1] = reached[at] && byte == sign);
            reached[0] = false;
        }
        if !reached.contains(&true) {
            break;
        }
    }
    reached[path.len()]
}

#[cfg(test)]
mod tests {
    use super::*;

    /// RFC 9051 6.3.9.
    #[test]
    fn a_star_crosses_levels_and_a_percent_sign_does_not() {
        for (pattern, matched, other) in [
            ("*", &["", "a", "a/b/c"][..], &[][..]),
            ("%", &["a", "a b"], &["a/b"]),
            ("a/%", &["a/b", "a/bc"], &["a", "a/b/c", "ab/c"]),
            ("%/%", &["a/b"], &["a", "a/b/c"]),
            ("a*c", &["ac", "a/b/c", "acc"], &["a/cb", "bac"]),
            ("a%c", &["ac", "abc"], &["a/c"]),
            ("%*%b", &["b", "a/a/b"], &["b/a"]),
            ("gr%n", &["grün"], &["Grün"]),
            ("a", &["a"], &["", "A", "ab", "a/b"]),
        ] {
            matched.iter().for_each(|path| assert!(matches(pattern, path), "{pattern} {path}"));
            other.iter().for_each(|path| assert!(!matches(pattern, path), "{pattern} {path}"));
        }
        assert!(!matches(&("*a".repeat(200) + "b"), &"a".repeat(1_000)));
    }

    #[test]
    fn ancestors_are_listed_from_the_top() {
        assert!(ancestors("a/b/c").eq(["a", "a/b"]) && ancestors("a").next().is_none());
    }
}
