//! What a handler receives.

use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use axum::http::HeaderMap;
use bytes::Bytes;
use dag_admin::admin::Admin;
use serde::de::DeserializeOwned;

use crate::console::Console;
use crate::web::Refusal;
use crate::web::person::{Person, Presented};

/// A request whose body has arrived.
#[derive(Clone)]
pub struct Call {
    pub console: Arc<Console>,
    /// The path from the console's root, without the query.
    pub path: String,
    /// As it was sent, without the question mark.
    pub raw_query: String,
    pub headers: HeaderMap,
    pub body: Bytes,
    /// The client certificate of the connection.
    pub presented: Presented,
    pub parameters: Vec<(String, String)>,
}

impl Call {
    /// The decoded value of `{name}` in the route's path.
    pub fn parameter(&self, name: &str) -> &str {
        self.parameters.iter().find(|(key, _)| key == name).map_or("", |(_, value)| value)
    }

    /// Reads the query. Give optional fields `#[serde(default)]`.
    pub fn query<T: DeserializeOwned>(&self) -> Result<T, Refusal> {
        serde_urlencoded::from_str(&self.raw_query)
            .map_err(|error| Refusal::invalid("The address of this page is not valid.").why(error))
    }

    /// Reads a posted form.
    pub fn form<T: DeserializeOwned>(&self) -> Result<T, Refusal> {
        serde_urlencoded::from_bytes(&self.body).map_err(|error| {
            Refusal::invalid("The form is not valid.").why(error).next("Reload the page.")
        })
    }

    /// Reads a body of JSON. If it is not valid, `complaint` is the refusal's headline.
    pub fn json<T: DeserializeOwned>(&self, complaint: &str) -> Result<T, Refusal> {
        serde_json::from_slice(&self.body).map_err(|error| Refusal::invalid(complaint).why(error))
    }
}

/// A request of a person who has signed in and has a role for the route.
#[derive(Clone)]
pub struct Visit {
    pub call: Call,
    pub person: Person,
}

impl Visit {
    /// Makes calls in the person's name, which together take at most `timeout`.
    pub fn admin(&self, timeout: Duration) -> Admin {
        self.console.admin_for(&self.person, timeout)
    }
}

impl Deref for Visit {
    type Target = Call;

    fn deref(&self) -> &Call {
        &self.call
    }
}
