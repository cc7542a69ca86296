//! Who asks, as a service and the audit get it.

use std::sync::Arc;

use active_manager::access::{Identity, Name, Nameless, is_unprintable, no_name};
use dag_api::REASON_HEADER;
use dag_api::admin::v1 as api;
use dag_types::{Mutant, Role};
use tonic::Request;

use crate::cluster::ClusterNode;

/// The header by which the first release let callers name themselves.
pub const CLAIMING_HEADER: &str = "holdfast-who";
/// Characters of a reason that is kept in many rows, or comes in a header.
const REASON_MAX: usize = 500;
/// Stands between a person and the delegate through which they call.
const VIA: &str = " via ";

/// Among the extensions of each request that came with TLS.
#[derive(Debug, Clone)]
pub struct Admitted {
    /// Who it is from.
    pub identity: Arc<Identity>,
    /// The role that let it in; none where roles are not enforced.
    pub role: Option<Role>,
    /// This node's own settings make the caller an operator.
    pub by_settings: bool,
    /// The person for whom the caller, a delegate, makes the request. `role` is then this person's.
    pub person: Option<Name>,
}

impl Admitted {
    /// The role in which a request is made.
    pub fn role_of<T>(request: &Request<T>) -> Option<Role> {
        request.extensions().get::<Self>()?.role
    }
}

/// Who asks, for the audit.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Caller {
    /// Their name, or a node's. A person who calls through a delegate is `PERSON via DELEGATE`.
    pub who: String,
    /// Their address.
    pub from: String,
    /// Why.
    pub reason: String,
    /// In which role; none: a node itself, or roles are not enforced.
    pub role: Option<Role>,
    /// The settings of the node that they asked make them an operator.
    pub by_settings: bool,
    /// Another node asks for them.
    pub is_forwarded: bool,
    /// The delegate through which they call.
    pub delegate: Option<String>,
}

impl Caller {
    /// The node itself.
    pub fn node(node: &ClusterNode, reason: impl Into<String>) -> Self {
        Self::named(format!("node {}", node.id()), reason)
    }

    /// A part of the node, such as `schedule`.
    pub fn named(who: impl Into<String>, reason: impl Into<String>) -> Self {
        Self { who: who.into(), reason: reason.into(), ..Self::default() }
    }

    /// Whoever made a request, with the reason in its metadata.
    pub fn of<T>(request: &Request<T>) -> Self {
        let reason = request.metadata().get_bin(REASON_HEADER).and_then(|it| it.to_bytes().ok());
        let reason = one_line(&String::from_utf8_lossy(&reason.unwrap_or_default()));
        let Some(Admitted { identity, role, by_settings, person }) = request.extensions().get()
        else {
            let from = request.remote_addr().map(|address| address.ip().to_string());
            return Self {
                from: from.unwrap_or_default(),
                ..Self::named(no_name(Nameless::NoTls), reason)
            };
        };
        let claimed = request.metadata().get(CLAIMING_HEADER).and_then(|it| it.to_str().ok());
        let claimed = claimed.filter(|_| Mutant::HeaderBelieved.planted());
        let name = claimed.map_or_else(|| identity.shown(), str::to_owned);
        let named = match person {
            Some(person) => Self::delegated(person.as_str(), name, reason),
            None => Self::named(name, reason),
        };
        Self { from: identity.address.to_string(), role: *role, by_settings: *by_settings, ..named }
    }

    /// A person who calls through a delegate.
    pub fn delegated(person: &str, delegate: String, reason: impl Into<String>) -> Self {
        let named = Self::named(format!("{person}{VIA}{delegate}"), reason);
        Self { delegate: Some(delegate), ..named }
    }

    /// The same with the reason of a request's own field.
    pub fn because(self, reason: &str) -> Self {
        Self { reason: reason.to_owned(), ..self }
    }

    /// The role as events show it.
    pub fn role_name(&self) -> String {
        let role = self.role.map_or("", Role::name);
        match self.by_settings && self.role == Some(Role::Operator) {
            true => format!("{role} (by settings)"),
            false => role.to_owned(),
        }
    }

    /// For the node that is asked in their place.
    pub fn forwarded(&self) -> api::ForwardedCaller {
        let person = |delegate: &String| self.who.strip_suffix(&**delegate)?.strip_suffix(VIA);
        api::ForwardedCaller {
            name: self.delegate.as_ref().and_then(person).unwrap_or(&self.who).to_owned(),
            delegate: self.delegate.clone().unwrap_or_default(),
            address: self.from.clone(),
            by_settings: self.by_settings,
        }
    }
}

/// Whether the `who` of an event is this name, on either side of a delegation or without one.
pub fn involves(who: &str, name: &str) -> bool {
    who == name
        || who.strip_prefix(name).is_some_and(|rest| rest.starts_with(VIA))
        || who.strip_suffix(name).is_some_and(|rest| rest.ends_with(VIA))
}

/// A caller's text as one bounded line.
pub fn one_line(text: &str) -> String {
    let shown = |letter| if is_unprintable(letter) { ' ' } else { letter };
    text.chars().take(REASON_MAX).map(shown).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_delegated_call_keeps_both_names() {
        let caller = Caller::delegated("on-call", "console-beta".into(), "");
        assert_eq!(caller.who, "on-call via console-beta");
        let forwarded = caller.forwarded();
        assert_eq!((&*forwarded.name, &*forwarded.delegate), ("on-call", "console-beta"));
        assert!(involves(&caller.who, "on-call") && involves(&caller.who, "console-beta"));
        assert!(!involves(&caller.who, "on") && !involves(&caller.who, "beta"));
    }
}
