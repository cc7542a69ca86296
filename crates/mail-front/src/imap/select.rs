//! Selecting a folder, and telling the client what happens in it.

use dag_client::v1::{MessageMeta, MessageView, SyncFolderResponse};
use imap_state::{LAST, Ranges, Update};

use super::code::Code;
use super::command::Select;
use super::failure::{Failure, Result};
use super::namespace::mailbox_id;
use super::session::{Selected, Session};
use super::write;
use crate::account::{Pages, ranges};

impl Session<'_> {
    pub async fn select(&mut self, select: Select) -> Result {
        if select.resync.is_some() && !self.has_qresync {
            return Err(Failure::bad("send ENABLE QRESYNC first"));
        }
        if self.selected.take().is_some() {
            self.connection.line("* OK [CLOSED] previous folder closed");
        }
        self.open(select).await.inspect_err(|_| self.selected = None)
    }

    async fn open(&mut self, select: Select) -> Result {
        let path = self.path(&select.name);
        let location = self.locate(&path).await?;
        let opened = location.account.open_folder(&location.path, !self.is_rev2).await?;
        let state =
            opened.ok_or_else(|| Failure::no(Code::NonExistent, "there is no such folder"))?;
        self.account = location.account;
        let folder = state.folder.clone().unwrap_or_default();
        // RFC 4314 5.2.
        let may_change = "ieswt".chars().any(|right| self.account.may(&folder, right));
        let read_only = select.read_only || self.account.read.is_some() || !may_change;
        let told_modseq = folder.highest_modseq.max(1);
        let mut selected = Selected {
            folder: folder.clone(),
            read_only,
            modseq: state.modseq,
            told_modseq,
            ..Selected::default()
        };
        let exists = selected.view.update(&update(&state)).unwrap_or(0);
        (self.selected, self.is_current) = (Some(selected), true);
        self.has_condstore |= select.condstore;
        let first_unseen = self.selected()?.view.number(state.first_unseen_uid);
        self.follow_keywords(&state).await?;
        self.connection.line(format!("* {exists} EXISTS"));
        self.connection.line(if self.is_rev2 {
            self.listed(&self.path_in(&self.account, &state.path), &path)
        } else {
            "* 0 RECENT".into()
        });
        if let Some(number) = first_unseen {
            self.connection.line(format_args!("* OK [UNSEEN {number}] first"));
        }
        self.connection.line(format!(
            "* OK [UIDVALIDITY {}] valid\r\n* OK [UIDNEXT {}] next",
            folder.uid_validity, folder.uid_next
        ));
        self.connection.line(format!(
            "* OK [HIGHESTMODSEQ {told_modseq}] known\r\n* OK [MAILBOXID ({})] ok",
            mailbox_id(&self.account, &folder.folder_id)
        ));
        if let Some(known) = select.resync.filter(|known| known.uid_validity == folder.uid_validity)
        {
            let uids = self.selected()?.view.by_uids(&known.uids);
            // A MODSEQ that this mailbox has not reached is from a site that continued separately. It says nothing
            // about what the client has, so all flags and all vanished UIDs are reported (RFC 7162 3.2.5.1).
            let is_foreign = known.modseq > state.modseq;
            let since = if is_foreign { 0 } else { known.modseq };
            let changed = self.changed_since(since, uids, &known.uids).await?;
            if is_foreign && self.account.read.is_none() {
                let is_listed = |&(first, last): &(u32, u32)| {
                    [first, last].iter().all(|uid| ![LAST, u32::MAX].contains(uid))
                };
                let listed = Ranges::new(known.uids.iter().copied().filter(is_listed));
                let beyond = listed.intersection(&Ranges::new([(folder.uid_next, u32::MAX)]));
                self.tell_vanished("(EARLIER) ", &beyond);
            }
            self.tell_flags_of(changed, since, &[]).await?;
        }
        Ok(Some(if read_only { Code::ReadOnly } else { Code::ReadWrite }))
    }

    /// Narrows messages down to those that may have changed since a MODSEQ, and tells which of `known` have vanished.
    pub async fn changed_since(
        &mut self,
        modseq: u64,
        uids: Ranges,
        known: &[(u32, u32)],
    ) -> Result<Ranges> {
        let folder = self.selected()?.folder.clone();
        // Here `*` reaches beyond the last message (RFC 7162 3.2.6).
        let end = |uid| if uid == LAST { u32::MAX } else { uid };
        let known = Ranges::new(known.iter().map(|&(first, last)| (end(first), end(last))));
        let (present, vanished) = match update(&self.account.sync(&folder, modseq).await?) {
            Update::Whole(present) => (uids.intersection(&present), known.difference(&present)),
            Update::Changes { present, vanished } => {
                (uids.intersection(&present), known.intersection(&vanished))
            }
        };
        let earlier = vanished
            .difference(self.selected()?.view.uids())
            .difference(&Ranges::new([(folder.uid_next, u32::MAX)]));
        self.tell_vanished("(EARLIER) ", &earlier);
        Ok(present)
    }

    /// Tells what has happened in the selected folder. NO means that there may be more.
    pub async fn tell_news(&mut self, may_expunge: bool) -> Result<()> {
        if self.selected.is_none() {
            return Ok(());
        }
        let caught_up = if self.is_current { Ok(()) } else { self.catch_up().await };
        match caught_up {
            Err(Failure::No(Code::NonExistent, _)) => {
                return Err(Failure::Bye("the selected folder is gone".into()));
            }
            Err(Failure::No(Code::NoPerm, _)) if self.account.sharer().is_some() => {
                return Err(Failure::Bye("your rights on the selected folder have changed".into()));
            }
            Ok(()) | Err(Failure::No(..)) => {}
            Err(end) => return Err(end),
        }
        let withholds = !may_expunge && !self.selected()?.view.gone().is_empty();
        if !self.is_current || (withholds && self.has_qresync) {
            self.hold_modseq()?;
        }
        if withholds {
            return caught_up;
        }
        let selected = self.selected()?;
        selected.told_modseq = selected.folder.highest_modseq.max(1);
        self.tell_expunges().await?;
        caught_up
    }

    /// Tells which messages are known to be gone.
    pub async fn tell_expunges(&mut self) -> Result<()> {
        let (uids, numbers) = self.selected()?.view.expunge();
        if self.has_qresync {
            self.tell_vanished("", &uids);
            return Ok(());
        }
        for number in numbers.iter().rev() {
            self.connection.line(format_args!("* {number} EXPUNGE"));
            self.connection.flush_if_full().await?;
        }
        Ok(())
    }

    /// Keeps the client from resuming at the MODSEQ of a FETCH response, behind changes that it has not been told of
    /// (RFC 7162 6).
    fn hold_modseq(&mut self) -> Result<()> {
        let told = self.selected()?.told_modseq;
        if self.has_condstore {
            self.connection.line(format!("* OK [HIGHESTMODSEQ {told}] known"));
        }
        Ok(())
    }

    async fn catch_up(&mut self) -> Result<()> {
        let (folder, since) = self.selected().map(|it| (it.folder.clone(), it.modseq))?;
        let state = match self.news.take() {
            Some(news) => *news,
            None => self.account.sync(&folder, since).await?,
        };
        // In the reading room a copy may answer that is further behind.
        if state.modseq < since && self.account.read.is_some() {
            return Ok(());
        }
        let update = update(&state);
        if state.modseq < since || !self.selected()?.view.can_follow(&update, folder.uid_next) {
            self.hold_modseq()?;
            return Err(Failure::Bye(
                "[UNAVAILABLE] this view of the folder is gone after a recovery; select it again"
                    .into(),
            ));
        }
        self.follow_keywords(&state).await?;
        let own = std::mem::take(&mut self.selected()?.own_modseqs);
        state
            .changed
            .iter()
            .filter(|it| !own.contains(&it.modseq))
            .for_each(|it| self.tell_flags(it));
        if state.all_uids.is_some() {
            let all = self.selected()?.view.uids().clone();
            self.tell_flags_of(all, since, &own).await?;
        }
        let selected = self.selected()?;
        (selected.modseq, selected.folder) = (state.modseq, state.folder.unwrap_or(folder));
        selected.was_reloaded = state.all_uids.is_some();
        if let Some(exists) = selected.view.update(&update) {
            self.connection.line(format_args!("* {exists} EXISTS"));
        }
        self.is_current = true;
        Ok(())
    }

    /// Except those whose last change has one of the `own` MODSEQs.
    async fn tell_flags_of(&mut self, uids: Ranges, since: u64, own: &[u64]) -> Result<()> {
        let mut pages = Pages::new(&self.selected()?.folder, uids, MessageView::Flags, Vec::new())
            .changed_since(since);
        while let Some(page) = self.account.next_page(&mut pages).await? {
            let messages = page.messages.iter().flat_map(|it| &it.message);
            messages.filter(|it| !own.contains(&it.modseq)).for_each(|it| self.tell_flags(it));
            self.connection.flush_if_full().await?;
        }
        Ok(())
    }

    /// Of a message that the client knows.
    pub fn tell_flags(&mut self, message: &MessageMeta) {
        let Some(number) = self.selected.as_ref().and_then(|it| it.view.number(message.uid)) else {
            return;
        };
        let modseq = if self.has_condstore {
            format!(" MODSEQ ({})", message.modseq)
        } else {
            String::new()
        };
        self.announce_keywords(message.keywords_as_spelled());
        let flags = write::flags(message.system_flags, message.keywords_as_spelled());
        self.connection
            .line(format_args!("* {number} FETCH (UID {} FLAGS ({flags}){modseq})", message.uid));
    }

    fn tell_vanished(&mut self, when: &str, uids: &Ranges) {
        for some in uids.ranges().chunks(350) {
            self.connection
                .line(format_args!("* VANISHED {when}{}", Ranges::new(some.iter().copied())));
        }
    }
}

fn update(state: &SyncFolderResponse) -> Update {
    match &state.all_uids {
        Some(runs) => Update::Whole(Ranges::new(runs.ranges())),
        None => Update::Changes {
            present: state.changed.iter().map(|it| it.uid).collect(),
            vanished: ranges(&state.vanished),
        },
    }
}
