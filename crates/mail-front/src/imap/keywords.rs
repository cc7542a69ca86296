//! Reports the keywords of the selected folder, each before the first message that has it (RFC 9051 7.3.5).

use std::collections::BTreeSet;

use dag_client::v1::{MessageView, SyncFolderResponse, SystemFlag};
use imap_state::Ranges;

use super::failure::Result;
use super::session::Session;
use super::write;
use crate::account::Pages;

/// So many keywords can be in use in a folder.
const KEYWORDS_MAX: usize = 128;

#[derive(Default)]
pub struct Keywords {
    /// Those of the last FLAGS response. They outlast the store's, which forgets unused ones, because the client
    /// may not know yet that they are unused.
    reported: Vec<String>,
    /// The store's at the last update; none before the first.
    stored: Option<Vec<String>>,
    /// No further keyword can be created.
    is_full: bool,
}

impl Keywords {
    /// Gives whether any was new.
    fn add(&mut self, keywords: &[String]) -> bool {
        let mut is_any_new = false;
        for keyword in keywords {
            if !self.reported.contains(keyword) {
                self.reported.retain(|it| !it.eq_ignore_ascii_case(keyword));
                self.reported.push(keyword.clone());
                is_any_new = true;
            }
        }
        is_any_new
    }
}

impl Session<'_> {
    /// Call it before a FETCH response with these keywords.
    pub fn announce_keywords(&mut self, keywords: &[String]) {
        if self.selected.as_mut().is_some_and(|it| it.keywords.add(keywords)) {
            self.tell_keywords();
        }
    }

    /// Call it with each update, before the selected folder takes its counters.
    pub async fn follow_keywords(&mut self, state: &SyncFolderResponse) -> Result<()> {
        let (stored, selected) = (state.keywords_as_spelled(), self.selected()?);
        let modseq = state.folder.as_ref().map(|it| it.highest_modseq);
        let may_have_room =
            selected.keywords.is_full && modseq != Some(selected.folder.highest_modseq);
        if selected.keywords.stored.as_deref() == Some(stored) && !may_have_room {
            return Ok(());
        }
        let is_full = stored.len() >= KEYWORDS_MAX && self.are_all_keywords_in_use().await?;
        let keywords = &mut self.selected()?.keywords;
        let is_first = keywords.stored.replace(stored.to_vec()).is_none();
        if keywords.reported.len() > 4 * KEYWORDS_MAX {
            keywords.reported.clear();
        }
        let was_full = std::mem::replace(&mut keywords.is_full, is_full);
        if keywords.add(stored) || is_first || was_full != is_full {
            self.tell_keywords();
        }
        Ok(())
    }

    async fn are_all_keywords_in_use(&mut self) -> Result<bool> {
        let all = Ranges::new([(1, u32::MAX)]);
        let mut pages = Pages::new(&self.selected()?.folder, all, MessageView::Flags, Vec::new());
        let mut used = BTreeSet::new();
        while used.len() < KEYWORDS_MAX {
            let Some(page) = self.account.next_page(&mut pages).await? else { return Ok(false) };
            used.extend(
                page.messages.into_iter().flat_map(|it| it.message).flat_map(|it| it.keywords),
            );
        }
        Ok(true)
    }

    fn tell_keywords(&mut self) {
        let Some(selected) = &self.selected else { return };
        let all = write::flags(u32::MAX, &selected.keywords.reported);
        let may = |right| self.account.may(&selected.folder, right);
        let permanent = match (selected.read_only, selected.keywords.is_full) {
            (true, _) => String::new(),
            // RFC 4314 5.1.1.
            _ if !"stw".chars().all(may) => {
                let (seen, deleted) = (SystemFlag::Seen as u32, SystemFlag::Deleted as u32);
                let rights = [('s', seen), ('t', deleted), ('w', !(seen | deleted))];
                let bits = rights.iter().filter(|it| may(it.0)).map(|it| it.1).sum();
                write::flags(bits, &Vec::from_iter(may('w').then(|| "\\*".into())))
            }
            (false, true) => all.clone(),
            (false, false) => format!("{all} \\*"),
        };
        self.connection
            .line(format_args!("* FLAGS ({all})\r\n* OK [PERMANENTFLAGS ({permanent})] kept"));
    }
}
