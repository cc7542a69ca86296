//! The listener for programs that speak HTTP and know nothing of Holdfast: Prometheus and load balancers.
//!
//! | path | answer |
//! | --- | --- |
//! | `/metrics` | the node's numbers, in Prometheus' text format |
//! | `/livez` | 200 while the node runs; 503 once it was told to stop |
//! | `/readyz` | 200 where front ends may be sent here |
//! | `/active/DB` | 200 on the one node where the database is active |
//!
//! Every answer is this node's own knowledge: nobody else is asked, and no quorum is needed. It says in a
//! line why it is what it is.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use active_manager::control::ControlState;
use axum::Router;
use axum::extract::{Path, State};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use dag_api::admin::v1::GateState;
use dag_node::node::Node;
use tokio::net::TcpListener;
use tokio::sync::Mutex;
use tonic::codegen::http::StatusCode;
use tonic::codegen::http::header::CONTENT_TYPE;
use tonic::service::Routes;
use tonic::transport::Server;

use crate::metrics;
use crate::tls::door::{self, Door};

/// Metrics are not reckoned anew more often, however many ask.
const FRESH: Duration = Duration::from_millis(500);

struct Web {
    node: Arc<Node>,
    /// The last page of metrics, and since when it is true. One is made at a time.
    page: Mutex<Option<(Instant, String)>>,
}

/// Serves until the node is stopped.
pub async fn serve(node: Arc<Node>, listener: TcpListener, door: Door) {
    let stopping = node.stopping.clone();
    let web = Arc::new(Web { node, page: Mutex::default() });
    let router = Router::new()
        .route("/metrics", get(numbers))
        .route("/livez", get(live))
        .route("/readyz", get(ready))
        .route("/active/{database}", get(active))
        .fallback(async || {
            (StatusCode::NOT_FOUND, "available paths: /metrics, /livez, /readyz, /active/DB\n")
        })
        .with_state(web);
    let server = Server::builder().accept_http1(true);
    if let Err(error) =
        door::serve(server, Routes::from(router), listener, door, None, stopping).await
    {
        tracing::error!(%error, "the HTTP listener stopped");
    }
}

async fn numbers(State(web): State<Arc<Web>>) -> Response {
    let mut page = web.page.lock().await;
    let known =
        page.as_ref().filter(|(since, _)| since.elapsed() < FRESH).map(|(_, text)| text.clone());
    let text = match known {
        Some(text) => text,
        None => {
            let (node, since) = (web.node.clone(), Instant::now());
            // Mail does not wait for what is reckoned of hundreds of databases.
            let Ok(text) = tokio::task::spawn_blocking(move || metrics::page(&node)).await else {
                return StatusCode::SERVICE_UNAVAILABLE.into_response();
            };
            page.insert((since, text)).1.clone()
        }
    };
    ([(CONTENT_TYPE, prometheus_client::encoding::prometheus_text::CONTENT_TYPE)], text)
        .into_response()
}

/// 200 with the words, or 503 with the reason.
fn answer(judged: Result<String, String>) -> Response {
    let (status, words) = match judged {
        Ok(words) => (StatusCode::OK, words),
        Err(why) => (StatusCode::SERVICE_UNAVAILABLE, why),
    };
    (status, words + "\n").into_response()
}

async fn live(State(web): State<Arc<Web>>) -> Response {
    answer(match web.node.leaving.load(Ordering::Relaxed) {
        false => Ok("alive".into()),
        true => Err("stopping".into()),
    })
}

async fn ready(State(web): State<Arc<Web>>) -> Response {
    answer(readiness(&web.node))
}

/// Whether front ends are served here or sent on, and not only refused.
pub fn readiness(node: &Node) -> Result<String, String> {
    if node.leaving.load(Ordering::Relaxed) {
        return Err("stopping".into());
    }
    let Ok(member) = node.member() else { return Err("not a member of a DAG yet".into()) };
    let Some(state) = node.control() else { return Err("has not read the control log yet".into()) };
    let witness = member.peers.member(node.id()).is_some_and(|own| own.witness);
    let gate = member.gate.show(node.id(), witness);
    match gate.state() {
        _ if witness => Err("a witness does not serve mail".into()),
        _ if state.node_policy(node.id()).maintenance.is_some() => {
            Err("drained for maintenance".into())
        }
        GateState::Open => Ok("ready".into()),
        _ => Err(format!("the gate is closed: {}", gate.closed_because)),
    }
}

async fn active(State(web): State<Arc<Web>>, Path(name): Path<String>) -> Response {
    let state = web.node.control();
    answer(activity(&web.node, state.as_deref(), &name))
}

fn activity(node: &Node, state: Option<&ControlState>, name: &str) -> Result<String, String> {
    let state = state.ok_or("has not read the control log yet")?;
    let mut databases = state.databases.iter().filter(|known| known.is_mailbox_database());
    let database = databases.find(|known| known.name.eq_ignore_ascii_case(name));
    let database = database.ok_or_else(|| "there is no such database".to_owned())?.id();
    match node.current_active(database) {
        Some(active) if active == node.id() => Ok("active here".into()),
        Some(active) => Err(format!("active on {}", state.name_of(active))),
        None => Err("no active copy is known to this node".into()),
    }
}
