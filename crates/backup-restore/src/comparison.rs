//! Compares a restored mailbox, as a client sees it, with its saved rows.

use std::collections::BTreeMap;

use backup::Repository;
use dag_admin::folders::path;
use dag_admin::manifest::{ItemEntry, Manifest, Settings, fetch_item};
use dag_admin::snapshots::millis;
use dag_client::Client;
use dag_client::v1::{Folder, MessageMeta};
use dag_types::MailboxId;
use futures::stream::{self, StreamExt as _, TryStreamExt as _};
use mailbox::backup::held_messages;
use mailbox::lost_numbers::lacks_room;
use mailbox::map_view::MapView;
use mailbox::{Fault, query};

use crate::saved::rows::{self, Rows};
use crate::source::Saved;

/// The messages that are fetched concurrently.
const FETCHES: usize = 16;

/// What must be equal about a message.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Message {
    hash: Vec<u8>,
    size: u64,
    flags: u32,
    /// In lower case, and sorted.
    keywords: Vec<String>,
    internal_date_ms: u64,
}

impl Message {
    fn of(listed: &MessageMeta) -> Self {
        let mut keywords: Vec<_> =
            listed.keywords.iter().map(|it| it.to_ascii_lowercase()).collect();
        keywords.sort_unstable();
        let internal_date_ms = listed.internal_date.as_ref().map_or(0, millis);
        let (hash, size, flags) = (listed.blake3.to_vec(), listed.size, listed.system_flags);
        Self { hash, size, flags, keywords, internal_date_ms }
    }
}

/// What must be equal about a folder.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Contents {
    uid_validity: u32,
    uid_next: u32,
    messages: BTreeMap<u32, Message>,
}

/// The folders of a mailbox, by their paths.
type Folders = BTreeMap<String, Contents>;

/// What was compared.
#[derive(Debug, Clone, Copy, Default)]
pub struct Compared {
    /// The number of messages.
    pub messages: u64,
    /// Their total size.
    pub size_bytes: u64,
}

/// Reads every message of a restored mailbox. The error describes the first difference.
pub async fn compare(
    mailbox: &Saved,
    repository: &Repository,
    client: &Client,
) -> Result<Compared, String> {
    let (mut saved, mut held) = (Folders::new(), Vec::new());
    for state in mailbox.states() {
        let rows = repository.mailbox_of(state.point, &state.entry).await;
        let view = rows.map_err(|error| error.to_string())?.view;
        if state.entry.mailbox.is_holding {
            let messages = held_messages(&view, mailbox.id, 0, usize::MAX);
            held.extend(
                messages
                    .map_err(|it| it.to_string())?
                    .into_iter()
                    .map(|it| it.email.blake3.to_vec()),
            );
        } else {
            saved = saved_folders(Rows { view: &view, id: mailbox.id })
                .map_err(|fault| fault.to_string())?;
            compare_manifests(&view, mailbox.id, client).await?;
        }
    }
    let unreadable =
        |error: dag_client::Error| format!("it cannot be read after its restore: {error}");
    let folders = client.folders(mailbox.id).await.map_err(unreadable)?;
    let (mut restored, mut compared) = (Folders::new(), Compared::default());
    for folder in &folders {
        let contents = read_folder(client, mailbox.id, folder).await.map_err(unreadable)?;
        compared.messages += contents.messages.len() as u64;
        compared.size_bytes += contents.messages.values().map(|it| it.size).sum::<u64>();
        restored.insert(path(folder, &folders), contents);
    }
    for address in &mailbox.addresses {
        let place = client.locate(address).await.map_err(unreadable)?;
        if place.mailbox != mailbox.id {
            return Err(format!("its address {address} leads to another mailbox"));
        }
    }
    difference(&saved, &restored, &held).map_or(Ok(compared), Err)
}

/// Compares everything besides the messages, and reads every recoverable item.
async fn compare_manifests(view: &MapView, id: MailboxId, client: &Client) -> Result<(), String> {
    let said = |failure: dag_admin::failure::Failure| {
        format!("{} {}", failure.what, failure.why.join("; "))
    };
    let saved = Manifest::of_view(view, id).map_err(said)?;
    let restored = Manifest::read(client, id).await.map_err(said)?;
    // The drill's node removes what has expired since the restore point, as any other does.
    let Settings { litigation_hold, retention_ms, quota_recoverable_bytes: quota, .. } =
        restored.settings;
    let is_over_quota =
        quota > 0 && saved.recoverable.iter().map(|it| it.size).sum::<u64>() > quota;
    let may_be_gone = |expunged_ms: u64| {
        let now_ms = backup::millis(jiff::Timestamp::now());
        !litigation_hold && (is_over_quota || expunged_ms.saturating_add(retention_ms) <= now_ms)
    };
    manifest_difference(&saved, &restored, may_be_gone).map_or(Ok(()), Err)?;
    let check =
        async |item: query::Item| match fetch_item(client, id, item.id).await.map_err(said)? {
            Some(content) if blake3::hash(&content) == item.blake3[..] => Ok(()),
            None if may_be_gone(item.deleted.0) => Ok(()),
            _ => Err(format!("the recoverable item {} is missing or has another content", item.id)),
        };
    let items = query::list_items(view, id, None, usize::MAX).map_err(|it| it.to_string())?.items;
    stream::iter(items).map(check).buffer_unordered(FETCHES).try_collect().await
}

/// A later hold stays, the addresses follow the directory, and the sweep of a deleted folder adds recoverable items.
fn manifest_difference(
    saved: &Manifest,
    restored: &Manifest,
    may_be_gone: impl Fn(u64) -> bool,
) -> Option<String> {
    let Manifest {
        format: _,
        mailbox_id: _,
        addresses: _,
        settings,
        folders,
        subscribed_names,
        recoverable,
        scripts,
        active_script,
    } = saved;
    if (scripts, active_script) != (&restored.scripts, &restored.active_script) {
        return Some("it has other scripts, or another active one".to_owned());
    }
    let litigation_hold = settings.litigation_hold || restored.settings.litigation_hold;
    if restored.settings != (Settings { litigation_hold, ..settings.clone() }) {
        return Some("it has other settings, or has lost its hold".to_owned());
    }
    if restored.subscribed_names != *subscribed_names {
        return Some("it has other subscribed names".to_owned());
    }
    if let Some(folder) = folders.iter().find(|folder| !restored.folders.contains(folder)) {
        let how = "is missing, or has other rights, another use or another subscription";
        return Some(format!("the folder {} {how}", folder.path));
    }
    let items = &restored.recoverable;
    let differs = |item: &&ItemEntry| match items.binary_search_by_key(&item.item, |it| it.item) {
        Ok(at) => items[at] != **item,
        Err(_) => !may_be_gone(item.expunged_ms),
    };
    let item = recoverable.iter().find(differs)?;
    Some(format!("the recoverable item {} is missing, or has other flags or times", item.item))
}

/// The hashes and sizes are those of the content that was fetched.
async fn read_folder(
    client: &Client,
    id: MailboxId,
    folder: &Folder,
) -> Result<Contents, dag_client::Error> {
    let fetch = |listed: MessageMeta| async move {
        let content = client.fetch(id, &folder.folder_id, listed.uid).await?.content;
        let hash = blake3::hash(&content).as_bytes().to_vec();
        let message = Message { hash, size: content.len() as u64, ..Message::of(&listed) };
        Ok::<_, dag_client::Error>((listed.uid, message))
    };
    let listed = client.list_all(id, &folder.folder_id).await?;
    let messages = stream::iter(listed).map(fetch).buffer_unordered(FETCHES).try_collect().await?;
    Ok(Contents { uid_validity: folder.uid_validity, uid_next: folder.uid_next, messages })
}

fn saved_folders(rows: Rows<'_>) -> Result<Folders, Fault> {
    let (folders, mut saved) = (rows.folders()?, Folders::new());
    for folder in &folders {
        let listed = rows.messages(rows::number(folder))?;
        let messages = listed.iter().map(|it| (it.uid, Message::of(it))).collect();
        let Folder { uid_validity, uid_next, .. } = *folder;
        saved.insert(path(folder, &folders), Contents { uid_validity, uid_next, messages });
    }
    Ok(saved)
}

/// `held` are the hashes of held messages, which the restore adds under new UIDs unless the mailbox has had them.
fn difference(saved: &Folders, restored: &Folders, held: &[Vec<u8>]) -> Option<String> {
    if let Some(path) = restored.keys().find(|path| !saved.contains_key(*path)) {
        return Some(format!("the folder {path} was not saved"));
    }
    saved.iter().find_map(|(path, saved)| {
        let Some(restored) = restored.get(path) else {
            return Some(format!("the folder {path} is missing"));
        };
        let is_valid = match lacks_room(restored.uid_next) {
            true => restored.uid_validity > saved.uid_validity,
            false => restored.uid_validity == saved.uid_validity,
        };
        if !is_valid || restored.uid_next < saved.uid_next {
            return Some(format!("the folder {path} has another UIDVALIDITY or a lower UIDNEXT"));
        }
        let differs = saved.messages.iter().find_map(|(uid, message)| {
            let how = match restored.messages.get(uid) {
                None => "is missing",
                Some(found) if found.hash != message.hash => "has another content",
                Some(found) if found != message => "has other flags, keywords or dates",
                Some(_) => return None,
            };
            Some((uid, how))
        });
        let is_extra = |(uid, found): &(&u32, &Message)| {
            !saved.messages.contains_key(uid)
                && (**uid < saved.uid_next || !held.contains(&found.hash))
        };
        let extra =
            || restored.messages.iter().find(is_extra).map(|(uid, _)| (uid, "was not saved"));
        differs.or_else(extra).map(|(uid, how)| format!("UID {uid} in {path} {how}"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(hash: u8) -> Message {
        Message {
            hash: vec![hash],
            size: 9,
            flags: 1,
            keywords: vec!["a".into()],
            internal_date_ms: 5,
        }
    }

    #[test]
    fn a_manifest_may_only_gain_a_hold_and_lose_what_has_expired() {
        let item = |item| ItemEntry { item, expunged_ms: item, ..ItemEntry::default() };
        let saved = Manifest {
            folders: vec![Default::default()],
            subscribed_names: vec!["Old".into()],
            recoverable: vec![item(1), item(2)],
            ..Manifest::default()
        };
        let cases: [(fn(&mut Manifest), bool); 8] = [
            (|it| it.settings.litigation_hold = true, false),
            (|it| drop(it.recoverable.remove(0)), false),
            (|it| drop(it.recoverable.remove(1)), true),
            (|it| it.recoverable[0].uid = 5, true),
            (|it| it.settings.quota_bytes = 1, true),
            (|it| it.subscribed_names.clear(), true),
            (|it| it.folders[0].subscribed = true, true),
            (|it| drop(it.folders[0].rights.0.insert("bob".into(), "r".into())), true),
        ];
        for (number, (change, differs)) in cases.into_iter().enumerate() {
            let mut restored = saved.clone();
            change(&mut restored);
            let found = manifest_difference(&saved, &restored, |expunged_ms| expunged_ms == 1);
            assert_eq!(found.is_some(), differs, "{number}");
        }
        let mut held = saved.clone();
        held.settings.litigation_hold = true;
        assert!(manifest_difference(&held, &saved, |_| false).is_some());
    }

    #[test]
    fn every_kind_of_difference_is_found() {
        let messages = BTreeMap::from([(1, message(1)), (3, message(3))]);
        let saved =
            Folders::from([("INBOX".into(), Contents { uid_validity: 7, uid_next: 4, messages })]);
        let after = |change: fn(&mut Contents)| {
            let mut restored = saved.clone();
            restored.values_mut().for_each(change);
            difference(&saved, &restored, &[vec![8]]).unwrap_or_default()
        };
        let cases: [(fn(&mut Contents), &str); 9] = [
            (|it| it.uid_next = 1 << 20, ""),
            (|it| drop(it.messages.insert(99, message(8))), ""),
            (|it| drop(it.messages.insert(2, message(8))), "UID 2 in INBOX was not saved"),
            (|it| drop(it.messages.insert(99, message(9))), "UID 99 in INBOX was not saved"),
            (|it| drop(it.messages.remove(&3)), "UID 3 in INBOX is missing"),
            (|it| drop(it.messages.insert(3, message(1))), "UID 3 in INBOX has another content"),
            (
                |it| it.messages.values_mut().for_each(|message| message.keywords.clear()),
                "UID 1 in INBOX has other flags, keywords or dates",
            ),
            (
                |it| it.uid_validity = 8,
                "the folder INBOX has another UIDVALIDITY or a lower UIDNEXT",
            ),
            (|it| it.uid_next = 3, "the folder INBOX has another UIDVALIDITY or a lower UIDNEXT"),
        ];
        for (change, expected) in cases {
            assert_eq!(after(change), expected);
        }
        assert_eq!(
            difference(&saved, &Folders::new(), &[]).unwrap(),
            "the folder INBOX is missing"
        );
        assert_eq!(
            difference(&Folders::new(), &saved, &[]).unwrap(),
            "the folder INBOX was not saved"
        );
    }
}
