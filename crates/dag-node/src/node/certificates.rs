//! Warnings about certificates. Each node reports its own and those of its front ends to all others.

use std::time::Duration;

use dag_api::admin::v1 as api;
use dag_types::{Millis, NodeId};

use crate::cluster::peers::Member;
use crate::node::Node;
use crate::node::status::warning;

/// A certificate is reported this long before it expires.
pub const EXPIRY_NOTICE: Duration = Duration::from_secs(14 * 86_400);

impl Node {
    /// What this node knows by itself.
    pub(super) fn own_certificate_warnings(&self) -> Vec<api::Warning> {
        let (name, severity) = (&self.settings.name, api::Severity::Warning);
        let own = self.host.protection().warnings.into_iter();
        // A machine's own report knows the lifetime of a certificate, and whether it is renewed.
        let is_reported = self.machines.has_reported(name);
        let own = own.filter(|(code, _)| *code != "TLS_CERTIFICATE_ENDS" || !is_reported);
        let own = own.map(|(code, text)| {
            warning(code, severity, &format!("{name}: {text}"), self.id().0, 0)
        });
        let front_ends = self.access.seen.front_end_expiries().into_iter();
        let front_ends = front_ends.filter_map(|((name, address), expiry)| {
            let when = soon(expiry.saturating_sub(self.wall()))?;
            if self.machines.has_reported(name.to_string().trim_start_matches("clients/")) {
                return None;
            }
            let text = format!(
                "the certificate of the front end {name} at {address} {when}; renew it as \
                 described in docs/runbooks/certificate-renewed.md"
            );
            Some(warning("TLS_CERTIFICATE_ENDS", severity, &text, 0, 0))
        });
        own.chain(front_ends).collect()
    }

    /// What the other nodes have reported, except for what is `known`. A front end connects to several nodes.
    pub(super) fn reported_certificate_warnings(
        &self,
        members: &[(NodeId, Member)],
        known: &[api::Warning],
    ) -> Vec<api::Warning> {
        let mut found = Vec::new();
        let reports = members.iter().filter_map(|(id, _)| self.reports.of(*id));
        for report in reports.filter(|report| report.is_fresh()) {
            for warning in &report.certificate_warnings {
                if !known.contains(warning) && !found.contains(warning) {
                    found.push(warning.clone());
                }
            }
        }
        found
    }
}

/// When a certificate with this much time left expires; none if that is not soon.
fn soon(left: Millis) -> Option<String> {
    let left = Duration::from_millis(left.0);
    (left < EXPIRY_NOTICE).then(|| match left.as_secs().div_ceil(86_400) {
        0 => "has expired".to_owned(),
        1 => "expires within a day".to_owned(),
        days => format!("expires within {days} days"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_is_reported_from_two_weeks_before_it_expires() {
        let after = |hours: u64| soon(Millis(hours * 3_600_000));
        assert_eq!(after(14 * 24), None);
        assert_eq!(after(4 * 24 + 1).unwrap(), "expires within 5 days");
        assert_eq!(after(1).unwrap(), "expires within a day");
        assert_eq!(after(0).unwrap(), "has expired");
    }
}
