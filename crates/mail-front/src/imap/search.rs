//! SEARCH with its forms of answer: plain, ESEARCH, SORT and THREAD.

use dag_client::v1::query::Condition;
use dag_client::v1::{MessageView, Queries, Query};
use imap_state::Ranges;

use super::code::Code;
use super::command::{Key, Search};
use super::departure::while_connected;
use super::failure::{Failure, Result};
use super::session::{Selected, Session};
use super::write::{self, Output as _};
use crate::account::{Matches, Pages, uid_set};

/// Ranges of UIDs in one query.
const RANGES_MAX: usize = 200_000;
/// Numbers that are formatted between two checks of the output buffer.
const NUMBERS_PER_WRITE: usize = 1_024;

impl Session<'_> {
    pub async fn search(&mut self, tag: &str, search: Search) -> Result<()> {
        if let Some(threading) = search.threading {
            let (uids, query) = self.input_of_order(&search).await?;
            return self.thread(uids, query, threading, search.by_uid).await;
        }
        let returns = search
            .returns
            .clone()
            .or_else(|| (self.is_rev2 && search.order.is_empty()).then(Vec::new));
        let wants = |what| {
            returns
                .as_ref()
                .is_some_and(|all| all.contains(&what) || (all.is_empty() && what == "ALL"))
        };
        let mut found = self.find_in_order(&search).await;
        // MIN and MAX alone speak of these two messages only (RFC 5182 2.4, RFC 4731 3.2).
        if let (Ok(found), true) =
            (&mut found, (wants("MIN") || wants("MAX")) && !wants("ALL") && !wants("COUNT"))
        {
            let first = found.first().filter(|_| wants("MIN"));
            let last = found.last().filter(|_| wants("MAX"));
            *found = first.into_iter().chain(last).copied().collect();
        }
        if wants("SAVE") {
            self.selected()?.saved = found.iter().flatten().copied().collect();
        }
        let (mut shown, mut modseq) = (found?, None);
        if search.key.any(&|key| matches!(key, Key::Term(Condition::ChangedSince(_)))) {
            self.use_condstore();
            modseq = self.highest_modseq(shown.iter().copied().collect()).await?;
        }
        if !search.by_uid {
            let view = &self.selected()?.view;
            shown = shown.into_iter().filter_map(|uid| view.number(uid)).collect();
        }
        match returns.as_deref() {
            Some(["SAVE"]) => {}
            Some(_) => {
                let out = self
                    .connection
                    .output
                    .put(format_args!("* ESEARCH (TAG \"{tag}\")"))
                    .put(if search.by_uid { " UID" } else { "" });
                let has_all = wants("ALL") && !shown.is_empty();
                for (name, value) in [
                    ("MIN", shown.first().map(|it| it.to_string())),
                    ("MAX", shown.last().map(|it| it.to_string())),
                    ("COUNT", Some(shown.len().to_string())),
                    ("ALL", has_all.then(|| write::sequence(&shown))),
                ] {
                    out.put(
                        value
                            .filter(|_| wants(name))
                            .map(|value| format!(" {name} {value}"))
                            .unwrap_or_default(),
                    );
                }
                self.connection.line(modseq.map(|it| format!(" MODSEQ {it}")).unwrap_or_default());
            }
            None => self.tell_each(&search, &shown, modseq).await?,
        }
        Ok(())
    }

    async fn tell_each(
        &mut self,
        search: &Search,
        shown: &[u32],
        modseq: Option<u64>,
    ) -> Result<()> {
        self.connection.output.put(if search.order.is_empty() { "* SEARCH" } else { "* SORT" });
        for numbers in shown.chunks(NUMBERS_PER_WRITE) {
            for number in numbers {
                self.connection.output.raw(" ").number(u64::from(*number));
            }
            self.connection.flush_if_full().await?;
        }
        self.connection.line(modseq.map(|it| format!(" (MODSEQ {it})")).unwrap_or_default());
        Ok(())
    }

    /// UIDs, ascending unless the command sorts them.
    async fn find_in_order(&mut self, search: &Search) -> Result<Vec<u32>> {
        if search.order.is_empty() {
            return Ok(self.find(search).await?.iter().collect());
        }
        let (uids, query) = self.input_of_order(search).await?;
        self.sort(uids, query, &search.order).await
    }

    /// The messages that the client knows, and the condition that the node applies to them while it orders them.
    async fn input_of_order(&mut self, search: &Search) -> Result<(Ranges, Option<Condition>)> {
        check_charset(search)?;
        if !has_set(search, false) {
            self.tell_news(false).await?;
        }
        let selected = self.selected()?;
        let query = (!matches_all(&search.key)).then(|| condition(selected, &search.key, &mut 0));
        Ok((selected.view.uids().clone(), query.transpose()?))
    }

    async fn find(&mut self, search: &Search) -> Result<Ranges> {
        check_charset(search)?;
        // Programs look for new mail with a search, so they are told of it first. A set must be resolved with the
        // same messages that the result is, and sequence numbers refer to those that the client knows.
        let (has_uids, has_numbers) = (has_set(search, true), has_set(search, false));
        if has_uids && !has_numbers {
            self.tell_news(false).await?;
        }
        let selected = self.selected()?;
        let (folder, condition) =
            (selected.folder.clone(), condition(selected, &search.key, &mut 0)?);
        let query = Box::pin(self.account.query(&folder, condition));
        let Matches { uids: found, damaged, .. } =
            while_connected(self.connection, query).await??;
        self.note_damaged(damaged.iter());
        if !has_uids && !has_numbers && found.iter().next_back() >= Some(folder.uid_next) {
            self.tell_news(false).await?;
        }
        Ok(found.intersection(self.selected()?.view.uids()))
    }

    async fn highest_modseq(&mut self, uids: Ranges) -> Result<Option<u64>> {
        let (mut pages, mut highest) =
            (Pages::new(&self.selected()?.folder, uids, MessageView::Flags, Vec::new()), None);
        let read = Box::pin(async {
            while let Some(page) = self.account.next_page(&mut pages).await? {
                highest = page
                    .messages
                    .iter()
                    .flat_map(|it| &it.message)
                    .map(|it| it.modseq)
                    .chain(highest)
                    .max();
            }
            Ok(highest)
        });
        while_connected(self.connection, read).await?
    }
}

fn check_charset(search: &Search) -> Result<()> {
    match search.charset.as_deref().is_none_or(|name| mail_mime::term_decoder(name).is_some()) {
        true => Ok(()),
        false => Err(Failure::no(Code::BadCharset, "unsupported charset; use UTF-8")),
    }
}

fn has_set(search: &Search, by_uid: bool) -> bool {
    search.key.any(&|key| matches!(key, Key::Set(set) if set.by_uid == by_uid))
}

fn matches_all(key: &Key) -> bool {
    matches!(key, Key::AllOf(keys) if keys.iter().all(matches_all))
}

fn condition(selected: &Selected, key: &Key, ranges: &mut usize) -> Result<Condition> {
    let mut list = |keys: &[Key]| {
        let queries =
            keys.iter().map(|key| Ok(Query { condition: Some(condition(selected, key, ranges)?) }));
        queries.collect::<Result<_>>().map(|queries| Queries { queries })
    };
    Ok(match key {
        Key::AllOf(keys) => Condition::AllOf(list(keys)?),
        Key::AnyOf(keys) => Condition::AnyOf(list(keys)?),
        Key::NoneOf(keys) => Condition::NoneOf(list(keys)?),
        Key::Term(condition) => condition.clone(),
        Key::Younger(seconds) => {
            Condition::ReceivedSince(jiff::Timestamp::now().as_second() - i64::from(*seconds))
        }
        Key::Set(set) => {
            let uids = selected.view.spans(&selected.named(set));
            *ranges += uids.ranges().len();
            if *ranges > RANGES_MAX {
                return Err(Failure::no(Code::Limit, "the search has too many ranges"));
            }
            Condition::Uids(uid_set(&uids))
        }
    })
}
