//! What was found in the source of a reform, a restore or a salvage.

use dag_admin::text;
use dag_api::admin::v1 as api;
use dag_types::MailboxId;
use serde::Serialize;

/// The bodies of a source, and what a salvage costs each mailbox.
#[derive(Debug, Serialize)]
pub(super) struct SourceFindings {
    bodies_read: u64,
    bad_bodies: u64,
    all_bodies_read: bool,
    rows_lost: bool,
    lost_mailboxes: u64,
    lost_messages: u64,
    /// More than are listed if there are over a thousand.
    affected_mailboxes: u64,
    mailboxes: Vec<MailboxLoss>,
}

#[derive(Debug, Serialize)]
struct MailboxLoss {
    /// An address, or the ID if none is readable.
    mailbox: String,
    lost_messages: u64,
    bad_bodies: u64,
    reset_messages: u64,
    reset_folders: u64,
    settings_lost: bool,
}

impl SourceFindings {
    pub(super) fn of(report: &api::SourceReport) -> Self {
        let mailbox = |it: &api::MailboxLoss| MailboxLoss {
            mailbox: match MailboxId::from_slice(&it.mailbox_id) {
                Some(id) if it.address.is_empty() => id.to_string(),
                _ => it.address.clone(),
            },
            lost_messages: it.lost_messages,
            bad_bodies: it.bad_bodies,
            reset_messages: it.reset_messages,
            reset_folders: it.reset_folders,
            settings_lost: it.settings_lost,
        };
        Self {
            bodies_read: report.bodies_read,
            bad_bodies: report.bad_bodies,
            all_bodies_read: report.all_bodies_read,
            rows_lost: report.rows_lost,
            lost_mailboxes: report.lost_mailboxes,
            lost_messages: report.lost_messages,
            affected_mailboxes: report.affected_mailboxes,
            mailboxes: report.mailboxes.iter().map(mailbox).collect(),
        }
    }

    /// Lines to append to a headline, each with the line break before it.
    pub(super) fn lines(&self) -> String {
        let Self { bodies_read, bad_bodies, .. } = self;
        let part = if self.all_bodies_read { "" } else { "the first " };
        let mut text = format!("\ndamaged message bodies: {bad_bodies} of {part}{bodies_read}");
        if *bad_bodies > 0 {
            text.push_str("; they are repaired later if another copy or a snapshot has them");
        }
        self.mailboxes.iter().for_each(|mailbox| text.push_str(&mailbox.line()));
        match self.affected_mailboxes.saturating_sub(self.mailboxes.len() as u64) {
            0 => text,
            more => format!("{text}\n  and {more} more mailboxes, which lose less"),
        }
    }
}

impl MailboxLoss {
    fn line(&self) -> String {
        let counted = [
            ("messages lost", self.lost_messages),
            ("damaged bodies", self.bad_bodies),
            ("messages without their flags", self.reset_messages),
            ("folders with a new name or UIDVALIDITY", self.reset_folders),
        ];
        let counted = counted.into_iter().filter(|(_, count)| *count > 0);
        let mut parts: Vec<String> =
            counted.map(|(what, count)| format!("{what}: {count}")).collect();
        parts.extend(
            self.settings_lost.then(|| "its settings are lost, and it is put on hold".into()),
        );
        format!("\n  {}: {}", text::line(&self.mailbox), parts.join("; "))
    }
}
