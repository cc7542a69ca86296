//! The section `[outbox]`.

use std::net::SocketAddr;
use std::path::PathBuf;

use anyhow::{Context as _, ensure};
use serde::Deserialize;

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Outbox {
    pub smtp: Option<SocketAddr>,
    pub rspamd: Vec<String>,
    pub rspamd_password_file: Option<PathBuf>,
}

impl Outbox {
    pub(super) fn check(&self) -> anyhow::Result<()> {
        for address in &self.rspamd {
            let has_port =
                |(host, port): (&str, &str)| !host.contains('/') && port.parse::<u16>().is_ok();
            let is_valid = address.rsplit_once(':').is_some_and(has_port);
            ensure!(
                is_valid,
                "outbox.rspamd: `{address}` is not of the form host:port, such as 127.0.0.1:11334"
            );
        }
        self.rspamd_password().map(drop)
    }

    /// The present content of the file.
    pub fn rspamd_password(&self) -> anyhow::Result<Option<String>> {
        let read = |file: &PathBuf| files::read_text(file).map(|it| it.trim().to_owned());
        self.rspamd_password_file
            .as_ref()
            .map(read)
            .transpose()
            .context("outbox.rspamd_password_file")
    }
}
