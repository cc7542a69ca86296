//! `holdfast.mailbox.v1.RelayService`: a detour for clients that cannot reach a node's client listener.
//!
//! ```text
//!  client ──► another node's client listener ──► this node's admin listener ──► its services for front ends
//! ```

use std::future::ready;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use dag_api::mailbox::v1::relay_service_client::RelayServiceClient;
use dag_api::mailbox::v1::relay_service_server::{RelayService, RelayServiceServer};
use dag_api::mailbox::v1::{RelayRequest, RelayResponse};
use dag_api::{Problem, Reason};
use dag_node::node::Node;
use dag_types::DatabaseId;
use futures::stream::BoxStream;
use futures::{StreamExt as _, TryStreamExt as _};
use tokio::io::DuplexStream;
use tokio::sync::mpsc;
use tonic::{Request, Response, Status, Streaming};

type Responses = BoxStream<'static, Result<RelayResponse, Status>>;

/// The service of one listener.
pub struct RelayServer {
    node: Arc<Node>,
    /// On the admin listener, where the relayed connections go.
    arrivals: Option<mpsc::Sender<DuplexStream>>,
}

impl RelayServer {
    /// The service to add to a server.
    pub fn service(
        node: Arc<Node>,
        arrivals: Option<mpsc::Sender<DuplexStream>>,
    ) -> RelayServiceServer<Self> {
        RelayServiceServer::new(Self { node, arrivals })
    }

    /// Only a member that responds is a destination, so no caller can make this node connect elsewhere.
    async fn pass_on(&self, mut requests: Streaming<RelayRequest>) -> Result<Responses, Status> {
        let address = format!("://{}", requests.message().await?.unwrap_or_default().address);
        let (node, state) = (&self.node, self.node.control_state()?);
        let target = state.nodes.iter().map(|it| it.id()).find(|id| {
            node.endpoint(*id, DatabaseId::DIRECTORY).is_some_and(|url| url.ends_with(&address))
                && node.reports.of(*id).is_some_and(|it| it.is_fresh())
        });
        let unknown =
            || Problem::new(Reason::NodeNotFound, "no other node responds at that address");
        let url =
            target.and_then(|id| node.endpoint(id, DatabaseId::CONTROL)).ok_or_else(unknown)?;
        let mut client =
            RelayServiceClient::new(node.host.connect(&url).map_err(Status::unavailable)?);
        let requests = requests.filter_map(|it| ready(it.ok()));
        Ok(client.relay(requests).await?.into_inner().boxed())
    }

    fn accept(
        &self,
        requests: Streaming<RelayRequest>,
        arrivals: &mpsc::Sender<DuplexStream>,
    ) -> Result<Responses, Status> {
        let (connection, written, inlet) = dag_api::relay::connection();
        let busy =
            |_| Problem::new(Reason::Overloaded, "too many relayed connections are being opened");
        arrivals.try_send(connection).map_err(busy)?;
        let node = self.node.clone();
        self.node.spawn(async move {
            node.relayed_connections.fetch_add(1, Ordering::Relaxed);
            inlet.feed(requests.map_ok(|it| it.data)).await;
            node.relayed_connections.fetch_sub(1, Ordering::Relaxed);
        });
        Ok(written.map(|data| Ok(RelayResponse { data })).boxed())
    }
}

#[tonic::async_trait]
impl RelayService for RelayServer {
    type RelayStream = Responses;

    async fn relay(
        &self,
        request: Request<Streaming<RelayRequest>>,
    ) -> Result<Response<Responses>, Status> {
        let responses = match &self.arrivals {
            Some(arrivals) => self.accept(request.into_inner(), arrivals)?,
            None => self.pass_on(request.into_inner()).await?,
        };
        Ok(Response::new(
            responses.take_until(self.node.stopping.clone().cancelled_owned()).boxed(),
        ))
    }
}
