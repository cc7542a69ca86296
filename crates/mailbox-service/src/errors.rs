//! Completes the errors of a service on their way out, wherever in a call or a stream they arose.
//!
//! Each gets the node's lineage, by which a client recognizes the rejection of a superseded site. A request that tonic
//! rejects for its size gets a reason.

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};

use dag_api::Problem;
use dag_node::node::Node;
use dag_types::Lineage;
use futures::future::BoxFuture;
use http_body_util::BodyExt as _;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::{Service, http};
use tonic::server::NamedService;

/// A service whose errors are completed.
#[derive(Clone)]
pub struct ErrorCompletion<S> {
    service: S,
    node: Arc<Node>,
}

impl<S> ErrorCompletion<S> {
    pub(super) fn new(service: S, node: Arc<Node>) -> Self {
        Self { service, node }
    }
}

impl<S: NamedService> NamedService for ErrorCompletion<S> {
    const NAME: &'static str = S::NAME;
}

impl<S, B> Service<http::Request<B>> for ErrorCompletion<S>
where
    S: Service<http::Request<B>, Response = http::Response<Body>, Error = Infallible>,
    S::Future: Send + 'static,
{
    type Response = S::Response;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<S::Response, Infallible>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.service.poll_ready(context)
    }

    fn call(&mut self, request: http::Request<B>) -> Self::Future {
        let (response, node) = (self.service.call(request), self.node.clone());
        Box::pin(async move { Ok(completed(response.await?, move || lineage(&node))) })
    }
}

/// For an error that is sent inside a session, and not as a status.
pub(super) fn with_lineage(node: &Node, mut problem: Problem) -> Problem {
    problem.facts.lineage = lineage(node);
    problem
}

/// A node that belongs to no DAG has none.
fn lineage(node: &Node) -> Option<Lineage> {
    node.member().ok().map(|_| node.lineage())
}

/// The status is in the headers if a call fails at once, and otherwise in the trailers.
fn completed(
    mut response: http::Response<Body>,
    lineage: impl Fn() -> Option<Lineage> + Send + 'static,
) -> http::Response<Body> {
    complete(response.headers_mut(), &lineage);
    response.map(|body| {
        Body::new(body.map_frame(move |mut frame| {
            if let Some(trailers) = frame.trailers_mut() {
                complete(trailers, &lineage);
            }
            frame
        }))
    })
}

fn complete(headers: &mut http::HeaderMap, lineage: &impl Fn() -> Option<Lineage>) {
    if headers.get("grpc-status").is_none_or(|code| code == "0") {
        return;
    }
    let read = |status| Problem::from_status(&status).or_else(|| Problem::of_oversized(&status));
    if let Some(mut problem) = Status::from_header_map(headers).and_then(read) {
        problem.facts.lineage = lineage();
        // This fails only for a text that is no header value, and the same text was one before.
        let _ = problem.to_status().add_header(headers);
    }
}

#[cfg(test)]
mod tests {
    use dag_api::Reason;
    use dag_types::ActivationId;

    use super::*;

    const LINEAGE: Lineage = Lineage { epoch: 2, activation: ActivationId([7; 16]) };

    /// What a client reads if the status comes at once, and if it ends a stream.
    async fn received(status: Status) -> [Status; 2] {
        let mut trailers = http::HeaderMap::new();
        status.add_header(&mut trailers).unwrap();
        let at_once = completed(status.into_http(), || Some(LINEAGE));
        let stream = Body::empty().with_trailers(async { Some(Ok(trailers)) });
        let stream = completed(http::Response::new(Body::new(stream)), || Some(LINEAGE));
        let stream = stream.into_body().collect().await.unwrap();
        [at_once.headers(), stream.trailers().unwrap()].map(|headers| {
            assert!(headers.get_all(dag_api::ERROR_TRAILER).iter().count() <= 1);
            Status::from_header_map(headers).unwrap()
        })
    }

    #[tokio::test]
    async fn an_error_gets_the_lineage_and_keeps_everything_else() {
        let problem = Problem::new(Reason::FolderNotFound, "no folder ü").check("folder");
        for status in received(problem.to_status()).await {
            assert_eq!(Problem::from_status(&status), Some(problem.clone().lineage(LINEAGE)));
        }
    }

    #[tokio::test]
    async fn a_status_without_a_reason_is_left_alone() {
        for sent in [Status::ok(""), Status::out_of_range("something else")] {
            for status in received(sent.clone()).await {
                assert_eq!((status.code(), status.details()), (sent.code(), &[][..]));
            }
        }
    }
}
