//! Compares the answers of two servers, because the time of a wrong answer means nothing.

use std::collections::HashSet;

use anyhow::{Context as _, ensure};

/// Servers may disagree about this share of the items, since real mail has malformed dates and headers.
const TOLERANCE: f64 = 0.05;

/// What both answers to a command must be.
#[derive(Debug, Clone, Copy)]
pub enum Expected {
    /// This many FETCH responses, in any form.
    Responses(u32),
    /// This many FETCH responses with identical literals.
    Bodies(u32),
    /// This many FETCH responses with nearly the same literals.
    Fields(u32),
    /// This many UIDs in nearly the same order.
    Order(u32),
    /// Nearly the same UIDs, and at least one.
    Matches,
}

/// The items of an answer: the UIDs of SEARCH, SORT and THREAD, and for each FETCH response a checksum of
/// its literals.
pub fn items(mut rest: &[u8]) -> anyhow::Result<Vec<u32>> {
    let mut items = Vec::new();
    while !rest.is_empty() {
        let first = take_line(&mut rest)?;
        let (mut line, mut checksum) = (first, crc32fast::Hasher::new());
        while let Some(size) = literal_size(line) {
            let (literal, after) = rest.split_at_checked(size).context("a literal is cut off")?;
            checksum.update(literal);
            rest = after;
            line = take_line(&mut rest)?;
        }
        let mut words = first.split(|byte| b" ()".contains(byte)).filter(|word| !word.is_empty());
        match (words.next(), words.next()) {
            (Some(b"*"), Some(b"SEARCH" | b"SORT" | b"THREAD")) => {
                for word in words {
                    items.push(str::from_utf8(word)?.parse()?);
                }
            }
            (Some(b"*"), _) if matches!(words.next(), Some(b"FETCH")) => {
                items.push(checksum.finalize());
            }
            _ => {}
        }
    }
    Ok(items)
}

fn take_line<'a>(rest: &mut &'a [u8]) -> anyhow::Result<&'a [u8]> {
    let end = rest.iter().position(|byte| *byte == b'\n').context("a line is cut off")?;
    let (line, after) = rest.split_at(end + 1);
    *rest = after;
    Ok(line.trim_ascii_end())
}

fn literal_size(line: &[u8]) -> Option<usize> {
    let digits = line.strip_suffix(b"}")?.rsplit(|byte| *byte == b'{').next()?;
    str::from_utf8(digits).ok()?.parse().ok()
}

impl Expected {
    /// Says how the items of two answers compare, or fails. Xapian's matches are only reported, because
    /// it matches fragments of words by its own rule.
    pub fn check(self, ours: &[u32], theirs: &[u32], xapian: bool) -> anyhow::Result<String> {
        let counts = format!("{} items from Holdfast, {} from Dovecot", ours.len(), theirs.len());
        let unequal = || ours.iter().zip(theirs).filter(|(one, other)| one != other).count();
        let (count, different, tolerance) = match self {
            Self::Responses(count) => (Some(count), 0, 0.0),
            Self::Bodies(count) => (Some(count), unequal(), 0.0),
            Self::Fields(count) => (Some(count), unequal(), TOLERANCE),
            Self::Order(count) => {
                // One misplaced message shifts all positions, but changes only three pairs of neighbours.
                let neighbours: HashSet<_> = theirs.windows(2).collect();
                let moved = ours.windows(2).filter(|pair| !neighbours.contains(pair)).count();
                (Some(count), moved, TOLERANCE)
            }
            Self::Matches => {
                let [one, other] = [ours, theirs].map(HashSet::<&u32>::from_iter);
                let tolerance = if xapian { f64::INFINITY } else { TOLERANCE };
                (None, one.symmetric_difference(&other).count(), tolerance)
            }
        };
        let is_complete =
            |items: &[u32]| count.map_or(!items.is_empty(), |count| items.len() == count as usize);
        ensure!(is_complete(ours) && is_complete(theirs), "{counts}, but expected {self:?}");
        let summary = format!("{counts}, {different} differ");
        ensure!(different as f64 <= tolerance * ours.len() as f64, "{summary}");
        Ok(summary)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_content_of_a_literal_is_not_a_response() {
        let text = b"* 1 FETCH (BODY[] {12}\r\n* SEARCH 9\r\n)\r\n* THREAD (3 (4)(5))\r\nt OK\r\n";
        assert_eq!(items(text).expect("items"), [crc32fast::hash(b"* SEARCH 9\r\n"), 3, 4, 5]);
    }

    #[test]
    fn wrong_and_empty_answers_fail() {
        let ascending: Vec<u32> = (0..100).collect();
        let (mut one_moved, mut reversed) = (ascending.clone(), ascending.clone());
        one_moved.rotate_left(1);
        reversed.reverse();
        assert!(Expected::Order(100).check(&one_moved, &ascending, false).is_ok());
        assert!(Expected::Order(100).check(&reversed, &ascending, false).is_err());
        assert!(Expected::Bodies(2).check(&[1, 2], &[1, 3], false).is_err());
        assert!(Expected::Responses(2).check(&[1], &[1], false).is_err());
        assert!(Expected::Matches.check(&[1, 2], &[1], false).is_err());
        assert!(Expected::Matches.check(&[], &[], true).is_err());
    }
}
