//! What happens to a mailbox as a whole: the directory's active node is asked for it.

use std::future::Future;

use dag_api::mailbox::v1::plan_mailbox_change_request::Request as Change;
use dag_api::mailbox::v1::{
    ChangeMailboxAddressesRequest, ChangeMailboxAddressesResponse, DeleteMailboxRequest,
    DeleteMailboxResponse, MoveMailboxRequest, MoveMailboxResponse, PlanMailboxChangeRequest,
    PlanMailboxChangeResponse, PurgeMailboxRequest, PurgeMailboxResponse, UndeleteMailboxRequest,
    UndeleteMailboxResponse,
};
use dag_types::{DatabaseId, MailboxId};

use crate::ask::{Answer, Attempt, send};
use crate::client::{Client, new_id};
use crate::error::{Error, Stop};
use crate::forward::Route;
use crate::nodes::Whom;
use crate::places::{MailboxName, Place};

macro_rules! changes {
    ($($(#[$doc:meta])* $method:ident($request:ty) -> $response:ty;)*) => {
        impl Client {$(
            $(#[$doc])*
            ///
            /// The request names the mailbox by its id or by one of its addresses.
            pub async fn $method(&self, request: $request) -> Result<$response, Error> {
                let route = Route::Directory(name_of(&request.mailbox));
                self.forward(route, |_| request.clone(), |mut service, message| async move {
                    let answer = service.$method(message).await?.into_inner();
                    let token = answer.token.clone();
                    Ok((answer, token))
                })
                .await
            }
        )*}
    };
}

changes! {
    /// Deletes a mailbox; for a while it can be brought back.
    delete_mailbox(DeleteMailboxRequest) -> DeleteMailboxResponse;
    /// Brings a deleted mailbox back.
    undelete_mailbox(UndeleteMailboxRequest) -> UndeleteMailboxResponse;
    /// Removes a deleted mailbox for good.
    purge_mailbox(PurgeMailboxRequest) -> PurgeMailboxResponse;
    /// Gives a mailbox addresses and takes some from it.
    change_mailbox_addresses(ChangeMailboxAddressesRequest) -> ChangeMailboxAddressesResponse;
    /// Moves a mailbox to another database, or says how far it is.
    move_mailbox(MoveMailboxRequest) -> MoveMailboxResponse;
}

impl Client {
    /// Runs the checks of a change to the mailbox `name`, and changes nothing. Fails as the change would.
    pub async fn plan_mailbox_change(
        &self,
        name: &str,
        mut change: Change,
    ) -> Result<PlanMailboxChangeResponse, Error> {
        match &mut change {
            Change::Create(create) => create.request_id = new_id(),
            Change::Update(update) => update.request_id = new_id(),
            _ => {}
        }
        let call = |attempt: Attempt, change: Change| {
            send!(attempt, plan_mailbox_change, PlanMailboxChangeRequest { request: Some(change) })
        };
        let Change::Update(update) = &change else {
            let call = |attempt| call(attempt, change.clone());
            return self.ask_directory(&name_of(name), call).await;
        };
        let call = |attempt, place: Place| {
            let mut update = update.clone();
            update.mailbox = self.reference(update.mailbox.as_ref(), place);
            call(attempt, Change::Update(update))
        };
        self.ask_mailbox(&name_of(name), call).await
    }

    /// Asks the directory's active node until it answers. What was known of the mailbox is forgotten.
    pub(crate) async fn ask_directory<T, F, Fut>(
        &self,
        name: &MailboxName,
        call: F,
    ) -> Result<T, Error>
    where
        F: Fn(Attempt) -> Fut,
        Fut: Future<Output = Answer<T>>,
    {
        let mut trial = self.unqueued_trial();
        loop {
            let mut question = self.question(Whom::Active(DatabaseId::DIRECTORY), name.subject());
            question.is_change = true;
            let stop = match self.shared.ask(question, &mut trial, &call).await {
                Ok(answer) => {
                    self.shared.places.forget(name);
                    return Ok(answer);
                }
                Err(stop) => stop,
            };
            match stop {
                Stop::Failed(error) => {
                    return Err(self.shared.conclude(&trial, name.subject(), error).await);
                }
                Stop::Relocate(problem) if problem.reason == dag_api::Reason::MailboxRestoring => {
                    return Err(trial.gave_up(problem));
                }
                Stop::Relocate(problem) => {
                    trial.not_done(problem.to_string());
                    trial.pause(problem.retry_after).await;
                }
            }
        }
    }
}

fn name_of(text: &str) -> MailboxName {
    match text.parse::<MailboxId>() {
        Ok(id) if !text.contains('@') => id.into(),
        _ => text.into(),
    }
}
