//! When the certificates of all machines expire.

use dag_api::admin::v1::CertificateExpiry;
use serde::Serialize;

use crate::time::time;

/// One certificate.
#[derive(Debug, Serialize)]
pub struct CertificateLine {
    /// Null for a CA.
    pub machine: Option<String>,
    pub purpose: String,
    pub name: String,
    pub expires: Option<String>,
    /// It is renewed automatically.
    pub renews: bool,
}

/// The line of a certificate.
pub fn line(expiry: &CertificateExpiry) -> CertificateLine {
    CertificateLine {
        machine: Some(expiry.machine.clone()).filter(|it| !it.is_empty()),
        purpose: expiry.purpose.clone(),
        name: expiry.name.clone(),
        expires: time(expiry.expires_ms),
        renews: expiry.renews,
    }
}
