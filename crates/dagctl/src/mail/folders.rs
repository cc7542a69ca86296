//! The folders of a mailbox by their paths, made where they are not there.

use dag_client::Client;
use dag_client::v1::{CreateFolderRequest, Folder, SpecialUse};
use unicode_normalization::UnicodeNormalization as _;

/// The folders of one mailbox.
pub struct Folders<'a> {
    client: &'a Client,
    address: &'a str,
    all: Vec<Folder>,
    /// How many were made.
    pub made: u64,
}

impl<'a> Folders<'a> {
    /// Those of a mailbox that is not there yet.
    pub fn none(client: &'a Client, address: &'a str) -> Self {
        Self { client, address, all: Vec::new(), made: 0 }
    }

    /// Reads which there are.
    pub async fn read(client: &'a Client, address: &'a str) -> Result<Self, dag_client::Error> {
        Ok(Self { all: client.folders(address).await?, ..Self::none(client, address) })
    }

    /// Notes what one is like now.
    pub fn replace(&mut self, folder: &Folder) {
        if let Some(known) = self.all.iter_mut().find(|it| it.folder_id == folder.folder_id) {
            known.clone_from(folder);
        }
    }

    /// All of them.
    pub fn all(&self) -> &[Folder] {
        &self.all
    }

    /// The folder with these names from the top; the INBOX in any case.
    pub fn find(&self, wanted: &[String]) -> Option<&Folder> {
        self.all.iter().find(|folder| {
            let levels = levels(folder, &self.all);
            let (Some(first), Some(top)) = (levels.first(), wanted.first()) else { return false };
            let inbox = first.eq_ignore_ascii_case("INBOX") && top.eq_ignore_ascii_case("INBOX");
            let rest = levels[1..].iter().zip(&wanted[1..]);
            let fits = levels.len() == wanted.len() && (inbox || is_same(first, top));
            fits && rest.into_iter().all(|(one, next)| is_same(one, next))
        })
    }

    /// The same, made with those above it where it is not there. A special use that another folder has is left
    /// out.
    pub async fn make(
        &mut self,
        wanted: &[String],
        special_use: SpecialUse,
    ) -> Result<Folder, dag_client::Error> {
        let mut above = Folder::default();
        for depth in 1..=wanted.len() {
            if let Some(found) = self.find(&wanted[..depth]) {
                above = found.clone();
                continue;
            }
            let taken = special_use == SpecialUse::Inbox
                || self.all.iter().any(|folder| folder.special_use() == special_use);
            let is_last = depth == wanted.len();
            let request = CreateFolderRequest {
                parent_id: above.folder_id,
                display_name: wanted[depth - 1].clone(),
                special_use: if is_last && !taken { special_use.into() } else { 0 },
                ..CreateFolderRequest::default()
            };
            match self.client.make_folder(self.address, request).await {
                Ok(answer) => {
                    above = answer.folder.unwrap_or_default();
                    self.all.push(above.clone());
                    self.made += 1;
                }
                // Somebody else was quicker.
                Err(error) if is_there(&error) => {
                    self.all = self.client.folders(self.address).await?;
                    above = self.find(&wanted[..depth]).cloned().ok_or(error)?;
                }
                Err(error) => return Err(error),
            }
        }
        Ok(above)
    }
}

/// Whether two names look alike: some systems take letters apart that others write as one.
pub fn is_same(one: &str, next: &str) -> bool {
    one == next || one.nfc().eq(next.nfc())
}

/// What a folder of this name is for, in most programs.
pub fn usual_use(name: &str) -> SpecialUse {
    match name.to_lowercase().as_str() {
        "sent" | "sent items" | "sent messages" | "sent mail" | "gesendet"
        | "gesendete objekte" => SpecialUse::Sent,
        "drafts" | "draft" | "entwürfe" => SpecialUse::Drafts,
        "trash" | "deleted items" | "deleted messages" | "papierkorb" | "gelöschte elemente" => {
            SpecialUse::Trash
        }
        "junk" | "spam" | "junk email" | "junk e-mail" => SpecialUse::Junk,
        "archive" | "archives" | "archiv" => SpecialUse::Archive,
        _ => SpecialUse::Unspecified,
    }
}

fn is_there(error: &dag_client::Error) -> bool {
    error.problem().is_some_and(|problem| problem.reason == dag_client::Reason::FolderExists)
}

/// Levels joined by `/`.
pub fn path(folder: &Folder, all: &[Folder]) -> String {
    levels(folder, all).join("/")
}

/// The names from the top level down to a folder.
pub fn levels<'f>(folder: &'f Folder, all: &'f [Folder]) -> Vec<&'f str> {
    let mut levels = vec![folder.display_name.as_str()];
    let mut above = folder.parent_id.as_str();
    while let Some(parent) = all.iter().find(|folder| folder.folder_id == above) {
        levels.push(&parent.display_name);
        // Pages are read one after the other: a move between them must not lead in a circle.
        if levels.len() > all.len() {
            break;
        }
        above = &parent.parent_id;
    }
    levels.reverse();
    levels
}
