//! The manual against the program: the generated references are current, and every `dagctl` command line in
//! it parses.

use std::fs;
use std::path::{Path, PathBuf};

use clap::Parser as _;
use clap::error::{ContextKind, ErrorKind};
use dag_admin::dag_file::DagFile;
use dag_types::kinds::{Audit, Declaration, Expiry, Export, Merge, Restore};
use mailbox::properties::Property;
use pulldown_cmark::{Event, Options, Parser, Tag, TagEnd};
use testkit::sample::{Fallback, Key, Sample};

use crate::cli::Cli;
use crate::reference;

const REGENERATE: &str =
    "HOLDFAST_REGENERATE=1 cargo test --locked --workspace --bin dagctl reference_is_current";

fn repository() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

fn read(path: impl AsRef<Path>) -> String {
    let path = repository().join(path);
    fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

fn assert_current(path: &str, generated: &str) {
    if std::env::var_os("HOLDFAST_REGENERATE").is_some() {
        fs::write(repository().join(path), generated).unwrap();
    }
    assert!(read(path) == generated, "{path} is out of date. Regenerate it with:\n{REGENERATE}");
}

#[test]
fn the_command_reference_is_current() {
    assert_current("docs/reference/commands.md", &reference::page());
}

#[test]
fn the_recovery_page_begins_with_the_table_of_the_help() {
    let page = read("docs/recovery.md");
    let table = page.split("\n\n").find(|block| block.starts_with('|'));
    assert_eq!(table, Some(crate::help::RECOVERY.trim_end()));
}

/// The page's prose is written by hand; the tables between its markers come from `packaging/`.
#[test]
fn the_configuration_reference_is_current() {
    let mut page = read("docs/reference/configuration.md");
    for name in ["holdfast", "dag", "front", "backup", "console", "public"] {
        let file = &format!("{name}.toml");
        let marker = format!("<!-- Generated from packaging/{file}. Edit that file instead. -->\n");
        replace_generated(&mut page, &marker, &tables(file));
    }
    assert_current("docs/reference/configuration.md", &page);
}

fn replace_generated(page: &mut String, marker: &str, text: &str) {
    let start = page.find(marker).expect(marker) + marker.len();
    let length = page[start..].find("<!-- End of generated text. -->").expect("an end marker");
    page.replace_range(start..start + length, text);
}

#[test]
fn the_data_reference_is_current() {
    let tables = mailbox::keys::Table::ALL.map(mailbox::keys::Table::declaration);
    let properties = Property::ALL.map(Property::declaration);
    let directory = directory::table::Table::ALL.map(directory::table::Table::declaration);
    let mut text = String::new();
    for (title, kinds) in [
        ("Tables of a mailbox database", &tables[..]),
        ("Properties", &properties),
        ("Tables of the directory", &directory),
    ] {
        text += &format!(
            "\n## {title}\n\n| Kind | Since | Expires | Merge | Restore | Export | Changes recorded |\n"
        );
        text += "| --- | --- | --- | --- | --- | --- | --- |\n";
        text.extend(kinds.iter().map(row_of_kind));
    }
    let mut page = read("docs/reference/data.md");
    let marker = "<!-- Generated from the declarations of the kinds. Edit those instead. -->\n";
    replace_generated(&mut page, marker, &(text + "\n"));
    assert_current("docs/reference/data.md", &page);
}

fn row_of_kind(kind: &Declaration) -> String {
    let expiry = match kind.expiry {
        Expiry::Never => "Never",
        Expiry::After(when) => when,
    };
    let merge = match kind.merge {
        Merge::LaterWins => "The later change wins.".into(),
        Merge::Own(rule) => rule.into(),
        Merge::Derived => "Derived".into(),
        Merge::Dropped(why) => format!("Not merged. {why}"),
    };
    let restore = match kind.restore {
        Restore::AsSaved => "As saved".into(),
        Restore::Own(rule) => rule.into(),
        Restore::Derived => "Derived".into(),
        Restore::Dropped(why) => format!("Not restored. {why}"),
    };
    let export = match kind.export {
        Export::Manifest => "The manifest".into(),
        Export::Own(place) => place.into(),
        Export::Derived => "Derived".into(),
        Export::Omitted(why) => format!("Not exported. {why}"),
    };
    let audit = match kind.audit {
        Audit::Internal => "None",
        Audit::Staff => "Those of staff",
        Audit::Everybody => "Those of staff and users",
    };
    let Declaration { name, since, .. } = kind;
    format!("| {name} | {since} | {expiry} | {merge} | {restore} | {export} | {audit} |\n")
}

fn sample(file: &str) -> Sample {
    Sample::parse(&read(format!("packaging/{file}"))).unwrap()
}

fn tables(file: &str) -> String {
    let mut text = String::from("\n");
    for section in sample(file).sections {
        if !section.header.is_empty() {
            text += &format!("### `{}` in {file}\n\n", section.header);
        }
        if !section.meaning.is_empty() {
            text += &format!("{}\n\n", with_links(&section.meaning));
        }
        text += "| Key | Type | Default | Meaning |\n| --- | --- | --- | --- |\n";
        text.extend(section.keys.iter().map(|key| row(section.name(), key)));
        text += "\n";
    }
    text
}

fn row(section: &str, key: &Key) -> String {
    let default = match &key.fallback {
        Fallback::Required => "required".to_owned(),
        Fallback::Unset => "none".to_owned(),
        Fallback::Value(value) => format!("`{value}`"),
        Fallback::Computed(words) => words.clone(),
    };
    let name = format!("{section}.{}", key.name);
    let name = name.trim_start_matches('.');
    format!("| `{name}` | {} | {default} | {} |\n", key.kind, with_links(&key.meaning))
}

/// Turns `docs/tls.md` into a link.
fn with_links(text: &str) -> String {
    let link = |word: &str| {
        let Some((name, rest)) = word.strip_prefix("docs/").and_then(|it| it.split_once(".md"))
        else {
            return word.to_owned();
        };
        format!("[{name}.md](../{name}.md){rest}")
    };
    text.split(' ').map(link).collect::<Vec<_>>().join(" ")
}

#[test]
fn the_packaged_dag_file_documents_every_key_with_its_type_and_default() {
    assert_eq!(sample("dag.toml").problems::<DagFile>(), Vec::<String>::new());
}

#[test]
fn the_packaged_backup_file_documents_every_key_with_its_type_and_default() {
    assert_eq!(sample("backup.toml").problems::<backup::Settings>(), Vec::<String>::new());
}

#[test]
fn the_documented_sizes_and_durations_have_the_stated_values() {
    let page = read("docs/reference/configuration.md");
    let check = |header: &str, parse: fn(&str) -> u64| {
        let (_, table) = page.split_once(header).expect(header);
        for row in table.lines().skip(2).take_while(|line| line.starts_with('|')) {
            let cells: Vec<_> = row.trim_matches(['|', ' ']).split(" | ").collect();
            let [.., examples, value] = cells[..] else { panic!("{row}") };
            for example in examples.split(", ") {
                let parsed = parse(example.trim_matches('`'));
                assert_eq!(parsed.to_string(), value.replace(',', ""), "{example}");
            }
        }
    };
    check("| Bytes |", |text| text.parse::<units::Size>().unwrap().0);
    check("| Milliseconds |", |text| {
        text.parse::<units::Span>().unwrap().0.as_millis().try_into().unwrap()
    });
}

#[test]
fn every_command_line_in_the_manual_parses() {
    let mut pages = markdown_files(&repository(), false);
    for directory in ["docs", "cluster-configs"] {
        pages.extend(markdown_files(&repository().join(directory), true));
    }
    let mut found = Vec::new();
    for page in &pages {
        let name = page.strip_prefix(repository()).unwrap().display();
        found.extend(problems(&read(page)).iter().map(|problem| format!("{name}: {problem}")));
    }
    assert!(pages.len() > 20 && found.is_empty(), "\n{}", found.join("\n"));
}

fn markdown_files(directory: &Path, recursive: bool) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for path in fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()) {
        if path.is_dir() && recursive {
            found.extend(markdown_files(&path, true));
        } else if path.extension().is_some_and(|extension| extension == "md") {
            found.push(path);
        }
    }
    found
}

/// The command lines of a page that do not parse. Running text may mention a command without its arguments,
/// but a code block must have them all.
fn problems(page: &str) -> Vec<String> {
    let mut found = Vec::new();
    let mut block = None;
    for event in Parser::new_ext(page, Options::ENABLE_TABLES) {
        let (code, is_mention) = match (event, &mut block) {
            (Event::Start(Tag::CodeBlock(_)), _) => {
                block = Some(String::new());
                continue;
            }
            (Event::Text(text), Some(block)) => {
                block.push_str(&text);
                continue;
            }
            (Event::End(TagEnd::CodeBlock), _) => (block.take().unwrap_or_default(), false),
            (Event::Code(code), _) => (code.into_string(), true),
            _ => continue,
        };
        found.extend(invocations(&code).iter().filter_map(|words| problem(words, is_mention)));
    }
    found
}

fn problem(words: &[String], is_mention: bool) -> Option<String> {
    let error = Cli::try_parse_from(words).err()?;
    let is_placeholder =
        |context| error.get(context).is_some_and(|it| is_placeholder(&it.to_string()));
    let is_accepted = match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => true,
        ErrorKind::MissingRequiredArgument
        | ErrorKind::MissingSubcommand
        | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => is_mention,
        ErrorKind::InvalidValue | ErrorKind::ValueValidation => {
            let value = error.get(ContextKind::InvalidValue);
            let is_missing = value.is_some_and(|value| value.to_string().is_empty());
            is_placeholder(ContextKind::InvalidValue) || (is_missing && is_mention)
        }
        ErrorKind::InvalidSubcommand => is_placeholder(ContextKind::InvalidSubcommand),
        _ => false,
    };
    let cause = error.to_string().lines().next().unwrap_or_default().to_owned();
    (!is_accepted).then(|| format!("`{}`: {cause}", words.join(" ")))
}

/// Such as `NODE`, `HOST:PORT`, `$token` or `...`, but not `DB1`.
fn is_placeholder(word: &str) -> bool {
    let is_literal = |letter: char| letter.is_lowercase() || letter.is_ascii_digit();
    !word.is_empty() && (word.starts_with('$') || !word.contains(is_literal))
}

/// The words of each `dagctl` command in shell text: at the start of a line, or after a prompt, `sudo`, variable
/// assignments or a shell operator.
pub fn invocations(text: &str) -> Vec<Vec<String>> {
    let mut found = Vec::new();
    for line in text.replace("\\\n", " ").lines().filter(|line| line.contains("dagctl")) {
        for command in simple_commands(line) {
            // Unbalanced quotes are normal in sample output, and must not hide a command.
            let plain = || command.split_whitespace().map(str::to_owned).collect();
            let words: Vec<String> = shlex::split(command).unwrap_or_else(plain);
            let is_prefix = |word: &String| {
                ["$", "sudo", "do", "if", "until", "while"].contains(&word.as_str())
                    || word.contains('=')
            };
            let mut words: Vec<_> = words.into_iter().skip_while(is_prefix).collect();
            if words.first().is_some_and(|first| first == "dagctl" || first.ends_with("/dagctl")) {
                let redirection = words.iter().position(|word| is_redirection(word));
                words.truncate(redirection.unwrap_or(words.len()));
                found.push(words);
            }
        }
    }
    found.retain(|words| words.len() > 1);
    found
}

fn is_redirection(word: &str) -> bool {
    word == "<" || word.starts_with('>') || word.starts_with("2>")
}

/// Splits a line at the shell operators that are not quoted, and drops its comment.
fn simple_commands(line: &str) -> Vec<&str> {
    let (mut commands, mut start, mut quote) = (Vec::new(), 0, None);
    for (at, letter) in line.char_indices() {
        match (quote, letter) {
            (None, '"' | '\'') => quote = Some(letter),
            (Some(open), _) if open == letter => quote = None,
            (None, '#') if at == 0 || line[..at].ends_with(' ') => {
                commands.push(&line[start..at]);
                return commands;
            }
            (None, '|' | '&' | ';' | '(' | ')') => {
                commands.push(&line[start..at]);
                start = at + 1;
            }
            _ => {}
        }
    }
    commands.push(&line[start..]);
    commands
}

#[test]
fn command_lines_are_found_in_shell_text() {
    for text in [
        "dagctl db list",
        "$ sudo dagctl db list   # dagctl status",
        "A=b target/debug/dagctl db \\\n  list | grep DB1",
        "true && dagctl 'db' list > file",
        "echo $(dagctl db list)",
    ] {
        let found = invocations(text);
        assert!(found.len() == 1 && found[0][1..] == ["db", "list"], "{text}: {found:?}");
    }
    assert!(invocations("# dagctl db list\nman dagctl status").is_empty());
}

#[test]
fn a_command_line_that_does_not_parse_is_reported() {
    for page in [
        "`dagctl db frobnicate`",
        "`dagctl db move DB1 --too n1`",
        "`dagctl copy add DB1`",
        "`dagctl status --watch soon`",
        "```sh\ndagctl node drain\n```",
        "1. Run:\n   ```\n   dagctl db move DB1 --to n1 --to-site beta\n   ```",
    ] {
        assert_eq!(problems(page).len(), 1, "{page}");
    }
    let accepted =
        "`dagctl node drain`, `dagctl db move --to`, `dagctl ops show NUMBER`, `dagctl db`";
    assert_eq!(problems(accepted), Vec::<String>::new());
}
