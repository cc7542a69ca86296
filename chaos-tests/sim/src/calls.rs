//! Calls through the simulated network: of front ends, and of the nodes' admin service by other nodes and by
//! whoever runs the DAG.
//!
//! A node carries a call out in its own runtime. Whom it owes an answer stands here, in the order in which they
//! asked, and in which they learn that it is gone: a runtime that ends drops its tasks in an order that depends
//! on what else this process has run.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use admin_service::AdminService;
use dag_api::Problem;
use dag_api::admin::v1::dag_admin_service_client::DagAdminServiceClient;
use dag_api::admin::v1::dag_admin_service_server::DagAdminServiceServer;
use dag_leader::Leader;
use dag_node::host::{CallFault, Connection};
use tokio::sync::oneshot;
use tokio::time::Instant;
use tonic::body::Body;
use tonic::codegen::{Service, http};
use tower::service_fn;
use tower::util::BoxCloneSyncService;

use crate::dice::Dice;
use crate::host::Rt;
use crate::network::Network;
use crate::server::{Reply, Request, Server};
use crate::shape::{CLIENTS, NODES, WITNESS};
use crate::world::lock;

/// The admin service of a node.
pub type AdminClient = DagAdminServiceClient<Connection>;

/// Where an answer goes.
pub type Answering<T> = Box<dyn FnOnce(T) + Send>;

/// How long a call without a limit of its own may take.
const PATIENCE: Duration = Duration::from_secs(30);
/// After so long a caller notices that nobody answers any more.
const LOST: Duration = Duration::from_secs(1);
/// Between two questions for the control leader.
const PAUSE: Duration = Duration::from_millis(200);

/// The ways to all nodes. Clones are the same.
#[derive(Clone)]
pub struct Calls {
    /// What lies between them.
    pub network: Network,
    doors: Arc<Mutex<BTreeMap<u64, Door>>>,
}

/// Where a running node is asked.
struct Door {
    runtime: tokio::runtime::Handle,
    server: Server,
    admin: DagAdminServiceServer<AdminService>,
    dice: Dice,
    asked: u64,
    owed: Arc<Mutex<BTreeMap<u64, Owed>>>,
}

enum Owed {
    FrontEnd(Answering<Reply>),
    Admin(Answering<http::Response<Body>>),
}

impl Calls {
    /// No node runs yet.
    pub fn new(network: Network) -> Self {
        Self { network, doors: Arc::default() }
    }

    /// From now on a node can be asked.
    pub fn open(&self, id: u64, runtime: tokio::runtime::Handle, leader: Leader, dice: Dice) {
        let node = leader.node().clone();
        let admin = AdminService::service(leader);
        let door = Door {
            runtime,
            server: Server::new(node),
            admin,
            dice,
            asked: 0,
            owed: Arc::default(),
        };
        lock(&self.doors).insert(id, door);
    }

    /// The node is gone, and whoever waits for it learns that.
    pub fn close(&self, id: u64) {
        let door = lock(&self.doors).remove(&id);
        if let Some(door) = door {
            let owed = std::mem::take(&mut *lock(&door.owed));
            drop(owed);
        }
    }

    /// Hands a front end's request over to a node.
    pub fn ask(&self, id: u64, request: Request, patience: Duration, answer: Answering<Reply>) {
        self.hand_over(id, Owed::FrontEnd(answer), |server, _| async move {
            Answer::FrontEnd(server.serve(request, patience).await)
        });
    }

    /// The new mail that each node has acknowledged since the last call.
    pub fn take_stored_mail(&self) -> Vec<(u64, Vec<history::op::Token>)> {
        lock(&self.doors).iter().map(|(id, door)| (*id, door.server.take_stored_mail())).collect()
    }

    fn hand_over<F>(
        &self,
        id: u64,
        owing: Owed,
        work: impl FnOnce(Server, DagAdminServiceServer<AdminService>) -> F,
    ) where
        F: Future<Output = Answer> + Send + 'static,
    {
        let mut doors = lock(&self.doors);
        let Some(door) = doors.get_mut(&id) else { return };
        door.asked += 1;
        let (number, owed) = (door.asked, door.owed.clone());
        lock(&owed).insert(number, owing);
        let work = work(door.server.clone(), door.admin.clone());
        let handled = async move {
            let answer = work.await;
            let owing = lock(&owed).remove(&number);
            match (owing.expect("owed until the node is gone"), answer) {
                (Owed::FrontEnd(answering), Answer::FrontEnd(reply)) => answering(reply),
                (Owed::Admin(answering), Answer::Admin(response)) => answering(response),
                _ => unreachable!("an answer is of the kind of its question"),
            }
        };
        door.runtime.spawn(Rt::scope(door.dice.bits(), handled));
    }

    /// The services of a node for operators, as somebody reaches them from elsewhere.
    pub fn connection(&self, from: u64, to: u64) -> Connection {
        let calls = self.clone();
        BoxCloneSyncService::new(service_fn(move |request| calls.clone().call(from, to, request)))
    }

    async fn call(
        self,
        from: u64,
        to: u64,
        request: http::Request<Body>,
    ) -> Result<http::Response<Body>, CallFault> {
        let patience = timeout_of(&request).unwrap_or(PATIENCE);
        let (answer, waiting) = oneshot::channel();
        let (calls, network) = (self.clone(), self.network.clone());
        let arrive = Box::new(move || {
            let back = Box::new(move |response| {
                network.post(to, from, Box::new(move || drop(answer.send(response))));
            });
            calls.hand_over(to, Owed::Admin(back), |_, mut admin| async move {
                let Ok(response) = admin.call(request).await;
                Answer::Admin(response)
            });
        });
        self.network.post(from, to, arrive);
        match tokio::time::timeout(patience, waiting).await {
            Ok(Ok(response)) => Ok(response),
            Ok(Err(_)) => {
                tokio::time::sleep(LOST.min(patience)).await;
                Err(CallFault("nobody answers".into()))
            }
            Err(_) => Err(CallFault("no answer in time".into())),
        }
    }

    /// Asks whichever node leads the control group, until one answers or time is over. A refusal of the leader
    /// is an answer.
    pub async fn at_leader<T, F>(
        &self,
        patience: Duration,
        ask: impl Fn(AdminClient) -> F,
    ) -> Result<T, Option<Problem>>
    where
        F: Future<Output = Result<tonic::Response<T>, tonic::Status>>,
    {
        let (end, mut id) = (Instant::now() + patience, WITNESS);
        while Instant::now() < end {
            let answer = ask(AdminClient::new(self.connection(CLIENTS, id))).await;
            let problem = match answer {
                Ok(answer) => return Ok(answer.into_inner()),
                Err(status) => Problem::from_status(&status),
            };
            let hint = match problem {
                Some(problem) if !problem.is_retryable() => return Err(Some(problem)),
                problem => problem.and_then(|problem| problem.facts.active_node),
            };
            id = hint.map(|node| node.0).filter(|hint| *hint != id).unwrap_or(id % NODES + 1);
            tokio::time::sleep(PAUSE).await;
        }
        Err(None)
    }
}

enum Answer {
    FrontEnd(Reply),
    Admin(http::Response<Body>),
}

/// gRPC's own form; clients of this crate and of the nodes write all digits in one unit.
fn timeout_of(request: &http::Request<Body>) -> Option<Duration> {
    let text = request.headers().get("grpc-timeout")?.to_str().ok()?;
    let (digits, unit) = text.split_at(text.len() - 1);
    let amount: u64 = digits.parse().ok()?;
    Some(match unit {
        "n" => Duration::from_nanos(amount),
        "u" => Duration::from_micros(amount),
        "m" => Duration::from_millis(amount),
        _ => Duration::from_secs(amount),
    })
}

/// The node behind an address of a run: its last octet.
pub fn node_at(url: &str) -> Option<u64> {
    url.rsplit_once(':')?.0.rsplit_once('.')?.1.parse().ok()
}
