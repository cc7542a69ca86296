//! Reads the manifest of an export. A customer may have written it, so everything in it is checked.

use std::collections::HashSet;
use std::path::Path;

use dag_client::v1::SpecialUse;
use mailbox::limits::{self, Limit};
use serde::Deserialize;

use super::{FORMAT, FolderEntry, Manifest};
use crate::text;

/// The characters of foreign text that an error quotes.
const QUOTED_MAX: usize = 200;

#[derive(Deserialize)]
struct Header {
    format: u32,
}

impl Manifest {
    /// Reads and checks a file. The error is the reason why it cannot be used.
    pub fn load(path: &Path) -> Result<Self, String> {
        // A link could lead to another customer's manifest, and a pipe would never end.
        if !path.symlink_metadata().map_err(|error| error.to_string())?.is_file() {
            return Err("it is not a regular file".to_owned());
        }
        Self::parse(&files::read_text(path).map_err(|error| error.to_string())?)
    }

    /// The same for the text of a file.
    pub fn parse(text: &str) -> Result<Self, String> {
        let invalid = |error: serde_json::Error| quoted(&error.to_string());
        let Header { format } = serde_json::from_str(text).map_err(invalid)?;
        if format != FORMAT {
            return Err(format!(
                "it has format {format}, and this dagctl reads format {FORMAT}; use the release \
                 that wrote it"
            ));
        }
        let manifest: Self = serde_json::from_str(text).map_err(invalid)?;
        manifest.check().map(|()| manifest)
    }

    fn check(&self) -> Result<(), String> {
        within(limits::ADDRESSES_PER_MAILBOX, self.addresses.len() as u64)?;
        within(limits::FOLDERS_PER_MAILBOX, self.folders.len() as u64)?;
        within(limits::SUBSCRIBED_NAMES, self.subscribed_names.len() as u64)?;
        within(limits::RETENTION_MS, self.settings.retention_ms)?;
        self.addresses.iter().try_for_each(|it| check_text(limits::ADDRESS_BYTES, it))?;
        self.subscribed_names
            .iter()
            .try_for_each(|it| check_text(limits::FOLDER_PATH_BYTES, it))?;
        within(limits::IDENTIFIER_BYTES, self.settings.owner.len() as u64)?;
        within(limits::SCRIPTS, self.scripts.len().div_ceil(2) as u64)?;
        for (name, text) in &self.scripts {
            check_text(limits::SCRIPT_NAME_BYTES, name)?;
            within(limits::SCRIPT_BYTES, text.len() as u64)?;
        }
        if self.active_script.as_ref().is_some_and(|it| !self.scripts.contains_key(it)) {
            return Err("its active script is not among its scripts".to_owned());
        }
        let mut paths = HashSet::new();
        for folder in &self.folders {
            let checked = match paths.insert(&folder.path) {
                true => folder.check(),
                false => Err("it is listed twice".to_owned()),
            };
            checked.map_err(|why| format!("folder {}: {why}", quoted(&folder.path)))?;
        }
        Ok(())
    }
}

impl FolderEntry {
    fn check(&self) -> Result<(), String> {
        within(limits::FOLDER_DEPTH, self.path.split('/').count() as u64)?;
        for level in self.path.split('/') {
            if matches!(level, "" | "." | "..") {
                return Err("a level of its path is empty, `.` or `..`".to_owned());
            }
            check_text(limits::FOLDER_NAME_BYTES, level)?;
        }
        if SpecialUse::from_str_name(&self.special_use).is_none() {
            return Err(format!("its special use `{}` is unknown", quoted(&self.special_use)));
        }
        within(limits::RIGHTS_PER_FOLDER, self.rights.0.len() as u64)?;
        for (identifier, letters) in &self.rights.0 {
            check_text(limits::IDENTIFIER_BYTES, identifier)?;
            let bits = mailbox::rights::parse(letters).unwrap_or(0);
            if identifier == "-" || bits == 0 || bits.count_ones() as usize != letters.len() {
                let who = quoted(identifier);
                return Err(format!("`{who}` needs a name and distinct letters of lrswipkxtea"));
            }
        }
        Ok(())
    }
}

fn within(Limit { name, max }: Limit, value: u64) -> Result<(), String> {
    match value <= max {
        true => Ok(()),
        false => Err(format!("{value} exceeds the limit {name} of {max}")),
    }
}

fn check_text(limit: Limit, text: &str) -> Result<(), String> {
    within(limit, text.len() as u64)?;
    match text.is_empty() || text.contains(char::is_control) {
        true => Err(format!("`{}` is empty or has a control character", quoted(text))),
        false => Ok(()),
    }
}

fn quoted(foreign: &str) -> String {
    text::line(&foreign.chars().take(QUOTED_MAX).collect::<String>())
}
