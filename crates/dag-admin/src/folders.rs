//! The folders of a mailbox by their paths, made where they are not there.

mod guard;

use dag_client::Client;
use dag_client::v1::{CreateFolderRequest, Folder, SetSubscriptionRequest, SpecialUse};
use unicode_normalization::UnicodeNormalization as _;

use self::guard::Guard;

/// The folders of one mailbox.
pub struct Folders<'a> {
    client: &'a Client,
    address: &'a str,
    all: Vec<Folder>,
    /// How many were made.
    pub made: u64,
    /// Whether the owner is subscribed to those that are made.
    pub subscribes: bool,
    /// Without it, a new folder inherits the rights of its parent.
    guard: Option<Guard>,
}

impl<'a> Folders<'a> {
    /// Those of a mailbox that is not there yet.
    pub fn none(client: &'a Client, address: &'a str) -> Self {
        Self { client, address, all: Vec::new(), made: 0, subscribes: false, guard: None }
    }

    /// Reads which there are.
    pub async fn read(client: &'a Client, address: &'a str) -> Result<Self, dag_client::Error> {
        Ok(Self { all: client.folders(address).await?, ..Self::none(client, address) })
    }

    /// The folders, as they were when they were read or made.
    pub fn all(&self) -> &[Folder] {
        &self.all
    }

    /// Notes what one is like now.
    pub fn replace(&mut self, folder: &Folder) {
        if let Some(known) = self.all.iter_mut().find(|it| it.folder_id == folder.folder_id) {
            known.clone_from(folder);
        }
    }

    /// The folder with these names from the top; the INBOX in any case.
    pub fn find(&self, wanted: &[String]) -> Option<&Folder> {
        let mut found: Option<&Folder> = None;
        for name in wanted {
            let parent = found.map_or("", |folder| folder.folder_id.as_str());
            let is_inbox = |name: &str| parent.is_empty() && name.eq_ignore_ascii_case("INBOX");
            let fits = |it: &str| is_same(it, name) || (is_inbox(it) && is_inbox(name));
            found =
                Some(self.all.iter().find(|it| it.parent_id == parent && fits(&it.display_name))?);
        }
        found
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
            match self.create(&wanted[..depth], request).await {
                Ok(folder) => {
                    above = folder;
                    self.all.push(above.clone());
                    self.made += 1;
                    if self.subscribes {
                        self.subscribe(&path(&above, &self.all), true).await?;
                    }
                }
                // Somebody else was quicker.
                Err(error) if is_there(&error) => {
                    self.all = self.client.folders(self.address).await?;
                    if self.guard.is_some() {
                        self.guard_rights().await?;
                    }
                    above = self.find(&wanted[..depth]).cloned().ok_or(error)?;
                }
                Err(error) => return Err(error),
            }
        }
        self.check_claim(wanted, &above)?;
        Ok(above)
    }

    /// Changes the subscription of a folder, or of a name without one.
    pub async fn subscribe(&self, path: &str, subscribed: bool) -> Result<(), dag_client::Error> {
        let request =
            SetSubscriptionRequest { path: path.into(), subscribed, ..Default::default() };
        self.client.set_subscription(self.address, request).await.map(drop)
    }
}

/// Whether two names look alike: some systems take letters apart that others write as one.
pub fn is_same(one: &str, next: &str) -> bool {
    one == next || (!(one.is_ascii() && next.is_ascii()) && one.nfc().eq(next.nfc()))
}

/// The names that mail programs give to special folders, in lower case and separated by `|`.
const USUAL_NAMES: [(SpecialUse, &str); 5] = [
    (
        SpecialUse::Sent,
        "sent|sent items|sent messages|sent mail|sent-mail|gesendet|gesendete objekte|\
         gesendete elemente|gesendete nachrichten|envoyés|éléments envoyés|messages envoyés|\
         verzonden|verzonden items|verzonden berichten|enviados|elementos enviados|itens enviados|\
         inviata|inviati|posta inviata|wysłane|elementy wysłane|skickat|skickade objekt|sendt|\
         sendt post|sendte elementer|lähetetyt|odeslané|odeslaná pošta|отправленные|送信済み|\
         送信済みアイテム|已发送|已发送邮件",
    ),
    (
        SpecialUse::Drafts,
        "drafts|draft|entwürfe|brouillons|concepten|borradores|rascunhos|bozze|robocze|\
         kopie robocze|wersje robocze|utkast|kladder|luonnokset|koncepty|черновики|下書き|草稿|草稿箱",
    ),
    (
        SpecialUse::Trash,
        "trash|deleted items|deleted messages|papierkorb|gelöschte elemente|gelöschte objekte|\
         gelöscht|corbeille|éléments supprimés|prullenbak|prullenmand|verwijderde items|papelera|\
         elementos eliminados|lixeira|itens excluídos|itens eliminados|cestino|posta eliminata|\
         kosz|elementy usunięte|papperskorg|papperskorgen|borttaget|papirkurv|slettet post|\
         slettede elementer|roskakori|poistetut|koš|odstraněná pošta|корзина|удаленные|удалённые|\
         ゴミ箱|ごみ箱|削除済みアイテム|已删除|已删除邮件",
    ),
    (
        SpecialUse::Junk,
        "junk|spam|junk email|junk e-mail|junk mail|junk-e-mail|bulk mail|spamverdacht|\
         indésirables|courrier indésirable|pourriel|ongewenst|ongewenste e-mail|\
         correo no deseado|lixo eletrônico|posta indesiderata|indesiderata|wiadomości-śmieci|\
         skräppost|uønsket mail|uønsket post|søppelpost|roskaposti|nevyžádaná pošta|спам|\
         нежелательная почта|迷惑メール|垃圾邮件",
    ),
    (SpecialUse::Archive, "archive|archives|archiv|archief|archivio|archiwum|arkiv|архив"),
];

/// What a folder of this name is for, in most programs.
pub fn usual_use(name: &str) -> SpecialUse {
    let name = name.nfc().collect::<String>().to_lowercase();
    let found = USUAL_NAMES.iter().find(|(_, names)| names.split('|').any(|usual| usual == name));
    found.map_or(SpecialUse::Unspecified, |(special_use, _)| *special_use)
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
