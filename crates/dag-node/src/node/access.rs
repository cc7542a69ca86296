//! What a status says of who may call.

use dag_api::admin::v1 as api;
use dag_types::NodeId;

use crate::cluster::peers::Member;
use crate::node::Node;
use crate::node::status::warning;

impl Node {
    pub(super) fn access_warnings(&self, members: &[(NodeId, Member)]) -> Vec<api::Warning> {
        let warn = |code, text: &str, node| warning(code, api::Severity::Warning, text, node, 0);
        let open = match (self.host.protection().tls, self.access.policy().enforced) {
            (true, false) if self.control().is_some() => Some(
                "no roles are granted, so any certificate has full access to the listeners that \
                 accept it; `dagctl access callers` lists the callers, and `dagctl access grant` \
                 assigns roles",
            ),
            (false, true) => Some(
                "roles are granted, but callers cannot be identified without TLS: every caller \
                 has full access",
            ),
            _ => None,
        };
        let named = members.iter().filter_map(|(id, member)| {
            let operator = match *id == self.id() {
                true => self.settings_operator(),
                false => self.reports.of(*id)?.facts.as_ref()?.settings_operator.clone(),
            };
            let text = format!(
                "{}: its configuration makes {operator} an operator; once the grants are \
                 repaired, remove `tls.operator` and reload the node",
                member.name
            );
            (!operator.is_empty()).then(|| warn("OPERATOR_IN_SETTINGS", &text, id.0))
        });
        open.map(|text| warn("ACCESS_OPEN", text, 0)).into_iter().chain(named).collect()
    }
}
