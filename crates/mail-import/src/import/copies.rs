//! Messages whose outcome is known only after the whole source has been read: those that another
//! folder of the mailbox has. Each was either moved there in Holdfast, or needs a copy.

use std::collections::HashMap;
use std::io;

use dag_client::v1::{CopyMessagesRequest, Folder, UidSet};
use dag_client::{Client, Error};

use super::known::Content;
use super::mailbox::content;
use crate::files::Sorter;

/// Messages that one request may copy.
const COPIED_TOGETHER: usize = 1_000;

/// A message that the source has in a folder, and the mailbox elsewhere.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Elsewhere {
    /// A folder that has it; 0 until that is settled.
    pub from: u32,
    /// The folder in which the source has it.
    pub to: u32,
    /// It is the n-th identical message of that folder.
    pub nth: u32,
    /// Its position in the source.
    pub position: u64,
    /// Its digest.
    pub content: Content,
    /// This place decides its outcome. A message with several labels counts once.
    pub counts: bool,
    /// Where it comes from.
    pub origin: String,
}

impl Elsewhere {
    /// Adds it to a sorter, which orders by the fields as they are declared.
    pub fn add_to(&self, sorter: &mut Sorter) -> io::Result<()> {
        let numbers = [self.from, self.to, self.nth].map(u32::to_be_bytes);
        let (position, counts) = (self.position.to_be_bytes(), [u8::from(self.counts)]);
        let fields = [numbers.as_flattened(), &position, &self.content, &counts];
        sorter.push([fields.concat().as_slice(), self.origin.as_bytes()].concat())
    }

    /// All that were added to a sorter.
    pub fn all_of(sorter: Sorter) -> io::Result<impl Iterator<Item = io::Result<Self>>> {
        let parse = |record: io::Result<Vec<u8>>| {
            Self::parse(&record?).ok_or_else(|| io::ErrorKind::InvalidData.into())
        };
        Ok(sorter.sorted()?.map(parse))
    }

    fn parse(record: &[u8]) -> Option<Self> {
        let (from, rest) = record.split_first_chunk()?;
        let (to, rest) = rest.split_first_chunk()?;
        let (nth, rest) = rest.split_first_chunk()?;
        let (position, rest) = rest.split_first_chunk()?;
        let (content, rest) = rest.split_first_chunk()?;
        let (counts, origin) = rest.split_first()?;
        let [from, to, nth] = [*from, *to, *nth].map(u32::from_be_bytes);
        let (position, origin) = (u64::from_be_bytes(*position), String::from_utf8_lossy(origin));
        Some(Self {
            from,
            to,
            nth,
            position,
            content: *content,
            counts: *counts == 1,
            origin: origin.into(),
        })
    }

    /// Messages with equal routes can be copied by one request.
    pub fn route(&self) -> (u32, u32, u32) {
        (self.from, self.to, self.nth)
    }
}

/// Copies between two folders of a mailbox.
pub struct Copies<'a> {
    pub client: &'a Client,
    pub address: &'a str,
    pub from: Folder,
    pub to: Folder,
    /// Distinguishes requests that are meant to copy again what they copied before.
    pub turn: String,
}

impl Copies<'_> {
    /// Copies the messages that the first folder has, and notes for each whether its copy is new.
    pub async fn make(
        &self,
        mails: &[Elsewhere],
        done: &mut HashMap<Content, bool>,
    ) -> Result<(), Error> {
        let Self { client, address, from, to, turn } = self;
        let mut uids: HashMap<Content, u32> = mails.iter().map(|it| (it.content, 0)).collect();
        let mut token = String::new();
        loop {
            let page = client.list(*address, &from.folder_id, None, &token).await?;
            for message in &page.messages {
                if let Some(uid) = content(&message.blake3).and_then(|it| uids.get_mut(&it)) {
                    *uid = message.uid;
                }
            }
            token = page.next_page_token;
            if token.is_empty() {
                break;
            }
        }
        let mut wanted: Vec<(u32, Content)> =
            uids.into_iter().filter(|(_, uid)| *uid > 0).map(|(it, uid)| (uid, it)).collect();
        wanted.sort_unstable();
        for some in wanted.chunks(COPIED_TOGETHER) {
            let mut hasher = blake3::Hasher::new();
            hasher.update(format!("{} {} {turn}", from.folder_id, to.folder_id).as_bytes());
            some.iter().for_each(|(uid, _)| {
                hasher.update(&uid.to_be_bytes());
            });
            let request = CopyMessagesRequest {
                folder_id: from.folder_id.clone(),
                expected_uid_validity: from.uid_validity,
                uids: Some(some.iter().map(|(uid, _)| *uid).collect::<UidSet>()),
                to_folder_id: to.folder_id.clone(),
                request_id: format!("import-{}", &hasher.finalize().to_hex()[..32]),
                ..CopyMessagesRequest::default()
            };
            let answer = match client.copy(*address, request.clone()).await {
                // A refusal is remembered for a day, whatever was mended since.
                Err(error) if error.problem().is_some() => {
                    let request_id = uuid::Uuid::new_v4().to_string();
                    client.copy(*address, CopyMessagesRequest { request_id, ..request }).await?
                }
                answer => answer?,
            };
            done.extend(some.iter().map(|(_, content)| (*content, !answer.replayed)));
        }
        Ok(())
    }
}
