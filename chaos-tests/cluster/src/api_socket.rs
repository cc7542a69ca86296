//! A gateway that serves only `listen.api`, and callers that know nothing but the generated stubs.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use bytes::Bytes;
use dag_client::v1::mailbox_service_client::MailboxServiceClient;
use dag_client::v1::{DeliverHeader, DeliverMessageRequest, Recipient};
use local_cluster::LocalCluster;
use tonic::transport::{Channel, Endpoint};

use crate::front::WEB;
use crate::gateway::GatewayProcess;

/// The memory that the socket's requests may fill together.
pub const BUDGET_BYTES: u64 = 128 << 20;

/// Dropping it kills the gateway.
pub struct ApiSocket {
    /// The gateway. It also has `listen.web`.
    pub process: GatewayProcess,
    /// The socket's file.
    pub path: PathBuf,
}

impl ApiSocket {
    /// Starts it before a cluster, with further settings as dotted keys.
    pub fn start(cluster: &LocalCluster, bins: &Path, settings: &str) -> anyhow::Result<Self> {
        let host = cluster.nodes().last().context("a cluster has nodes")?.peers.ip();
        let nodes: Vec<String> = cluster.nodes().iter().map(|it| it.clients.to_string()).collect();
        let settings = format!(
            "nodes = {nodes:?}\nlisten.api = 'api.sock'\nlisten.web = '{host}:{WEB}'\n{settings}"
        );
        let folder = cluster.folder().join("api");
        fs::create_dir_all(&folder)?;
        let mut process = GatewayProcess::prepare(&bins.canonicalize()?, &folder, host, &settings)?;
        process.start()?;
        Ok(Self { process, path: folder.join("api.sock") })
    }

    /// Where to connect.
    pub fn endpoint(&self) -> anyhow::Result<Endpoint> {
        Ok(Endpoint::from_shared(format!("unix:{}", self.path.display()))?)
    }

    /// The mailbox service on a new connection.
    pub async fn connect(&self) -> anyhow::Result<MailboxServiceClient<Channel>> {
        Ok(MailboxServiceClient::new(self.endpoint()?.connect().await?))
    }

    /// The value of a metric, whose name lacks the gateway's prefix.
    pub fn metric(&self, name: &str) -> anyhow::Result<u64> {
        let (_, page) = testkit::http::get((self.process.host, WEB).into(), "/metrics")?;
        let name = format!("holdfast_front_{name} ");
        let value = page.lines().find_map(|line| line.strip_prefix(&name));
        Ok(value.with_context(|| format!("the gateway does not export {name}"))?.parse()?)
    }

    /// The most memory that has been resident in the gateway.
    pub fn peak_bytes(&self) -> anyhow::Result<u64> {
        let status = fs::read_to_string(format!("/proc/{}/status", self.process.id()?))?;
        let line = status.lines().find_map(|it| it.strip_prefix("VmHWM:")?.strip_suffix("kB"));
        Ok(line.context("the process has no VmHWM")?.trim().parse::<u64>()? << 10)
    }
}

/// A delivery with only the fields that the socket needs. A recipient is an address or a mailbox ID.
pub fn delivery(id: &str, recipients: &[&str], content: impl Into<Bytes>) -> DeliverMessageRequest {
    let recipient = |name: &&str| match name.contains('@') {
        true => Recipient { address: (*name).into(), ..Recipient::default() },
        false => Recipient { mailbox_id: (*name).into(), ..Recipient::default() },
    };
    let recipients = recipients.iter().map(recipient).collect();
    let header = DeliverHeader { delivery_id: id.into(), recipients, ..DeliverHeader::default() };
    DeliverMessageRequest { header: Some(header), content: content.into() }
}
