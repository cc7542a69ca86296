//! The certificate that mail programs are shown; read again while connections go on.

use std::sync::{Arc, RwLock};

use anyhow::Context as _;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use x509_cert::der::Decode as _;

use crate::settings::KeyPair;

pub struct Certificate {
    files: KeyPair,
    current: RwLock<Current>,
}

struct Current {
    chain: Vec<CertificateDer<'static>>,
    acceptor: TlsAcceptor,
    ends: i64,
}

impl Certificate {
    pub fn open(files: KeyPair) -> anyhow::Result<Self> {
        Ok(Self { current: read(&files)?.into(), files })
    }

    pub fn acceptor(&self) -> TlsAcceptor {
        self.current.read().expect("no panic while held").acceptor.clone()
    }

    /// Seconds since 1970.
    pub fn ends(&self) -> i64 {
        self.current.read().expect("no panic while held").ends
    }

    /// Takes new files. Where they cannot be used, the old ones stay.
    pub fn refresh(&self) -> anyhow::Result<()> {
        let (new, mut current) =
            (read(&self.files)?, self.current.write().expect("no panic while held"));
        if new.chain != current.chain {
            *current = new;
            tracing::info!("new connections are shown a new certificate");
        }
        Ok(())
    }
}

fn read(files: &KeyPair) -> anyhow::Result<Current> {
    let certificate = || {
        format!(
            "tls.certificate: {} is no readable certificate in PEM",
            files.certificate.display()
        )
    };
    let chain: Vec<_> = CertificateDer::pem_file_iter(&files.certificate)
        .and_then(Iterator::collect)
        .with_context(certificate)?;
    let own = x509_cert::Certificate::from_der(chain.first().with_context(certificate)?)
        .with_context(certificate)?;
    let key = PrivateKeyDer::from_pem_file(&files.key)
        .with_context(|| format!("tls.key: {}", files.key.display()))?;
    let config = ServerConfig::builder().with_no_client_auth().with_single_cert(chain.clone(), key);
    let acceptor = Arc::new(config.context("tls.key is not the key of tls.certificate")?).into();
    Ok(Current {
        chain,
        acceptor,
        ends: own.tbs_certificate().validity().not_after.to_unix_duration().as_secs() as i64,
    })
}
