//! The measured spans of every database.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use core::ops::Range;

use super::{Availability, Condition, Span};
use crate::probe::{Component, Components};

/// The measured spans of every database, including those that have been removed.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Record {
    databases: BTreeMap<String, Entry>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
struct Entry {
    mailboxes: u64,
    /// The time in which the database is known to have existed, if it was created or removed under observation.
    created: Option<u64>,
    removed: Option<u64>,
    /// Ordered, disjoint, not empty and never unmeasured. Spans that touch differ in their condition.
    spans: Components<Vec<Span>>,
}

impl Record {
    /// The names of all databases that it knows, in order.
    pub fn databases(&self) -> impl Iterator<Item = &str> {
        self.databases.keys().map(String::as_str)
    }

    /// The whole of `period` for one database, in order, including the unmeasured spans.
    pub fn spans(&self, database: &str, component: Component, period: Range<u64>) -> Vec<Span> {
        let gap =
            |from, to| (from < to).then_some(Span { from, to, condition: Condition::Unmeasured });
        let mut spans = Vec::new();
        let mut end = period.start;
        for span in self.measured(database, component, period.clone()) {
            spans.extend(gap(end, span.from));
            spans.push(span);
            end = span.to;
        }
        spans.extend(gap(end, period.end));
        spans
    }

    /// The good and the failing spans of one database, cut to `period`.
    pub fn measured(
        &self,
        database: &str,
        component: Component,
        period: Range<u64>,
    ) -> impl Iterator<Item = Span> {
        let all = self.databases.get(database).map_or(&[][..], |entry| &entry.spans[component]);
        all[overlap(all, &period)].iter().map(move |span| span.within(&period))
    }

    /// How `period` divides for these databases, each weighted by its last known number of mailboxes. The time
    /// before a database was created and after it was removed does not count.
    pub fn availability(
        &self,
        databases: impl IntoIterator<Item = impl AsRef<str>>,
        component: Component,
        period: Range<u64>,
    ) -> Availability {
        let mut sum = Availability::default();
        for database in databases {
            let database = database.as_ref();
            let weight = self.mailboxes(database).max(1);
            let life = self.life(database);
            let period = period.start.max(life.start)..period.end.min(life.end);
            sum.unmeasured += period.end.saturating_sub(period.start) * weight;
            for span in self.measured(database, component, period) {
                let time = span.seconds() * weight;
                sum.unmeasured -= time;
                let failing = (time * span.condition.failing_percent()).div_ceil(100);
                sum.failing += failing;
                sum.good += time - failing;
            }
        }
        sum
    }

    /// The last known number of a database's mailboxes.
    pub fn mailboxes(&self, database: &str) -> u64 {
        self.databases.get(database).map_or(0, |entry| entry.mailboxes)
    }

    /// From a database's creation to its removal. An end that was not observed is 0 or `u64::MAX`.
    pub fn life(&self, database: &str) -> Range<u64> {
        let entry = self.databases.get(database);
        let created = entry.and_then(|it| it.created).unwrap_or(0);
        created..entry.and_then(|it| it.removed).unwrap_or(u64::MAX)
    }

    /// States what is known about a database apart from its spans.
    pub fn describe(&mut self, database: &str, mailboxes: u64, life: Range<u64>) {
        let entry = self.entry(database);
        entry.mailboxes = mailboxes.min(u32::MAX.into());
        entry.created = Some(life.start).filter(|time| *time > 0);
        entry.removed = Some(life.end).filter(|time| *time < u64::MAX);
    }

    /// Replaces what is known about the time of `span`.
    pub fn set(&mut self, database: &str, component: Component, span: Span) {
        if span.from < span.to {
            replace(&mut self.entry(database).spans[component], span);
        }
    }

    /// The first second from `time` on in which anything was measured.
    pub fn next_measured(&self, time: u64) -> Option<u64> {
        let all = self.databases.values().flat_map(|entry| &entry.spans.0);
        let next = all.filter_map(|spans| spans.get(spans.partition_point(|it| it.to <= time)));
        next.map(|span| span.from.max(time)).min()
    }

    /// Makes `period` unmeasured, and forgets the removed databases of which nothing remains.
    pub fn forget(&mut self, period: Range<u64>) {
        let span = Span { from: period.start, to: period.end, condition: Condition::Unmeasured };
        for spans in self.databases.values_mut().flat_map(|entry| &mut entry.spans.0) {
            replace(spans, span);
        }
        self.databases.retain(|_, it| it.removed.is_none() || it.spans != Components::default());
    }

    /// Keeps at most `limit` spans. The longest series lose their oldest spans, whose time becomes unmeasured.
    pub fn trim(&mut self, limit: usize) {
        let mut all: Vec<_> = self.databases.values_mut().flat_map(|it| &mut it.spans.0).collect();
        all.sort_by_key(|spans| spans.len());
        let mut room = limit;
        let count = all.len();
        for (at, spans) in all.into_iter().enumerate() {
            let excess = spans.len().saturating_sub(room / (count - at));
            if excess > 0 {
                spans.drain(..excess);
                spans.shrink_to_fit();
            }
            room -= spans.len();
        }
    }

    fn entry(&mut self, database: &str) -> &mut Entry {
        if !self.databases.contains_key(database) {
            self.databases.insert(database.into(), Entry::default());
        }
        self.databases.get_mut(database).expect("it was just inserted")
    }
}

/// The positions of the spans that share a second with `period`.
fn overlap(spans: &[Span], period: &Range<u64>) -> Range<usize> {
    if period.is_empty() {
        return 0..0;
    }
    spans.partition_point(|it| it.to <= period.start)
        ..spans.partition_point(|it| it.from < period.end)
}

fn replace(spans: &mut Vec<Span>, mut new: Span) {
    // The spans that only touch it are included, because they may merge with it.
    let touched = overlap(spans, &(new.from.saturating_sub(1)..new.to.saturating_add(1)));
    let first = spans[touched.clone()].first().filter(|it| it.from < new.from);
    let last = spans[touched.clone()].last().filter(|it| it.to > new.to);
    let mut before = first.map(|it| Span { to: new.from, ..*it });
    let mut after = last.map(|it| Span { from: new.to, ..*it });
    if let Some(same) = before.take_if(|it| it.condition == new.condition) {
        new.from = same.from;
    }
    if let Some(same) = after.take_if(|it| it.condition == new.condition) {
        new.to = same.to;
    }
    let new = (new.condition != Condition::Unmeasured).then_some(new);
    spans.splice(touched, [before, new, after].into_iter().flatten());
}
