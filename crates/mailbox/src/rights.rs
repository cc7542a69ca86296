//! Rights on shared folders (RFC 4314): eleven letters as bits, and what they come to for somebody.
//!
//! The front end knows who a user is and which groups it belongs to; the store knows what they may
//! do, and checks it where it cannot be outrun: in `apply`. A command that names no actor comes from
//! the mailbox's owner or from whoever may do everything, and is not checked.

use alloc::collections::BTreeSet;
use alloc::string::String;

use crate::records::{RightsEntry, RightsTable};
use crate::response::{Reason, Rejection};

/// `l`: the folder is visible.
pub const LOOKUP: u32 = 1;
/// `r`: its messages can be read.
pub const READ: u32 = 1 << 1;
/// `s`: `\Seen` is kept.
pub const KEEP_SEEN: u32 = 1 << 2;
/// `w`: flags other than `\Seen` and `\Deleted` can be set.
pub const WRITE: u32 = 1 << 3;
/// `i`: messages can be put into it.
pub const INSERT: u32 = 1 << 4;
/// `p`: mail can be sent to it; for the front end.
pub const POST: u32 = 1 << 5;
/// `k`: folders can be made below it.
pub const CREATE: u32 = 1 << 6;
/// `x`: it can be deleted and renamed.
pub const DELETE_FOLDER: u32 = 1 << 7;
/// `t`: `\Deleted` can be set.
pub const DELETE_MESSAGES: u32 = 1 << 8;
/// `e`: messages can be expunged.
pub const EXPUNGE: u32 = 1 << 9;
/// `a`: rights can be given and taken.
pub const ADMINISTER: u32 = 1 << 10;
/// All of them.
pub const ALL: u32 = (1 << 11) - 1;

/// The letters of RFC 4314 2.1, by bit.
const LETTERS: &[u8; 11] = b"lrswipkxtea";
/// Whoever it is (RFC 4314 2).
const ANYONE: &str = "anyone";

/// Reads letters, in any order. The obsolete `c` and `d` are the front end's matter.
pub fn parse(letters: &str) -> Result<u32, Rejection> {
    let mut bits = 0;
    for letter in letters.bytes() {
        let Some(bit) = LETTERS.iter().position(|known| *known == letter) else {
            return Err(Rejection::new(Reason::FieldInvalid).about("rights"));
        };
        bits |= 1 << bit;
    }
    Ok(bits)
}

/// The letters of some rights.
pub fn letters(bits: u32) -> String {
    let known = LETTERS.iter().enumerate().filter(|(bit, _)| bits >> bit & 1 == 1);
    known.map(|(_, letter)| char::from(*letter)).collect()
}

/// What somebody with these identifiers may do: what is given to any of them and to anyone, without
/// what is taken from any of them or from anyone (RFC 4314 2).
pub fn effective(table: &RightsTable, identifiers: &[String]) -> u32 {
    let concerns = |name: &str| name == ANYONE || identifiers.iter().any(|own| own == name);
    let (mut given, mut taken) = (0, 0);
    for entry in &table.entries {
        match entry.identifier.strip_prefix('-') {
            Some(name) if concerns(name) => taken |= entry.rights,
            None if concerns(&entry.identifier) => given |= entry.rights,
            _ => {}
        }
    }
    given & !taken
}

/// The rights in the entry with exactly this identifier; 0 if there is none.
pub(crate) fn of_entry(table: &RightsTable, identifier: &str) -> u32 {
    table.entries.iter().find(|it| it.identifier == identifier).map_or(0, |it| it.rights)
}

/// Whether `inner` allows nobody more than `outer` does, whichever groups they are in.
pub fn is_within(inner: &RightsTable, outer: &RightsTable) -> bool {
    let of = of_entry;
    let grants = || inner.entries.iter().filter(|it| !it.identifier.starts_with('-'));
    let given = grants().fold(0, |all, it| all | it.rights);
    let mut denials = outer.entries.iter().filter(|it| it.identifier.starts_with('-'));
    grants().all(|it| it.rights & !(of(outer, &it.identifier) | of(outer, ANYONE)) == 0)
        && denials.all(|it| it.rights & given & !of(inner, &it.identifier) == 0)
}

/// What is left of `saved` if it may allow nobody more than `later` does.
pub fn limited_to(saved: &RightsTable, later: &RightsTable) -> RightsTable {
    if is_within(saved, later) {
        return saved.clone();
    }
    let denials = later.entries.iter().filter(|it| it.identifier.starts_with('-'));
    let names: BTreeSet<&str> =
        saved.entries.iter().chain(denials).map(|it| it.identifier.as_str()).collect();
    let entry = |name: &str| {
        let rights = match name.starts_with('-') {
            true => of_entry(saved, name) | of_entry(later, name),
            false => of_entry(saved, name) & (of_entry(later, name) | of_entry(later, ANYONE)),
        };
        (rights != 0).then(|| RightsEntry { identifier: name.into(), rights })
    };
    RightsTable { entries: names.into_iter().filter_map(entry).collect() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::string::ToString;
    use alloc::vec::Vec;

    fn table(entries: &[(&str, &str)]) -> RightsTable {
        let entry = |(identifier, rights): &(&str, &str)| RightsEntry {
            identifier: identifier.to_string(),
            rights: parse(rights).expect("rights"),
        };
        RightsTable { entries: entries.iter().map(entry).collect() }
    }

    #[test]
    fn a_withdrawal_and_a_denial_limit_the_saved_rights() {
        let saved = table(&[("-eve", "r"), ("bob", "lrw"), ("cat", "lr"), ("staff", "l")]);
        let later = table(&[("-dan", "l"), ("bob", "lra"), ("new", "lr"), ("staff", "lr")]);
        let left = limited_to(&saved, &later);
        assert_eq!(left, table(&[("-dan", "l"), ("-eve", "r"), ("bob", "lr"), ("staff", "l")]));
        assert!(is_within(&left, &saved) && is_within(&left, &later));
        assert_eq!(limited_to(&saved, &table(&[("anyone", "lrw")])), saved);
        assert_eq!(limited_to(&saved, &table(&[])), table(&[("-eve", "r")]));
    }

    fn of(entries: &[(&str, &str)], identifiers: &[&str]) -> String {
        let identifiers: Vec<String> = identifiers.iter().map(|name| name.to_string()).collect();
        letters(effective(&table(entries), &identifiers))
    }

    #[test]
    fn a_table_is_within_another_only_if_nobody_gains_a_right() {
        let outer = table(&[("anyone", "l"), ("-ben", "r"), ("staff", "rs")]);
        let within = |entries: &[(&str, &str)]| is_within(&table(entries), &outer);
        assert!(within(&[]) && within(&[("carl", "l")]) && within(&[("staff", "s")]));
        assert!(within(&[("-ben", "r"), ("staff", "lr")]));
        assert!(!within(&[("staff", "lr")]) && !within(&[("carl", "ls")]));
    }

    /// RFC 4314 2.1.
    #[test]
    fn the_eleven_rights_read_back_as_they_were_written() {
        assert_eq!(parse("lrswipkxtea"), Ok(ALL));
        assert_eq!(letters(ALL), "lrswipkxtea");
        assert_eq!(parse("ea").map(letters), Ok("ea".to_string()));
        assert_eq!(parse("lz").expect_err("z").reason(), Reason::FieldInvalid);
    }

    /// RFC 4314 2: what a user's groups have counts for the user.
    #[test]
    fn rights_of_all_identifiers_add_up() {
        let entries = [("anyone", "l"), ("ben", "rs"), ("staff", "i")];
        assert_eq!(of(&entries, &["ben", "staff"]), "lrsi");
        assert_eq!(of(&entries, &["carl"]), "l");
        assert_eq!(of(&entries, &[]), "l");
    }

    /// RFC 4314 2: "-fred" takes away what a group gives.
    #[test]
    fn negative_rights_win_over_positive_ones() {
        let entries = [("staff", "lrswi"), ("-ben", "wi")];
        assert_eq!(of(&entries, &["ben", "staff"]), "lrs");
        assert_eq!(of(&entries, &["carl", "staff"]), "lrswi");
    }
}
