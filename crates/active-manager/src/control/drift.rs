//! What operators have decided about drift: accepted differences and retired gateways. From DAG version 3.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use dag_types::StateView;
use dag_types::change::{Change, Fault, read, read_table};

use super::apply::{Ruling, Verdict, reject_if};
use super::command::Command;
use super::record::text_key;
use super::response::FailedCheck;

const ACCEPTANCES: u8 = 0x28;
const FORGOTTEN_GATEWAYS: u8 = 0x29;

/// The rows of each table.
const ROWS_MAX: usize = 1_000;
/// An acceptance is reviewed at least once a year.
const ACCEPTED_DAYS_MAX: u64 = 366;

/// Both tables.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct DriftDecisions {
    /// In the order of their ids. An expired one stays until the next difference is accepted.
    pub acceptances: Vec<Acceptance>,
    /// In the order of their names.
    pub forgotten: Vec<ForgottenGateway>,
}

/// One exact difference that is excused. As an order, it is [`Order::AcceptDifference`](super::Order).
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Acceptance {
    /// What operators call the difference.
    #[prost(string, tag = "1")]
    pub id: String,
    /// Covers the digests too, so it is never shown.
    #[prost(bytes = "bytes", tag = "2")]
    pub fingerprint: Bytes,
    /// Its lint code.
    #[prost(string, tag = "3")]
    pub code: String,
    /// The difference in words.
    #[prost(string, tag = "4")]
    pub description: String,
    /// Milliseconds since 1970.
    #[prost(uint64, tag = "5")]
    pub until_ms: u64,
    /// Who accepted it.
    #[prost(string, tag = "6")]
    pub who: String,
    /// Why.
    #[prost(string, tag = "7")]
    pub reason: String,
}

/// See [`Order::RevokeAcceptance`](super::Order::RevokeAcceptance).
#[derive(Clone, PartialEq, prost::Message)]
pub struct Revocation {
    /// See [`Acceptance::id`].
    #[prost(string, tag = "1")]
    pub id: String,
}

/// A gateway whose reports no longer count. As an order, it is [`Order::ForgetGateway`](super::Order).
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct ForgottenGateway {
    /// The name under which it reported.
    #[prost(string, tag = "1")]
    pub name: String,
    /// A later report counts again. Milliseconds since 1970.
    #[prost(uint64, tag = "2")]
    pub until_ms: u64,
}

impl DriftDecisions {
    pub(super) fn read<V: StateView>(view: &V) -> Result<Self, Fault<V::Error>> {
        Ok(Self {
            acceptances: read_table(view, ACCEPTANCES, "an acceptance")?,
            forgotten: read_table(view, FORGOTTEN_GATEWAYS, "a forgotten gateway")?,
        })
    }

    /// The acceptance with an id.
    pub fn acceptance(&self, id: &str) -> Option<&Acceptance> {
        self.acceptances.iter().find(|it| it.id == id)
    }

    /// Why a difference cannot be accepted now, if it cannot.
    pub fn refusal(&self, new: &Acceptance, now_ms: u64) -> Option<FailedCheck> {
        let failed = |check, value: &str, limit: String| {
            FailedCheck::new(check, format!("difference {}", new.id), value, limit)
        };
        let limit = format!("a time within the next {ACCEPTED_DAYS_MAX} days");
        let Some(ahead_ms) = new.until_ms.checked_sub(now_ms).filter(|ms| *ms > 0) else {
            let failed = failed("accepted-until", "a time in the past", limit);
            return Some(failed.advice("choose a later date with --until"));
        };
        if ahead_ms > ACCEPTED_DAYS_MAX * 86_400_000 {
            let failed = failed("accepted-until", "more than a year ahead", limit);
            return Some(failed.advice("choose an earlier date, and accept it again then"));
        }
        let others = self.acceptances.iter().filter(|it| it.id != new.id && it.until_ms > now_ms);
        (others.count() >= ROWS_MAX).then(|| {
            failed("acceptances", "too many", format!("at most {ROWS_MAX}"))
                .advice("remove some with `dagctl lint revoke`")
        })
    }
}

pub(super) fn accept<V: StateView>(
    change: &mut Change<'_, V>,
    command: &Command,
    order: &Acceptance,
) -> Ruling<V> {
    let before = DriftDecisions::read(change.before())?;
    if before.acceptance(&order.id) == Some(order) {
        return Ok(Verdict::was_so());
    }
    reject_if(before.refusal(order, command.at_ms))?;
    let others = before.acceptances.iter().filter(|it| it.id != order.id);
    for expired in others.filter(|it| it.until_ms <= command.at_ms) {
        change.delete(text_key(ACCEPTANCES, &expired.id));
    }
    change.put(text_key(ACCEPTANCES, &order.id), order);
    Ok(Verdict::changed())
}

pub(super) fn revoke<V: StateView>(change: &mut Change<'_, V>, order: &Revocation) -> Ruling<V> {
    let key = text_key(ACCEPTANCES, &order.id);
    if read::<V, Acceptance>(change.before(), &key, "an acceptance")?.is_none() {
        return Ok(Verdict::was_so());
    }
    change.delete(key);
    Ok(Verdict::changed())
}

pub(super) fn forget_gateway<V: StateView>(
    change: &mut Change<'_, V>,
    order: &ForgottenGateway,
) -> Ruling<V> {
    let mut others = DriftDecisions::read(change.before())?.forgotten;
    others.retain(|it| it.name != order.name);
    if others.len() >= ROWS_MAX
        && let Some(oldest) = others.iter().min_by_key(|it| it.until_ms)
    {
        change.delete(text_key(FORGOTTEN_GATEWAYS, &oldest.name));
    }
    change.put(text_key(FORGOTTEN_GATEWAYS, &order.name), order);
    Ok(Verdict::changed())
}
