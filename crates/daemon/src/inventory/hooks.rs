//! Whether this process can run each hook, with the hook's mode and content.

use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, ErrorKind};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use rustix::fs::{Access, access};

use super::{Inventory, Reading, Topic};

/// The `PATH` with which hooks run.
pub const HOOK_PATH: &str = "/usr/sbin:/usr/bin:/sbin:/bin";
const FILES_MAX: usize = 256;
/// The kernel reads this much of a script's first line.
const HEAD_BYTES: usize = 256;

/// Why a hook has no value.
type Flaw = (Reading, String);

impl Inventory {
    /// Adds every file of the hooks directory, so that a hook can be judged as soon as it is registered.
    pub fn hooks(&mut self, directory: Option<&Path>) {
        let Some(directory) = directory else {
            let cause = "`hooks` is not set in the node's configuration";
            self.add(Topic::Hook, "", Reading::Unusable, cause);
            return;
        };
        let names = names(directory).unwrap_or_else(|(reading, cause)| {
            self.add(Topic::Hook, "", reading, cause);
            Vec::new()
        });
        for name in names {
            match examine(&directory.join(&name)) {
                Ok((mode, content)) => {
                    let item =
                        self.add(Topic::Hook, &name, Reading::Known, format!("mode {mode:o}"));
                    item.digest = content.as_bytes().to_vec().into();
                }
                Err((reading, cause)) => {
                    self.add(Topic::Hook, &name, reading, cause);
                }
            }
        }
    }
}

fn names(directory: &Path) -> Result<Vec<String>, Flaw> {
    if let Err(error) = access(directory, Access::EXEC_OK) {
        return Err(unusable(format!("the hooks directory cannot be opened ({})", error.kind())));
    }
    let unreadable = |error: io::Error| {
        (Reading::Unreadable, format!("the hooks directory cannot be listed ({})", error.kind()))
    };
    let mut names = Vec::new();
    for entry in fs::read_dir(directory).map_err(unreadable)? {
        let name = entry.map_err(unreadable)?.file_name().into_string();
        names.extend(name.ok().filter(|name| !name.starts_with('.')));
        if names.len() > FILES_MAX {
            let cause = format!("the hooks directory has more than {FILES_MAX} files");
            return Err((Reading::Unreadable, cause));
        }
    }
    Ok(names)
}

fn examine(file: &Path) -> Result<(u32, blake3::Hash), Flaw> {
    let metadata = file.metadata().map_err(|error| match error.kind() {
        ErrorKind::NotFound => unusable("it is a link to a file that does not exist"),
        kind => unusable(format!("the file cannot be opened ({kind})")),
    })?;
    let mode = metadata.permissions().mode() & 0o7777;
    if !metadata.is_file() {
        return Err(unusable("it is not a regular file"));
    }
    if access(file, Access::EXEC_OK).is_err() {
        return Err(unusable(format!("the node's user may not execute the file (mode {mode:o})")));
    }
    let (head, content) = read(file).map_err(|error| {
        (Reading::Unreadable, format!("the file cannot be read ({})", error.kind()))
    })?;
    obstacle(&head).map_or(Ok((mode, content)), |cause| Err(unusable(cause)))
}

/// The first bytes of a file, and the hash of all.
fn read(file: &Path) -> io::Result<(Vec<u8>, blake3::Hash)> {
    let mut reader = BufReader::new(File::open(file)?);
    let head = reader.fill_buf()?.iter().copied().take(HEAD_BYTES).collect();
    let mut content = blake3::Hasher::new();
    loop {
        let bytes = reader.fill_buf()?;
        let count = bytes.len();
        if count == 0 {
            return Ok((head, content.finalize()));
        }
        content.update(bytes);
        reader.consume(count);
    }
}

/// What keeps the kernel from starting a file with these first bytes.
pub(crate) fn obstacle(head: &[u8]) -> Option<String> {
    if head.starts_with(b"\x7fELF") {
        return None;
    }
    if head.starts_with("\u{feff}".as_bytes()) {
        return Some("the file starts with a byte order mark".into());
    }
    let Some(script) = head.strip_prefix(b"#!") else {
        return Some("the file does not start with a line such as #!/bin/sh".into());
    };
    let line = String::from_utf8_lossy(script.split(|it| *it == b'\n').next().unwrap_or_default());
    if line.ends_with('\r') {
        return Some("the file has Windows line ends".into());
    }
    let can_run = |program: &Path| program.is_file() && access(program, Access::EXEC_OK).is_ok();
    let is_on_path = |name| HOOK_PATH.split(':').any(|it| can_run(&Path::new(it).join(name)));
    let mut words = line.split_whitespace();
    let missing = match (words.next().unwrap_or_default(), words.next()) {
        (program, _) if !can_run(Path::new(program)) => program,
        (program, Some(name))
            if program.ends_with("/env") && !name.starts_with('-') && !is_on_path(name) =>
        {
            name
        }
        _ => return None,
    };
    Some(format!("its interpreter `{missing}` is not installed"))
}

fn unusable(cause: impl Into<String>) -> Flaw {
    (Reading::Unusable, cause.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_reason_why_a_hook_cannot_start_is_named() {
        let directory = tempfile::tempdir().unwrap();
        let hooks = [
            ("good", 0o755, "#!/bin/sh\ntrue\n", "mode 755"),
            ("found", 0o750, "#! /usr/bin/env sh\ntrue\n", "mode 750"),
            ("mode", 0o644, "#!/bin/sh\n", "may not execute the file (mode 644)"),
            ("windows", 0o755, "#!/bin/sh\r\ntrue\r\n", "Windows line ends"),
            ("mark", 0o755, "\u{feff}#!/bin/sh\n", "byte order mark"),
            ("bare", 0o755, "true\n", "does not start with"),
            ("direct", 0o755, "#!/no/such/shell\n", "`/no/such/shell` is not installed"),
            (
                "indirect",
                0o755,
                "#!/usr/bin/env no-such-shell\n",
                "`no-such-shell` is not installed",
            ),
        ];
        for (name, mode, text, _) in hooks {
            let file = directory.path().join(name);
            fs::write(&file, text).unwrap();
            fs::set_permissions(&file, fs::Permissions::from_mode(mode)).unwrap();
        }
        std::os::unix::fs::symlink("gone", directory.path().join("link")).unwrap();
        let mut inventory = Inventory::default();
        inventory.hooks(Some(directory.path()));
        let items = inventory.into_items();
        let item = |name: &str| items.iter().find(|item| item.key == name).unwrap();
        for (name, _, _, wanted) in hooks {
            assert!(item(name).value.contains(wanted), "{:?}", item(name));
            assert_eq!(item(name).reading() == Reading::Known, wanted.starts_with("mode"));
        }
        assert_eq!(item("link").reading(), Reading::Unusable);
        assert_ne!(item("good").digest, item("found").digest);
    }
}
