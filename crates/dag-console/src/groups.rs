//! Named groups of databases, for which availability and the status page have rows of their own.

use std::collections::BTreeMap;

use serde::Deserialize;
use service_health::probe::Report;

const GROUPS_MAX: usize = 32;
const NAME_CHARACTERS_MAX: usize = 100;

/// `[groups]`: for each name, databases. A final `*` stands for any rest of a database's name.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(try_from = "BTreeMap<String, Vec<String>>")]
pub struct Groups(BTreeMap<String, Vec<String>>);

impl Groups {
    /// In alphabetical order.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.0.keys().map(String::as_str)
    }

    pub fn contains(&self, group: &str, database: &str) -> bool {
        self.0.get(group).into_iter().flatten().any(|pattern| matches(pattern, database))
    }

    /// Each group with each of its entries that matches none of these databases.
    pub fn unmatched<'a>(&'a self, databases: &[&str]) -> Vec<(&'a str, &'a str)> {
        let entries = self.0.iter().flat_map(|(group, patterns)| {
            patterns.iter().map(move |pattern| (group.as_str(), pattern.as_str()))
        });
        entries.filter(|(_, pattern)| !databases.iter().any(|it| matches(pattern, it))).collect()
    }
}

fn matches(pattern: &str, database: &str) -> bool {
    match pattern.strip_suffix('*') {
        Some(start) => database.get(..start.len()).is_some_and(|it| it.eq_ignore_ascii_case(start)),
        None => database.eq_ignore_ascii_case(pattern),
    }
}

/// Checks a name that appears in the labels of metrics.
pub fn check_name(name: &str) -> Result<(), String> {
    let is_plain = !name.chars().any(|it| it.is_control() || it == '"' || it == '\\');
    if is_plain && (1..=NAME_CHARACTERS_MAX).contains(&name.chars().count()) {
        return Ok(());
    }
    Err(format!(
        "the name {name:?} must have 1 to {NAME_CHARACTERS_MAX} characters, without double quotes, \
         backslashes or control characters"
    ))
}

impl TryFrom<BTreeMap<String, Vec<String>>> for Groups {
    type Error = String;

    fn try_from(given: BTreeMap<String, Vec<String>>) -> Result<Self, String> {
        if given.len() > GROUPS_MAX {
            return Err(format!("there may be at most {GROUPS_MAX} groups"));
        }
        let mut groups = BTreeMap::new();
        for (name, patterns) in given {
            let name = name.trim();
            check_name(name)?;
            let patterns: Vec<String> = patterns.iter().map(|it| it.trim().to_owned()).collect();
            let is_wrong =
                |it: &String| it.is_empty() || it.strip_suffix('*').unwrap_or(it).contains('*');
            if patterns.is_empty() || patterns.iter().any(is_wrong) {
                return Err(format!(
                    "the group {name:?} must list databases, such as [\"DB1\", \"business-*\"]; a `*` may \
                     only be the last character"
                ));
            }
            if groups.insert(name.to_owned(), patterns).is_some() {
                return Err(format!("two groups are named {name:?}"));
            }
        }
        Ok(Self(groups))
    }
}

/// The public name of the databases that are in no group.
pub const OTHERS: &str = "Other mailboxes";

/// Which databases a part of the status page is about.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Audience {
    /// All of them, because no groups are configured.
    Everybody,
    Group(String),
    /// Those in no group.
    Others,
}

impl Audience {
    pub fn all(groups: &Groups, report: &Report) -> Vec<Self> {
        let mut all: Vec<_> = groups.names().map(|name| Self::Group(name.into())).collect();
        if all.is_empty() {
            all.push(Self::Everybody);
        } else if report.databases.iter().any(|it| Self::Others.contains(groups, &it.name)) {
            all.push(Self::Others);
        }
        all
    }

    /// The one that a note names.
    pub fn named(name: &str) -> Self {
        if name == OTHERS { Self::Others } else { Self::Group(name.into()) }
    }

    pub fn name(&self) -> Option<&str> {
        match self {
            Self::Everybody => None,
            Self::Group(name) => Some(name),
            Self::Others => Some(OTHERS),
        }
    }

    pub fn contains(&self, groups: &Groups, database: &str) -> bool {
        match self {
            Self::Everybody => true,
            Self::Group(name) => groups.contains(name, database),
            Self::Others => !groups.names().any(|name| groups.contains(name, database)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_lists_names_and_beginnings_as_people_type_them() {
        let groups: Groups = toml::from_str("' Büro ' = [' db1', 'Biz-*', 'gone']").unwrap();
        assert!(groups.contains("Büro", "DB1") && groups.contains("Büro", "biz-7"));
        assert!(!groups.contains("Büro", "DB10") && !groups.contains("other", "DB1"));
        assert_eq!(groups.unmatched(&["DB1", "biz-7"]), [("Büro", "gone")]);
        for wrong in [
            "a = []",
            "a = ['']",
            "a = ['*x']",
            "'' = ['x']",
            "'\"' = ['x']",
            "a = ['x']\n' a' = ['y']",
        ] {
            assert!(toml::from_str::<Groups>(wrong).is_err(), "{wrong}");
        }
    }
}
