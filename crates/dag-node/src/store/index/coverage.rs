//! Decides from a directory listing which files of a mailbox count, and which emails still need one.

use std::cmp::Reverse;
use std::ops::RangeInclusive;
use std::path::PathBuf;

use super::name::{FileName, Kind};
use super::rows::MailboxFacts;
use crate::settings::Indexing;

/// Fewer emails than a segment usually has are indexed once they are about this large together.
const TAIL_BYTES: u64 = 1 << 20;
/// The unindexed tail of a mailbox that is being read is shorter by this factor.
const READ_FACTOR: u64 = 4;

/// The files of a mailbox that belong to its incarnation.
#[derive(Debug)]
pub(crate) struct Coverage {
    pub facts: MailboxFacts,
    settings: Indexing,
    /// For each kind, in ascending order and without overlaps.
    files: [Vec<FileName>; 2],
}

/// Emails to read once, for a file of each of these kinds.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Build {
    pub emails: RangeInclusive<u64>,
    pub kinds: Vec<Kind>,
}

impl Coverage {
    /// A merged file wins over its inputs, which exist beside it for a moment, or after a crash.
    pub fn new(facts: MailboxFacts, settings: &Indexing, names: &[PathBuf]) -> Self {
        let mut names: Vec<_> = names.iter().filter_map(|name| FileName::parse(name)).collect();
        names.sort_by_key(|name| (name.first, Reverse(name.last), name.emails));
        let files = Kind::ALL.map(|kind| {
            let (incarnation, mut files) = (facts.incarnation(kind), Vec::<FileName>::new());
            for name in names.iter().filter(|it| it.kind == kind && kind.is_enabled(settings)) {
                let follows = files.last().is_none_or(|before| before.last < name.first);
                if name.incarnation == incarnation && follows {
                    files.push(*name);
                }
            }
            files
        });
        Self { facts, settings: *settings, files }
    }

    pub fn files(&self, kind: Kind) -> &[FileName] {
        &self.files[kind as usize]
    }

    pub fn contains(&self, name: &FileName) -> bool {
        self.files(name.kind).contains(name)
    }

    pub fn bytes(&self, kind: Kind) -> u64 {
        self.files(kind).iter().map(|name| name.bytes).sum()
    }

    /// Whether a file was made from a later state than the view, as happens until the log has been replayed after a
    /// crash. The view then cannot tell which of its emails were removed.
    pub fn is_ahead(&self, name: &FileName) -> bool {
        name.last > self.facts.last_email
    }

    /// Whether more than half of the emails in the files have been removed.
    pub fn is_wasteful(&self, kind: Kind) -> bool {
        self.files(kind).iter().map(|name| name.emails).sum::<u64>()
            > self.facts.messages.saturating_mul(2)
    }

    /// The emails that are due to be indexed. It is an upper bound, because ids may be unused.
    pub fn backlog(&self) -> u64 {
        let of_kind = |kind| self.gaps(kind, false).iter().map(|gap| self.emails_in(gap)).sum();
        Kind::ALL.into_iter().map(of_kind).max().unwrap_or(0).min(self.facts.messages)
    }

    /// The lowest range that lacks a file. It ends where another kind starts to lack one too.
    pub fn next_build(&self, is_read: bool) -> Option<Build> {
        let gap_of = |kind| Some((kind, self.gaps(kind, is_read).into_iter().next()?));
        let gaps: Vec<_> = Kind::ALL.into_iter().filter_map(gap_of).collect();
        let first = gaps.iter().map(|(_, gap)| *gap.start()).min()?;
        let end = |gap: &RangeInclusive<u64>| match *gap.start() == first {
            true => *gap.end(),
            false => gap.start() - 1,
        };
        let last = gaps.iter().map(|(_, gap)| end(gap)).min()?;
        let kinds = gaps.iter().filter(|(_, gap)| *gap.start() == first).map(|(kind, _)| *kind);
        Some(Build { emails: first..=last, kinds: kinds.collect() })
    }

    /// The ranges between the files, and the tail behind them if it is worth a file.
    fn gaps(&self, kind: Kind, is_read: bool) -> Vec<RangeInclusive<u64>> {
        let (mut gaps, mut covered) = (Vec::new(), 0);
        if !kind.is_enabled(&self.settings) || self.facts.messages == 0 {
            return gaps;
        }
        for name in self.files(kind) {
            if self.is_ahead(name) {
                return gaps;
            }
            gaps.extend((covered + 1 < name.first).then(|| covered + 1..=name.first - 1));
            covered = name.last;
        }
        if covered < self.facts.last_email {
            let tail = covered + 1..=self.facts.last_email;
            let emails =
                self.emails_in(&tail).saturating_mul(if is_read { READ_FACTOR } else { 1 });
            let bytes = emails.saturating_mul(self.facts.bytes / self.facts.messages);
            gaps.extend(
                (emails >= self.settings.segment_emails || bytes >= TAIL_BYTES).then_some(tail),
            );
        }
        gaps
    }

    fn emails_in(&self, range: &RangeInclusive<u64>) -> u64 {
        (range.end() - range.start() + 1).min(self.facts.messages)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Kind::{Summaries, Words};

    fn facts(last_email: u64, messages: u64) -> MailboxFacts {
        MailboxFacts { last_email, messages, bytes: messages * 1_000, ..Default::default() }
    }

    fn name(kind: Kind, first: u64, last: u64, emails: u64) -> PathBuf {
        let incarnation = facts(0, 0).incarnation(kind);
        FileName { kind, incarnation, first, last, emails, bytes: 10 }.to_string().into()
    }

    fn coverage(facts: MailboxFacts, names: &[PathBuf]) -> Coverage {
        Coverage::new(facts, &Indexing::default(), names)
    }

    fn build(emails: RangeInclusive<u64>, kinds: &[Kind]) -> Option<Build> {
        Some(Build { emails, kinds: kinds.to_vec() })
    }

    #[test]
    fn a_merged_or_rewritten_file_replaces_its_inputs() {
        let names = [(1, 64, 64), (1, 128, 128), (1, 128, 100), (65, 128, 64), (129, 200, 72)];
        let found = coverage(facts(200, 172), &names.map(|(a, b, n)| name(Words, a, b, n)));
        let emails: Vec<_> = found.files(Words).iter().map(|name| name.emails).collect();
        assert_eq!(emails, [100, 72]);
    }

    #[test]
    fn files_of_another_incarnation_and_strange_names_do_not_count() {
        let own = name(Words, 1, 100, 100);
        let renewed = MailboxFacts { origin: 1, ..facts(100, 100) };
        assert_eq!(coverage(renewed, std::slice::from_ref(&own)).files(Words), []);
        let text = own.to_str().unwrap();
        let strange = [format!("{text}.new"), text.replace("-1-", "-01-"), "words".into()];
        let mut strange = strange.map(PathBuf::from).to_vec();
        strange.extend([name(Words, 0, 9, 9), name(Words, 9, 1, 9), name(Words, 1, 9, u64::MAX)]);
        assert_eq!(coverage(facts(100, 100), &strange).files(Words), []);
    }

    #[test]
    fn a_short_tail_waits_unless_it_is_large_or_being_read() {
        let names = [name(Words, 1, 100, 100), name(Summaries, 1, 100, 100)];
        let short = coverage(facts(163, 163), &names);
        assert_eq!((short.next_build(false), short.backlog()), (None, 0));
        assert_eq!(short.next_build(true), build(101..=163, &Kind::ALL));
        assert_eq!(coverage(facts(115, 115), &names).next_build(true), None);
        assert_eq!(coverage(facts(164, 164), &names).backlog(), 64);
        let large = MailboxFacts { bytes: 101 << 20, ..facts(101, 101) };
        assert_eq!(coverage(large, &names).next_build(false), build(101..=101, &Kind::ALL));
    }

    #[test]
    fn a_gap_of_one_kind_is_filled_until_both_kinds_can_share_their_reads() {
        let names = [name(Words, 11, 50, 40), name(Summaries, 1, 100, 100)];
        assert_eq!(coverage(facts(200, 200), &names).next_build(false), build(1..=10, &[Words]));
        assert_eq!(coverage(facts(200, 200), &names).backlog(), 160);
        let names = [name(Words, 1, 50, 50), name(Summaries, 1, 100, 100)];
        assert_eq!(coverage(facts(200, 200), &names).next_build(false), build(51..=100, &[Words]));
    }

    #[test]
    fn a_jump_of_the_ids_is_no_backlog_of_its_size() {
        assert_eq!(coverage(facts(1 << 50, 500), &[]).backlog(), 500);
        assert_eq!(coverage(facts(1 << 50, 5), &[]).next_build(false), None);
    }

    #[test]
    fn nothing_is_built_beyond_a_view_that_is_older_than_the_files() {
        let names = [name(Words, 101, 200, 100), name(Summaries, 1, 200, 200)];
        assert_eq!(coverage(facts(90, 90), &names).next_build(true), None);
    }

    #[test]
    fn words_that_are_turned_off_are_neither_kept_nor_built() {
        let settings = Indexing { words: false, ..Indexing::default() };
        let found = Coverage::new(facts(100, 100), &settings, &[name(Words, 1, 10, 10)]);
        assert_eq!(found.files(Words), []);
        assert_eq!(found.next_build(false), build(1..=100, &[Summaries]));
    }
}
