//! An ordered map that keeps at most 1 MiB of its entries in memory, and the rest in a temporary
//! file. Everything that an import knows per message is in such maps.

use std::collections::{BTreeMap, VecDeque};
use std::fs::File;
use std::io;
use std::ops::Bound;
use std::os::unix::fs::FileExt as _;

const PAGE_BYTES: usize = 4096;
const RESIDENT_PAGES_MAX: usize = 256;

/// Sorted entries in big-endian bytes.
#[derive(Debug, Default)]
struct Page {
    /// None while the page is in the file.
    bytes: Option<Vec<u8>>,
    /// Its length in the file.
    length: usize,
}

/// A map from `K` numbers to `V` numbers. It is fastest when keys are visited in order.
#[derive(Debug)]
pub struct SpillMap<const K: usize, const V: usize> {
    /// The number of each page, by the lowest key that belongs in it.
    index: BTreeMap<[u32; K], usize>,
    pages: Vec<Page>,
    /// The pages in memory, oldest first.
    resident: VecDeque<usize>,
    file: Option<File>,
}

/// A position among the keys that start with a prefix. The map may change between two steps.
pub struct Cursor<const K: usize> {
    from: [u32; K],
    prefix: usize,
    has_begun: bool,
}

impl<const K: usize> Cursor<K> {
    /// The position before the first key with this prefix.
    pub fn new(prefix: &[u32]) -> Self {
        let from = std::array::from_fn(|place| prefix.get(place).copied().unwrap_or(0));
        Self { from, prefix: prefix.len(), has_begun: false }
    }
}

fn encode(numbers: &[u32]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(4 * numbers.len());
    numbers.iter().for_each(|number| bytes.extend_from_slice(&number.to_be_bytes()));
    bytes
}

/// The first `N` big-endian numbers of these bytes.
pub fn decode<const N: usize>(bytes: &[u8]) -> [u32; N] {
    let (words, _) = bytes.as_chunks();
    std::array::from_fn(|place| u32::from_be_bytes(words[place]))
}

impl<const K: usize, const V: usize> Default for SpillMap<K, V> {
    fn default() -> Self {
        Self {
            index: BTreeMap::from([([0; K], 0)]),
            pages: vec![Page { bytes: Some(Vec::new()), length: 0 }],
            resident: VecDeque::from([0]),
            file: None,
        }
    }
}

impl<const K: usize, const V: usize> SpillMap<K, V> {
    const ENTRY: usize = 4 * (K + V);

    /// The value of a key.
    pub fn get(&mut self, key: [u32; K]) -> io::Result<Option<[u32; V]>> {
        let (page, place) = self.locate(key)?;
        Ok(place.ok().map(|at| decode(&page[at + 4 * K..])))
    }

    /// Sets the value of a key, and returns whether the key is new.
    pub fn insert(&mut self, key: [u32; K], value: [u32; V]) -> io::Result<bool> {
        let (page, place) = self.locate(key)?;
        let (Ok(at) | Err(at)) = place;
        if place.is_err() {
            let end = page.len();
            page.resize(end + Self::ENTRY, 0);
            page.copy_within(at..end, at + Self::ENTRY);
            page[at..at + 4 * K].copy_from_slice(&encode(&key));
        }
        page[at + 4 * K..at + Self::ENTRY].copy_from_slice(&encode(&value));
        if page.len() > PAGE_BYTES {
            // Ascending keys leave full pages behind.
            let half = page.len() / Self::ENTRY / 2 * Self::ENTRY;
            let upper = page.split_off(if at + Self::ENTRY == page.len() { at } else { half });
            self.index.insert(decode(&upper), self.pages.len());
            self.pages.push(Page::default());
            self.admit(self.pages.len() - 1, upper)?;
        }
        Ok(place.is_err())
    }

    /// Removes a key, and returns whether the map had it.
    pub fn remove(&mut self, key: [u32; K]) -> io::Result<bool> {
        let (page, place) = self.locate(key)?;
        Ok(place.map(|at| drop(page.drain(at..at + Self::ENTRY))).is_ok())
    }

    /// The next entry of a cursor.
    pub fn next(&mut self, cursor: &mut Cursor<K>) -> io::Result<Option<([u32; K], [u32; V])>> {
        let (mut from, mut is_excluded) = (cursor.from, cursor.has_begun);
        loop {
            let (page, place) = self.locate(from)?;
            let at = match place {
                Ok(at) if is_excluded => at + Self::ENTRY,
                Ok(at) | Err(at) => at,
            };
            if at < page.len() {
                let key: [u32; K] = decode(&page[at..]);
                if key[..cursor.prefix] != cursor.from[..cursor.prefix] {
                    return Ok(None);
                }
                (cursor.from, cursor.has_begun) = (key, true);
                return Ok(Some((key, decode(&page[at + 4 * K..]))));
            }
            let mut later = self.index.range((Bound::Excluded(from), Bound::Unbounded));
            let Some((lowest, _)) = later.next() else { return Ok(None) };
            (from, is_excluded) = (*lowest, false);
        }
    }

    /// The page of a key, and the offset at which the key is or would be.
    fn locate(&mut self, key: [u32; K]) -> io::Result<(&mut Vec<u8>, Result<usize, usize>)> {
        let (_, &number) = self.index.range(..=key).next_back().expect("the first page has key 0");
        if let (None, Some(file)) = (&self.pages[number].bytes, &self.file) {
            let mut bytes = vec![0; self.pages[number].length];
            file.read_exact_at(&mut bytes, (number * PAGE_BYTES) as u64)?;
            self.admit(number, bytes)?;
        }
        let page = self.pages[number].bytes.as_mut().expect("it has just been loaded");
        let key = encode(&key);
        let (mut low, mut high) = (0, page.len() / Self::ENTRY);
        while low < high {
            let middle = (low + high) / 2;
            let at = middle * Self::ENTRY;
            match page[at..at + 4 * K].cmp(&key) {
                std::cmp::Ordering::Less => low = middle + 1,
                std::cmp::Ordering::Equal => return Ok((page, Ok(at))),
                std::cmp::Ordering::Greater => high = middle,
            }
        }
        Ok((page, Err(low * Self::ENTRY)))
    }

    /// Puts a page into memory, and the oldest page into the file if there are too many.
    fn admit(&mut self, number: usize, bytes: Vec<u8>) -> io::Result<()> {
        self.pages[number].bytes = Some(bytes);
        self.resident.push_back(number);
        if self.resident.len() <= RESIDENT_PAGES_MAX {
            return Ok(());
        }
        let file = match &mut self.file {
            Some(file) => file,
            none => none.insert(tempfile::tempfile().map_err(in_temporary_file)?),
        };
        let oldest = self.resident.pop_front().expect("there are too many");
        let bytes = self.pages[oldest].bytes.take().expect("it is resident");
        self.pages[oldest].length = bytes.len();
        file.write_all_at(&bytes, (oldest * PAGE_BYTES) as u64).map_err(in_temporary_file)
    }
}

fn in_temporary_file(error: io::Error) -> io::Error {
    let directory = std::env::temp_dir();
    let why = format!("{}: {error}; set TMPDIR to a directory with room", directory.display());
    io::Error::new(error.kind(), why)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_behaves_like_a_map_in_memory_after_it_has_spilled() {
        // Wide values make few entries fill many pages.
        let (mut map, mut model) = (SpillMap::<2, 60>::default(), BTreeMap::new());
        for step in 0..12_000_u32 {
            let [table, key, action] = decode::<3>(blake3::hash(&step.to_be_bytes()).as_bytes());
            let key = [table % 3, if table % 3 == 0 { step } else { key % 4_000 }];
            match action % 5 {
                0 => assert_eq!(map.remove(key).expect("io"), model.remove(&key).is_some()),
                1 => assert_eq!(map.get(key).expect("io"), model.get(&key).copied()),
                _ => assert_eq!(
                    map.insert(key, [step; 60]).expect("io"),
                    model.insert(key, [step; 60]).is_none()
                ),
            }
        }
        assert!(map.file.is_some() && map.resident.len() == RESIDENT_PAGES_MAX);
        for table in 0..4 {
            let mut cursor = Cursor::new(&[table]);
            let found = std::iter::from_fn(|| map.next(&mut cursor).expect("io"));
            assert!(found.eq(model.range([table, 0]..[table + 1, 0]).map(|(k, v)| (*k, *v))));
        }
    }
}
