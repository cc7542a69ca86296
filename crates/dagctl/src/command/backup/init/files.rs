//! The files that `backup init` writes: the key, its spare copy and the configuration. None is ever overwritten.

use std::fs::{self, Permissions};
use std::io::{self, IsTerminal as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use backup::{Key, Settings};
use backup_restore::repository::cannot_use;
use backup_target::Location;
use files::Access;

use super::refusal;
use crate::change::typed_command;
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::output::warn;

/// The user of the packaged service.
const AGENT: &str = "holdfast-backup";

/// The path without symbolic links, as far as it exists.
fn real(path: &Path) -> PathBuf {
    match (path.canonicalize(), path.parent(), path.file_name()) {
        (Ok(real), ..) => real,
        (_, Some(parent), Some(name)) => real(parent).join(name),
        _ => path.to_owned(),
    }
}

/// Checks that the files are distinct, can be created, and are not stored with the data that they protect.
pub fn check_places(settings: &Settings, file: &Path, spare: Option<&Path>) -> Result {
    let paths: Vec<PathBuf> =
        [settings.key.as_path(), file].into_iter().chain(spare).map(real).collect();
    for (index, path) in paths.iter().enumerate() {
        let shown = path.display();
        if paths[..index].contains(path) {
            return Err(refusal(format!(
                "the key, its spare copy and the configuration need a file each, but two are {shown}"
            )));
        }
        if matches!(&settings.repository.location, Location::Directory(it) if path.starts_with(real(it)))
        {
            return Err(refusal(format!("{shown} must not be inside the repository")));
        }
        if !path.parent().is_some_and(Path::is_dir) {
            return Err(refusal(format!(
                "the directory of {shown} does not exist; create it first"
            )));
        }
    }
    Ok(())
}

/// Checks, before anything is changed, that [`read_back`] can succeed.
pub fn check_spare(key: &Path, spare: Option<&Path>) -> Result {
    match spare {
        None if !io::stdin().is_terminal() => {
            let why = "the backup is lost with its key, so a spare copy of the key is required";
            let failure = refusal(why).next(format!("{} --spare-key FILE", typed_command()));
            Err(Failure { exit: Exit::Usage, ..failure })
        }
        Some(spare) if spare.exists() && !key.exists() => Err(refusal(format!(
            "{} exists, and may be the key of another backup; choose another file",
            spare.display()
        ))),
        _ => Ok(()),
    }
}

/// Reads the key file, after creating it if there is none.
pub fn key(path: &Path) -> Result<Key> {
    key_or(path, &Key::generate())
}

fn key_or(path: &Path, new: &Key) -> Result<Key> {
    if !path.try_exists()? {
        write(path, &new.file_text(), 0o600)?;
    }
    Key::read(path).map_err(cannot_use("create the repository"))
}

/// Makes sure that a second copy of the key exists, by reading that copy.
pub fn read_back(key: &Key, path: &Path, spare: Option<&Path>) -> Result {
    if let Some(spare) = spare {
        return match key_or(spare, key)? == *key {
            true => Ok(()),
            false => Err(refusal(format!(
                "{} holds another key than {}",
                spare.display(),
                path.display()
            ))),
        };
    }
    warn(&format!(
        "The backup cannot be restored without the key in {}.\nCopy it to a safe place away from \
         this machine, such as a password manager.",
        path.display()
    ));
    for _ in 0..3 {
        let prompt = "Paste the line AGE-SECRET-KEY-1... from that copy (it is not shown): ";
        match Key::parse(&rpassword::prompt_password(prompt)?) {
            Ok(pasted) if pasted == *key => return Ok(()),
            Ok(_) => warn("That is another key."),
            Err(_) => warn("That is not a complete key."),
        }
    }
    Err(refusal("the spare copy of the key was not confirmed").next(typed_command()))
}

/// Writes the configuration file, which contains no secret.
pub fn write_settings(settings: &Settings, path: &Path) -> Result {
    let text = settings.to_toml().map_err(cannot_use("create the repository"))?;
    write(path, &format!("# The backup's configuration; see holdfast-backup(8).\n{text}"), 0o644)
}

/// Creates a file durably, and whole or not at all.
fn write(path: &Path, text: &str, mode: u32) -> Result {
    files::create(path, text.as_bytes(), Access::mode(mode))
        .map_err(|error| refusal(format!("cannot write {}: {error}", path.display())))
}

/// Lets the packaged service read the key and write to a directory repository. Returns a warning if that fails.
pub fn give_to_agent(settings: &Settings) -> Option<String> {
    let chown = |owner: String, path: &Path| {
        let output = Command::new("chown").args(["--", &owner]).arg(path).output();
        output.is_ok_and(|output| output.status.success())
    };
    let mut done = chown(format!(":{AGENT}"), &settings.key)
        && fs::set_permissions(&settings.key, Permissions::from_mode(0o640)).is_ok();
    if let Location::Directory(path) = &settings.repository.location {
        done &= chown(format!("{AGENT}:"), path);
    }
    (!done).then(|| {
        format!("Check that the user {AGENT} can read the key and write to the repository.")
    })
}
