//! The TLS files that `dagctl` uses: those of the command line, or those of a local cluster.

use std::path::{Path, PathBuf};

pub use dag_admin::way::{Way, check_private};
use local_cluster::LocalCluster;
use local_cluster::record::FILE;

use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::invocation::GLOBAL;

/// Certificates on the command line.
#[derive(Debug, Clone, Default, clap::Args)]
pub struct TlsArgs {
    /// CA certificate (PEM) used to verify the nodes. Enables TLS
    #[arg(long, global = true, help_heading = GLOBAL, value_name = "FILE", env = "HOLDFAST_TLS_AUTHORITY")]
    pub tls_authority: Option<PathBuf>,
    /// Client certificate (PEM) to present to the nodes
    #[arg(long, global = true, help_heading = GLOBAL, value_name = "FILE", env = "HOLDFAST_TLS_CERTIFICATE")]
    pub tls_certificate: Option<PathBuf>,
    /// Private key (PEM) of the client certificate
    #[arg(long, global = true, help_heading = GLOBAL, value_name = "FILE", env = "HOLDFAST_TLS_KEY")]
    pub tls_key: Option<PathBuf>,
}

impl TlsArgs {
    /// What the files say; `None` where none is named.
    fn read(&self) -> Result<Option<Way>> {
        let identity = match (&self.tls_certificate, &self.tls_key) {
            (Some(certificate), Some(key)) => Some((certificate.as_path(), key.as_path())),
            (None, None) => None,
            (Some(_), None) => return Err(incomplete("--tls-key")),
            (None, Some(_)) => return Err(incomplete("--tls-certificate")),
        };
        match &self.tls_authority {
            None if identity.is_some() => Err(incomplete("--tls-authority")),
            None => Ok(None),
            Some(authority) => Way::with_tls(authority, identity).map(Some),
        }
    }
}

fn incomplete(missing: &str) -> Failure {
    Failure::new(Exit::Usage, "Cannot use TLS, because not all of its files were specified.")
        .why(format!("{missing} is missing"))
        .next("dagctl --tls-authority FILE --tls-certificate FILE --tls-key FILE ...")
}

/// As the command line says, or else as the local cluster in this folder speaks.
pub fn find(args: &TlsArgs, folder: Option<&Path>) -> Result<Way> {
    if let Some(way) = args.read()? {
        return Ok(way);
    }
    match folder.filter(|folder| folder.join(FILE).exists()) {
        Some(folder) => LocalCluster::open(folder)?.way(),
        None => Ok(Way::default()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_part_of_the_files_is_refused_and_the_missing_one_named() {
        let file = || Some(PathBuf::from("x"));
        let args = |authority, certificate, key| TlsArgs {
            tls_authority: authority,
            tls_certificate: certificate,
            tls_key: key,
        };
        for (args, missing) in [
            (args(file(), file(), None), "--tls-key is missing"),
            (args(file(), None, file()), "--tls-certificate is missing"),
            (args(None, file(), file()), "--tls-authority is missing"),
        ] {
            let failure = args.read().expect_err("refused").to_string();
            assert!(failure.contains(missing), "{failure}");
        }
        assert!(args(None, None, None).read().expect("no TLS").is_none());
    }
}
