//! Calls that a delegate, such as a console, makes for a person.

use std::task::{Context, Poll};

use dag_api::PERSON_HEADER;
use tonic::body::Body;
use tonic::codegen::{Service, http};
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::transport::Channel;

use crate::tls::Tls;

/// A channel that names the person of a [`Tls`] in every call, so that no call can forget to.
#[derive(Debug, Clone)]
pub struct PersonChannel {
    channel: Channel,
    person: Option<http::HeaderValue>,
}

impl PersonChannel {
    /// Without [`Tls::on_behalf_of`], calls pass unchanged.
    pub fn new(channel: Channel, tls: Option<&Tls>) -> Self {
        let person = tls.and_then(Tls::person).and_then(|person| {
            let mut metadata = MetadataMap::new();
            metadata.insert_bin(PERSON_HEADER, MetadataValue::from_bytes(person.as_bytes()));
            metadata.into_headers().remove(PERSON_HEADER)
        });
        Self { channel, person }
    }
}

impl Service<http::Request<Body>> for PersonChannel {
    type Response = <Channel as Service<http::Request<Body>>>::Response;
    type Error = <Channel as Service<http::Request<Body>>>::Error;
    type Future = <Channel as Service<http::Request<Body>>>::Future;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.channel.poll_ready(context)
    }

    fn call(&mut self, mut request: http::Request<Body>) -> Self::Future {
        if let Some(person) = &self.person {
            request.headers_mut().insert(PERSON_HEADER, person.clone());
        }
        self.channel.call(request)
    }
}
