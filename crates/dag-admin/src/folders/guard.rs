//! Keeps restored and imported mail from people who could not read it before.
//!
//! A folder that is created gets the rights that were planned for it, and never those of its parent. If a folder of the
//! wanted name allows more than the saved rights did, the messages go into a folder beside it.

use std::collections::HashMap;

use dag_client::v1::{
    CreateFolderRequest, DeleteFolderRequest, Folder, RightsOperation, UpdateFolderRequest,
};
use dag_client::{Error, FieldMask, Problem, Reason};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use unicode_normalization::UnicodeNormalization as _;

use super::Folders;
use crate::rights::{self, Rights};

/// The folders whose rights are read concurrently.
const READS: usize = 16;

/// The rights that the folders of a mailbox have, and are to have.
#[derive(Debug, Default)]
pub(super) struct Guard {
    /// By folder ID.
    existing: HashMap<String, Rights>,
    /// What a folder gets if it is created, by [`key`]. Any other is private.
    planned: HashMap<String, Rights>,
    /// The most that a folder may allow because of the messages that it gets, by [`key`].
    claimed: HashMap<String, Rights>,
}

/// The same text for all spellings of a path.
fn key(levels: &[String]) -> String {
    let path: String = levels.join("/").nfc().collect();
    match levels.first() {
        Some(top) if top.eq_ignore_ascii_case("INBOX") => format!("INBOX{}", &path[top.len()..]),
        _ => path,
    }
}

impl Folders<'_> {
    /// Reads the rights of all folders. From now on, no folder that is made inherits any.
    pub async fn guard_rights(&mut self) -> Result<(), Error> {
        let (client, address) = (self.client, self.address);
        let ids: Vec<String> = self.all.iter().map(|folder| folder.folder_id.clone()).collect();
        let read = |id: String| async move {
            match Rights::read(client, address, &id).await {
                Err(error)
                    if error.problem().is_some_and(|it| it.reason == Reason::FolderNotFound) =>
                {
                    Ok(None)
                }
                rights => rights.map(|rights| Some((id, rights))),
            }
        };
        let all: Vec<_> = stream::iter(ids).map(read).buffer_unordered(READS).try_collect().await?;
        let guard = self.guard.get_or_insert_default();
        guard.existing = all.into_iter().flatten().collect();
        self.all.retain(|folder| guard.existing.contains_key(&folder.folder_id));
        Ok(())
    }

    /// The rights of a folder that exists, if they have been read.
    pub fn rights(&self, path: &[String]) -> Option<&Rights> {
        self.guard.as_ref()?.existing.get(&self.find(path)?.folder_id)
    }

    /// Plans the rights of a folder in case it is made, and keeps the messages of other folders out of it.
    pub fn reserve(&mut self, path: &[String], granted: &Rights) {
        let planned = &mut self.guard.get_or_insert_default().planned;
        planned.entry(key(path)).or_insert_with(|| granted.clone());
    }

    /// Chooses the folder for messages that had the rights `saved`: `wanted`, or else one beside it. If that folder is
    /// made, it gets `granted`, or no rights if those are wider than the saved ones. This changes nothing.
    pub fn claim(&mut self, wanted: &[String], saved: &Rights, granted: &Rights) -> Vec<String> {
        let Some((name, parent)) = wanted.split_last() else { return Vec::new() };
        let beside = |attempt| [parent, &[mailbox::name_beside(name, attempt)]].concat();
        let fits = |(attempt, path): &(u32, Vec<String>)| {
            let planned = self.guard.as_ref().and_then(|guard| guard.planned.get(&key(path)));
            match self.find(path) {
                _ if *attempt > 0 && planned.is_some() => false,
                Some(_) => self.rights(path).is_some_and(|has| has.is_within(saved)),
                None => planned.is_none_or(|gets| gets.is_within(saved)),
            }
        };
        let found = (0..u32::MAX).map(|attempt| (attempt, beside(attempt))).find(fits);
        let (_, path) = found.expect("a mailbox has a limited number of folders");
        self.reserve(
            &path,
            &if granted.is_within(saved) { granted.clone() } else { Rights::default() },
        );
        let claimed = self.guard.get_or_insert_default().claimed.entry(key(&path));
        claimed.and_modify(|most| *most = most.narrower(saved)).or_insert_with(|| saved.clone());
        path
    }

    /// Fails if somebody else has created a claimed folder in the meantime, with wider rights.
    pub(super) fn check_claim(&self, path: &[String], folder: &Folder) -> Result<(), Error> {
        let Some(guard) = &self.guard else { return Ok(()) };
        let Some(most) = guard.claimed.get(&key(path)) else { return Ok(()) };
        if guard.existing.get(&folder.folder_id).is_some_and(|has| has.is_within(most)) {
            return Ok(());
        }
        let text = "a shared folder of this name has appeared; run the command again";
        Err(Problem::new(Reason::FolderExists, text).into())
    }

    /// Creates a folder, with its planned rights if there is a guard.
    pub(super) async fn create(
        &mut self,
        path: &[String],
        request: CreateFolderRequest,
    ) -> Result<Folder, Error> {
        let Some(guard) = &self.guard else { return self.create_plainly(request).await };
        let rights = guard.planned.get(&key(path)).cloned().unwrap_or_default();
        let inherits_the_same = match request.parent_id.as_str() {
            "" => rights.is_private(),
            parent => Rights::read(self.client, self.address, parent).await? == rights,
        };
        let folder = match inherits_the_same {
            true => self.create_plainly(request).await?,
            false => self.create_aside(path, request, &rights).await?,
        };
        self.all.retain(|other| other.folder_id != folder.folder_id);
        self.guard.get_or_insert_default().existing.insert(folder.folder_id.clone(), rights);
        Ok(folder)
    }

    async fn create_plainly(&self, request: CreateFolderRequest) -> Result<Folder, Error> {
        Ok(self.client.make_folder(self.address, request).await?.folder.unwrap_or_default())
    }

    /// Prepares the folder at the top level, where it inherits nothing, and then moves it to its place. So it never has
    /// its name without its rights. The next run finds the folder that an interrupted one has left.
    async fn create_aside(
        &self,
        path: &[String],
        wanted: CreateFolderRequest,
        rights: &Rights,
    ) -> Result<Folder, Error> {
        let (client, address) = (self.client, self.address);
        let name = format!("Restoring {}", &blake3::hash(key(path).as_bytes()).to_hex()[..12]);
        let request = CreateFolderRequest { display_name: name.clone(), ..Default::default() };
        let aside = match self.find(std::slice::from_ref(&name)) {
            Some(left) => left.clone(),
            None => self.create_plainly(request).await?,
        };
        let id = aside.folder_id.clone();
        let has = Rights::read(client, address, &id).await?;
        let surplus = has.0.keys().filter(|who| !rights.0.contains_key(*who));
        let entries = rights.0.iter().map(|(who, letters)| (who.as_str(), letters.as_str()));
        for entry in surplus.map(|who| (who.as_str(), "")).chain(entries) {
            let request = rights::change(&id, RightsOperation::Replace, entry);
            client.set_folder_rights(address, request).await?;
        }
        let CreateFolderRequest { parent_id, display_name, special_use, .. } = wanted;
        let folder = Folder { parent_id, display_name, special_use, ..aside };
        let paths = ["parent_id", "display_name", "special_use"].map(str::to_owned).into();
        let request = UpdateFolderRequest {
            folder: Some(folder.clone()),
            update_mask: Some(FieldMask { paths }),
            ..UpdateFolderRequest::default()
        };
        let Err(error) = client.update_folder(address, request).await else { return Ok(folder) };
        if error.problem().is_some() && !error.is_retryable() {
            let is_unused =
                |it: &Folder| it.folder_id == id && it.display_name == name && it.exists == 0;
            if client.folders(address).await?.iter().any(is_unused) {
                let request = DeleteFolderRequest { folder_id: id, ..Default::default() };
                client.delete_folder(address, request).await?;
            }
        }
        Err(error)
    }
}

#[cfg(test)]
mod tests {
    use dag_client::{Client, Options};

    use super::*;

    fn readers(names: &[&str]) -> Rights {
        Rights(names.iter().map(|name| ((*name).to_owned(), "lr".to_owned())).collect())
    }

    #[tokio::test]
    async fn messages_go_only_where_nobody_gains_access() {
        let unused = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let endpoint = format!("http://{}", unused.local_addr().unwrap());
        let client = Client::connect([endpoint], Options::default()).unwrap();
        let mut folders = Folders::none(&client, "ann@example.org");
        let (none, bob, both) = (readers(&[]), readers(&["bob"]), readers(&["bob", "cat"]));
        for (name, rights) in [("INBOX", &bob), ("Team", &bob), ("Team (recovered)", &both)] {
            let (folder_id, display_name) = (name.to_owned(), name.to_owned());
            folders.all.push(Folder { folder_id, display_name, ..Folder::default() });
            folders.guard.get_or_insert_default().existing.insert(name.into(), rights.clone());
        }
        folders.reserve(&["INBOX (recovered)".into()], &none);
        let mut claim = |path: &str, saved: &Rights| {
            let levels: Vec<String> = path.split('/').map(str::to_owned).collect();
            folders.claim(&levels, saved, saved).join("/")
        };
        assert_eq!(claim("Team", &both), "Team");
        assert_eq!(claim("Team", &none), "Team (recovered 2)");
        assert_eq!(claim("Team/Private", &none), "Team/Private");
        assert_eq!(claim("inbox", &none), "inbox (recovered)");
        assert_eq!(claim("INBOX", &none), "INBOX (recovered 2)", "the first has its own messages");
        assert_eq!(claim("New", &bob), "New");
        assert_eq!(claim("New", &none), "New (recovered)", "it will be shared when it is made");
    }
}
