//! What is told of folders: LIST, LSUB, STATUS and the quota.

use std::collections::BTreeSet;

use dag_client::v1::query::Condition;
use dag_client::v1::{
    Folder, GetQuotaRequest, ListSubscriptionsRequest, QuotaResource, SpecialUse, SystemFlag,
};

use super::code::Code;
use super::command::List;
use super::failure::Result;
use super::session::Session;
use crate::account;
use crate::folders::{Folders, composed};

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

impl Session<'_> {
    pub async fn list(&mut self, list: List) -> Result<()> {
        if list.patterns == [""] && !list.only_subscribed {
            self.connection.line(r#"* LIST (\Noselect) "/" """#);
            return Ok(());
        }
        let patterns: Vec<String> = list
            .patterns
            .iter()
            .map(|it| composed(&self.path(&format!("{}{it}", list.reference))))
            .collect();
        let folders = match &patterns[..] {
            [path] if !list.only_subscribed && !path.contains(['*', '%']) => {
                self.account.folders_around(path).await?
            }
            _ => self.account.folders().await?,
        };
        folders.values().for_each(|folder| self.note_listed(folder));
        let subscribed = self.subscribed(&folders, list.only_subscribed).await?;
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
            false => folders.keys().map(String::as_str).collect(),
        };
        for path in chosen {
            tokio::task::consume_budget().await;
            let (folder, is_subscribed) = (folders.get(path), subscribed.contains(path));
            let special = USES
                .iter()
                .find(|it| folder.is_some_and(|folder| folder.special_use() == it.0))
                .map(|it| it.1);
            if (list.only_special && special.is_none()) || !is_matched(path) {
                continue;
            }
            let attributes = [
                (list.is_lsub && (folder.is_none() || !is_subscribed)).then_some("\\Noselect"),
                (!list.is_lsub && folder.is_none()).then_some("\\NonExistent"),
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
            self.connection
                .line(format!("* {verb} ({attributes}) \"/\" {}{more}", self.name(path)));
            if let Some(folder) = folder
                .filter(|_| !list.status.is_empty() && (is_subscribed || !list.only_subscribed))
            {
                self.tell_status(path, folder, &list.status).await?;
            }
            self.connection.flush_if_full().await?;
        }
        Ok(())
    }

    /// The LIST response that tells the name of a folder which the client has written differently (RFC 9051 6.3.9.7).
    pub fn listed(&self, stored: &str, given: &str) -> String {
        let line = format!("* LIST () \"/\" {}", self.name(stored));
        if stored == given { line } else { format!("{line} (\"OLDNAME\" ({}))", self.name(given)) }
    }

    async fn subscribed(&self, folders: &Folders, with_gone: bool) -> Result<BTreeSet<String>> {
        let mut all: BTreeSet<String> =
            folders.iter().filter(|(_, it)| it.subscribed).map(|(path, _)| path.clone()).collect();
        if with_gone {
            let request =
                ListSubscriptionsRequest { mailbox: None, read: self.account.read.clone() };
            all.extend(
                self.account
                    .client
                    .subscriptions(self.account.place.mailbox, request)
                    .await
                    .map_err(account::Error::of_read)?
                    .paths,
            );
        }
        Ok(all)
    }

    pub async fn status(&mut self, name: &str, items: &[&'static str]) -> Result<()> {
        let path = self.path(name);
        let folder = self.folder(&path, Code::NonExistent).await?;
        self.note_listed(&folder);
        if items.contains(&"APPENDLIMIT") {
            self.account.read_size_limit().await;
        }
        self.tell_status(&path, &folder, items).await
    }

    async fn tell_status(
        &mut self,
        path: &str,
        folder: &Folder,
        items: &[&'static str],
    ) -> Result<()> {
        // No message may arrive below a UIDNEXT that a client knows. Synchronising ensures that.
        let synchronised = match folder.adopts_uids && items.contains(&"UIDNEXT") {
            true => self.account.sync(folder, folder.highest_modseq).await?.folder,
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
                "DELETED-STORAGE" if folder.deleted > 0 => self
                    .account
                    .query(folder, Condition::Flags(SystemFlag::Deleted as u32))
                    .await?
                    .size_bytes
                    .div_ceil(1_024),
                _ => 0,
            };
            told.push(if item == "MAILBOXID" {
                format!("{item} ({})", folder.folder_id)
            } else {
                format!("{item} {value}")
            });
        }
        self.connection.line(format!("* STATUS {} ({})", self.name(path), told.join(" ")));
        Ok(())
    }

    /// RFC 9208. All folders have the root `""`, or none where nothing is limited.
    pub async fn quota(&mut self, of_folder: Option<&str>) -> Result<()> {
        let request = GetQuotaRequest { mailbox: None, read: self.account.read.clone() };
        let quotas = self
            .account
            .client
            .quota(self.account.place.mailbox, request)
            .await
            .map_err(account::Error::of_read)?
            .quotas;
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
