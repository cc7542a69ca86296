//! `listen.api`: the nodes' mailbox and account services on a Unix socket, for front ends in any language.
//!
//! The caller has one rule: on `UNAVAILABLE`, repeat with the same ID. Everything else is done by `dag-client`.
//!
//! | module | job |
//! | --- | --- |
//! | [`admission`], [`budget`] | what every call passes before its request is buffered |
//! | [`call`] | what calls share, and the deadline of one |
//! | [`service`] | the table of all methods |
//! | [`status`] | which errors are final |
//! | [`store`], [`session`] | deliveries and appends; many on one stream |
//! | [`outlet`], [`fetch`], [`watch`], [`notify`] | responses that are streams |
//! | [`health`] | `grpc.health.v1` |

mod admission;
mod budget;
mod call;
mod fetch;
mod health;
mod notify;
mod outlet;
mod service;
mod session;
mod status;
mod store;
mod watch;

use std::convert::Infallible;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context as _, ensure};
use dag_client::v1::account_service_server::{self, AccountServiceServer};
use dag_client::v1::mailbox_service_server::{self, MailboxServiceServer};
use tokio::net::UnixListener;
use tokio_util::task::TaskTracker;
use tonic::service::Routes;
use tonic::transport::Server;
use tonic_health::pb::health_server::{self, HealthServer};

use self::call::Api;
use self::service::Service;
use crate::gateway::Gateway;
use crate::socket;

const SERVICES: [&str; 3] = [
    mailbox_service_server::SERVICE_NAME,
    account_service_server::SERVICE_NAME,
    health_server::SERVICE_NAME,
];
/// What a call can send while it waits for the budget.
const STREAM_WINDOW: u32 = 128 << 10;
/// The windows of all of a connection's calls fit into its own. Otherwise calls that wait could use it up, and starve
/// those that they are waiting for.
const STREAMS_MAX: u32 = 8_192;
/// systemd creates it when it starts the packaged service.
const RUNTIME_DIRECTORY: &str = "/run/holdfast-front";

/// Fails if the socket could not be created.
pub fn check(path: &Path) -> anyhow::Result<()> {
    let check = || {
        let directory = path.parent().filter(|it| !it.as_os_str().is_empty());
        ensure!(
            directory.is_none_or(|it| it.is_dir() || it == Path::new(RUNTIME_DIRECTORY)),
            "the directory does not exist; create it, or use {RUNTIME_DIRECTORY}/api.sock"
        );
        socket::exists(path).map(drop)
    };
    check().with_context(|| format!("listen.api: {}", path.display()))
}

/// Starts the listener if it is configured. It ends when the gateway stops and its calls have ended.
pub async fn listen(gateway: &Arc<Gateway>, tasks: &TaskTracker) -> anyhow::Result<()> {
    let Some(path) = &gateway.settings.listen.api else { return Ok(()) };
    let listener = socket::bind(path).await;
    let listener = listener.with_context(|| format!("listen.api: {}", path.display()))?;
    let serving = Server::builder()
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(STREAM_WINDOW * STREAMS_MAX)
        .max_concurrent_streams(STREAMS_MAX)
        .max_frame_size(STREAM_WINDOW)
        .add_routes(routes(gateway)?)
        .serve_with_incoming_shutdown(
            futures::stream::unfold(listener, accept),
            gateway.stopping.clone().cancelled_owned(),
        );
    tasks.spawn(async {
        if let Err(error) = serving.await {
            tracing::error!(%error, "the API listener stopped");
        }
    });
    Ok(())
}

async fn accept(
    listener: UnixListener,
) -> Option<(Result<tokio::net::UnixStream, Infallible>, UnixListener)> {
    Some((Ok(socket::accept(&listener).await), listener))
}

fn routes(gateway: &Arc<Gateway>) -> anyhow::Result<Routes> {
    let reflection = || {
        let all = tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(dag_api::FILE_DESCRIPTOR_SET)
            .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET);
        SERVICES.into_iter().fold(all, |all, service| all.with_service_name(service))
    };
    // The admission limits the size of a request, by its method.
    let routes =
        Routes::new(MailboxServiceServer::new(Service).max_decoding_message_size(usize::MAX))
            .add_service(AccountServiceServer::new(Service))
            .add_service(HealthServer::new(health::Service))
            .add_service(reflection().build_v1()?)
            .add_service(reflection().build_v1alpha()?);
    let api = Arc::new(Api::new(gateway.clone()));
    let admission = axum::middleware::from_fn_with_state(api, admission::admit);
    Ok(routes.into_axum_router().layer(admission).into())
}
