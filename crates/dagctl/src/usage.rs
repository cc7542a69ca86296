//! A command line that cannot be read: what is wrong with it, and the right form of what was meant. Nothing is
//! done.
//!
//! Words come in another order, or from the tools that people know: Exchange's cmdlets and `kubectl`. A form is
//! proposed only where this program takes it.

use std::process::ExitCode;

use clap::Parser as _;
use clap::error::{ContextKind, ContextValue, ErrorKind};

use crate::cli::Cli;
use crate::exit::Exit;
use crate::help;
use crate::invocation::TARGET;
use crate::output::warn;
use crate::suggestion::quoted;

/// Cmdlets of Exchange, the beginning of our command, and the parameters whose values follow it, in order.
const CMDLETS: [(&str, &str, &[&str]); 31] = [
    ("Test-ReplicationHealth", "status", &[]),
    ("Test-ServiceHealth", "status", &[]),
    ("Get-DatabaseAvailabilityGroup", "status", &[]),
    ("Get-MailboxServer", "node list", &[]),
    ("Get-MailboxDatabase", "db list", &[]),
    ("Get-MailboxDatabaseCopyStatus", "copies", &["Identity"]),
    ("New-MailboxDatabase", "db create", &["Name"]),
    ("Remove-MailboxDatabase", "db remove", &["Identity"]),
    ("Move-ActiveMailboxDatabase", "db move", &["Identity", "ActivateOnServer=--to"]),
    ("Move-DatabasePath", "db move-path", &["Identity", "EdbFilePath=--to"]),
    ("Add-MailboxDatabaseCopy", "copy add", &["Identity", "MailboxServer=@"]),
    ("Remove-MailboxDatabaseCopy", "copy remove", &["Identity"]),
    ("Suspend-MailboxDatabaseCopy", "copy suspend", &["Identity"]),
    ("Resume-MailboxDatabaseCopy", "copy resume", &["Identity"]),
    ("Update-MailboxDatabaseCopy", "copy reseed", &["Identity"]),
    ("RedistributeActiveDatabases.ps1", "db rebalance", &[]),
    ("StartDagServerMaintenance.ps1", "node drain", &["ServerName"]),
    ("StopDagServerMaintenance.ps1", "node undrain", &["ServerName"]),
    ("Remove-DatabaseAvailabilityGroupServer", "node remove", &["MailboxServer"]),
    ("New-Mailbox", "mailbox create", &["PrimarySmtpAddress"]),
    ("Enable-Mailbox", "mailbox create", &["Identity"]),
    ("Get-Mailbox", "mailbox list", &[]),
    ("Get-MailboxStatistics", "mailbox show", &["Identity"]),
    ("Get-MailboxFolderStatistics", "mailbox show", &["Identity"]),
    ("Disable-Mailbox", "mailbox delete", &["Identity"]),
    ("Remove-Mailbox", "mailbox delete", &["Identity"]),
    ("New-MoveRequest", "mailbox move", &["Identity", "TargetDatabase=--to"]),
    ("Get-MoveRequest", "ops list", &[]),
    ("Get-MessageTrackingLog", "mail trace", &[]),
    ("Search-AdminAuditLog", "events", &[]),
    ("New-MailboxRestoreRequest", "mail restore", &["TargetMailbox"]),
];

/// First words of `kubectl` and of people, and ours; what follows stays.
const WORDS: [(&str, &str); 28] = [
    ("get nodes", "node list"),
    ("get node", "node list"),
    ("get databases", "db list"),
    ("get db", "db list"),
    ("get copies", "copies"),
    ("copy list", "copies"),
    ("get mailboxes", "mailbox list"),
    ("get mailbox", "mailbox show"),
    ("get events", "events"),
    ("get snapshots", "snapshot list"),
    ("get all", "status"),
    ("describe node", "gate explain"),
    ("describe db", "copies"),
    ("describe mailbox", "mailbox show"),
    ("delete db", "db remove"),
    ("delete database", "db remove"),
    ("db delete", "db remove"),
    ("drain", "node drain"),
    ("uncordon", "node allow"),
    ("cordon", "node block"),
    ("top", "status"),
    ("logs", "events"),
    ("nodes", "node list"),
    ("databases", "db list"),
    ("mailboxes", "mailbox list"),
    ("snapshots", "snapshot list"),
    ("failover", "db move"),
    ("switchover", "db move"),
];

/// The last words of the commands, and the flags, that remove data, or take a service or a right away.
const DESTRUCTIVE: &str = "uninstall activate block cancel delete disable down drain erase forget kill pause \
    purge recover reform remove remove-address replace reseed reset restore revoke salvage suspend \
    --wipe";

/// Prints what is wrong, and gives the exit code.
pub fn explain(error: clap::Error) -> ExitCode {
    if !error.use_stderr() {
        // Help and version are answers.
        let _ = error.print();
        return ExitCode::SUCCESS;
    }
    warn(explanation(error, &std::env::args().skip(1).collect::<Vec<_>>()).trim_end());
    ExitCode::from(Exit::Usage as u8)
}

fn explanation(mut error: clap::Error, words: &[String]) -> String {
    hide_surplus_value(&mut error, words);
    let unknown = error.get(ContextKind::InvalidSubcommand).map(ToString::to_string);
    let table = unknown.filter(|word| help::is_about_recovery(word));
    let table = table.map(|_| format!("\n\n{}", help::recovery()));
    let next = meant(words).map(|meant| format!("\nNext: dagctl {meant}"));
    if table.is_none() && next.is_none() {
        remove_destructive_tips(&mut error);
        remove_distant_tips(&mut error);
        return without_environment(&error.render().to_string(), error.kind());
    }
    let cause = error.to_string().lines().next().map(str::to_owned);
    [cause, table, next].into_iter().flatten().collect()
}

/// A value that no command takes may be a password, so the error gives its position instead.
fn hide_surplus_value(error: &mut clap::Error, words: &[String]) {
    let kind = match error.kind() {
        ErrorKind::UnknownArgument => ContextKind::InvalidArg,
        ErrorKind::TooManyValues => ContextKind::InvalidValue,
        _ => return,
    };
    let value = error.get(kind).map(ToString::to_string).unwrap_or_default();
    let is_rejected = |last: &usize| {
        let line = std::iter::once("dagctl").chain(words[..=*last].iter().map(String::as_str));
        Cli::try_parse_from(line).is_err_and(|found| found.kind() == error.kind())
    };
    if let Some(index) =
        (0..words.len()).filter(|at| words[*at].ends_with(&value)).find(is_rejected)
        && (!value.starts_with('-') || words[..index].iter().any(|word| word == "--"))
    {
        error.insert(kind, ContextValue::String(format!("<word {} after dagctl>", index + 1)));
    }
}

fn is_destructive(word: &str) -> bool {
    DESTRUCTIVE.split(' ').any(|known| known == word)
}

/// clap proposes commands by their spelling alone, and a proposal is often typed without a second look. The others
/// in the same list go too, because `unblock` is no answer to `blokc`.
fn remove_destructive_tips(error: &mut clap::Error) {
    for kind in
        [ContextKind::SuggestedSubcommand, ContextKind::SuggestedArg, ContextKind::Suggested]
    {
        let tips = error.get(kind).map(ToString::to_string).unwrap_or_default();
        if tips.is_empty() || tips.split([' ', ',', '\'']).any(is_destructive) {
            error.remove(kind);
        }
    }
}

/// clap also proposes `user` for `server`, and to pass a misspelt option as a value.
fn remove_distant_tips(error: &mut clap::Error) {
    let text = |kind| error.get(kind).map(ToString::to_string).unwrap_or_default();
    let (typed, tips) =
        (text(ContextKind::InvalidSubcommand), text(ContextKind::SuggestedSubcommand));
    let is_option = text(ContextKind::InvalidArg).starts_with("--");
    let is_taken_for_value = is_option && text(ContextKind::Suggested).contains("'-- --");
    let is_near = |tip: &str| tip.starts_with(&typed) || strsim::osa_distance(tip, &typed) <= 2;
    if !tips.split(", ").any(is_near) {
        error.remove(ContextKind::SuggestedSubcommand);
    }
    if is_taken_for_value {
        error.remove(ContextKind::Suggested);
    }
}

/// clap shows options that the environment sets as if they were required.
fn without_environment(text: &str, kind: ErrorKind) -> String {
    let mut text = text.to_owned();
    if kind == ErrorKind::MissingRequiredArgument {
        for option in TARGET {
            let name =
                if option.starts_with("tls") { "FILE".into() } else { option.to_uppercase() };
            text = text.replace(&format!(" --{option} <{name}>"), "");
        }
    }
    text
}

/// The command that these words were meant to be, as this program takes it.
fn meant(words: &[String]) -> Option<String> {
    let (words, target) = without_target(words);
    let guesses = [cmdlet, known_words, as_json, turned, joined];
    let line =
        guesses.into_iter().filter_map(|guess| guess(&words)).find(|line| is_understood(line))?;
    let line = line.iter().map(String::as_str).chain(target);
    Some(line.map(quoted).collect::<Vec<_>>().join(" "))
}

/// Separates the options that select the cluster, which every guess must keep.
fn without_target(typed: &[String]) -> (Vec<&str>, Vec<&str>) {
    let (mut words, mut target) = (Vec::new(), Vec::new());
    let mut typed = typed.iter().map(String::as_str);
    while let Some(word) = typed.next() {
        let option = word.strip_prefix("--").and_then(|it| it.split('=').next());
        if option.is_some_and(|option| TARGET.contains(&option)) {
            target.push(word);
            target.extend(if word.contains('=') { None } else { typed.next() });
        } else {
            words.push(word);
        }
    }
    (words, target)
}

fn is_understood(line: &[String]) -> bool {
    let program = std::iter::once("dagctl".to_owned());
    Cli::try_parse_from(program.chain(line.iter().cloned())).is_ok()
}

fn split(text: &str) -> impl Iterator<Item = String> + '_ {
    text.split_whitespace().map(str::to_owned)
}

/// `Move-ActiveMailboxDatabase DB1 -ActivateOnServer a1`.
fn cmdlet(words: &[&str]) -> Option<Vec<String>> {
    let (first, rest) = words.split_first()?;
    let (_, ours, parameters) =
        CMDLETS.iter().find(|(name, ..)| name.eq_ignore_ascii_case(first))?;
    let mut line: Vec<String> = split(ours).collect();
    let mut positional = rest.iter().enumerate().filter(|(at, word)| {
        !word.starts_with('-') && !at.checked_sub(1).is_some_and(|at| rest[at].starts_with('-'))
    });
    for parameter in *parameters {
        let (name, place) = parameter.split_once('=').unwrap_or((parameter, ""));
        let is_named =
            |word: &&str| word.strip_prefix('-').is_some_and(|it| it.eq_ignore_ascii_case(name));
        let named = rest.iter().position(is_named).and_then(|at| rest.get(at + 1));
        let Some(value) = named.or_else(|| positional.next().map(|(_, word)| word)) else {
            continue;
        };
        let value = value.replace('\\', "@");
        match place {
            "" => line.push(value),
            "@" => line.last_mut()?.push_str(&format!("@{value}")),
            option => line.extend([option.to_owned(), value]),
        }
    }
    Some(line)
}

/// `get nodes`.
fn known_words(words: &[&str]) -> Option<Vec<String>> {
    let begins =
        |theirs: &str| theirs.split(' ').zip(words).filter(|(one, word)| one == *word).count();
    let (theirs, ours) =
        WORDS.iter().find(|(theirs, _)| begins(theirs) == theirs.split(' ').count())?;
    let rest = words.iter().skip(theirs.split(' ').count()).map(|word| (*word).to_owned());
    Some(split(ours).chain(rest).collect())
}

/// `status --json`.
fn as_json(words: &[&str]) -> Option<Vec<String>> {
    let others = words.iter().filter(|word| **word != "--json").chain(&["-o", "json"]);
    words.contains(&"--json").then(|| others.map(|word| (*word).to_owned()).collect())
}

/// `move db DB1`, and `mail fetch 1 ann@example.org`.
fn turned(words: &[&str]) -> Option<Vec<String>> {
    let is_address = |word: &str| word.contains('@') && !word.starts_with('-');
    let mut line: Vec<String> = words.iter().map(|word| (*word).to_owned()).collect();
    match words {
        ["mail" | "mailbox", _, first, second, ..] if !is_address(first) && is_address(second) => {
            line.swap(2, 3);
        }
        [_, _, ..] => line.swap(0, 1),
        _ => return None,
    }
    Some(line)
}

/// `copy add DB1 b2`.
fn joined(words: &[&str]) -> Option<Vec<String>> {
    let ["copy", what, database, node, rest @ ..] = words else { return None };
    if database.contains('@') || [database, node].iter().any(|word| word.starts_with('-')) {
        return None;
    }
    let copy = ["copy".to_owned(), (*what).to_owned(), format!("{database}@{node}")];
    Some(copy.into_iter().chain(rest.iter().map(|word| (*word).to_owned())).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(line: &str) -> Option<String> {
        meant(&split(line).collect::<Vec<_>>())
    }

    fn explained(line: &str) -> String {
        let error = Cli::try_parse_from(split(&format!("dagctl {line}"))).unwrap_err();
        explanation(error, &split(line).collect::<Vec<_>>())
    }

    #[test]
    fn a_guess_at_a_recovery_command_gets_the_table() {
        for line in ["restore", "recover", "failover", "failovr", "backup restore", "db restoer"] {
            let text = explained(line);
            assert!(text.contains(&help::recovery()) && !text.contains("tip:"), "{text}");
        }
        assert!(explained("failover DB1").ends_with("Next: dagctl db move DB1"));
    }

    #[test]
    fn a_typing_error_never_suggests_a_destructive_command() {
        let root = crate::reference::root();
        for (path, command) in crate::reference::visible(&root) {
            let (name, about) = (command.get_name(), command.get_about().unwrap().to_string());
            let is_alarming = ["Remove", "Delete", "Permanently", "Erase", "Revoke", "May lose"]
                .iter()
                .any(|word| about.contains(word));
            assert!(!is_alarming || is_destructive(name), "add `{name}` to DESTRUCTIVE");
            let text = explained(&format!("{}x", &path["dagctl ".len()..]));
            assert!(!is_destructive(name) || !text.contains("tip:"), "{text}");
        }
        for line in ["mailbox --plan purge", "access blokc", "local down --wip"] {
            assert!(!explained(line).contains("tip:"), "{line}");
        }
        assert!(explained("mailbox lst").contains("'list'"));
    }

    #[test]
    fn a_password_on_the_command_line_is_not_repeated() {
        for (rest, expected) in [
            ("hush", "<word 4 after dagctl>"),
            ("--password-stdin hush", "<word 5 after dagctl>"),
            ("--password-stdin=hush", "<word 4 after dagctl>"),
            ("hush --timeout 1hush", "<word 4 after dagctl>"),
            ("-- -hush", "<word 5 after dagctl>"),
            ("--password=hush", "'--password'"),
        ] {
            let text = explained(&format!("user add ann@example.org {rest}"));
            assert!(text.contains(expected) && !text.contains("hush"), "{text}");
        }
    }

    #[test]
    fn a_word_that_resembles_no_command_gets_no_tip() {
        for line in ["server", "folder list", "mailbox rename", "db move DB1 --forc"] {
            assert!(!explained(line).contains("tip:"), "{}", explained(line));
        }
    }

    #[test]
    fn commands_of_other_tools_become_ours() {
        for (theirs, ours) in [
            ("Move-ActiveMailboxDatabase DB1 -ActivateOnServer a1", "db move DB1 --to a1"),
            (
                "move-activemailboxdatabase -ActivateOnServer a1 -Identity DB1",
                "db move DB1 --to a1",
            ),
            ("Suspend-MailboxDatabaseCopy DB1\\b2", "copy suspend DB1@b2"),
            ("Add-MailboxDatabaseCopy DB1 -MailboxServer b2", "copy add DB1@b2"),
            (
                "New-MoveRequest ann@example.org -TargetDatabase DB2",
                "mailbox move ann@example.org --to DB2",
            ),
            ("Get-MailboxDatabaseCopyStatus", "copies"),
            ("get nodes", "node list"),
            ("copy list DB1", "copies DB1"),
            ("drain a1", "node drain a1"),
            ("switchover DB1", "db move DB1"),
            ("--json status", "status -o json"),
            ("delete db DB1", "db remove DB1"),
        ] {
            assert_eq!(of(theirs).as_deref(), Some(ours), "{theirs}");
        }
    }

    #[test]
    fn a_guess_keeps_the_cluster() {
        for theirs in ["--nodes n:1 drain a1 --tls-key=k", "drain --nodes n:1 a1 --tls-key=k"] {
            assert_eq!(of(theirs).as_deref(), Some("node drain a1 --nodes n:1 --tls-key=k"));
        }
        let ours = of("Get-MailboxDatabaseCopyStatus --cluster it's");
        assert_eq!(ours.as_deref(), Some(r"copies --cluster 'it'\''s'"));
    }

    #[test]
    fn an_option_is_not_taken_for_the_node_of_a_copy() {
        assert_eq!(joined(&["copy", "remove", "DB2@n1", "--apply"]), None);
        assert_eq!(joined(&["copy", "remove", "DB2", "--apply"]), None);
    }

    #[test]
    fn words_in_another_order_are_put_right() {
        assert_eq!(of("move db DB1").as_deref(), Some("db move DB1"));
        assert_eq!(
            of("mail fetch 1 ann@example.org").as_deref(),
            Some("mail fetch ann@example.org 1")
        );
        assert_eq!(of("copy add DB1 b2").as_deref(), Some("copy add DB1@b2"));
    }

    #[test]
    fn what_nobody_can_guess_is_not_guessed() {
        for line in ["", "frobnicate", "db frobnicate DB1", "mail fetch ann@example.org one"] {
            assert_eq!(of(line), None, "{line}");
        }
    }

    #[test]
    fn every_cmdlet_leads_to_a_command() {
        for (name, ours, parameters) in CMDLETS {
            let values = parameters.iter().map(|it| match *it {
                "Identity" if ours.starts_with("copy ") && ours != "copy add" => "DB1\\a1",
                "Identity" | "PrimarySmtpAddress" | "TargetMailbox" if ours.starts_with("mail") => {
                    "ann@example.org"
                }
                _ => "x1",
            });
            let line: Vec<String> =
                std::iter::once(name).chain(values).map(str::to_owned).collect();
            let found = meant(&line);
            let needs_more = ["mail trace", "mail restore"].contains(&ours);
            assert!(needs_more || found.is_some_and(|line| line.starts_with(ours)), "{name}");
        }
    }
}
