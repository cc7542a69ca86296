//! The list of commands in `dagctl --help`, and `dagctl help` with its topics.

use std::fmt::Write as _;

use clap::{Command, CommandFactory as _};

use crate::cli::Cli;
use crate::exit::{self, Exit};
use crate::failure::{Failure, Result};
use crate::invocation::GROUPS;
use crate::output::{print, table};
use crate::reference;

/// What to use for which loss. `docs/recovery.md` begins with the same table.
pub const RECOVERY: &str = "\
| What is lost | First choice | Otherwise |
| --- | --- | --- |
| Messages or a folder | `mail recover` | `mail restore` |
| A mailbox | `mailbox undelete` | `mailbox restore` |
| One copy | It is rebuilt automatically. | `copy reseed` |
| A machine | `invite --replace` | `node replace` |
| A database, the active site or most nodes | Start the nodes, if they return soon. | `recover`, which states what it may lose |
| Everything | `dag restore` | |
";

/// Whether someone who types this word is looking for [`RECOVERY`].
pub fn is_about_recovery(word: &str) -> bool {
    let words = "recover recovery restore undelete failover failback switchover repair rollback";
    let word = word.to_ascii_lowercase();
    words.split(' ').any(|known| strsim::osa_distance(known, &word) <= 1)
}

/// [`RECOVERY`] for a terminal.
pub fn recovery() -> String {
    let mut rows = RECOVERY.lines().map(|line| {
        let mut cells = line.split('|').skip(1);
        [(); 3].map(|()| cells.next().unwrap_or_default().trim().to_owned())
    });
    let heads = rows.next().unwrap_or_default();
    let table = table(heads.each_ref().map(String::as_str), rows.skip(1));
    format!(
        "{table}\n\nEach command has its own help, such as `dagctl help mail recover`. The manual's \
         page is docs/recovery.md."
    )
}

/// The command line, with a help that lists the commands in [`GROUPS`].
pub fn grouped() -> Command {
    let root = Cli::command();
    let heading = root.get_styles().get_header();
    let mut list = String::new();
    for (group, names) in GROUPS {
        let _ = writeln!(list, "{heading}{group}:{heading:#}");
        for command in names.split(' ').filter_map(|name| root.find_subcommand(name)) {
            let about = command.get_about().map(ToString::to_string).unwrap_or_default();
            let _ = writeln!(list, "  {:<12}{about}", command.get_name());
        }
        list.push('\n');
    }
    let template = format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n{list}\
         After a loss, `dagctl help recovery` shows which command to use.\n\
         Other topics: `dagctl help commands`, `dagctl help exit-codes`\n\n\
         {heading}Options:{heading:#}\n{{options}}{{after-help}}"
    );
    root.help_template(template)
}

/// Prints a topic, or the help of a command.
pub fn run(topic: &[String]) -> Result {
    match topic {
        [word] if word == "exit-codes" => return print(&exit::page()),
        [word] if word == "commands" => return print(reference::page().trim_end()),
        _ => {}
    }
    let mut command = grouped();
    command.build();
    let mut found = &mut command;
    for name in topic {
        if found.find_subcommand(name).is_none() && is_about_recovery(name) {
            return print(&recovery());
        }
        found = found.find_subcommand_mut(name).ok_or_else(|| {
            Failure::new(Exit::Usage, format!("Unknown command or help topic `{name}`."))
                .next("dagctl help")
        })?;
    }
    print(found.render_long_help().to_string().trim_end())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn the_help_lists_every_command_once() {
        let help = grouped().render_help().to_string();
        let root = reference::root();
        let visible = root.get_subcommands().filter(|it| !it.is_hide_set()).map(Command::get_name);
        let visible: BTreeSet<&str> = visible.collect();
        for name in &visible {
            assert_eq!(help.matches(&format!("\n  {name:<12}")).count(), 1, "{name} in {help}");
        }
        assert_eq!(GROUPS.iter().flat_map(|(_, names)| names.split(' ')).count(), visible.len());
    }

    #[test]
    fn the_recovery_table_names_only_commands_that_exist() {
        let commands = RECOVERY.split('`').skip(1).step_by(2).filter(|it| !it.starts_with('-'));
        for command in commands {
            let mut found = reference::root();
            for word in command.split(' ') {
                match word.strip_prefix("--") {
                    Some(flag) => {
                        assert!(found.get_arguments().any(|it| it.get_long() == Some(flag)))
                    }
                    None => found = found.find_subcommand(word).expect(command).clone(),
                }
            }
        }
    }
}
