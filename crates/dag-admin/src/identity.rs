//! Who the caller is to the nodes.

use dag_api::Reason;
use dag_api::access::v1::identity_service_client::IdentityServiceClient;
use dag_api::access::v1::{WhoAmIRequest, WhoAmIResponse};
use dag_types::Role;

use crate::admin::{ATTEMPT, Admin};
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::round::Round;
use crate::target::Known;

/// Asks the first node that answers. A front end's certificate may open only its own listener, so both are tried.
pub async fn who_am_i(admin: &Admin) -> Result<WhoAmIResponse> {
    let mut failure = Failure::new(Exit::Unreachable, "No node could identify this caller.");
    let others = admin.nodes().iter().filter(|node| node.clients != node.admin);
    let listeners = admin.nodes().iter().cloned().chain(others.map(|it| Known::at(&it.clients)));
    let way = admin.way().step();
    let mut round = Round::new(&way, listeners.collect());
    while let Some((node, connected)) = round.next().await {
        let answer = async {
            let mut client = IdentityServiceClient::new(connected?);
            way.answer(ATTEMPT, client.who_am_i(WhoAmIRequest {})).await
        };
        match answer.await {
            Ok(answer) => return Ok(answer),
            Err(status) => failure = failure.why(format!("{}: {}", node.admin, status.message())),
        }
    }
    Err(failure
        .next("with a front-end certificate, specify a node's `listen.clients` address in --nodes"))
}

/// Adds what to do if a role was missing because the caller presented the certificate of a node or a backup agent.
pub async fn explain(failure: Failure, admin: &Admin) -> Failure {
    if !failure.is(Reason::RoleMissing) {
        return failure;
    }
    let roles = who_am_i(admin).await.map(|it| it.roles).unwrap_or_default();
    if roles == [Role::Backup.name()] {
        return failure.why("this is the backup agent's certificate, which may only read").next(
            "give this machine an operator's certificate: on a server, run `dagctl invite NAME \
             --operator --address THIS-MACHINE`",
        );
    }
    if roles.iter().all(|role| role != Role::Node.name()) {
        return failure;
    }
    failure.why("this is a node's certificate, not an operator's").next(
        "use an operator's certificate: set HOLDFAST_TLS_AUTHORITY, HOLDFAST_TLS_CERTIFICATE and \
         HOLDFAST_TLS_KEY, or the options --tls-authority, --tls-certificate and --tls-key",
    )
}
