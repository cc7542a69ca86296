//! Sorts messages by several keys, which are encoded so that comparing their bytes gives the order.

/// Collects the keys of each message, from the most significant on.
#[derive(Clone, Default)]
pub struct Sorter {
    keys: Vec<u8>,
    entries: Vec<Entry>,
}

#[derive(Clone)]
struct Entry {
    /// The first bytes of the keys, which decide most comparisons.
    prefix: u64,
    start: usize,
    end: usize,
    uid: u32,
}

impl Sorter {
    /// Adds a key of the current message.
    pub fn number(&mut self, number: i64, is_reversed: bool) {
        let ordered = number.cast_unsigned() ^ (1 << 63);
        self.keys.extend_from_slice(&if is_reversed { !ordered } else { ordered }.to_be_bytes());
    }

    /// Adds a key of the current message, in UTF-8.
    pub fn text(&mut self, text: &[u8], is_reversed: bool) {
        let mask = if is_reversed { u8::MAX } else { 0 };
        // UTF-8 has no byte 255, so all bytes can move up to make room for the end mark.
        self.keys.extend(text.iter().map(|byte| byte.saturating_add(1) ^ mask));
        self.keys.push(mask);
    }

    /// Ends the keys of a message. All messages must have the same kinds of keys.
    pub fn end_message(&mut self, uid: u32) {
        let (start, end) = (self.entries.last().map_or(0, |last| last.end), self.keys.len());
        let mut prefix = [0; 8];
        prefix.iter_mut().zip(&self.keys[start..]).for_each(|(to, from)| *to = *from);
        self.entries.push(Entry { prefix: u64::from_be_bytes(prefix), start, end, uid });
    }

    /// The memory that the keys take.
    pub fn key_bytes(&self) -> usize {
        self.keys.len()
    }

    /// The UIDs in order. They ascend among equal messages, even if a key is reversed (RFC 5256 3).
    pub fn finish(mut self) -> Vec<u32> {
        let rest = |entry: &Entry| (&self.keys[entry.start..entry.end], entry.uid);
        self.entries.sort_unstable_by(|one, other| {
            one.prefix.cmp(&other.prefix).then_with(|| rest(one).cmp(&rest(other)))
        });
        self.entries.iter().map(|entry| entry.uid).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_encoded_keys_sort_like_their_values() {
        let texts = ["", "\0", "A", "A\0", "AB", "ABCDEFGHI", "ABCDEFGHJ", "\u{10ffff}"];
        let numbers = [i64::MIN, -1, 0, 1, 256, i64::MAX];
        for seed in 0..100 {
            let mut dice = fuzzing::Dice::new(seed, "sorter");
            let reversed = [1, 2, 4].map(|bit| seed & bit != 0);
            let message =
                |uid| (texts[dice.below(8)], numbers[dice.below(6)], texts[dice.below(3)], uid);
            let mut messages: Vec<(&str, i64, &str, u32)> = (1..200).rev().map(message).collect();
            let mut sorter = Sorter::default();
            for (first, second, third, uid) in &messages {
                sorter.text(first.as_bytes(), reversed[0]);
                sorter.number(*second, reversed[1]);
                sorter.text(third.as_bytes(), reversed[2]);
                sorter.end_message(*uid);
            }
            messages.sort_by(|one, other| {
                let orders = [one.0.cmp(other.0), one.1.cmp(&other.1), one.2.cmp(other.2)];
                let orders = orders.into_iter().zip(reversed);
                let mut orders = orders.map(|(it, turns)| if turns { it.reverse() } else { it });
                orders.find(|it| it.is_ne()).unwrap_or(one.3.cmp(&other.3))
            });
            assert!(sorter.finish().into_iter().eq(messages.iter().map(|it| it.3)), "seed {seed}");
        }
    }
}
