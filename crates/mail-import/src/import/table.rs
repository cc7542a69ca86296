//! A hash table of any size in a fixed amount of memory: a large one is in a temporary file.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;

/// A digest, whose first bytes are evenly distributed. It is never all zeros.
pub type Key = [u8; 16];
/// Four numbers, which are 0 until they are set.
pub type Value = [u32; 4];

const SLOT: usize = size_of::<Key>() + size_of::<Value>();
/// The largest table that stays in memory.
const MEMORY_MAX: usize = 2 << 20;
/// The slots of the smallest table, and of one read when a table grows.
const SLOTS_MIN: u64 = 1 << 10;

#[derive(Debug)]
enum Store {
    Memory(Vec<u8>),
    File(File),
}

/// Open addressing with linear probing. At most half of the slots are used.
#[derive(Debug)]
pub struct Table {
    store: Store,
    slots: u64,
    used: u64,
}

impl Default for Table {
    fn default() -> Self {
        Self { store: Store::Memory(vec![0; SLOTS_MIN as usize * SLOT]), slots: SLOTS_MIN, used: 0 }
    }
}

impl Table {
    /// Reads or changes the value of a key.
    pub fn update<T>(&mut self, key: Key, change: impl FnOnce(&mut Value) -> T) -> io::Result<T> {
        let (slot, found) = self.find(key).map_err(temporary)?;
        let before = found.unwrap_or_default();
        let mut value = before;
        let result = change(&mut value);
        if value != before {
            let mut bytes = [0; SLOT];
            bytes[..key.len()].copy_from_slice(&key);
            bytes[key.len()..].copy_from_slice(value.map(u32::to_ne_bytes).as_flattened());
            self.write(slot, &bytes).map_err(temporary)?;
            self.used += u64::from(found.is_none());
        }
        if self.used * 2 > self.slots {
            *self = self.grown().map_err(temporary)?;
        }
        Ok(result)
    }

    /// The slot that has a key and its value, or the free slot for it.
    fn find(&self, key: Key) -> io::Result<(u64, Option<Value>)> {
        let mut slot = u128::from_le_bytes(key) as u64 % self.slots;
        loop {
            let mut bytes = [0; SLOT];
            self.read(slot, &mut bytes)?;
            let (found, value) = bytes.split_at(key.len());
            if found == key {
                let numbers = value.as_chunks().0;
                return Ok((slot, Some(std::array::from_fn(|at| u32::from_ne_bytes(numbers[at])))));
            }
            if found == Key::default() {
                return Ok((slot, None));
            }
            slot = (slot + 1) % self.slots;
        }
    }

    fn grown(&self) -> io::Result<Self> {
        let slots = self.slots * 2;
        let store = match slots as usize * SLOT {
            bytes if bytes <= MEMORY_MAX => Store::Memory(vec![0; bytes]),
            bytes => {
                let file = tempfile::tempfile()?;
                file.set_len(bytes as u64)?;
                Store::File(file)
            }
        };
        let mut grown = Self { store, slots, used: self.used };
        let mut some = vec![0; SLOTS_MIN as usize * SLOT];
        for first in (0..self.slots).step_by(SLOTS_MIN as usize) {
            self.read(first, &mut some)?;
            for bytes in some.as_chunks::<SLOT>().0 {
                if let Some(key) = bytes.first_chunk().filter(|key| **key != Key::default()) {
                    grown.write(grown.find(*key)?.0, bytes)?;
                }
            }
        }
        Ok(grown)
    }

    fn read(&self, slot: u64, into: &mut [u8]) -> io::Result<()> {
        let at = slot as usize * SLOT;
        match &self.store {
            Store::Memory(all) => into.copy_from_slice(&all[at..at + into.len()]),
            Store::File(file) => file.read_exact_at(into, at as u64)?,
        }
        Ok(())
    }

    fn write(&mut self, slot: u64, bytes: &[u8]) -> io::Result<()> {
        let at = slot as usize * SLOT;
        match &mut self.store {
            Store::Memory(all) => all[at..at + bytes.len()].copy_from_slice(bytes),
            Store::File(file) => file.write_all_at(bytes, at as u64)?,
        }
        Ok(())
    }
}

fn temporary(error: io::Error) -> io::Error {
    external_sort::temporary_file_error(&std::env::temp_dir(), error)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::import::known::content_of;

    #[test]
    fn values_survive_the_move_into_a_file() {
        let key = |number: u32| content_of(&number.to_be_bytes());
        let mut table = Table::default();
        for number in 1..40_000 {
            table.update(key(number), |value| *value = [number, 0, 0, 7]).expect("set");
        }
        assert!(matches!(table.store, Store::File(_)));
        for number in 1..40_000 {
            assert_eq!(table.update(key(number), |value| *value).expect("read"), [number, 0, 0, 7]);
        }
        assert_eq!(table.update(key(0), |value| *value).expect("read"), [0; 4]);
        assert_eq!(table.used, 39_999);
    }
}
