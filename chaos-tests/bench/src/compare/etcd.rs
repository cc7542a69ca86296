//! Three members of etcd. A delivery is one `Put` at the leader.

use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::bail;
use bytes::Bytes;
use prost::Message;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::{Channel, Endpoint};
use tonic_prost::ProstCodec;

use super::servers::{COUNT, Servers};

const CLIENT_PORT: u16 = 24_790;
const PEER_PORT: u16 = 24_780;
const QUOTA_BYTES: u64 = 16 << 30;

// The fields of etcd's API that are used here.
#[derive(Clone, PartialEq, Message)]
struct PutRequest {
    #[prost(string, tag = "1")]
    key: String,
    #[prost(bytes = "bytes", tag = "2")]
    value: Bytes,
}

#[derive(Clone, PartialEq, Message)]
struct StatusResponse {
    #[prost(message, required, tag = "1")]
    header: ResponseHeader,
    #[prost(uint64, tag = "4")]
    leader: u64,
}

#[derive(Clone, PartialEq, Message)]
struct ResponseHeader {
    #[prost(uint64, tag = "2")]
    member_id: u64,
}

fn url(servers: &Servers, number: usize, port: u16) -> String {
    format!("http://{}:{port}", servers.address(number))
}

/// Starts the members.
pub fn start(program: &Path, folder: &Path) -> anyhow::Result<Servers> {
    let mut servers = Servers::new(folder, &[CLIENT_PORT, PEER_PORT])?;
    let members: Vec<String> = (0..COUNT)
        .map(|number| format!("n{number}={}", url(&servers, number, PEER_PORT)))
        .collect();
    for number in 0..COUNT {
        let [clients, peers] = [CLIENT_PORT, PEER_PORT].map(|port| url(&servers, number, port));
        let mut command = Command::new(program);
        command.env_clear().arg("--data-dir").arg(servers.data(number));
        command.args(["--name", &format!("n{number}"), "--initial-cluster", &members.join(",")]);
        command.args(["--listen-client-urls", &clients, "--advertise-client-urls", &clients]);
        command.args(["--listen-peer-urls", &peers, "--initial-advertise-peer-urls", &peers]);
        command.args(["--quota-backend-bytes", &QUOTA_BYTES.to_string()]);
        command.args(["--logger", "zap", "--log-level", "error"]);
        servers.start(command)?;
    }
    Ok(servers)
}

/// A connection that all clients share, as ours share a session.
pub struct Connection(Channel);

impl Connection {
    /// Connects to one member.
    pub async fn to(servers: &Servers, number: usize) -> anyhow::Result<Self> {
        Ok(Self(Endpoint::from_shared(url(servers, number, CLIENT_PORT))?.connect().await?))
    }

    /// Connects to the leader, and gives its number.
    pub async fn to_leader(servers: &Servers) -> anyhow::Result<(usize, Self)> {
        for number in 0..COUNT {
            let connection = Self::to(servers, number).await?;
            let status: StatusResponse =
                connection.call("/etcdserverpb.Maintenance/Status", ()).await?;
            if status.leader == status.header.member_id {
                return Ok((number, connection));
            }
        }
        bail!("etcd has no leader")
    }

    /// Stores a mail durably, under a new key.
    pub async fn deliver(&self, value: Bytes) -> anyhow::Result<()> {
        static MAILS: AtomicU64 = AtomicU64::new(0);
        let key = format!("mail/{:020}", MAILS.fetch_add(1, Ordering::Relaxed));
        self.call("/etcdserverpb.KV/Put", PutRequest { key, value }).await
    }

    async fn call<R: Message + Default + 'static>(
        &self,
        method: &'static str,
        request: impl Message + 'static,
    ) -> anyhow::Result<R> {
        let mut grpc = tonic::client::Grpc::new(self.0.clone());
        grpc.ready().await?;
        let (request, method) = (tonic::Request::new(request), PathAndQuery::from_static(method));
        Ok(grpc.unary(request, method, ProstCodec::default()).await?.into_inner())
    }
}
