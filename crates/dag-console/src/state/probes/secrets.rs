//! The passwords of probes, and the CAs that they trust.

use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use anyhow::{anyhow, ensure};
use certificates::{client, pem};
use tokio_rustls::rustls::ClientConfig;
use tokio_rustls::rustls::client::Resumption;

use crate::settings::probes::Settings;

const PASSWORD_BYTES_MAX: usize = 1_024;
/// Gateways accept no shorter probe password.
const PROBE_CHARACTERS_MIN: usize = 16;

pub struct Secrets {
    pub passwords: Passwords,
    /// One for each entrance, and then for each relay. They may share a name, but not their TLS sessions.
    pub tls: Vec<Arc<ClientConfig>>,
    /// Changes with the CAs that the settings name.
    pub authorities: String,
    /// The machine has a store of CAs.
    pub trusts_public: bool,
    pub loaded: Instant,
}

#[derive(Clone, PartialEq, Eq)]
pub struct Passwords {
    pub probe: String,
    pub account: Option<String>,
}

impl Secrets {
    /// None if the console does not probe.
    pub fn load(console: &crate::settings::Settings) -> anyhow::Result<Option<Self>> {
        let Some(settings) = &console.probes else { return Ok(None) };
        let passwords = Passwords::load(settings)?;
        let mut roots = client::system_roots();
        let trusts_public = !roots.is_empty();
        let own = console.tls.iter().map(|tls| ("tls.authority", &tls.authority));
        let mut authorities = blake3::Hasher::new();
        for (key, path) in own.chain(settings.authority.iter().map(|it| ("probes.authority", it))) {
            authorities.update(path.as_os_str().as_encoded_bytes());
            roots.extend(pem::load(key, path, pem::roots).map_err(|why| anyhow!(why))?.1.roots);
        }
        let config = Arc::new(client::trusting(roots).with_no_client_auth());
        let tls = vec![config; settings.endpoints.len() + settings.relays.len()];
        let authorities = authorities.finalize().to_string();
        Ok(Some(
            Self { passwords, tls, authorities, trusts_public, loaded: Instant::now() }
                .without_sessions(),
        ))
    }

    /// A resumed TLS session shows no certificate, so it must not outlast a wrong one for long.
    pub fn without_sessions(&self) -> Self {
        let with_own_sessions = |config: &Arc<ClientConfig>| {
            let mut config = ClientConfig::clone(config);
            config.resumption = Resumption::in_memory_sessions(32);
            Arc::new(config)
        };
        Self {
            passwords: self.passwords.clone(),
            tls: self.tls.iter().map(with_own_sessions).collect(),
            authorities: self.authorities.clone(),
            trusts_public: self.trusts_public,
            loaded: self.loaded,
        }
    }
}

impl Passwords {
    pub fn load(settings: &Settings) -> anyhow::Result<Self> {
        let account = settings.account_password_file.as_deref();
        let probe = password("probes.password_file", &settings.password_file)?;
        ensure!(
            probe.chars().count() >= PROBE_CHARACTERS_MIN,
            "probes.password_file: gateways accept no password of fewer than \
             {PROBE_CHARACTERS_MIN} characters; copy their `auth.probe_password_file`"
        );
        Ok(Self {
            probe,
            account: account.map(|it| password("probes.account_password_file", it)).transpose()?,
        })
    }
}

fn password(key: &str, path: &Path) -> anyhow::Result<String> {
    let parse = |bytes: &[u8]| {
        let text = str::from_utf8(bytes).map_err(|_| "is not UTF-8 text")?.trim();
        if text.is_empty() || text.len() > PASSWORD_BYTES_MAX || text.contains(char::is_control) {
            return Err(format!(
                "must hold one password of up to {PASSWORD_BYTES_MAX} bytes on one line"
            ));
        }
        Ok(text.to_owned())
    };
    let hide = |why: String| {
        anyhow!(why.replace(&*path.to_string_lossy(), &files::secret_file_name(path)))
    };
    pem::load(key, path, parse).map(|(_, password)| password).map_err(hide)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_is_read_as_editors_save_it() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let read = |bytes: &[u8]| {
            std::fs::write(file.path(), bytes).unwrap();
            password("key", file.path()).ok()
        };
        assert_eq!(read("\u{feff} pass wörd \r\n\r\n".as_bytes()).as_deref(), Some("pass wörd"));
        for wrong in [&b"\n"[..], b"one\ntwo\n", b"\xff\xfep\0", &[b'x'; 2_000]] {
            assert_eq!(read(wrong), None);
        }
        read(b"short");
        let error = Passwords::load(&Settings::local(file.path()).unwrap()).err().unwrap();
        assert!(error.to_string().contains("fewer than 16"), "{error}");
    }
}
