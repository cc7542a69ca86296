//! The TLS configuration of a client: whom it trusts, and what it presents.
//!
//! Clients of the nodes use `dag_client::tls` instead, because gRPC configures TLS itself.

use std::fmt;
use std::sync::Arc;

use tokio_rustls::rustls::client::danger::{
    HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier,
};
use tokio_rustls::rustls::client::{WantsClientCert, WebPkiServerVerifier};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::{
    ClientConfig, ConfigBuilder, DEFAULT_VERSIONS, DigitallySignedStruct, Error, RootCertStore,
    SignatureScheme, SupportedProtocolVersion, WantsVerifier, crypto,
};

use crate::provider;

/// The usable CAs among these certificates.
pub fn usable_roots(certificates: Vec<CertificateDer<'_>>) -> RootCertStore {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(certificates);
    roots
}

/// The CAs that this machine trusts. There may be none.
pub fn system_roots() -> RootCertStore {
    usable_roots(rustls_native_certs::load_native_certs().certs)
}

/// Starts a configuration that trusts these CAs. The caller adds its own certificate, or none.
pub fn trusting(
    roots: impl Into<Arc<RootCertStore>>,
) -> ConfigBuilder<ClientConfig, WantsClientCert> {
    builder(DEFAULT_VERSIONS).with_root_certificates(roots)
}

/// A configuration that trusts a server if `check` accepts its certificate, intermediate certificates and name. The
/// server must still prove that it has the certificate's key.
pub fn checking<C>(versions: &[&'static SupportedProtocolVersion], check: C) -> ClientConfig
where
    C: Fn(&CertificateDer<'_>, &[CertificateDer<'_>], &ServerName<'_>) -> Result<(), Error>,
    C: Send + Sync + 'static,
{
    let verifier = Arc::new(Verifier(check));
    builder(versions).dangerous().with_custom_certificate_verifier(verifier).with_no_client_auth()
}

/// Verifies a server's certificate as a client that trusts `roots` would at the time `at`.
pub fn verify(
    roots: impl Into<Arc<RootCertStore>>,
    leaf: &CertificateDer<'_>,
    intermediates: &[CertificateDer<'_>],
    name: &ServerName<'_>,
    at: UnixTime,
) -> Result<(), Error> {
    let verifier = WebPkiServerVerifier::builder_with_provider(roots.into(), provider()).build();
    let verifier = verifier.map_err(|error| Error::General(error.to_string()))?;
    verifier.verify_server_cert(leaf, intermediates, name, &[], at).map(|_| ())
}

fn builder(
    versions: &[&'static SupportedProtocolVersion],
) -> ConfigBuilder<ClientConfig, WantsVerifier> {
    let builder = ClientConfig::builder_with_provider(provider());
    builder.with_protocol_versions(versions).expect("the provider supports every version")
}

struct Verifier<C>(C);

impl<C> fmt::Debug for Verifier<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Verifier")
    }
}

impl<C> ServerCertVerifier for Verifier<C>
where
    C: Fn(&CertificateDer<'_>, &[CertificateDer<'_>], &ServerName<'_>) -> Result<(), Error>,
    C: Send + Sync,
{
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        (self.0)(leaf, intermediates, name).map(|()| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = provider().signature_verification_algorithms;
        crypto::verify_tls12_signature(message, leaf, signature, &algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = provider().signature_verification_algorithms;
        crypto::verify_tls13_signature(message, leaf, signature, &algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        provider().signature_verification_algorithms.supported_schemes()
    }
}
