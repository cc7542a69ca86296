//! The folders that the operator leaves out of an import.

use unicode_normalization::UnicodeNormalization as _;

/// The patterns of `--exclude`.
#[derive(Debug, Clone, Default)]
pub struct Exclusions {
    patterns: Vec<String>,
}

fn comparable(text: &str) -> String {
    text.nfc().collect::<String>().to_lowercase()
}

impl Exclusions {
    /// A pattern is a path with `/` between its levels, in which `*` matches any text.
    pub fn new(patterns: &[String]) -> Self {
        Self { patterns: patterns.iter().map(|it| comparable(it.trim_matches('/'))).collect() }
    }

    /// Whether a pattern matches this folder or a folder above it, in any letter case.
    pub fn contains(&self, path: &[String]) -> bool {
        (1..=path.len()).any(|depth| {
            let name = comparable(&path[..depth].join("/"));
            self.patterns.iter().any(|pattern| matches(pattern, &name))
        })
    }
}

fn matches(pattern: &str, name: &str) -> bool {
    let Some((first, rest)) = pattern.split_once('*') else { return pattern == name };
    let (middle, last) = rest.rsplit_once('*').unwrap_or(("", rest));
    let inner = name.strip_prefix(first).and_then(|name| name.strip_suffix(last));
    inner.is_some_and(|inner| {
        let mut parts = middle.split('*');
        parts.try_fold(inner, |left, part| Some(left.split_once(part)?.1)).is_some()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_excludes_a_folder_and_what_is_below_it() {
        for (pattern, path, is_excluded) in [
            ("trash", "Trash", true),
            ("Trash/", "Trash/2020", true),
            ("Trash", "Trashcan", false),
            ("Trash", "Work/Trash", false),
            ("*/Trash", "Work/Trash", true),
            ("Lists/*", "Lists", false),
            ("a*b*a", "aba", true),
            ("ab*ba", "aba", false),
            ("Entwu\u{308}rfe", "Entwürfe", true),
        ] {
            let levels: Vec<String> = path.split('/').map(str::to_owned).collect();
            let exclusions = Exclusions::new(&[pattern.to_owned()]);
            assert_eq!(exclusions.contains(&levels), is_excluded, "{pattern} and {path}");
        }
    }
}
