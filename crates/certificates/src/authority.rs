//! Authorities and the certificates that they sign: what `dagctl cert` makes, and local clusters.
//!
//! ```text
//! authority.pem, .key           signs for nodes and operators
//! clients-authority.pem, .key   signs for front ends
//! NAME.pem, .key                what a node, an operator or a front end shows
//! ```

use std::fs;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use anyhow::Context as _;
use files::Access;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, PublicKeyData, SignatureAlgorithm, SubjectPublicKeyInfo,
    date_time_ymd,
};
use tonic::transport::{Certificate, ClientTlsConfig, Identity};
use x509_cert::der::Decode as _;

use crate::details::{Details, serial};

/// The folder below a cluster's folder.
pub const FOLDER: &str = "tls";
/// The files of the DAG's authority.
pub const AUTHORITY: &str = "authority";
/// Those of the front ends' authority.
pub const CLIENTS_AUTHORITY: &str = "clients-authority";
/// Whose files `dagctl` shows to a local cluster.
pub const OPERATOR: &str = "operator";
/// How long certificates hold for which no end is named.
const LONG: Duration = Duration::from_secs(50 * 365 * 86_400);

/// Signs certificates.
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    own: Issued,
}

/// A certificate and its key, both as PEM.
#[derive(Debug, Clone)]
pub struct Issued {
    /// The certificate.
    pub certificate: String,
    /// Its private key.
    pub key: String,
}

/// Creates a key. Returns its private part as PEM, and its public part as an uncompressed P-256 point.
pub fn generate_key() -> anyhow::Result<(String, Vec<u8>)> {
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    Ok((key.serialize_pem(), key.public_key_raw().to_vec()))
}

/// The public part of a key from [`generate_key`], whose private part is on another machine.
pub struct PublicKey<'a>(pub &'a [u8]);

impl PublicKeyData for PublicKey<'_> {
    fn der_bytes(&self) -> &[u8] {
        self.0
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &rcgen::PKCS_ECDSA_P256_SHA256
    }
}

/// Whether the first certificate of a chain names this authority as its issuer. No signature is checked.
pub fn names_issuer(chain: &str, authority: &str) -> bool {
    let both = parse(chain).ok().zip(parse(authority).ok());
    both.is_some_and(|(signed, own)| {
        signed.tbs_certificate().issuer() == own.tbs_certificate().subject()
    })
}

impl Authority {
    /// A new one, with a key of its own.
    pub fn new(name: &str) -> anyhow::Result<Self> {
        Self::until(name, SystemTime::now() + LONG)
    }

    /// A new one that holds until then.
    pub fn until(name: &str, end: SystemTime) -> anyhow::Result<Self> {
        let mut params = params(name, Vec::new(), end)?;
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let key = KeyPair::generate()?;
        let own = Issued { certificate: params.self_signed(&key)?.pem(), key: key.serialize_pem() };
        Ok(Self { issuer: Issuer::new(params, key), own })
    }

    /// The one in `NAME.pem` and `NAME.key`, whoever made it. Of several certificates that of the key counts.
    pub fn read(folder: &Path, name: &str) -> anyhow::Result<Self> {
        let TlsFiles { certificate, key, .. } = TlsFiles::in_folder(folder, name);
        let read = |path: &Path| {
            fs::read_to_string(path).with_context(|| format!("read {}", path.display()))
        };
        let (certificates, key_text) = (read(&certificate)?, read(&key)?);
        let pair = KeyPair::from_pem(&key_text).with_context(|| {
            format!(
                "{} is not an unencrypted PKCS #8 key; convert it with `openssl pkcs8 -topk8 \
                 -nocrypt`",
                key.display()
            )
        })?;
        let has_key = |block: &pem::Pem| {
            block.contents().windows(pair.der_bytes().len()).any(|it| it == pair.der_bytes())
        };
        let own = pem::parse_many(&certificates).unwrap_or_default().into_iter().find(has_key);
        let own = own.with_context(|| {
            format!(
                "{} contains no certificate for the key {}",
                certificate.display(),
                key.display()
            )
        })?;
        let own = Issued { certificate: pem::encode(&own), key: key_text };
        let issuer = Issuer::from_ca_cert_pem(&own.certificate, pair);
        let issuer = issuer.with_context(|| format!("read {}", certificate.display()))?;
        let authority = Self { issuer, own };
        anyhow::ensure!(
            authority.names_itself()?,
            "the subject of {} repeats a field, such as DC or OU, which dagctl does not support; \
             issue certificates with the tool that created this CA: docs/tls.md",
            certificate.display()
        );
        Ok(authority)
    }

    /// Whether what it signs names it as the issuer: rcgen keeps one field of each kind, and nobody would take such
    /// certificates.
    fn names_itself(&self) -> anyhow::Result<bool> {
        let (own, signed) = (parse(self.pem())?, parse(&self.issue("probe", &[])?.certificate)?);
        Ok(own.tbs_certificate().subject() == signed.tbs_certificate().issuer())
    }

    /// When its own certificate ends.
    pub fn end(&self) -> anyhow::Result<SystemTime> {
        Ok(parse(self.pem())?.tbs_certificate().validity().not_after.to_system_time())
    }

    /// Its own certificate, for those who are to trust it.
    pub fn pem(&self) -> &str {
        &self.own.certificate
    }

    /// Its private key.
    pub fn key(&self) -> &str {
        &self.own.key
    }

    /// Writes `NAME.pem` and `NAME.key`.
    pub fn write(&self, folder: &Path, name: &str) -> anyhow::Result<()> {
        self.own.write(folder, name)
    }

    /// A certificate for a node; without addresses, for an operator or a front end.
    pub fn issue(&self, name: &str, addresses: &[IpAddr]) -> anyhow::Result<Issued> {
        self.issue_until(name, addresses, SystemTime::now() + LONG)
    }

    /// One that holds until then.
    pub fn issue_until(
        &self,
        name: &str,
        addresses: &[IpAddr],
        end: SystemTime,
    ) -> anyhow::Result<Issued> {
        self.issue_for_hosts(name, addresses.iter().map(ToString::to_string).collect(), end)
    }

    /// The same for addresses and host names.
    pub fn issue_for_hosts(
        &self,
        name: &str,
        hosts: Vec<String>,
        end: SystemTime,
    ) -> anyhow::Result<Issued> {
        self.sign(params(name, hosts, end)?)
    }

    /// One that only serves. It cannot be used to call a node, so it may list a node's address.
    pub fn issue_for_server(
        &self,
        name: &str,
        hosts: Vec<String>,
        end: SystemTime,
    ) -> anyhow::Result<Issued> {
        self.sign_for(params(name, hosts, end)?, vec![ExtendedKeyUsagePurpose::ServerAuth])
    }

    /// One for a caller, whose subject is any.
    pub fn issue_for_subject(&self, subject: DistinguishedName) -> anyhow::Result<Issued> {
        let mut params = params("", Vec::new(), SystemTime::now() + LONG)?;
        params.distinguished_name = subject;
        self.sign(params)
    }

    /// Like [`Self::issue_for_hosts`], for the key of another machine.
    pub fn certify(
        &self,
        key: &PublicKey,
        name: &str,
        hosts: Vec<String>,
        end: SystemTime,
    ) -> anyhow::Result<String> {
        let params = params(name, hosts, end)?;
        let purposes = usual_purposes(&params);
        self.sign_key(key, params, purposes)
    }

    /// Like [`Self::issue_for_server`], for the key of another machine.
    pub fn certify_server(
        &self,
        key: &PublicKey,
        name: &str,
        hosts: Vec<String>,
        end: SystemTime,
    ) -> anyhow::Result<String> {
        self.sign_key(key, params(name, hosts, end)?, vec![ExtendedKeyUsagePurpose::ServerAuth])
    }

    /// The same certificate with another expiry, in DER.
    pub fn renew(&self, old: &Details, expiry: Duration) -> anyhow::Result<Vec<u8>> {
        let mut params = params(&old.name, old.hosts.clone(), SystemTime::UNIX_EPOCH + expiry)?;
        params.serial_number = Some(serial(old.issue, old.lifetime, expiry, &old.key).into());
        let mut purposes = usual_purposes(&params);
        purposes.retain(|it| old.is_client || *it != ExtendedKeyUsagePurpose::ClientAuth);
        let text = self.sign_key(&SubjectPublicKeyInfo::from_der(&old.key)?, params, purposes)?;
        Ok(pem::parse(text)?.into_contents())
    }

    fn sign(&self, params: CertificateParams) -> anyhow::Result<Issued> {
        let purposes = usual_purposes(&params);
        self.sign_for(params, purposes)
    }

    fn sign_for(
        &self,
        params: CertificateParams,
        purposes: Vec<ExtendedKeyUsagePurpose>,
    ) -> anyhow::Result<Issued> {
        let key = KeyPair::generate()?;
        Ok(Issued { certificate: self.sign_key(&key, params, purposes)?, key: key.serialize_pem() })
    }

    fn sign_key(
        &self,
        key: &impl PublicKeyData,
        mut params: CertificateParams,
        purposes: Vec<ExtendedKeyUsagePurpose>,
    ) -> anyhow::Result<String> {
        let now = SystemTime::UNIX_EPOCH.elapsed()?;
        let expiry = Duration::from_secs(params.not_after.unix_timestamp().try_into()?);
        let first =
            serial(now.as_millis() as u64, expiry.saturating_sub(now), expiry, key.der_bytes());
        params.serial_number.get_or_insert(first.into());
        params.extended_key_usages = purposes;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.is_ca = IsCa::ExplicitNoCa;
        params.use_authority_key_identifier_extension = true;
        Ok(params.signed_by(key, &self.issuer)?.pem())
    }
}

/// Only a node serves; all call.
fn usual_purposes(params: &CertificateParams) -> Vec<ExtendedKeyUsagePurpose> {
    let serves =
        (!params.subject_alt_names.is_empty()).then_some(ExtendedKeyUsagePurpose::ServerAuth);
    serves.into_iter().chain([ExtendedKeyUsagePurpose::ClientAuth]).collect()
}

fn parse(text: &str) -> anyhow::Result<x509_cert::Certificate> {
    Ok(x509_cert::Certificate::from_der(pem::parse(text)?.contents())?)
}

fn params(name: &str, hosts: Vec<String>, end: SystemTime) -> anyhow::Result<CertificateParams> {
    let mut params = CertificateParams::new(hosts)?;
    params.distinguished_name.push(DnType::CommonName, name);
    // A machine whose clock is behind takes it too.
    params.not_before = date_time_ymd(2001, 1, 1);
    params.not_after = date_time_ymd(1970, 1, 1) + end.duration_since(SystemTime::UNIX_EPOCH)?;
    Ok(params)
}

impl Issued {
    /// Writes `NAME.pem` and `NAME.key`; the key is for its owner alone.
    pub fn write(&self, folder: &Path, name: &str) -> anyhow::Result<()> {
        let files = TlsFiles::in_folder(folder, name);
        for (path, text, mode) in
            [(files.key, &self.key, 0o600), (files.certificate, &self.certificate, 0o644)]
        {
            files::replace(&path, text.as_bytes(), Access::mode(mode))
                .with_context(|| format!("write {}", path.display()))?;
        }
        Ok(())
    }
}

/// The files that a program shows and trusts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TlsFiles {
    /// Whom it trusts.
    pub authority: PathBuf,
    /// What it shows.
    pub certificate: PathBuf,
    /// The certificate's private key.
    pub key: PathBuf,
}

impl TlsFiles {
    /// Those of a name, in a cluster's folder.
    pub fn of(cluster: &Path, name: &str) -> Self {
        Self::in_folder(&cluster.join(FOLDER), name)
    }

    /// Those of a name, in a folder of certificates.
    pub fn in_folder(folder: &Path, name: &str) -> Self {
        Self {
            authority: folder.join(format!("{AUTHORITY}.pem")),
            certificate: folder.join(format!("{name}.pem")),
            key: folder.join(format!("{name}.key")),
        }
    }

    /// What a gRPC client needs.
    pub fn client(&self) -> anyhow::Result<ClientTlsConfig> {
        let read = |path: &Path| fs::read(path).with_context(|| format!("read {}", path.display()));
        let identity = Identity::from_pem(read(&self.certificate)?, read(&self.key)?);
        let authority = Certificate::from_pem(read(&self.authority)?);
        Ok(ClientTlsConfig::new().ca_certificate(authority).identity(identity))
    }
}

/// Makes both authorities in a folder; where one of them is there already, it stays. Gives the names of those made.
pub fn make_authorities(folder: &Path, end: SystemTime) -> anyhow::Result<Vec<&'static str>> {
    fs::create_dir_all(folder).with_context(|| format!("create {}", folder.display()))?;
    let mut made = Vec::new();
    for (name, subject) in
        [(AUTHORITY, "Holdfast authority"), (CLIENTS_AUTHORITY, "Holdfast front ends")]
    {
        if !TlsFiles::in_folder(folder, name).certificate.exists() {
            Authority::until(subject, end)?.write(folder, name)?;
            made.push(name);
        }
    }
    Ok(made)
}

/// Makes the authorities of a local cluster, and the files of its operator.
pub fn provide(cluster: &Path) -> anyhow::Result<()> {
    make_authorities(&cluster.join(FOLDER), SystemTime::now() + LONG)?;
    certify(cluster, OPERATOR, &[])
}

/// Makes the files of a node of a local cluster; without addresses, those of an operator.
pub fn certify(cluster: &Path, name: &str, addresses: &[IpAddr]) -> anyhow::Result<()> {
    let folder = cluster.join(FOLDER);
    Authority::read(&folder, AUTHORITY)?.issue(name, addresses)?.write(&folder, name)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn an_authority_is_read_again_and_its_key_is_its_owners_alone() {
        let folder = tempfile::tempdir().unwrap();
        let made = Authority::new("ours").unwrap();
        made.write(folder.path(), AUTHORITY).unwrap();
        let mode = fs::metadata(folder.path().join("authority.key")).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        let read = Authority::read(folder.path(), AUTHORITY).unwrap();
        assert_eq!(pem::parse(read.pem()).unwrap(), pem::parse(made.pem()).unwrap());
    }

    #[test]
    fn an_authority_whose_subject_repeats_a_field_is_refused() {
        let mut params = params("theirs", Vec::new(), SystemTime::now() + LONG).unwrap();
        params.distinguished_name.push(DnType::OrganizationalUnitName, "a");
        params.distinguished_name.push(DnType::CustomDnType(vec![2, 5, 4, 11]), "b");
        let (key, folder) = (KeyPair::generate().unwrap(), tempfile::tempdir().unwrap());
        let certificate = params.self_signed(&key).unwrap().pem();
        Issued { certificate, key: key.serialize_pem() }.write(folder.path(), AUTHORITY).unwrap();
        let error = Authority::read(folder.path(), AUTHORITY).err().unwrap();
        assert!(error.to_string().contains("repeats a field"), "{error}");
    }
}
