//! Every method that a node serves, with the roles that `proto/` declares for it.

use dag_types::{Role, Roles};

/// The metadata in which a caller says why, for the audit: UTF-8.
pub const REASON_HEADER: &str = "holdfast-reason-bin";
/// The metadata in which a delegate names the person for whom it calls: UTF-8.
pub const PERSON_HEADER: &str = "holdfast-person-bin";

/// One method.
#[derive(Debug, PartialEq, Eq)]
pub struct Method {
    /// Its place in [`Method::ALL`].
    pub index: usize,
    /// `/package.Service/Method`.
    pub path: &'static str,
    /// Any one of them allows a call. None: anyone may call it.
    pub roles: Option<Roles>,
    /// A delegate may call it.
    pub delegable: bool,
    /// The delegate itself needs one of these. None: one of `roles`.
    pub delegate_roles: Option<Roles>,
}

impl Method {
    /// Ascending by path.
    pub const ALL: &'static [Self] = include!(concat!(env!("OUT_DIR"), "/methods.rs"));

    /// The method of a request's path.
    pub fn at(path: &str) -> Option<&'static Self> {
        let found = Self::ALL.binary_search_by(|method| method.path.cmp(path));
        found.ok().map(|index| &Self::ALL[index])
    }

    /// Its name without the service's.
    pub fn name(&self) -> &'static str {
        self.path.rsplit('/').next().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::v1 as api;

    #[test]
    fn roles_have_the_order_of_the_api() {
        for (number, role) in (1..).zip(Role::ALL) {
            let named = api::Role::try_from(number).expect("a role").as_str_name();
            assert_eq!(named, format!("ROLE_{}", role.name().to_uppercase()));
        }
    }

    #[test]
    fn every_method_is_found_by_its_path() {
        assert!(Method::ALL.iter().all(|method| Method::at(method.path) == Some(method)));
        assert_eq!(Method::at("/holdfast.mailbox.v1.MailboxService/Nothing"), None);
    }
}
