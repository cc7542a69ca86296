//! `dagctl completion` prints the tab completion script for a shell.

use clap::CommandFactory as _;

use crate::cli::{Cli, Shell};
use crate::failure::Result;
use crate::output::print;

pub fn run(shell: Shell) -> Result {
    print(script(shell).trim_end())
}

fn script(shell: Shell) -> String {
    let shell = match shell {
        Shell::Bash => clap_complete::Shell::Bash,
        Shell::Zsh => clap_complete::Shell::Zsh,
    };
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "dagctl", &mut script);
    String::from_utf8_lossy(&script).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bash_offers_commands_options_and_values() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, script(Shell::Bash)).unwrap();
        let complete = r#"source "$0"; COMP_WORDS=(dagctl "$@"); COMP_CWORD=$#
            _dagctl dagctl "${COMP_WORDS[-1]}" "${COMP_WORDS[-2]}"; echo "${COMPREPLY[*]}""#;
        for (typed, expected) in [
            ("stat", "status"),
            ("node dr", "drain"),
            ("db move-path --fo", "--follow"),
            ("status -o j", "json"),
        ] {
            let mut bash = std::process::Command::new("bash");
            bash.args(["-c", complete]).arg(file.path()).args(typed.split(' '));
            let output = bash.output().unwrap();
            assert_eq!(String::from_utf8_lossy(&output.stdout).trim(), expected, "{output:?}");
        }
    }
}
