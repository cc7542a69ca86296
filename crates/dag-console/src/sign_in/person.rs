//! A person who has signed in, and what their roles allow.

use dag_api::{Method, Reason};
use dag_types::{Role, Roles};

use super::forbidden;
use crate::web::{Refusal, api_method};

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
    pub(super) console_roles: Option<Roles>,
}

impl Person {
    /// Whether a node would admit a call of the API method with this name, made through this console.
    pub fn may(&self, method: &str) -> bool {
        let method = api_method(method);
        has_role(self.roles, method) && self.is_delegated(method)
    }

    fn is_delegated(&self, method: &Method) -> bool {
        self.console_roles.is_none_or(|roles| method.delegable && has_role(roles, method))
    }

    /// The same decision, with the reason for a refusal.
    pub fn admit(&self, method: &Method, console: &str) -> Result<(), Refusal> {
        let wanted = method.roles.unwrap_or_default().intersection(Roles::PEOPLE);
        let wanted = wanted.iter().map(Role::name).collect::<Vec<_>>().join(" or ");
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
            return Err(forbidden("console-role-missing", "This console may not do that for you.")
                .why(format!("It needs the role {wanted}, which {console} does not have."))
                .next("Use another console, or `dagctl`."));
        }
        Ok(())
    }
}

fn has_role(roles: Roles, method: &Method) -> bool {
    method.roles.is_none_or(|allowed| !allowed.intersection(roles).is_empty())
}

pub(super) fn blocked(name: &str) -> Refusal {
    forbidden(Reason::NameBlocked.as_str(), "Your name is blocked.")
        .why(format!("An operator has blocked {name}."))
        .next("An operator can lift the block with `dagctl access unblock`.")
}

pub(super) fn not_a_person(name: &str) -> Refusal {
    forbidden("not-a-person", "This name cannot sign in.").why(format!(
        "{name} is the name of a console or a proxy, and the audit must name a person."
    ))
}
