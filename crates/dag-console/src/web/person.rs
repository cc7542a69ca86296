//! A person who has signed in, and what their roles allow.

use std::time::SystemTime;

use active_manager::access::{Name, Nameless};
use axum::http::StatusCode;
use dag_api::{Method, Reason};
use dag_types::{Role, Roles};
use tokio_rustls::rustls::pki_types::CertificateDer;

use crate::credentials::{end_of, name_in};
use crate::web::Refusal;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Person {
    pub name: String,
    /// The roles that count here.
    pub roles: Roles,
    /// False while no node responds: the roles are the last known ones.
    pub is_current: bool,
    /// The person came by a link, and can sign out.
    pub has_session: bool,
    /// What a service may do for people. `None` in a personal console, which delegates nothing.
    pub console_roles: Option<Roles>,
}

impl Person {
    /// Whether a node would admit a call of the API method with this name, made through this console.
    pub fn may(&self, method: &str) -> bool {
        let method = api_method(method);
        has_role(self.roles, method) && self.is_delegated(method)
    }

    /// Whether the person has the role for a method, and this console does not.
    pub fn may_only_directly(&self, method: &str) -> bool {
        has_role(self.roles, api_method(method)) && !self.may(method)
    }

    fn is_delegated(&self, method: &Method) -> bool {
        let needed = Method { roles: method.delegate_roles.or(method.roles), ..*method };
        self.console_roles.is_none_or(|roles| method.delegable && has_role(roles, &needed))
    }

    /// The same decision, with the reason for a refusal.
    pub fn admit(&self, method: &Method, console: &str) -> Result<(), Refusal> {
        let either = |roles: Option<Roles>| {
            let roles = roles.unwrap_or_default().intersection(Roles::PEOPLE);
            roles.iter().map(Role::name).collect::<Vec<_>>().join(" or ")
        };
        let wanted = either(method.roles);
        let Self { name, roles, .. } = self;
        if !has_role(*roles, method) {
            return Err(forbidden(
                Reason::RoleMissing.as_str(),
                "You do not have the role for this.",
            )
            .why(format!("It needs the role {wanted}, and {name} has {roles}."))
            .next("An operator can grant roles with `dagctl access grant`."));
        }
        if !self.is_delegated(method) {
            let wanted = either(method.delegate_roles.or(method.roles));
            return Err(forbidden("console-role-missing", "This console may not do that for you.")
                .why(format!("It needs the role {wanted}, which {console} does not have."))
                .next(format!(
                    "An operator can add it to the roles of {console} with `dagctl access grant`. \
                     Until then, use `dagctl`.",
                )));
        }
        Ok(())
    }
}

fn has_role(roles: Roles, method: &Method) -> bool {
    method.roles.is_none_or(|allowed| !allowed.intersection(roles).is_empty())
}

pub fn blocked(name: &str) -> Refusal {
    forbidden(Reason::NameBlocked.as_str(), "Your name is blocked.")
        .why(format!("An operator has blocked {name}."))
        .next("An operator can lift the block with `dagctl access unblock`.")
}

pub fn not_a_person(name: &str) -> Refusal {
    forbidden("not-a-person", "This name cannot sign in.").why(format!(
        "{name} is the name of a console or a proxy, and the audit must name a person."
    ))
}

/// The client certificate of a connection, which TLS has verified against the DAG's CA.
#[derive(Debug, Clone, Default)]
pub struct Presented(Option<(Result<Name, Nameless>, SystemTime)>);

impl Presented {
    pub fn of(chain: &[CertificateDer<'_>]) -> Self {
        let end = chain.iter().map(end_of).min();
        Self(chain.first().map(name_in).zip(end))
    }

    /// Its name and its end. A connection may outlast the certificate, so every request asks.
    pub fn holder(&self) -> Result<Option<(&str, SystemTime)>, Refusal> {
        let refusal = |why: String| {
            unknown("certificate-unusable", "Your certificate cannot be used.").why(why)
        };
        match &self.0 {
            None => Ok(None),
            Some((_, end)) if *end < SystemTime::now() => Err(refusal("It has expired.".into())),
            Some((Err(why), _)) => Err(refusal(format!("It has {why}."))),
            Some((Ok(name), end)) => Ok(Some((name.as_str(), *end))),
        }
    }
}

pub fn unknown(code: &'static str, what: &str) -> Refusal {
    Refusal::new(StatusCode::UNAUTHORIZED, code, what)
}

pub fn forbidden(code: &'static str, what: &str) -> Refusal {
    Refusal::new(StatusCode::FORBIDDEN, code, what)
}

/// The method of the API with this name: `GetStatus`, or `MailboxService/ListFolders` if two services have one.
///
/// Panics unless exactly one method matches, because names are constants of the program.
pub fn api_method(name: &str) -> &'static dag_api::Method {
    let mut found = dag_api::Method::ALL.iter().filter(|method| {
        method.path.strip_suffix(name).is_some_and(|rest| rest.ends_with(['/', '.']))
    });
    match (found.next(), found.next()) {
        (Some(method), None) => method,
        _ => panic!("{name} does not name exactly one method of the API"),
    }
}
