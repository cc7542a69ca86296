//! Finds the rules of Postfix's header and body checks that turn its milters off for a message.

use std::fs;

use super::setup::parse;
use crate::failure::Result;
use crate::upkeep::programs::run;

const SETTINGS: [&str; 4] =
    ["header_checks", "mime_header_checks", "nested_header_checks", "body_checks"];
/// Postfix accepts the message after these, and shows it to no milter.
const ACTIONS: [&str; 2] = ["REDIRECT", "PASS"];

/// The tables of each check, as the configuration names them.
pub struct Checks(Vec<String>);

impl Checks {
    pub async fn find() -> Result<Self> {
        let main = run(&[&["postconf", "-x"][..], &SETTINGS].concat()).await?;
        let master = run(&["postconf", "-Px"]).await?;
        let is_check = |key: &str| key.rsplit('/').next().is_some_and(|it| SETTINGS.contains(&it));
        let settings = parse(&main).into_iter().chain(parse(&master));
        Ok(Self(settings.filter(|it| is_check(it.0)).map(|it| it.1.to_owned()).collect()))
    }

    /// Reads the files each time, because they change without Postfix's configuration.
    pub fn obstacle(&self) -> Option<String> {
        let tables = self.0.iter().flat_map(|it| it.split([',', ' ', '{', '}']));
        let paths = tables.filter_map(|it| it.rsplit_once(':')).map(|it| it.1);
        let mut files = paths.filter_map(|path| {
            Some((path, String::from_utf8_lossy(&fs::read(path).ok()?).into_owned()))
        });
        let mut inline =
            self.0.iter().flat_map(|it| it.match_indices('{').map(move |(at, _)| &it[at + 1..]));
        let (place, action) = files
            .find_map(|(path, rules)| Some((path, bypass_in_file(&rules)?)))
            .or_else(|| Some(("Postfix's configuration", inline.find_map(bypass)?)))?;
        Some(format!("the action {action} in {place} keeps mail from the milter"))
    }
}

/// A line that starts with white space continues a rule.
fn bypass_in_file(text: &str) -> Option<&'static str> {
    let mut rules = String::new();
    for line in text.lines().filter(|it| !it.trim_start().starts_with('#') && !it.trim().is_empty())
    {
        rules.extend([if line.starts_with([' ', '\t']) { "" } else { "\n" }, line]);
    }
    rules.lines().find_map(bypass)
}

/// A rule is `/pattern/flags action`, with any delimiter. A pattern can be negated, or be followed by a negated one.
fn bypass(rule: &str) -> Option<&'static str> {
    let mut rest = skip_pattern(rule.trim_start())?;
    if rest.starts_with('!') {
        rest = skip_pattern(rest)?;
    }
    let action = rest.trim_start().split([' ', '\t', '}']).next()?;
    ACTIONS.into_iter().find(|it| it.eq_ignore_ascii_case(action))
}

fn skip_pattern(text: &str) -> Option<&str> {
    let mut letters = text.trim_start_matches(['!', ' ']).chars();
    let delimiter = letters.next().filter(|it| !it.is_alphanumeric())?;
    loop {
        match letters.next()? {
            '\\' => _ = letters.next(),
            letter if letter == delimiter => {
                return Some(letters.as_str().trim_start_matches(char::is_alphabetic));
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_action_counts() {
        for (rules, action) in [
            ("/a/ WARN\n/^To: b/i\n  redirect c@d", Some("REDIRECT")),
            ("if /a/\n!@b\\@c@ PASS\nendif", Some("PASS")),
            ("\"a\"!/b/ PASS", Some("PASS")),
            ("# /a/ PASS\n/(free| pass |win)/ REJECT No spam! Pass it on", None),
        ] {
            assert_eq!(bypass_in_file(rules), action, "{rules}");
        }
    }

    #[test]
    fn inline_and_nested_tables_are_read() {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, "/a/ PASS").unwrap();
        let obstacle = |tables: &str| Checks(vec![tables.into()]).obstacle();
        assert!(obstacle(&format!("pipemap:{{regexp:{}}}", file.path().display())).is_some());
        assert!(obstacle("regexp:{ {/b/ WARN}, {~a{2}~ PASS} }").is_some());
        assert_eq!(obstacle("regexp:{ {/b/ REJECT pass} }"), None);
    }
}
