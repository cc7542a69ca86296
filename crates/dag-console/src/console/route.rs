//! A route: its method and path, who may use it, and its handler.

use std::sync::Arc;

use axum::http::Method;
use futures::FutureExt as _;
use futures::future::LocalBoxFuture;

use super::{Call, Visit};
use crate::web::{Outcome, api_method};

/// A handler's future stays on one thread, so it need not be `Send`.
pub type Handler<Input> = Arc<dyn Fn(Input) -> LocalBoxFuture<'static, Outcome> + Send + Sync>;

/// One line of the table of routes.
#[derive(Clone)]
pub struct Route {
    pub method: Method,
    pub path: &'static str,
    pub target: Target,
    /// A person's request needs a node that responds.
    pub needs_nodes: bool,
    /// Refusals are JSON.
    pub is_for_programs: bool,
}

#[derive(Clone)]
pub enum Target {
    /// For anybody.
    Open(Handler<Call>),
    /// For other consoles, identified by a certificate with the role `delegate`.
    Peer(Handler<Call>),
    /// For people who may call this method of the API.
    Person(&'static dag_api::Method, Handler<Visit>),
}

impl Route {
    /// A page for those who may call the API method `obeys`. It must change nothing.
    pub fn get<F>(path: &'static str, obeys: &str, handler: fn(Visit) -> F) -> Self
    where
        F: Future<Output = Outcome> + 'static,
    {
        Self::new(Method::GET, path, Target::Person(api_method(obeys), boxed(handler)))
    }

    /// A form for those who may call the API method `obeys`. The handler finishes even if the browser leaves.
    pub fn post<F>(path: &'static str, obeys: &str, handler: fn(Visit) -> F) -> Self
    where
        F: Future<Output = Outcome> + 'static,
    {
        Self { method: Method::POST, needs_nodes: true, ..Self::get(path, obeys, handler) }
    }

    /// A route that needs no sign-in.
    pub fn open<F>(method: Method, path: &'static str, handler: fn(Call) -> F) -> Self
    where
        F: Future<Output = Outcome> + 'static,
    {
        Self::new(method, path, Target::Open(boxed(handler)))
    }

    /// A POST from another console, with a larger limit on its body.
    pub fn peer<F>(path: &'static str, handler: fn(Call) -> F) -> Self
    where
        F: Future<Output = Outcome> + 'static,
    {
        Self::new(Method::POST, path, Target::Peer(boxed(handler))).for_programs()
    }

    /// Lets the last known grants admit a form while no node responds.
    pub fn without_nodes(self) -> Self {
        Self { needs_nodes: false, ..self }
    }

    /// Makes its refusals JSON.
    pub fn for_programs(self) -> Self {
        Self { is_for_programs: true, ..self }
    }

    fn new(method: Method, path: &'static str, target: Target) -> Self {
        Self { method, path, target, needs_nodes: false, is_for_programs: false }
    }
}

/// `METHOD PATH WHO`, as `--routes` prints it.
impl std::fmt::Display for Route {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let who = match &self.target {
            Target::Open(_) => "anybody",
            Target::Peer(_) => "consoles",
            Target::Person(method, _) => method.name(),
        };
        write!(f, "{} {} {who}", self.method, self.path)
    }
}

fn boxed<Input: 'static, F>(handler: fn(Input) -> F) -> Handler<Input>
where
    F: Future<Output = Outcome> + 'static,
{
    Arc::new(move |input| handler(input).boxed_local())
}
