//! The manual pages, which packages hold: one for each command.

use std::io;
use std::path::Path;

use clap::Command;
use clap_mangen::Man;
use clap_mangen::roff::{Roff, roman};

use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::{examples, reference};

/// Writes a page for each command into a folder.
pub fn write(folder: &Path) -> Result {
    write_pages(folder).map_err(|error| {
        Failure::new(
            Exit::Failed,
            format!("Cannot write the manual pages to {}.", folder.display()),
        )
        .why(error)
    })
}

fn write_pages(folder: &Path) -> io::Result<()> {
    std::fs::create_dir_all(folder)?;
    let root = reference::root();
    write_page("dagctl", &root, folder)?;
    let commands = reference::visible(&root);
    commands.into_iter().try_for_each(|(path, command)| write_page(path, command, folder))
}

/// `clap_mangen` would fill the examples into one paragraph, so they get a section of their own.
fn write_page(path: &str, command: &Command, folder: &Path) -> io::Result<()> {
    let man = Man::new(command.clone().after_help(None));
    let mut page = Vec::new();
    man.render(&mut page)?;
    let examples = examples::of(path);
    if !examples.is_empty() {
        let mut section = Roff::new();
        section.control("SH", ["EXAMPLES"]).control("nf", []);
        for line in examples {
            section.text([roman(line)]);
        }
        section.control("fi", []).to_writer(&mut page)?;
    }
    std::fs::write(folder.join(man.get_filename()), page)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_command_gets_a_page_with_its_examples() {
        let folder = tempfile::tempdir().unwrap();
        write_pages(folder.path()).unwrap();
        for name in ["dagctl.1", "dagctl-db-move.1", "dagctl-dag-hook-add.1"] {
            let page = std::fs::read_to_string(folder.path().join(name)).unwrap();
            assert!(page.contains(".SH EXAMPLES\n.nf\n") && !page.contains("EXTRA"), "{page}");
        }
    }
}
