//! Who a connection is from: the name, hosts and end of its certificate, and its address.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use active_manager::access::{Identity, Name, Nameless, Signer};
use tokio_rustls::rustls::client::danger::HandshakeSignatureValid;
use tokio_rustls::rustls::pki_types::{CertificateDer, UnixTime};
use tokio_rustls::rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use tokio_rustls::rustls::{DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};
use x509_cert::Certificate;
use x509_cert::der::Decode as _;
use x509_cert::ext::pkix::SubjectAltName;
use x509_cert::ext::pkix::name::GeneralName;

use super::files::{Files, end_of};

/// The caller that showed this chain, from `address` to `own`. One that no authority signed is anonymous.
pub fn identity(
    files: &Files,
    chain: &[CertificateDer<'_>],
    address: IpAddr,
    own: IpAddr,
) -> Identity {
    let address = address.to_canonical();
    // The kernel gives these two to whoever connects to any address of the loopback.
    let is_local = [own.to_canonical(), Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()]
        .contains(&address);
    let anonymous =
        Identity { name: Ok(Name::anonymous()), address, is_local, hosts: Vec::new(), ends: None };
    let Some(signer) = files.signer(chain) else { return anonymous };
    let Ok(certificate) = Certificate::from_der(&chain[0]) else {
        return Identity { name: Err(Nameless::Missing), ..anonymous };
    };
    Identity {
        name: name(&chain[0], signer),
        hosts: if signer == Signer::Dag { hosts(&certificate) } else { Vec::new() },
        ends: end_of(&chain[0]).ok(),
        ..anonymous
    }
}

fn name(certificate: &CertificateDer<'_>, signer: Signer) -> Result<Name, Nameless> {
    let names = certificates::pem::common_names(certificate).ok_or(Nameless::Unprintable)?;
    Name::of_subject(signer, &names)
}

fn hosts(certificate: &Certificate) -> Vec<String> {
    let names = certificate.tbs_certificate().get_extension::<SubjectAltName>().ok().flatten();
    let host = |name: GeneralName| match name {
        // TLS takes no number in a DNS name for that address.
        GeneralName::DnsName(name) if name.as_str().parse::<IpAddr>().is_err() => {
            Some(name.as_str().to_ascii_lowercase())
        }
        GeneralName::IpAddress(bytes) => {
            let four = <[u8; 4]>::try_from(bytes.as_bytes()).map(IpAddr::from);
            let address =
                four.or_else(|_| <[u8; 16]>::try_from(bytes.as_bytes()).map(IpAddr::from));
            Some(address.ok()?.to_canonical().to_string())
        }
        _ => None,
    };
    names.into_iter().flat_map(|(_, names)| names.0).filter_map(host).collect()
}

/// Asks for a certificate, and lets in whoever shows none or a foreign one: [`identity`] calls those anonymous. That
/// a caller has the key of what it shows is still checked.
#[derive(Debug)]
pub struct AnyoneVerifier(pub Arc<dyn ClientCertVerifier>);

impl ClientCertVerifier for AnyoneVerifier {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.0.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_verify_schemes()
    }
}
