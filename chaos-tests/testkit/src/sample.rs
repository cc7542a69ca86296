//! The annotated configuration files of `packaging/`, from which `docs/reference/configuration.md` is generated.
//!
//! Every key appears in its file, either set or commented out with `#` and no space. The comment directly
//! above it gives its meaning, and ends with one of these lines:
//!
//! | last line of the comment | the value in the file is |
//! | --- | --- |
//! | `# Type: size.` | the default |
//! | `# Type: path. Required.` | an example |
//! | `# Type: path. Default: none.` | an example |
//! | `# Type: string. Default: "info".` | an example, and the default is this TOML value |
//! | `# Type: string. Default: the host name.` | an example, and the default is computed |
//!
//! [`Sample::problems`] checks these statements against the type that the file is deserialized into.

use std::fmt::Debug;

use anyhow::{Context as _, bail};
use serde::de::DeserializeOwned;
use toml::{Table, Value};

/// An annotated configuration file.
#[derive(Debug)]
pub struct Sample {
    /// Its sections in order, starting with the top level.
    pub sections: Vec<Section>,
}

/// A table of the file.
#[derive(Debug, Default)]
pub struct Section {
    /// Such as `[listen]` or `[[nodes]]`; empty for the top level.
    pub header: String,
    /// The comment above the header.
    pub meaning: String,
    /// Its keys in order.
    pub keys: Vec<Key>,
}

/// A key, and what its comment states.
#[derive(Debug)]
pub struct Key {
    /// Its name within its section.
    pub name: String,
    /// Its type, in words.
    pub kind: String,
    /// What applies if it is not set.
    pub fallback: Fallback,
    /// The rest of its comment.
    pub meaning: String,
    value: Value,
}

/// What applies if a key is not set.
#[derive(Debug, PartialEq)]
pub enum Fallback {
    /// Nothing: the key is required in its section.
    Required,
    /// The feature is off.
    Unset,
    /// This value.
    Value(Value),
    /// A value that is computed at run time, in words.
    Computed(String),
}

impl Sample {
    /// Parses a file. A section that appears a second time is an example, and is skipped.
    pub fn parse(text: &str) -> anyhow::Result<Self> {
        let mut sections = vec![Section::default()];
        let mut comment: Vec<&str> = Vec::new();
        let mut is_repeated = false;
        for line in text.lines() {
            if let Some(words) = line.strip_prefix("# ") {
                comment.push(words);
                continue;
            }
            let line = line.strip_prefix('#').unwrap_or(line);
            if line.starts_with('[') {
                is_repeated = sections.iter().any(|section| section.header == line);
                if !is_repeated {
                    let (header, meaning) = (line.to_owned(), comment.join(" "));
                    sections.push(Section { header, meaning, keys: Vec::new() });
                }
            } else if !line.is_empty() && !is_repeated {
                let key = Key::parse(line, &comment).with_context(|| format!("at `{line}`"))?;
                sections.last_mut().expect("the top level is always there").keys.push(key);
            }
            comment.clear();
        }
        Ok(Self { sections })
    }

    /// Lists the keys of `T` that the file is missing, and every type or default that it misstates.
    ///
    /// `T` must deny unknown fields. Values are compared by their derived `Debug` output.
    pub fn problems<T: DeserializeOwned + Debug>(&self) -> Vec<String> {
        let complete = match self.load::<T>("", |_| {}) {
            Ok(complete) => complete,
            Err(error) => return vec![error],
        };
        let mut problems = Vec::new();
        for section in &self.sections {
            let header = &section.header;
            let missing = self.missing_keys::<T>(section).into_iter();
            problems.extend(missing.map(|name| format!("{header}{name} is missing")));
            for key in &section.keys {
                let with = |value: Option<Value>| {
                    self.load::<T>(header, |table| match value {
                        Some(value) => drop(table.insert(key.name.clone(), value)),
                        None => drop(table.remove(&key.name)),
                    })
                };
                if !key.has_stated_type(|text| with(Some(text.into())).is_ok()) {
                    problems.push(format!("{header}{} has another type", key.name));
                }
                if !key.has_stated_fallback(&complete, with) {
                    problems.push(format!("{header}{} has another default", key.name));
                }
            }
        }
        problems
    }

    /// The error for an unknown key lists all known ones.
    fn missing_keys<T: DeserializeOwned + Debug>(&self, section: &Section) -> Vec<String> {
        let add_unknown = |table: &mut Table| drop(table.insert("unknown".into(), true.into()));
        let error = self.load::<T>(&section.header, add_unknown).expect_err("an unknown key");
        let (_, known) = error.split_once(", expected ").expect("serde lists the known keys");
        let is_present = |name: &&str| {
            let is_section = self.sections.iter().any(|other| other.name() == *name);
            section.keys.iter().any(|key| key.name == *name)
                || (section.header.is_empty() && is_section)
        };
        let known = known.lines().next().unwrap_or_default().split('`').skip(1).step_by(2);
        known.filter(|name| !is_present(name)).map(str::to_owned).collect()
    }

    /// Deserializes the file with every key set and one section changed, and returns the `Debug` output.
    fn load<T: DeserializeOwned + Debug>(
        &self,
        header: &str,
        change: impl FnOnce(&mut Table),
    ) -> Result<String, String> {
        let mut change = Some(change);
        let mut file = Table::new();
        for section in &self.sections {
            let keys = section.keys.iter().map(|key| (key.name.clone(), key.value.clone()));
            let mut table: Table = keys.collect();
            if let Some(change) = change.take_if(|_| section.header == header) {
                change(&mut table);
            }
            let name = section.name().to_owned();
            if name.is_empty() {
                file.extend(table);
            } else if section.header.starts_with("[[") {
                file.insert(name, Value::Array(vec![table.into()]));
            } else {
                file.insert(name, table.into());
            }
        }
        file.try_into::<T>().map(|loaded| format!("{loaded:?}")).map_err(|error| error.to_string())
    }
}

impl Section {
    /// Its header without the brackets.
    pub fn name(&self) -> &str {
        self.header.trim_matches(['[', ']'])
    }
}

impl Key {
    fn parse(line: &str, comment: &[&str]) -> anyhow::Result<Self> {
        let (name, value) = line.split_once(" = ").context("expected `key = value`")?;
        let value: Value = value.parse()?;
        let (facts, meaning) = comment.split_last().context("the key has no comment")?;
        let facts = facts.strip_prefix("Type: ").and_then(|facts| facts.strip_suffix('.'));
        let Some(facts) = facts.filter(|_| !meaning.is_empty()) else {
            bail!("the comment must give the meaning, and end with a line such as `Type: size.`");
        };
        let (kind, fallback) = match facts.split_once(". ") {
            None => (facts, Fallback::Value(value.clone())),
            Some((kind, "Required")) => (kind, Fallback::Required),
            Some((kind, "Default: none")) => (kind, Fallback::Unset),
            Some((kind, rest)) => {
                let text = rest.strip_prefix("Default: ").context("expected `Default: `")?;
                let computed = |_| Fallback::Computed(text.to_owned());
                (kind, text.parse().map_or_else(computed, Fallback::Value))
            }
        };
        let (name, kind) = (name.to_owned(), kind.to_owned());
        Ok(Self { name, kind, fallback, meaning: meaning.join(" "), value })
    }

    fn has_stated_type(&self, accepts: impl Fn(&str) -> bool) -> bool {
        match self.kind.as_str() {
            "boolean" => self.value.is_bool(),
            "integer" => self.value.is_integer(),
            "size" => accepts("1MiB") && !accepts("1s"),
            "duration" => accepts("1s") && !accepts("1MiB"),
            "IP:port" => accepts("192.0.2.1:1") && !accepts("example.org:1"),
            "host:port" => accepts("example.org:1") && !accepts("1MiB"),
            "path" => accepts("/a/path"),
            "string" => self.value.is_str(),
            kind => kind.starts_with("list of ") && self.value.is_array(),
        }
    }

    fn has_stated_fallback(
        &self,
        complete: &str,
        with: impl Fn(Option<Value>) -> Result<String, String>,
    ) -> bool {
        let Ok(without) = with(None) else { return self.fallback == Fallback::Required };
        let becomes = |value: &str| {
            let field = format!(" {}: {value}", self.name);
            without.matches(&field).count() > complete.matches(&field).count()
        };
        match &self.fallback {
            // Some required keys deserialize as empty, so that validation can report them all together.
            Fallback::Required => becomes("\"\"") || becomes("[]"),
            Fallback::Unset => becomes("None"),
            Fallback::Value(value) => with(Some(value.clone())).is_ok_and(|with| with == without),
            Fallback::Computed(_) => !becomes("None"),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;

    use super::*;

    #[derive(Debug, Deserialize)]
    #[serde(deny_unknown_fields)]
    #[expect(dead_code, reason = "compared by the Debug output")]
    struct Settings {
        id: u32,
        #[serde(default)]
        threads: u32,
        hooks: Option<String>,
    }

    const FILE: &str = "# An ID.\n# Type: integer. Required.\nid = 1\n\n\
                        # Threads.\n# Type: integer.\n#threads = 0\n\n\
                        # Hooks.\n# Type: path. Default: none.\n#hooks = \"/hooks\"\n";

    fn problems(text: &str) -> Vec<String> {
        Sample::parse(text).unwrap().problems::<Settings>()
    }

    #[test]
    fn a_missing_key_and_a_wrong_type_or_default_are_reported() {
        assert_eq!(problems(FILE), Vec::<String>::new());
        assert_eq!(problems(FILE.split("# Hooks").next().unwrap()), ["hooks is missing"]);
        for (right, wrong, problem) in [
            ("threads = 0", "threads = 4", "threads has another default"),
            ("Default: none", "Required", "hooks has another default"),
            ("Required", "Default: none", "id has another default"),
            ("Type: path", "Type: size", "hooks has another type"),
        ] {
            assert_eq!(problems(&FILE.replace(right, wrong)), [problem]);
        }
    }

    #[test]
    fn a_key_without_a_meaning_or_a_type_is_rejected() {
        for text in ["id = 1", "# An ID.\nid = 1", "# Type: integer.\nid = 1"] {
            assert!(Sample::parse(text).is_err(), "{text}");
        }
    }
}
