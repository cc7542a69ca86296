//! The mailbox that an import goes to: its folders, and what is in them.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use dag_admin::folders::{Folders, levels, usual_use};
use dag_admin::rights::Rights;
use dag_client::v1::{Folder, SpecialUse, UpdateFolderRequest};
use dag_client::{Client, Error, FieldMask, Reason};

use super::known::Content;
use super::names::adapt;
use super::report::{Mode, Report};
use super::roles::{Candidate, handovers};
use crate::files::Numbers;

/// The UIDs that stay free for the source's later messages. From DAG version 4, the store keeps them free itself.
const UIDS_FREE: u32 = 100_000;

/// The mailbox. Folders have numbers here, whether they are there yet or not.
pub struct Target<'a> {
    client: &'a Client,
    address: &'a str,
    folders: Folders<'a>,
    numbers: HashMap<Vec<String>, u32>,
    paths: Vec<Vec<String>>,
    /// What folders are for, where the source says it.
    uses: HashMap<u32, SpecialUse>,
    /// Folders that mail programs do not show at the source.
    hidden: HashSet<u32>,
    /// The only paths that are subscribed, if the source lists them.
    pub subscriptions: Option<BTreeSet<Vec<String>>>,
    /// The UIDVALIDITY that a folder took over from the source; none if it could not.
    numbered: HashMap<u32, Option<u32>>,
    /// The folders that this import has asked for.
    imported: HashSet<u32>,
    /// The numbers of folders whose names had to change, by their names in the source.
    adapted: BTreeMap<String, u32>,
    /// The folder that gets the messages of each, if the source is an export whose folders may have been private.
    destinations: Option<HashMap<u32, u32>>,
}

/// How a mail is known, by the digest that the mailbox tells.
pub fn content(blake3: &[u8]) -> Option<Content> {
    blake3.get(..16)?.try_into().ok()
}

impl<'a> Target<'a> {
    /// A mailbox that is not there yet.
    pub fn empty(client: &'a Client, address: &'a str) -> Self {
        let folders = Folders::none(client, address);
        Self {
            client,
            address,
            folders,
            numbers: HashMap::new(),
            paths: Vec::new(),
            uses: HashMap::new(),
            hidden: HashSet::new(),
            subscriptions: None,
            numbered: HashMap::new(),
            imported: HashSet::new(),
            adapted: BTreeMap::new(),
            destinations: None,
        }
    }

    /// Reads which folders the mailbox has.
    pub async fn open(client: &'a Client, address: &'a str) -> Result<Self, Error> {
        let folders = Folders::read(client, address).await?;
        Ok(Self { folders, ..Self::empty(client, address) })
    }

    /// The number of a folder with these names from the top, which are adapted if necessary.
    pub fn number(&mut self, path: &[String]) -> u32 {
        if let Some(number) = self.numbers.get(path) {
            return *number;
        }
        let adapted = adapt(path);
        if adapted != path {
            let number = self.number(&adapted);
            self.adapted.insert(path.join("/"), number);
            self.numbers.insert(path.to_vec(), number);
            return number;
        }
        let number = self.paths.len() as u32;
        self.paths.push(path.to_vec());
        self.numbers.insert(path.to_vec(), number);
        number
    }

    /// From now on, no new folder inherits rights, and no message goes where more people can read it than in the source.
    /// Each folder comes with its saved rights and with those that it gets. Any other counts as private.
    pub async fn guard_rights(
        &mut self,
        folders: &[(Vec<String>, Rights, Rights)],
    ) -> Result<(), Error> {
        self.folders.guard_rights().await?;
        self.destinations = Some(HashMap::new());
        folders.iter().for_each(|(path, _, granted)| self.folders.reserve(&adapt(path), granted));
        for (path, saved, granted) in folders {
            self.claim(path, saved, granted);
        }
        Ok(())
    }

    /// The number of the folder that gets the messages which the source has under this path.
    pub fn destination(&mut self, path: &[String]) -> u32 {
        self.claim(path, &Rights::default(), &Rights::default())
    }

    fn claim(&mut self, path: &[String], saved: &Rights, granted: &Rights) -> u32 {
        let number = self.number(path);
        let Some(destinations) = &self.destinations else { return number };
        if let Some(known) = destinations.get(&number) {
            return *known;
        }
        let place = self.folders.claim(&self.paths[number as usize], saved, granted);
        let destination = self.number(&place);
        self.destinations.get_or_insert_default().insert(number, destination);
        destination
    }

    /// Each folder whose rights are too wide for its messages, with the one beside it that gets them.
    fn diversions(&self) -> impl Iterator<Item = (u32, u32)> {
        let all = self.destinations.iter().flatten().map(|(from, to)| (*from, *to));
        all.filter(|(from, to)| from != to)
    }

    /// Whether this folder stands in for one with wider rights.
    pub fn is_beside(&self, number: u32) -> bool {
        self.diversions().any(|(_, to)| to == number)
    }

    /// Whether it does so, and has never been needed.
    pub fn is_unused_beside(&self, number: u32, report: &Report) -> bool {
        self.find(number).is_none()
            && !report.folders.contains_key(&self.path(number))
            && self.is_beside(number)
    }

    /// The rights that a folder has, if they are guarded.
    pub fn rights(&self, number: u32) -> Rights {
        self.folders.rights(self.levels(number)).cloned().unwrap_or_default()
    }

    /// The number of the folder with this ID, under the name that it has now.
    pub fn number_by_id(&mut self, id: &str) -> Option<u32> {
        let all = self.folders.all();
        let folder = all.iter().find(|folder| folder.folder_id == id)?;
        let path: Vec<String> = levels(folder, all).into_iter().map(str::to_owned).collect();
        Some(self.number(&path))
    }

    /// A verification that compared nothing says nothing about a mailbox that has mail.
    pub fn doubt_empty_source(&self, mode: Mode, report: &mut Report) {
        let has_mail = self.folders.all().iter().any(|folder| folder.exists > 0);
        if mode == Mode::Verify && has_mail && report.in_source + report.failed == 0 {
            let why = "it has no messages to compare, although the mailbox has some; check the path, \
                       the login and the exclusions, and that the account was not emptied";
            report.fail("the source".to_owned(), why.to_owned());
        }
    }

    /// The names of a folder from the top.
    pub fn levels(&self, number: u32) -> &[String] {
        &self.paths[number as usize]
    }

    /// The names of a folder, joined.
    pub fn path(&self, number: u32) -> String {
        self.paths[number as usize].join("/")
    }

    /// The source says what a folder is for. An export can say that it has no role.
    pub fn is_for(&mut self, number: u32, special_use: SpecialUse) {
        self.uses.insert(number, special_use);
    }

    /// The source has a folder that mail programs do not show.
    pub fn hide(&mut self, number: u32) {
        self.hidden.insert(number);
    }

    /// The folder, if it is there.
    pub fn find(&self, number: u32) -> Option<&Folder> {
        self.folders.find(&self.paths[number as usize])
    }

    /// The folder, made where it is not there.
    pub async fn folder(&mut self, number: u32) -> Result<Folder, Error> {
        let path = self.paths[number as usize].clone();
        let mut folder = Folder::default();
        // The source may know something of each of those above it, too.
        for depth in 1..=path.len() {
            let above = self.number(&path[..depth]);
            folder = self.one_folder(above).await?;
        }
        Ok(folder)
    }

    /// The same where the one above it is there.
    async fn one_folder(&mut self, number: u32) -> Result<Folder, Error> {
        let path = &self.paths[number as usize];
        let usual = match path.as_slice() {
            [name] => usual_use(name),
            _ => SpecialUse::Unspecified,
        };
        // A name is only a guess, which must not take a role that the source gives to another folder.
        let is_claimed = self.uses.values().any(|stated| *stated == usual);
        let usual = if is_claimed { SpecialUse::Unspecified } else { usual };
        let special_use = self.uses.get(&number).copied().unwrap_or(usual);
        self.imported.insert(number);
        let is_listed = self.subscriptions.as_ref().is_none_or(|paths| paths.contains(path));
        let made = self.folders.made;
        let folder = self.folders.make(path, special_use).await?;
        if self.folders.made > made && is_listed && !self.hidden.contains(&number) {
            let update = UpdateFolderRequest {
                folder: Some(Folder { subscribed: true, ..folder.clone() }),
                update_mask: Some(FieldMask { paths: vec!["subscribed".into()] }),
                ..UpdateFolderRequest::default()
            };
            self.client.update_folder(self.address, update).await?;
        }
        Ok(folder)
    }

    /// The folder with the numbers that it has where the mails come from, so that mail programs need not download
    /// them again. False: it has numbers of its own.
    pub async fn folder_with(
        &mut self,
        number: u32,
        numbers: Option<Numbers>,
    ) -> Result<(Folder, bool), Error> {
        let mut folder = self.folder(number).await?;
        let Some(Numbers { uid_validity, uid_next, highest_modseq }) = numbers else {
            return Ok((folder, false));
        };
        if let Some(taken) = self.numbered.get(&number) {
            return Ok((folder, taken.is_some()));
        }
        let update = UpdateFolderRequest {
            folder: Some(Folder {
                folder_id: folder.folder_id.clone(),
                uid_validity,
                uid_next: (uid_next / UIDS_FREE + 2).saturating_mul(UIDS_FREE),
                ..Folder::default()
            }),
            update_mask: Some(FieldMask { paths: vec!["uid_validity".into(), "uid_next".into()] }),
            source_uid_next: uid_next,
            source_highest_modseq: highest_modseq,
            ..UpdateFolderRequest::default()
        };
        let keeps = match self.client.update_folder(self.address, update).await {
            Ok(_) => true,
            // It or a folder of its name had messages before.
            Err(error) if error.problem().is_some() => false,
            Err(error) => return Err(error),
        };
        if keeps {
            folder.uid_validity = uid_validity;
            self.folders.replace(&folder);
        }
        self.numbered.insert(number, keeps.then_some(uid_validity));
        Ok((folder, keeps))
    }

    /// Ends an import: gives the imported folders their roles, and reports adapted names and new
    /// UIDs. It changes nothing if no folder was asked for, as in a plan.
    pub async fn finish(&mut self, report: &mut Report) -> Result<(), Error> {
        for (name, number) in &self.adapted {
            let why = format!("its name in Holdfast is {}", self.path(*number));
            report.adapted.push((format!("folder {name}"), why));
        }
        let mut diversions: Vec<_> = self.diversions().collect();
        diversions.sort_unstable();
        for (from, to) in diversions {
            let why = match self.is_unused_beside(to, report) {
                true => "it has wider rights than the saved ones, and is left as it is".to_owned(),
                false => format!(
                    "it has wider rights than the saved ones, so its messages go into {}",
                    self.path(to)
                ),
            };
            report.adapted.push((format!("folder {}", self.path(from)), why));
        }
        if self.imported.is_empty() {
            return Ok(());
        }
        let id = |number: &u32| Some((self.find(*number)?.folder_id.as_str(), *number));
        let numbers: HashMap<&str, u32> = self.imported.iter().filter_map(id).collect();
        let folders = self.client.folders(self.address).await?;
        for folder in &folders {
            let Some(number) = numbers.get(folder.folder_id.as_str()) else { continue };
            // The store replaces a UIDVALIDITY whose promises it cannot keep.
            if self.numbered.get(number).is_some_and(|it| *it != Some(folder.uid_validity)) {
                report.renumbered.insert(self.path(*number));
            }
        }
        let candidates = folders.iter().map(|folder| {
            let number = numbers.get(folder.folder_id.as_str());
            let stated = number.and_then(|number| self.uses.get(number)).copied();
            Candidate { folder, is_imported: number.is_some(), stated }
        });
        for handover in handovers(&candidates.collect::<Vec<_>>()) {
            if let Some(from) = handover.from {
                self.set_role(from, SpecialUse::Unspecified).await?;
            }
            self.set_role(handover.to, handover.role).await?;
        }
        Ok(())
    }

    async fn set_role(&self, folder: &Folder, role: SpecialUse) -> Result<(), Error> {
        let update = UpdateFolderRequest {
            folder: Some(Folder { special_use: role.into(), ..folder.clone() }),
            update_mask: Some(FieldMask { paths: vec!["special_use".into()] }),
            ..UpdateFolderRequest::default()
        };
        match self.client.update_folder(self.address, update).await {
            // Another import or the user has assigned the role in the meantime.
            Err(error)
                if error.problem().is_some_and(|it| it.reason == Reason::SpecialUseTaken) =>
            {
                Ok(())
            }
            result => result.map(drop),
        }
    }

    /// How many folders were made.
    pub fn made(&self) -> u64 {
        self.folders.made
    }
}
