//! A service's configuration file, in which single keys are changed. Its comments and other keys stay.

use std::path::{Path, PathBuf};

use toml_edit::{DocumentMut, Item, Table, Value};

use super::place;
use crate::exit::Exit;
use crate::failure::{Failure, Result};

/// See the module. A key is written with its section, as in `listen.web`.
pub struct SettingsFile {
    pub file: PathBuf,
    document: DocumentMut,
}

impl SettingsFile {
    /// None if there is no such file.
    pub fn read(file: &Path) -> Result<Option<Self>> {
        let failure = Failure::new(Exit::Failed, format!("Cannot read {}.", file.display()));
        let text = files::if_exists(files::read_text(file));
        let Some(text) = text.map_err(|error| failure.clone().why(error))? else { return Ok(None) };
        // Its error would quote the line.
        let document = text.parse().map_err(|_| failure.why("it is not valid TOML"))?;
        Ok(Some(Self { file: file.into(), document }))
    }

    pub fn get(&self, key: &str) -> Option<&Item> {
        key.split('.').try_fold(self.document.as_item(), |item, name| item.get(name))
    }

    pub fn text(&self, key: &str) -> Option<&str> {
        self.get(key)?.as_str()
    }

    pub fn texts(&self, key: &str) -> Vec<&str> {
        self.get(key)
            .and_then(Item::as_array)
            .into_iter()
            .flatten()
            .filter_map(Value::as_str)
            .collect()
    }

    /// A relative path starts at a node's data directory, and otherwise at the file.
    pub fn path(&self, key: &str) -> Option<PathBuf> {
        let start = self.text("root").map(Path::new).or(self.file.parent())?;
        Some(start.join(self.text(key)?))
    }

    pub fn set(&mut self, key: &str, value: impl Into<Value>) {
        self.set_item(key, Item::Value(value.into()));
    }

    pub fn set_item(&mut self, key: &str, item: Item) {
        match key.split_once('.') {
            Some((section, name)) => {
                self.document.entry(section).or_insert(Table::new().into())[name] = item
            }
            None => self.document[key] = item,
        }
    }

    pub fn content(&self) -> String {
        self.document.to_string()
    }

    pub fn save(&self) -> Result {
        place::rewrite(&self.file, self.content().as_bytes())
    }
}
