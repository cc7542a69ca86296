//! What a person has to state before a plan is executed.

use dag_admin::change::Approval;
use serde::Deserialize;

use super::wish::Wish;
use crate::reason::reason_fault;
use crate::web::Refusal;

/// The fields of the form that executes a plan, apart from those of its [`Wish`].
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Confirmation {
    pub token: String,
    /// The request ID.
    pub request: String,
    pub reason: String,
    /// The site's name, which accepts that mail may be missing.
    pub confirm: String,
    /// `yes` states that the lost nodes are powered off.
    pub off: String,
}

/// What is wrong with each field.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Faults {
    pub reason: Option<String>,
    pub confirm: Option<String>,
    pub off: Option<String>,
}

impl Faults {
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

impl Confirmation {
    /// Fails without a token, because the nodes would then execute whatever plan is current.
    pub fn approval(&self) -> Result<Approval, Refusal> {
        if self.token.is_empty() || uuid::Uuid::try_parse(&self.request).is_err() {
            return Err(Refusal::invalid("The form does not belong to a plan.")
                .why("Its token or its request ID is missing or not valid.")
                .next("Plan the change again."));
        }
        let (token, request_id) = (self.token.clone(), self.request.clone());
        Ok(Approval { token, request_id, reason: self.reason.trim().to_owned() })
    }

    pub fn faults(&self, wish: &Wish, may_lack_mail: bool) -> Faults {
        let mut faults = Faults { reason: reason_fault(&self.reason), ..Faults::default() };
        if let Wish::Activation { site, lost, .. } = wish {
            if may_lack_mail && !self.confirm.trim().eq_ignore_ascii_case(site) {
                faults.confirm = Some(format!("Type {site} to accept that mail may be missing."));
            }
            if !lost.is_empty() && self.off != "yes" {
                faults.off = Some("The activation needs this statement.".to_owned());
            }
        }
        faults
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn typed(form: &str) -> Confirmation {
        serde_urlencoded::from_str(form).unwrap()
    }

    #[test]
    fn each_risk_needs_its_own_statement() {
        let missing = |form, lost: &[&str], may_lack_mail| {
            let lost = lost.iter().map(|it| it.to_string()).collect();
            let wish = Wish::Activation { site: "beta".into(), lost, is_recovery: false };
            let Faults { reason, confirm, off } = typed(form).faults(&wish, may_lack_mail);
            [reason.is_some(), confirm.is_some(), off.is_some()]
        };
        assert_eq!(missing("reason=+", &["alpha"], true), [true; 3]);
        assert_eq!(missing("reason=fire", &[], false), [false; 3]);
        assert_eq!(
            missing("reason=fire&confirm=alpha&off=yes", &["alpha"], true),
            [false, true, false]
        );
        assert_eq!(
            missing("reason=fire&confirm=+Beta+&off=no", &["alpha"], true),
            [false, false, true]
        );
        assert!(
            reason_fault(&"é".repeat(250)).is_none() && reason_fault(&"é".repeat(251)).is_some()
        );
    }

    #[test]
    fn nothing_is_approved_without_a_token_and_a_request_id_of_the_consoles_kind() {
        let id = dag_admin::change::new_request_id();
        assert_eq!(
            typed(&format!("token=t&request={id}&reason=+a+")).approval().unwrap().reason,
            "a"
        );
        for form in [&format!("request={id}"), "token=t", "token=t&request=op1-db16"] {
            assert!(typed(form).approval().is_err(), "{form}");
        }
    }
}
