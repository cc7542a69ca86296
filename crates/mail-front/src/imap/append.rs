//! APPEND. A message that is under way is read to its end before it is refused.

use bytes::Bytes;
use dag_api::limits::MESSAGE_BYTES_MAX;
use dag_client::v1::{Filing, FlagOperation, Folder, StoreFlagsRequest, UidSet};
use dag_client::{Spool, Timestamp};

use super::code::Code;
use super::command::{Append, Flags, Literal};
use super::failure::{Failure, Result};
use super::session::Session;
use crate::delivery;

impl Session<'_> {
    pub async fn append(&mut self, append: Append) -> Result {
        let Literal { size, waits } = append.literal;
        let folder = match (size, self.account.writer()) {
            (_, Err(refusal)) => Err(refusal.into()),
            (0, _) => Err(Failure::no(Code::Cannot, "the message is empty")),
            (1..=MESSAGE_BYTES_MAX, _) => {
                self.folder(&self.path(&append.name), Code::TryCreate).await
            }
            _ if waits || size <= 4 * MESSAGE_BYTES_MAX => {
                Err(Failure::no(Code::TooBig, "the message exceeds the limit of 64 MiB"))
            }
            _ => {
                return Err(Failure::Bye(
                    "[TOOBIG] the message exceeds the limit of 64 MiB".into(),
                ));
            }
        };
        let (folder, content) = match folder {
            Ok(folder) => (folder, self.receive(append.literal, true).await?),
            Err(refusal) if waits => return Err(refusal),
            Err(refusal) => return self.receive(append.literal, false).await.and(Err(refusal)),
        };
        // The store knows no time before 1970, and takes its very beginning for none.
        let internal_date = append.date.map(|seconds| Timestamp {
            seconds: seconds.max(0),
            nanos: if seconds > 0 { 0 } else { 1_000_000 },
        });
        if self.account.delivers {
            return self.deliver(folder, append.flags, internal_date, content).await;
        }
        let Flags { system: system_flags, keywords } = append.flags;
        let message = dag_client::Append {
            folder_id: folder.folder_id,
            content,
            system_flags,
            keywords,
            internal_date,
            ..Default::default()
        };
        let stored = self.account.client.append(self.account.place.mailbox, message).await?;
        Ok(Some(Code::AppendUid {
            uid_validity: stored.uid_validity,
            uids: [stored.uid].into_iter().collect(),
        }))
    }

    async fn receive(&mut self, mut literal: Literal, keeps: bool) -> Result<Bytes> {
        if literal.waits {
            self.connection.line("+ go ahead");
        }
        let (mut spool, mut kept) = (Spool::default(), Ok(()));
        while let Some(piece) = self.connection.read_some(&mut literal.size).await? {
            if keeps && kept.is_ok() {
                kept = spool.write(&piece).await;
            }
        }
        if !self.connection.read_line(1_024).await?.is_empty() {
            return Err(Failure::Bye(
                "APPEND takes exactly one message of the declared size".into(),
            ));
        }
        kept.and(spool.finish().await).map_err(|error| {
            tracing::error!(%error, "cannot spool a large message in TMPDIR");
            Failure::no(Code::Unavailable, "the gateway has insufficient storage for the message")
        })
    }

    /// For a mail server in front, which appends again where an answer was lost. Sieve may file into several folders.
    async fn deliver(
        &mut self,
        folder: Folder,
        flags: Flags,
        receive_time: Option<Timestamp>,
        content: Bytes,
    ) -> Result {
        let filing =
            Filing { folder_id: folder.folder_id, system_flags: flags.system, prefix_bytes: None };
        let (client, address) = (self.account.client, &self.account.address);
        let stored = delivery::append(self.gateway, address, filing, receive_time, content).await?;
        let (at, keywords) = (stored.result, flags.keywords);
        if !keywords.is_empty() {
            let uids = Some(UidSet::range(at.uid, at.uid));
            let request = StoreFlagsRequest {
                folder_id: at.folder_id,
                uids,
                operation: FlagOperation::Add.into(),
                keywords,
                ..Default::default()
            };
            if let Err(error) = client.change_flags(stored.mailbox, request).await {
                tracing::warn!(%error, "stored a message without its keywords");
            }
        }
        Ok(Some(Code::AppendUid {
            uid_validity: at.uid_validity,
            uids: [at.uid].into_iter().collect(),
        }))
    }
}
