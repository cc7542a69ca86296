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
        let tables = self.0.iter().flat_map(|it| it.split([',', ' ']));
        let paths = tables.filter_map(|it| it.rsplit_once(':')).map(|it| it.1);
        let files = paths.filter_map(|path| {
            Some((path, String::from_utf8_lossy(&fs::read(path).ok()?).into_owned()))
        });
        let inline = self.0.iter().map(|it| ("Postfix's configuration", it.clone()));
        let (place, action) =
            files.chain(inline).find_map(|(place, rules)| Some((place, bypass(&rules)?)))?;
        Some(format!("the action {action} in {place} keeps mail from the milter"))
    }
}

/// An action is the word after a pattern, which ends with its delimiter and some flags.
fn bypass(rules: &str) -> Option<&'static str> {
    let lines = rules.lines().filter(|it| !it.trim_start().starts_with('#'));
    let words = lines.flat_map(str::split_whitespace);
    let ends_pattern = |word: &str| {
        word.trim_end_matches(char::is_alphabetic).ends_with(['/', '~', '%', '|', '#', '!'])
    };
    let mut actions = words.clone().zip(words.skip(1)).filter(|it| ends_pattern(it.0));
    actions.find_map(|(_, word)| {
        ACTIONS.into_iter().find(|it| it.eq_ignore_ascii_case(word.trim_end_matches(['}', ','])))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_action_counts() {
        assert_eq!(bypass("/a/ WARN\n/^To: b/i\n  redirect c@d"), Some("REDIRECT"));
        assert_eq!(bypass("regexp:{ {~a~ PASS} }"), Some("PASS"));
        assert_eq!(bypass("# /a/ PASS\n/^Subject: pass it/ REJECT do not redirect"), None);
    }
}
