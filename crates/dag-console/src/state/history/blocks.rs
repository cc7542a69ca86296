//! Many entries in little memory: consecutive entries form a block, and all blocks but one are compressed.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::io::{Read as _, Write as _};

use bytes::{Buf as _, BufMut as _};
use flate2::Compression;
use flate2::read::DeflateDecoder;
use flate2::write::DeflateEncoder;

use super::entry::{Entries, Entry, Filter, Key};

/// A block with more entries is divided.
const BLOCK_MAX: usize = 512;
/// The size of a block's summary of its text, in words of 64 bits.
const SUMMARY_WORDS: usize = 128;

/// Entries in the order of time. The ranges of keys of the blocks do not overlap.
#[derive(Debug, Default)]
pub struct Blocks {
    /// By their first keys.
    packed: BTreeMap<Key, Block>,
    /// The block that was used last.
    open: Entries,
    count: usize,
    text_bytes: usize,
}

#[derive(Debug)]
struct Block {
    /// The distinct entries without their text.
    shapes: Vec<Entry>,
    /// Has the bit of every three consecutive bytes of its text in lower case, so that a search can skip the block.
    summary: Box<[u64; SUMMARY_WORDS]>,
    /// For each entry: its key, the place of its shape, and its text after the length.
    deflated: Box<[u8]>,
}

/// The word and the bit of a summary for every three consecutive bytes.
fn trigrams(text: &str) -> impl Iterator<Item = (usize, u64)> {
    text.as_bytes().windows(3).map(|it| {
        let hash = u32::from_le_bytes([it[0], it[1], it[2], 0]).wrapping_mul(0x9e37_79b1) >> 19;
        (hash as usize / 64, 1 << (hash % 64))
    })
}

impl Block {
    fn pack(entries: &Entries) -> Self {
        let mut shapes = Vec::new();
        let mut summary = Box::new([0; SUMMARY_WORDS]);
        let mut bytes = Vec::new();
        for (key, entry) in entries {
            let shape = Entry { text: Box::default(), ..*entry };
            let place = shapes.iter().position(|it| *it == shape).unwrap_or(shapes.len());
            if place == shapes.len() {
                shapes.push(shape);
            }
            for text in [&entry.text.to_lowercase(), entry.outcome] {
                trigrams(text).for_each(|(word, bit)| summary[word] |= bit);
            }
            [key.time_ms, key.index, key.digest].into_iter().for_each(|it| bytes.put_u64(it));
            bytes.put_u16(place as u16);
            bytes.put_u32(entry.text.len() as u32);
            bytes.put_slice(entry.text.as_bytes());
        }
        let mut encoder = DeflateEncoder::new(Vec::new(), Compression::new(3));
        let deflated = encoder.write_all(&bytes).and_then(|()| encoder.finish());
        Self { shapes, summary, deflated: deflated.expect("a vector takes all")[..].into() }
    }

    fn unpack(&self) -> Entries {
        let mut bytes = Vec::new();
        DeflateDecoder::new(&*self.deflated).read_to_end(&mut bytes).expect("it was packed here");
        let mut rest = &*bytes;
        let mut entries = Vec::new();
        while rest.has_remaining() {
            let [time_ms, index, digest] = [(); 3].map(|()| rest.get_u64());
            let shape = &self.shapes[usize::from(rest.get_u16())];
            let length = rest.get_u32() as usize;
            let text = String::from_utf8_lossy(&rest[..length]).into();
            rest.advance(length);
            entries.push((Key { time_ms, index, digest }, Entry { text, ..*shape }));
        }
        entries.into_iter().collect()
    }

    fn may_match(&self, filter: &Filter) -> bool {
        let mut wanted = filter.words.iter().flat_map(|word| trigrams(word));
        self.shapes.iter().any(|it| filter.kinds.contains(&it.kind))
            && wanted.all(|(word, bit)| self.summary[word] & bit != 0)
    }
}

impl Blocks {
    pub fn count(&self) -> usize {
        self.count
    }

    /// The size of all texts when they are not compressed.
    pub fn text_bytes(&self) -> usize {
        self.text_bytes
    }

    /// The oldest key.
    pub fn first(&self) -> Option<Key> {
        self.packed.keys().take(1).chain(self.open.keys().take(1)).min().copied()
    }

    /// Keys that are near each other are quick to look up in succession.
    pub fn get(&mut self, key: Key) -> Option<&Entry> {
        self.open_at(key);
        self.open.get(&key)
    }

    pub fn insert(&mut self, key: Key, entry: Entry) {
        self.open_at(key);
        self.text_bytes += entry.text_bytes();
        match self.open.insert(key, entry) {
            Some(replaced) => self.text_bytes -= replaced.text_bytes(),
            None => self.count += 1,
        }
        if self.open.len() > BLOCK_MAX {
            let middle = *self.open.keys().nth(BLOCK_MAX / 2).expect("it has more");
            let newer = self.open.split_off(&middle);
            self.replace_open(newer);
        }
    }

    pub fn drop_oldest_block(&mut self) {
        let dropped = match self.first().and_then(|first| self.packed.remove(&first)) {
            Some(block) => block.unpack(),
            None => std::mem::take(&mut self.open),
        };
        self.count -= dropped.len();
        self.text_bytes -= dropped.values().map(Entry::text_bytes).sum::<usize>();
    }

    /// The newest `count` matches.
    pub fn search(&self, filter: &Filter, count: usize) -> Entries {
        let before = filter.before.unwrap_or(Key::at(u64::MAX));
        let blocks = self.newest_first(before, |block| block.may_match(filter));
        blocks.flat_map(|entries| filter.search(&[&entries], count)).take(count).collect()
    }

    /// The entries before a key that graphs mark, newest first.
    pub fn marks(&self, before: Key) -> impl Iterator<Item = (Key, &'static str)> {
        let has_marks = |block: &Block| block.shapes.iter().any(|it| it.mark.is_some());
        self.newest_first(before, has_marks).flat_map(move |entries| {
            let marks = entries.range(..before).filter_map(|(key, it)| Some((*key, it.mark?)));
            marks.rev().collect::<Vec<_>>()
        })
    }

    /// The open block, and the wanted ones that begin before a key. Each is unpacked when it is reached.
    fn newest_first(
        &self,
        before: Key,
        is_wanted: impl Fn(&Block) -> bool,
    ) -> impl Iterator<Item = Cow<'_, Entries>> {
        let wanted = self.packed.range(..before).rev().filter(|(_, block)| is_wanted(block));
        let (newer, older): (Vec<_>, Vec<_>) =
            wanted.partition(|(first, _)| Some(*first) > self.open.keys().next());
        let unpack = |(_, block): (&Key, &Block)| Cow::Owned(block.unpack());
        let open = [Cow::Borrowed(&self.open)];
        newer.into_iter().map(unpack).chain(open).chain(older.into_iter().map(unpack))
    }

    /// Opens the last block that begins at or before the key, or else the first one.
    fn open_at(&mut self, key: Key) {
        let packed = self.packed.range(..=key).next_back().map(|(first, _)| *first);
        let open = self.open.keys().next().copied().filter(|first| *first <= key);
        let owner = packed.max(open).or_else(|| self.first());
        if let Some(block) = owner.and_then(|first| self.packed.remove(&first)) {
            self.replace_open(block.unpack());
        }
    }

    fn replace_open(&mut self, entries: Entries) {
        let closed = std::mem::replace(&mut self.open, entries);
        if let Some(first) = closed.keys().next() {
            self.packed.insert(*first, Block::pack(&closed));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::entry::{Kind, Tone};
    use super::*;

    fn entry(number: u64, outcome: &'static str) -> (Key, Entry) {
        let kind = if number.is_multiple_of(700) { Kind::Verdict } else { Kind::Change };
        let what = format!("move Größe{number} to n{}", number % 3);
        let mark = (kind == Kind::Verdict).then_some("outage");
        let entry = Entry::new(kind, Tone::Good, ["Ann", &what, "", ""]);
        (Key { time_ms: number / 3, index: 1, digest: number }, Entry { outcome, mark, ..entry })
    }

    #[test]
    fn blocks_behave_like_one_map_in_whatever_order_entries_arrive() {
        let mut blocks = Blocks::default();
        let mut plain = Entries::new();
        let numbers = (2_000..3_500).chain((0..1_000).rev()).chain(1_000..2_000);
        let updates = (0..3_500).step_by(331).map(|it| entry(it, "failed"));
        for (key, entry) in numbers.map(|it| entry(it, "")).chain(updates) {
            assert_eq!(blocks.get(key), plain.get(&key));
            blocks.insert(key, entry.clone());
            plain.insert(key, entry);
        }
        // An open block in the middle has others on both sides.
        assert!(blocks.get(entry(1_700, "").0).is_some() && blocks.packed.len() > 6);
        for before in [None, Some(Key::at(900)), Some(Key::at(0))] {
            for words in ["", "größe1234", "ann n2", "faile", "absent"] {
                for kinds in [&[Kind::Change, Kind::Verdict][..], &[Kind::Verdict]] {
                    let words = words.split_whitespace().map(str::to_owned).collect();
                    let filter = Filter { kinds, words, before };
                    let expected: Entries = filter.search(&[&plain], 900).into_iter().collect();
                    assert_eq!(blocks.search(&filter, 900), expected, "{filter:?}");
                }
            }
        }
        let marks: Vec<u64> = blocks.marks(Key::at(900)).map(|(key, _)| key.digest).collect();
        assert_eq!(marks, [2_100, 1_400, 700, 0]);
        while let Some(first) = blocks.first() {
            plain = plain.split_off(&first);
            let text_bytes = plain.values().map(Entry::text_bytes).sum();
            assert_eq!((blocks.count(), blocks.text_bytes()), (plain.len(), text_bytes));
            blocks.drop_oldest_block();
        }
        assert_eq!((blocks.count(), blocks.text_bytes()), (0, 0));
    }
}
