//! Turns the folder names of any source into names that a mailbox accepts.

/// The longest name of one folder, in bytes.
const NAME_BYTES_MAX: usize = 255;
/// The deepest level of a folder.
const DEPTH_MAX: usize = 32;
/// Digits of the hash that keeps shortened names apart.
const HASH_DIGITS: usize = 8;

/// The path under which a folder is stored. A path that a mailbox accepts is not changed.
pub fn adapt(path: &[String]) -> Vec<String> {
    let (above, deepest) = path.split_at(path.len().min(DEPTH_MAX - 1));
    let last = (!deepest.is_empty()).then(|| deepest.join("_"));
    above.iter().chain(&last).map(|name| adapt_level(name)).collect()
}

fn adapt_level(name: &str) -> String {
    if matches!(name, "" | "." | "..") {
        return format!("_{name}");
    }
    let mut adapted = name.replace(|letter: char| letter == '/' || letter.is_control(), "_");
    if adapted.len() > NAME_BYTES_MAX {
        while adapted.len() > NAME_BYTES_MAX - HASH_DIGITS - 1 {
            adapted.pop();
        }
        adapted.push('~');
        adapted.push_str(&blake3::hash(name.as_bytes()).to_hex()[..HASH_DIGITS]);
    }
    adapted
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_a_mailbox_rejects_is_changed() {
        for (name, adapted) in [
            ("Project \"Blue\" \\ Entwürfe", "Project \"Blue\" \\ Entwürfe"),
            ("Bills 2023/24", "Bills 2023_24"),
            ("a\tb", "a_b"),
            ("..", "_.."),
        ] {
            assert_eq!(adapt(&[name.to_owned()]), [adapted]);
        }
    }

    #[test]
    fn long_and_deep_names_fit_and_stay_apart() {
        let long = |end: &str| adapt(&["ä".repeat(200) + end]);
        assert!(long("1")[0].len() <= NAME_BYTES_MAX && long("1") != long("2"));
        assert_eq!(adapt(&long("1")), long("1"));
        let deep = adapt(&(1..=34).map(|level| level.to_string()).collect::<Vec<_>>());
        assert_eq!((deep.len(), deep[31].as_str()), (DEPTH_MAX, "32_33_34"));
        assert_eq!(adapt(&deep), deep);
    }
}
