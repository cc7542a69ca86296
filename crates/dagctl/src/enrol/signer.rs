//! Turns the terms of an invitation into certificates.

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use certificates::authority::{AUTHORITY, Authority, CLIENTS_AUTHORITY, Issued, PublicKey};
use certificates::{ServerCertificate, Source, pem};
use enrolment::layout::{Kind, Terms};
use enrolment::message::{PublicKeys, RESPONSE_MAX, Welcome};

use super::{date, now};
use crate::exit::Exit;
use crate::failure::{Failure, Result};

/// The options that supply the certificate for mail clients.
#[derive(Debug, Default, clap::Args)]
pub struct MailCertificateArgs {
    /// Certificate chain (PEM) that the servers present to mail clients
    #[arg(long, value_name = "FILE", requires = "mail_key")]
    pub mail_cert: Option<PathBuf>,
    /// Private key (PEM) of that certificate. It is sent only to servers
    #[arg(long, value_name = "FILE", requires = "mail_cert")]
    mail_key: Option<PathBuf>,
}

impl MailCertificateArgs {
    /// Reads the files, if they were given.
    pub fn read(&self) -> Result<Option<Issued>> {
        let files = self.mail_cert.as_ref().zip(self.mail_key.as_ref());
        files.map(|(certificate, key)| read_mail_certificate(certificate, key)).transpose()
    }
}

/// Reads a certificate and its key, and checks them as the gateway will.
pub fn read_mail_certificate(certificate: &Path, key: &Path) -> Result<Issued> {
    let failure = Failure::new(Exit::Usage, "Cannot use the certificate for mail clients.")
        .next("specify a valid certificate chain with --mail-cert, and its key with --mail-key");
    let is_large =
        |file: &&Path| file.metadata().is_ok_and(|it| it.len() > RESPONSE_MAX as u64 / 8);
    if let Some(file) = [certificate, key].into_iter().find(is_large) {
        return Err(failure.why(format!("{} is larger than 128 KiB", file.display())));
    }
    let source = Source {
        section: "mail",
        certificate: certificate.into(),
        key: key.into(),
        protocols: &[],
    };
    let opened = ServerCertificate::open(source);
    let expiry = opened.map_err(|why| Failure { why, ..failure.clone() })?.expiry().as_secs();
    if expiry <= now() {
        return Err(failure.why(format!("{} expired at {}", certificate.display(), date(expiry))));
    }
    let text = |file: &Path| {
        let (bytes, ()) =
            pem::load("mail", file, |_| Ok(())).map_err(|it| failure.clone().why(it))?;
        Ok::<_, Failure>(String::from_utf8_lossy(&bytes).into_owned())
    };
    let issued = Issued { certificate: text(certificate)?, key: text(key)? };
    check_chain(&issued.certificate).map_err(|why| failure.why(why))?;
    Ok(issued)
}

/// Rejects a chain that no client accepts, and warns of one that a client with this machine's CAs would not.
fn check_chain(text: &str) -> Result<(), String> {
    use certificates::{client, details};
    use tokio_rustls::rustls::pki_types::{ServerName, UnixTime};
    use tokio_rustls::rustls::{CertificateError as Why, Error};

    let chain = pem::chain(text.as_bytes())?;
    let Some((leaf, others)) = chain.split_first() else { return Ok(()) };
    let has_expired =
        |it| pem::expiry(it).is_ok_and(|end| end.as_secs() < UnixTime::now().as_secs());
    if !others.is_empty() && !chain.iter().any(|it| details::is_signed_by(leaf, it)) {
        return Err("none of the other certificates in the chain has signed the first".into());
    }
    if details::Details::of(leaf).is_some_and(|it| !it.is_server) {
        return Err("the certificate is not for a server".into());
    }
    let name = ServerName::try_from("name.invalid").expect("it is a valid name");
    match client::verify(client::system_roots(), leaf, others, &name, UnixTime::now()) {
        Err(Error::InvalidCertificate(Why::InvalidPurpose | Why::InvalidPurposeContext { .. })) => {
            return Err("the certificate is not for a server".into());
        }
        // The name is checked last, so this machine trusts the chain.
        Err(Error::InvalidCertificate(
            Why::NotValidForName | Why::NotValidForNameContext { .. },
        )) => {}
        _ if others.iter().any(has_expired) => {
            return Err("an issuer in the chain has expired".into());
        }
        _ if !chain.iter().any(|it| details::is_signed_by(it, it)) => crate::output::warn(
            "warning: this machine does not trust the certificate. Unless its CA is your own, an intermediate \
             certificate is missing. With certbot, use fullchain.pem.",
        ),
        _ => {}
    }
    Ok(())
}

/// The CAs of a cluster, and what they sign with.
pub struct Signer {
    /// Signs for nodes and operators.
    pub authority: Authority,
    /// Signs for gateways.
    pub clients_authority: Authority,
    /// The certificate for mail clients. Without one, each server gets a provisional certificate.
    pub mail: Option<Issued>,
    /// For a console.
    pub probe_password: String,
    /// For a new server; see [`Welcome::shared_files`].
    pub shared_files: Vec<Vec<u8>>,
    validity: Duration,
}

impl Signer {
    /// Reads the CAs in a directory. Certificates will be valid for this long.
    pub fn read(directory: &Path, validity: Duration) -> Result<Self> {
        let signer = Self {
            authority: Authority::read(directory, AUTHORITY)?,
            clients_authority: Authority::read(directory, CLIENTS_AUTHORITY)?,
            mail: None,
            probe_password: String::new(),
            shared_files: Vec::new(),
            validity,
        };
        if signer.end()? <= SystemTime::now() {
            let what = format!("The CA in {} has expired.", directory.display());
            return Err(
                Failure::new(Exit::Failed, what).next("see \"Another authority\" in docs/tls.md")
            );
        }
        Ok(signer)
    }

    /// When the first of the CAs expires.
    pub fn end(&self) -> anyhow::Result<SystemTime> {
        Ok(self.authority.end()?.min(self.clients_authority.end()?))
    }

    /// Everything that the machine needs, and nothing else.
    pub fn welcome(&self, terms: Terms, keys: &PublicKeys) -> anyhow::Result<Welcome> {
        let Self { authority, clients_authority, .. } = self;
        let machine = terms.machine.clone();
        let end = self.end()?.min(SystemTime::now() + self.validity);
        let mut welcome = Welcome {
            authority: authority.pem().into(),
            clients_authority: clients_authority.pem().into(),
            shared_files: self.shared_files.clone(),
            ..Welcome::default()
        };
        if machine.is_node() {
            let hosts = vec![machine.address.clone()];
            welcome.node = authority.certify(&PublicKey(&keys.node), &machine.name, hosts, end)?;
        }
        if let Some(name) = machine.operator() {
            welcome.operator = authority.certify(&PublicKey(&keys.operator), &name, vec![], end)?;
        }
        if let Some(name) = machine.gateway() {
            let key = PublicKey(&keys.gateway);
            welcome.gateway = clients_authority.certify(&key, &name, vec![], end)?;
        }
        if machine.kind() == Kind::Console {
            let hosts =
                [&terms.console_host, &machine.address].into_iter().filter(|it| !it.is_empty());
            welcome.mail = authority.certify_server(
                &PublicKey(&keys.mail),
                &machine.name,
                hosts.cloned().collect(),
                end,
            )?;
            welcome.probe_password.clone_from(&self.probe_password);
        }
        match &self.mail {
            _ if machine.kind() != Kind::Server => {}
            Some(mail) => {
                welcome.mail.clone_from(&mail.certificate);
                welcome.mail_key.clone_from(&mail.key);
            }
            // The cluster's CA must not sign it: the gateway could then pose as the node on its address.
            None => {
                let name = &terms.layout.hostname;
                let hosts = vec![name.clone(), machine.address.clone()];
                let key = PublicKey(&keys.mail);
                let subject = format!("{name:.64}");
                welcome.mail = clients_authority.certify_server(&key, &subject, hosts, end)?;
            }
        }
        if terms.with_ca {
            welcome.authority_key = authority.key().into();
            welcome.clients_authority_key = clients_authority.key().into();
        }
        Ok(Welcome { terms, ..welcome })
    }
}

#[cfg(test)]
mod tests {
    use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};

    use super::*;

    #[test]
    fn a_self_signed_certificate_must_be_for_a_server() {
        for (purpose, is_accepted) in [(ServerAuth, true), (ClientAuth, false)] {
            let mut request = rcgen::CertificateParams::new(["mail.example.org".into()]).unwrap();
            request.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
            request.extended_key_usages = vec![purpose];
            let certificate = request.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap();
            assert_eq!(check_chain(&certificate.pem()).is_ok(), is_accepted);
        }
    }

    #[test]
    fn a_chain_with_an_expired_issuer_is_rejected() {
        let (now, day) = (SystemTime::now(), Duration::from_secs(86_400));
        let check = |end| {
            let issuer = Authority::until("CA", end).unwrap();
            let leaf = issuer.issue_for_server("mail", vec!["example.org".into()], now + day);
            check_chain(&(leaf.unwrap().certificate + issuer.pem()))
        };
        assert_eq!(check(now + day), Ok(()));
        assert_eq!(check(now - day), Err("an issuer in the chain has expired".into()));
    }
}
