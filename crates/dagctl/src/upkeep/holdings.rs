//! The certificates that the services of this machine are configured with.

use std::path::{Path, PathBuf};

use bytes::Bytes;
use certificates::details::{Details, is_signed_by};
use certificates::pem;
use dag_admin::target::Target;
use dag_api::admin::v1::{HeldCertificate, Member};
use enrolment::renewal::warning_time;
use tokio_rustls::rustls::pki_types::CertificateDer;

use super::{known, shared};
use crate::enrol::place::{self, Place};
use crate::enrol::profile::{self, Profile};
use crate::enrol::services::Service;
use crate::enrol::settings::SettingsFile;
use crate::failure::Result;
use crate::way::{TlsArgs, Way};

/// What a certificate is assumed to have been issued for, if it does not record that.
pub const USUAL_LIFETIME: u64 = 365 * 86_400;

/// Each key of a configuration that names certificates, with their purpose.
const KEYS: [(Service, &str, &str); 13] = [
    (Service::Node, "tls.authority", "authority"),
    (Service::Node, "tls.clients_authority", "authority"),
    (Service::Node, "tls.certificate", "node"),
    (Service::Node, "web.certificate", "web"),
    (Service::Gateway, "nodes_tls.authority", "authority"),
    (Service::Gateway, "nodes_tls.certificate", "gateway"),
    (Service::Gateway, "tls.certificate", "mail"),
    (Service::Backup, "tls.authority", "authority"),
    (Service::Backup, "tls.certificate", "backup"),
    (Service::Console, "tls.authority", "authority"),
    (Service::Console, "tls.certificate", "console"),
    (Service::Console, "https.certificate", "web"),
    (Service::StatusPage, "https.certificate", "web"),
];

/// See the module.
pub struct Holdings {
    /// That of the node, or else of the first certificate that identifies a caller.
    pub name: String,
    pub node_id: u64,
    pub has_gateway: bool,
    all: Vec<Holding>,
}

struct Holding {
    purpose: &'static str,
    file: PathBuf,
    der: CertificateDer<'static>,
    details: Details,
    /// The file has nothing else, so a renewal can replace it.
    is_alone: bool,
}

/// Selects the listener of a node that an identity may call.
pub type AddressOf = fn(&Member) -> &str;

impl Holdings {
    /// Reads them. A file that cannot be read is reported by the service that needs it.
    pub fn find(place: &Place) -> Self {
        let settings =
            |service: Service| SettingsFile::read(&service.settings(place)).ok().flatten();
        let mut files = Vec::new();
        for (service, key, purpose) in KEYS {
            files.extend(settings(service).and_then(|it| it.path(key)).map(|file| (purpose, file)));
        }
        for (place, purpose) in [(place.clone(), "operator"), (place.of_agent(), "backup")] {
            let Ok(Some(profile)) = SettingsFile::read(&place.profile().join(profile::FILE)) else {
                continue;
            };
            files.extend(profile.path("authority").map(|file| ("authority", file)));
            files.extend(profile.path("certificate").map(|file| (purpose, file)));
        }
        files.extend(shared::certificate_files(place).into_iter().map(|file| ("mail", file)));
        let mut all: Vec<Holding> = Vec::new();
        for holding in files.into_iter().flat_map(|(purpose, file)| read(purpose, &file)) {
            if all.iter().all(|it| it.der != holding.der) {
                all.push(holding);
            }
        }
        let node = settings(Service::Node).filter(|it| it.path("tls.certificate").is_some());
        let caller = all.iter().find(|it| it.purpose != "authority" && it.details.is_client);
        let name =
            node.as_ref().and_then(|it| it.text("name")).or(caller.map(|it| &*it.details.name));
        Self {
            name: name.unwrap_or_default().into(),
            node_id: node
                .as_ref()
                .and_then(|it| it.get("node_id")?.as_integer())
                .unwrap_or(0)
                .unsigned_abs(),
            has_gateway: all.iter().any(|it| it.purpose == "gateway"),
            all,
        }
    }

    /// As the nodes are told.
    pub fn report(&self) -> Vec<HeldCertificate> {
        let held = |it: &Holding| {
            let (expiry, is_renewable) = (it.details.expiry.as_secs(), self.is_renewable(it));
            let days = match it.purpose {
                "authority" => 180,
                _ if is_renewable => 30,
                _ => 14,
            };
            HeldCertificate {
                purpose: it.purpose.into(),
                name: it.details.name.clone(),
                expires_ms: expiry * 1_000,
                warn_ms: warning_time(expiry, it.details.lifetime.as_secs(), days) * 1_000,
                der: if is_renewable { it.der.to_vec().into() } else { Bytes::new() },
            }
        };
        self.all.iter().map(held).collect()
    }

    /// A machine with only a gateway does not have the certificate of the front ends' CA.
    fn is_renewable(&self, holding: &Holding) -> bool {
        let mut authorities = self.all.iter().filter(|it| it.purpose == "authority");
        holding.is_alone
            && holding.purpose != "authority"
            && (holding.purpose == "gateway"
                || authorities.any(|it| is_signed_by(&holding.der, &it.der)))
    }

    /// Replaces each certificate of which `offered` has a later one from the same CA, whose own certificate is among
    /// them. The services notice that by themselves.
    pub fn install(&self, offered: &[&Bytes]) -> Result {
        let parsed: Vec<_> =
            offered.iter().filter_map(|der| Some((Details::of(der)?, *der))).collect();
        for own in self.all.iter().filter(|it| self.is_renewable(it)) {
            let authorities = offered.iter().map(|der| CertificateDer::from(&der[..]));
            let authorities: Vec<_> = authorities.filter(|it| is_signed_by(&own.der, it)).collect();
            let renews = |(new, der): &&(Details, &Bytes)| {
                let Details { name, hosts, is_client, key, expiry, .. } = &own.details;
                (&new.name, &new.hosts, &new.is_client, &new.key) == (name, hosts, is_client, key)
                    && new.expiry > *expiry
                    && authorities.iter().any(|it| is_signed_by(der, it))
            };
            let Some((_, der)) = parsed.iter().filter(renews).max_by_key(|it| it.0.expiry) else {
                continue;
            };
            // `dagctl join` may have installed another key meanwhile.
            if read(own.purpose, &own.file).first().is_some_and(|it| it.der == own.der) {
                place::rewrite(&own.file, pem::encode(der).as_bytes())?;
                tracing::info!(
                    purpose = own.purpose,
                    name = own.details.name,
                    "installed a renewed certificate"
                );
            }
        }
        Ok(())
    }
}

/// The first certificate of a file, or all if they are those of CAs.
fn read(purpose: &'static str, file: &Path) -> Vec<Holding> {
    let Ok((text, mut chain)) = pem::load(purpose, file, pem::chain) else { return Vec::new() };
    let is_alone = chain.len() == 1 && pem::key(&text).is_err();
    if purpose != "authority" {
        chain.truncate(1);
    }
    let holding = |der: CertificateDer<'static>| {
        Some(Holding { purpose, file: file.into(), details: Details::of(&der)?, der, is_alone })
    };
    chain.into_iter().filter_map(holding).collect()
}

/// The nodes and the certificate with which this machine reports: its profile, or else those of one of its services.
pub fn identity(place: &Place) -> Result<Option<(Target, AddressOf)>> {
    let of_operators: AddressOf = |member| &member.admin_address;
    let of_profile = |it: Profile| {
        Ok((Target { nodes: it.listed(), ..it.target(&TlsArgs::default())? }, of_operators))
    };
    if let Some(profile) = Profile::read(place.clone())? {
        return of_profile(profile).map(Some);
    }
    let services = [
        (Service::Node, "tls"),
        (Service::Console, "tls"),
        (Service::Backup, "tls"),
        (Service::Gateway, "nodes_tls"),
    ];
    for (service, section) in services {
        let Some(settings) = SettingsFile::read(&service.settings(place))? else { continue };
        let file = |name: &str| settings.path(&format!("{section}.{name}"));
        let [Some(authority), Some(certificate), Some(key)] =
            ["authority", "certificate", "key"].map(file)
        else {
            continue;
        };
        let mut way = Way::with_tls(&authority, Some((&certificate, &key)))?;
        let nodes = known(settings.texts("nodes").into_iter().chain(settings.text("listen.admin")));
        // A node's certificate counts only from its own address.
        way.source = nodes
            .first()
            .and_then(|it| it.admin.socket())
            .map(|it| it.ip())
            .filter(|_| service == Service::Node);
        let of_front_ends: AddressOf = |member| &member.api_address;
        let address_of = if service == Service::Gateway { of_front_ends } else { of_operators };
        return Ok((!nodes.is_empty()).then_some((Target { nodes, folder: None, way }, address_of)));
    }
    Profile::read(place.of_agent())?.map(of_profile).transpose()
}
