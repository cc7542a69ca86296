//! Requests that somebody else has written, as a proxy has them. Every field passes, except those that route.

use std::any::Any;
use std::future::Future;

use bytes::Bytes;
use dag_api::mailbox::v1::mailbox_service_client::MailboxServiceClient;
use dag_api::mailbox::v1::{AppendHeader, Appended, CommitToken, DeliverHeader, Recipient};
use dag_api::{Problem, convert};
use dag_types::{DatabaseId, MailboxId};
use futures::future::BoxFuture;
use tonic::{Request, Status};

use crate::ask::{Answer, Attempt};
use crate::chunks::digest;
use crate::client::Client;
use crate::deliver::{Delivery, DeliveryReport, Way, check_size, deliver};
use crate::error::Error;
use crate::message::append_once;
use crate::person::PersonChannel;
use crate::places::{MailboxName, Place};
use crate::session::Session;

/// Where a call of [`Client::forward`] goes, and whether it changes something.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub enum Route {
    /// A read in the mailbox's database.
    Read(MailboxId),
    /// A change in the mailbox's database, with the size of its request.
    Change(MailboxId, usize),
    /// A change to this mailbox in the directory.
    Directory(MailboxName),
}

/// A response of any type. The series of attempts is large, and is thus compiled once for all methods.
pub(crate) type Erased = Box<dyn Any + Send>;
pub(crate) type ErasedAnswer = BoxFuture<'static, Answer<Erased>>;

pub(crate) fn erase<T: Send + 'static>(
    answer: impl Future<Output = Answer<T>> + Send + 'static,
) -> ErasedAnswer {
    Box::pin(async { answer.await.map(|(value, token)| (Box::new(value) as Erased, token)) })
}

pub(crate) fn restore<T: 'static>(value: Erased) -> T {
    *value.downcast().expect("every attempt of a call has the same type")
}

impl Client {
    /// Makes any unary call of the mailbox service. For each attempt, `request` writes the request for the database
    /// that the route has led to, and `call` sends it and returns the response with its token.
    pub async fn forward<Q, T: Send + 'static, Fut>(
        &self,
        route: Route,
        request: impl Fn(DatabaseId) -> Q + Sync,
        call: impl Fn(MailboxServiceClient<PersonChannel>, Request<Q>) -> Fut + Sync,
    ) -> Result<T, Error>
    where
        Fut: Future<Output = Result<(T, Option<CommitToken>), Status>> + Send + 'static,
    {
        let call = |attempt: Attempt, database| {
            let request = attempt.request(request(database));
            erase(call(attempt.service, request))
        };
        self.follow_route(route, &call).await.map(restore)
    }

    fn follow_route<'a>(
        &'a self,
        route: Route,
        call: &'a (dyn Fn(Attempt, DatabaseId) -> ErasedAnswer + Sync),
    ) -> BoxFuture<'a, Result<Erased, Error>> {
        let at_place = move |attempt, place: Place| call(attempt, place.database);
        match route {
            Route::Read(id) => {
                Box::pin(async move { self.ask_mailbox(&id.into(), at_place).await })
            }
            Route::Change(id, bytes) => {
                Box::pin(async move { self.upload(&id.into(), bytes, at_place).await })
            }
            Route::Directory(name) => Box::pin(async move {
                self.ask_directory(&name, |attempt| call(attempt, DatabaseId::DIRECTORY)).await
            }),
        }
    }

    /// Appends a message of any size. The header's database, size, digest and `attempt_ms` are replaced.
    pub async fn forward_append(
        &self,
        mailbox: MailboxId,
        mut header: AppendHeader,
        content: Bytes,
    ) -> Result<Appended, Error> {
        check_size(&content)?;
        (header.size, header.blake3) = (content.len() as u64, digest(&content));
        header.attempt_ms = self.shared.options.attempt.as_millis() as u32;
        let call = |attempt, database| {
            let mailbox = self.reference(header.mailbox.as_ref(), Place { mailbox, database });
            erase(append_once(attempt, AppendHeader { mailbox, ..header.clone() }, content.clone()))
        };
        self.follow_route(Route::Change(mailbox, content.len()), &call).await.map(restore)
    }

    /// Delivers a message of any size to recipients in any databases, on the streams of `session` if there is one. A
    /// recipient has an address, a mailbox ID or both. The header's database, size, digest and `attempt_ms` are
    /// replaced.
    pub async fn forward_delivery(
        &self,
        header: DeliverHeader,
        content: Bytes,
        session: Option<&Session>,
    ) -> Result<DeliveryReport, Error> {
        let DeliverHeader {
            delivery_id,
            envelope_from,
            recipients,
            receive_time,
            filing,
            database_id: _,
            size: _,
            blake3: _,
            attempt_ms: _,
        } = header;
        let id = |it: &Recipient| {
            (!it.mailbox_id.is_empty()).then(|| convert::mailbox_id(&it.mailbox_id)).transpose()
        };
        let ids = recipients.iter().map(id).collect::<Result<_, _>>().map_err(Problem::from)?;
        let recipients = recipients.into_iter().map(|it| it.address).collect();
        let delivery = Delivery { delivery_id, envelope_from, recipients, content, receive_time };
        deliver(self, delivery, ids, filing, session.map_or(Way::Calls, Way::Session)).await
    }
}
