//! `dagctl dag accept-one-disk`: an operator's consent for the present outage.

use std::time::Duration;

use dag_api::admin::v1::ChangeActivationRequest;
use dag_api::admin::v1::change_activation_request::Change;
use dag_api::admin::v1::proposed_change::Request;

use crate::admin::{Admin, Client};
use crate::change::{ChangeArgs, Plan, show_plan};
use crate::failure::Result;
use crate::output::Form;

const ATTEMPT: Duration = Duration::from_secs(15);

pub async fn run(how: ChangeArgs, admin: &Admin, form: Form) -> Result {
    let request =
        ChangeActivationRequest { reason: how.reason, change: Some(Change::AcceptOneDisk(true)) };
    if how.plan {
        let plan = Plan::new("New mail", "be accepted on one disk, where a database has no second");
        return show_plan(
            &plan.ask_leader(vec![Request::ChangeActivation(request)], admin).await?,
            form,
        );
    }
    let what = "The consent was not recorded.";
    let was_so = admin.change(what, ATTEMPT, &request, Client::change_activation).await?.was_so;
    let text = match was_so {
        true => "No database is waiting for a second disk; nothing was changed.",
        false => "New mail is accepted on one disk until a second copy is level.",
    };
    form.print(&serde_json::json!({ "was_so": was_so }), |_| text.to_owned())
}
