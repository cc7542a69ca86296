//! Suggested commands keep the options that select the cluster, so that a pasted one never reaches another.
//!
//! Nodes and commands write plain `dagctl ...`. The options are added where the text leaves the program.

pub use dag_admin::words::quoted;

use crate::invocation::GROUPS;

const PROGRAM: &str = "dagctl ";
/// What stands before a command that is not in backticks, unless it begins a line.
const LEADS: [&str; 4] = [": ", "  ", "run ", "then "];
/// What follows a command that is not in backticks, unless it ends a line.
const ENDS: [&str; 6] = ["  ", "; ", ", ", ". ", " (", ")"];
/// The fields of JSON output that hold suggestions.
const FIELDS: [&str; 3] = ["\"next\": ", "\"command\": ", "\"advice\": "];

/// Options with their values, such as `("nodes", "n1:7403")`.
type Options<'a> = &'a [(&'static str, String)];

/// Adds the options to every command in a text.
pub fn complete(text: &str, options: Options) -> String {
    let (mut done, mut rest) = (String::new(), text);
    while let Some(at) = rest.find(PROGRAM).filter(|_| !options.is_empty()) {
        done.push_str(&rest[..at]);
        rest = &rest[at..];
        let length = extent(&done, rest);
        let (command, after) = rest.split_at(length.unwrap_or(PROGRAM.len()));
        done.push_str(command);
        for (option, value) in options.iter().filter(|_| length.is_some()) {
            if lacks(command, option) {
                done.push_str(&format!(" --{option} {}", quoted(value)));
            }
        }
        rest = after;
    }
    done + rest
}

/// The same for a pretty-printed JSON document. It is edited as text, which keeps the order of its fields.
pub fn complete_json(document: &str, options: Options) -> String {
    let edited = |line: &str| {
        let value = FIELDS.iter().find_map(|field| line.trim_start().strip_prefix(field))?;
        let value = value.trim_end_matches(',');
        let text: String = serde_json::from_str(value).ok()?;
        Some(line.replacen(value, &serde_json::to_string(&complete(&text, options)).ok()?, 1))
    };
    let lines = document.lines().map(|line| edited(line).unwrap_or_else(|| line.to_owned()));
    lines.collect::<Vec<_>>().join("\n")
}

/// The length of the command at the start of `text`. `None` where the text only mentions the program.
fn extent(before: &str, text: &str) -> Option<usize> {
    let line = text.lines().next()?;
    if before.ends_with('`') {
        return line.find('`');
    }
    let begins_line = before.is_empty() || before.ends_with('\n');
    if !begins_line && !LEADS.iter().any(|lead| before.ends_with(lead)) {
        return None;
    }
    let (mut in_quotes, mut is_escaped) = (false, false);
    for (at, letter) in line.char_indices() {
        let rest = &line[at..];
        if !in_quotes && ENDS.iter().any(|end| rest.starts_with(end)) {
            return Some(at);
        }
        in_quotes ^= letter == '\'' && !is_escaped;
        is_escaped = letter == '\\' && !in_quotes;
    }
    Some(line.len())
}

/// Whether a command takes an option and does not have it yet.
fn lacks(command: &str, option: &str) -> bool {
    let mut words = command.split(' ').skip(1);
    let takes = match words.next().unwrap_or_default() {
        "cert" | "completion" | "demo" | "help" | "init" | "join" => false,
        "local" => option == "cluster",
        // Whoever begins with an option has chosen the target.
        name => GROUPS.iter().flat_map(|(_, names)| names.split(' ')).any(|known| known == name),
    };
    let names =
        |word: &str| word.strip_prefix("--").and_then(|it| it.split('=').next()) == Some(option);
    takes && !words.any(names)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options() -> [(&'static str, String); 2] {
        [("nodes", "n:1".into()), ("cluster", "my dir".into())]
    }

    #[test]
    fn a_suggested_command_keeps_the_target_and_prose_is_left_alone() {
        // `+` stands for both options.
        for case in [
            "dagctl status+",
            "Cannot.\nNext: dagctl mailbox purge a@example.org --apply+\n",
            "see `dagctl ops show 3+` or `dagctl gate explain+`.",
            "Next: dagctl mailbox create a+    (or import with --create)",
            "start them, then run dagctl node reconnect+; wait",
            r"Next: dagctl node drain n1 --reason 'it'\''s old; really (yes)'+",
            "Next: dagctl --nodes HOST:PORT,... node reconnect",
            "Exit codes of dagctl status are stable; see `dagctl help exit-codes`",
            &format!("{PROGRAM}contacts the nodes"),
        ] {
            let wanted = case.replace('+', " --nodes n:1 --cluster 'my dir'");
            assert_eq!(complete(&case.replace('+', ""), &options()), wanted);
            assert_eq!(complete(&wanted, &options()), wanted, "nothing is added twice");
        }
        let completed = |text| complete(text, &options());
        assert_eq!(completed("dagctl local status"), "dagctl local status --cluster 'my dir'");
        assert_eq!(
            completed("dagctl ops --nodes=x:2"),
            "dagctl ops --nodes=x:2 --cluster 'my dir'"
        );
    }

    #[test]
    fn in_json_only_suggestions_are_completed() {
        let value = serde_json::json!({ "command": "dagctl status", "subject": "dagctl status" });
        let document = complete_json(&serde_json::to_string_pretty(&value).unwrap(), &options());
        let value: serde_json::Value = serde_json::from_str(&document).unwrap();
        assert_eq!(value["command"], "dagctl status --nodes n:1 --cluster 'my dir'");
        assert_eq!(value["subject"], "dagctl status");
    }
}
