//! Keeps the IDs by which POP3 clients know messages. Only those that do not follow from the UID are stored.

use std::collections::{BTreeMap, BTreeSet};

use dag_admin::pop3::{self, ListedMessage};
use dag_client::Error;
use dag_client::v1::{self as api, Folder};

use super::Heir;
use crate::import::report::{Mode, Report};

/// The IDs of one call.
const BATCH: usize = 1_000;

/// An ID at the source.
#[derive(Debug, Clone)]
pub struct Uidl {
    /// As the client knows it.
    pub id: String,
    /// The UIDVALIDITY and the UID of its message at the source, if they are certain.
    pub numbers: Option<(u32, u32)>,
}

impl Heir<'_> {
    pub(super) async fn keep_uidls(
        &self,
        inbox: &Folder,
        source: &[Uidl],
        report: &mut Report,
    ) -> Result<(), Error> {
        let listed = pop3::list(self.client, self.address, inbox).await?;
        let id_of = |(uid, message): (u32, ListedMessage)| {
            (
                uid,
                message
                    .id
                    .unwrap_or_else(|| self.uidl_format.of(uid, inbox.uid_validity).to_string()),
            )
        };
        let here = BTreeMap::from_iter(listed.into_iter().map(id_of));
        let (known, mut new, mut left) =
            (BTreeSet::from_iter(here.values()), Vec::new(), Vec::new());
        for Uidl { id, numbers } in source {
            match numbers.filter(|(validity, _)| *validity == inbox.uid_validity) {
                // A message that is missing here is a matter of the mail's own import.
                Some((_, uid)) if here.get(&uid).is_none_or(|it| it == id) => {}
                Some((_, uid)) if self.mode == Mode::Import && pop3::is_pop3_id(id) => {
                    new.push(api::Pop3Id { uid, id: id.clone() });
                }
                None if known.contains(id) => {}
                _ => left.push(id),
            }
        }
        new.sort_by_key(|it| it.uid);
        for batch in new.chunks(BATCH) {
            let request = api::StoreFlagsRequest {
                folder_id: inbox.folder_id.clone(),
                expected_uid_validity: inbox.uid_validity,
                uids: Some(batch.iter().map(|it| it.uid).collect()),
                operation: api::FlagOperation::Add.into(),
                pop3_ids: batch.into(),
                ..Default::default()
            };
            self.client.change_flags(self.address, request).await?;
        }
        report.applied.extend((!new.is_empty()).then(|| of_messages(new.len())));
        if let Some(first) = left.first() {
            let why = format!(
                "clients would download them again, such as {first:.80}; they are kept only by an \
                 import that also keeps the UIDs of the INBOX"
            );
            report.leave(of_messages(left.len()), why);
        }
        Ok(())
    }
}

fn of_messages(count: usize) -> String {
    format!("the POP3 IDs of {}", units::show::counted(count as u64, "message", "messages"))
}

/// Finds the messages of POP3's IDs in IMAP's listing of the same moment, which has the size of each UID. Messages of one
/// size are taken to be in the same order in both.
pub(crate) fn pair(
    ids: Vec<(String, u64)>,
    sizes: &BTreeMap<u32, u64>,
    uid_validity: Option<u32>,
) -> Vec<Uidl> {
    let mut by_size = BTreeMap::<u64, (Vec<String>, Vec<u32>)>::new();
    ids.into_iter().for_each(|(id, size)| by_size.entry(size).or_default().0.push(id));
    sizes.iter().for_each(|(uid, size)| by_size.entry(*size).or_default().1.push(*uid));
    let of_size = |(ids, uids): (Vec<String>, Vec<u32>)| {
        // With another count, a message that only one protocol shows could shift the others.
        let validity = uid_validity.filter(|_| ids.len() == uids.len());
        (0..)
            .zip(ids)
            .map(move |(at, id)| Uidl { id, numbers: validity.zip(uids.get(at).copied()) })
    };
    by_size.into_values().flat_map(of_size).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_goes_only_to_a_message_that_is_certain() {
        let sizes = BTreeMap::from([(1, 10), (2, 20), (3, 10), (4, 30), (5, 30)]);
        let ids = [("b", 20), ("a", 10), ("c", 10), ("d", 30)].map(|(id, size)| (id.into(), size));
        let paired = pair(ids.into(), &sizes, Some(7));
        let paired = Vec::from_iter(paired.iter().map(|it| (&*it.id, it.numbers)));
        assert_eq!(
            paired,
            [("a", Some((7, 1))), ("c", Some((7, 3))), ("b", Some((7, 2))), ("d", None)]
        );
    }
}
