//! Renews the certificates that machines report. [`enrolment::renewal`] decides which.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use active_manager::access::host_of;
use bytes::Bytes;
use certificates::authority::Authority;
use certificates::details::{Details, is_signed_by};
use certificates::pem;
use dag_api::admin::v1::{HeardMachine, ListAccessRequest};
use enrolment::renewal::{CLOCK_TOLERANCE, Held, Knowledge, Obstacle};
use tokio_rustls::rustls::pki_types::CertificateDer;

use super::STALE_MS;
use super::holdings::USUAL_LIFETIME;
use crate::admin::{Admin, Client};
use crate::enrol::place;
use crate::enrol::signer::Signer;
use crate::exit::Exit;
use crate::failure::{Failure, Result};

/// In the directory of the CAs.
const LEDGER: &str = "latest.state";

/// The latest issue of each name.
#[derive(Clone, PartialEq, prost::Message)]
struct Ledger {
    #[prost(btree_map = "string, uint64", tag = "1")]
    latest: BTreeMap<String, u64>,
}

/// What was decided about a certificate that is due.
pub struct Judgement {
    pub machine: String,
    pub name: String,
    pub outcome: Result<(), Obstacle>,
}

/// See the module.
pub struct Renewer {
    directory: PathBuf,
    ledger: Ledger,
    /// Renewed certificates by those that they replace, until no machine reports those any more.
    renewed: BTreeMap<Bytes, Bytes>,
    authorities: Vec<Bytes>,
}

struct Reported<'a> {
    der: &'a Bytes,
    details: Details,
    signer: &'a Authority,
}

impl Renewer {
    /// For the CAs in a directory.
    pub fn open(directory: &Path) -> Result<Self> {
        let ledger = place::load(&directory.join(LEDGER))?.unwrap_or_default();
        Ok(Self {
            directory: directory.into(),
            ledger,
            renewed: BTreeMap::new(),
            authorities: Vec::new(),
        })
    }

    /// For other machines with the CA keys.
    pub fn latest(&self) -> BTreeMap<String, u64> {
        self.ledger.latest.clone()
    }

    /// The certificates that wait for their machines, and those of the CAs that verify them.
    pub fn renewals(&self) -> Vec<Bytes> {
        let authorities = self.authorities.iter().filter(|_| !self.renewed.is_empty());
        self.renewed.values().chain(authorities).cloned().collect()
    }

    /// Notes which keys are the latest, and renews what is due at the cluster's time `now`.
    pub async fn look(
        &mut self,
        machines: &[HeardMachine],
        now: u64,
        admin: &Admin,
    ) -> Result<Vec<Judgement>> {
        let waiting = std::mem::take(&mut self.renewed);
        let signer = Signer::read(&self.directory, Duration::ZERO)?;
        let own = |authority: &Authority| {
            pem::chain(authority.pem().as_bytes()).map(|mut it| it.remove(0))
        };
        let mut authorities = Vec::new();
        for (prefix, authority) in
            [("", &signer.authority), ("clients/", &signer.clients_authority)]
        {
            authorities.push((prefix, authority, own(authority).map_err(anyhow::Error::msg)?));
        }
        self.authorities = authorities.iter().map(|it| it.2.to_vec().into()).collect();
        let seconds = |time: SystemTime| {
            time.duration_since(SystemTime::UNIX_EPOCH).map_or(0, |it| it.as_secs())
        };
        let mut known = Knowledge {
            now,
            authority_end: seconds(signer.end()?),
            latest: self.latest(),
            ..Knowledge::default()
        };
        let mut found = Vec::new();
        for (age_ms, report) in
            machines.iter().filter_map(|it| Some((it.age_ms, it.report.as_ref()?)))
        {
            let all = report.certificates.iter().filter_map(|it| verify(&it.der, &authorities));
            let (held, reported): (Vec<Held>, Vec<Reported>) = all.unzip();
            held.iter().filter(|it| it.is_client).for_each(|it| known.note(&it.name, it.issue));
            report.latest_issues.iter().for_each(|(name, issue)| known.note(name, *issue));
            found.extend((age_ms < STALE_MS).then_some((&report.name, held, reported)));
        }
        if known.latest != self.ledger.latest {
            let ledger = Ledger { latest: known.latest.clone() };
            place::store(&self.directory.join(LEDGER), &ledger)?;
            self.ledger = ledger;
        }
        if found.iter().flat_map(|it| &it.1).all(|it| !it.is_due(now)) {
            return Ok(Vec::new());
        }
        let apart = seconds(SystemTime::now()).abs_diff(now);
        if apart > CLOCK_TOLERANCE {
            let apart = units::show::span(apart * 1_000);
            return Err(cannot_renew(format!(
                "this machine's clock differs from the cluster's by {apart}"
            )));
        }
        learn_members(&mut known, admin).await?;
        let mut judgements = Vec::new();
        for (machine, all, reported) in &found {
            for (held, Reported { der, details, signer }) in
                all.iter().zip(reported).filter(|it| it.0.is_due(now))
            {
                let outcome = known.judge(held, all);
                if let Ok(expiry) = outcome {
                    let renew =
                        || signer.renew(details, Duration::from_secs(expiry)).map(Bytes::from);
                    self.renewed
                        .insert((*der).clone(), waiting.get(*der).cloned().map_or_else(renew, Ok)?);
                }
                judgements.push(Judgement {
                    machine: (*machine).clone(),
                    name: held.name.clone(),
                    outcome: outcome.map(drop),
                });
            }
        }
        Ok(judgements)
    }
}

/// A certificate, if one of the CAs has signed it.
fn verify<'a>(
    der: &'a Bytes,
    authorities: &[(&str, &'a Authority, CertificateDer<'_>)],
) -> Option<(Held, Reported<'a>)> {
    let (prefix, signer, _) = authorities.iter().find(|it| is_signed_by(der, &it.2))?;
    let mut details = Details::of(der)?;
    if !details.is_dated() {
        details.lifetime = details.lifetime.min(Duration::from_secs(USUAL_LIFETIME));
    }
    let held = Held {
        name: format!("{prefix}{}", details.name),
        hosts: details.hosts.clone(),
        is_client: details.is_client,
        issue: details.issue,
        expiry: details.expiry.as_secs(),
        lifetime: details.lifetime.as_secs(),
    };
    Some((held, Reported { der, details, signer }))
}

/// A node without a control leader may not know of a block or a removal.
async fn learn_members(known: &mut Knowledge, admin: &Admin) -> Result {
    let status = admin.get_status().await?;
    if status.control.is_none_or(|it| it.leader_node == 0) {
        return Err(cannot_renew("the control group has no leader"));
    }
    let nodes = status
        .nodes
        .iter()
        .filter_map(|it| Some((it.node.as_ref()?.name.clone(), host_of(&it.admin_address))));
    known.nodes = nodes.collect();
    let lists =
        admin.ask_all(super::CALL, &ListAccessRequest::default(), Client::list_access).await;
    let newest = lists.into_iter().max_by_key(|it| it.age.map(|age| age.control_log_index));
    for grant in newest.ok_or_else(|| cannot_renew("no node lists the grants"))?.grants {
        known.blocked.extend(grant.blocked.then(|| grant.name.clone()));
        known.granted.extend((!grant.roles.is_empty()).then_some(grant.name));
    }
    Ok(())
}

fn cannot_renew(why: impl ToString) -> Failure {
    Failure::new(Exit::Failed, "Cannot renew the certificates that are due.").why(why)
}
