//! Who has connected to this node with TLS since its start, and what they called. A call costs one addition.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use active_manager::access::Identity;
use active_manager::access::checks::CallerReport;
use dag_api::Method;
use dag_api::admin::v1 as api;
use dag_types::{Millis, NodeId};
use futures::future::join_all;
use tokio::time::Instant;

use crate::cluster::ClusterNode;

/// Callers that are remembered; beyond it those that were idle longest are forgotten.
const CALLERS_MAX: usize = 20_000;
/// How long another node may take to say whom it has seen.
const PATIENCE: Duration = Duration::from_millis(900);

/// A front end that has had no connection for this long is assumed to be gone.
const RETIRED: Duration = Duration::from_secs(86_400);

/// A rejected process that has had no connection for this long is assumed to have stopped.
const STOPPED: Duration = Duration::from_secs(5);

/// All callers.
#[derive(Default)]
pub struct Callers(Mutex<BTreeMap<Arc<Identity>, Arc<Seen>>>);

/// One certificate from one address.
pub struct Seen {
    /// Who.
    pub identity: Arc<Identity>,
    /// Admitted and refused calls, by [`Method::index`].
    calls: Box<[[AtomicU64; 2]]>,
    connections: AtomicU32,
    /// When a connection closed last.
    left: Mutex<Instant>,
    is_front_end: AtomicBool,
}

impl Seen {
    /// Counts a call.
    pub fn count(&self, method: &Method, is_admitted: bool) {
        self.calls[method.index][usize::from(!is_admitted)].fetch_add(1, Relaxed);
    }

    /// A program handles mail with this certificate.
    pub fn mark_front_end(&self) {
        self.is_front_end.store(true, Relaxed);
    }

    /// One of its connections has closed.
    pub fn disconnect(&self) {
        *self.left.lock().expect(UNPOISONED) = Instant::now();
        self.connections.fetch_sub(1, Relaxed);
    }

    fn idle(&self) -> Duration {
        match self.connections.load(Relaxed) {
            0 => self.left.lock().expect(UNPOISONED).elapsed().max(Duration::from_millis(1)),
            _ => Duration::ZERO,
        }
    }

    fn methods(&self) -> Vec<api::MethodCalls> {
        let counted = Method::ALL.iter().zip(&self.calls);
        let counted =
            counted.map(|(method, calls)| (method, calls.each_ref().map(|it| it.load(Relaxed))));
        let called = counted.filter(|(_, calls)| *calls != [0, 0]);
        called
            .map(|(method, [admitted, refused])| api::MethodCalls {
                path: method.path.into(),
                admitted,
                refused,
            })
            .collect()
    }
}

impl Callers {
    /// When the newest certificate of each front end expires, by its name and address. A front end whose certificate
    /// has expired cannot connect any more, so it counts for a while after its last connection.
    pub fn front_end_expiries(&self) -> BTreeMap<(String, IpAddr), Millis> {
        let mut expiries = BTreeMap::new();
        for seen in self.0.lock().expect(UNPOISONED).values() {
            let is_front_end = seen.is_front_end.load(Relaxed) && seen.idle() < RETIRED;
            let Some(expiry) = seen.identity.ends.filter(|_| is_front_end) else { continue };
            let newest = expiries.entry((seen.identity.shown(), seen.identity.address));
            let newest = newest.or_insert(expiry);
            *newest = expiry.max(*newest);
        }
        expiries
    }

    /// The running processes that were rejected when they asked for this node's report, as nodes do every second.
    pub fn rejected_askers(&self) -> Vec<Arc<Identity>> {
        let Some(asking) = Method::ALL.iter().find(|method| method.name() == "ListCopies") else {
            return Vec::new();
        };
        let is_rejected = |seen: &&Arc<Seen>| {
            seen.calls[asking.index][1].load(Relaxed) > 0 && seen.idle() < STOPPED
        };
        let all = self.0.lock().expect(UNPOISONED);
        all.values().filter(is_rejected).map(|seen| seen.identity.clone()).collect()
    }

    /// Notes a new connection; [`Seen::disconnect`] its end.
    pub fn connect(&self, identity: Identity) -> Arc<Seen> {
        let mut all = self.0.lock().expect(UNPOISONED);
        if all.len() >= CALLERS_MAX {
            let mut idle: Vec<Duration> = all.values().map(|seen| seen.idle()).collect();
            let kept = *idle.select_nth_unstable(CALLERS_MAX * 9 / 10).1;
            all.retain(|_, seen| seen.idle() <= kept);
        }
        let seen = all.entry(Arc::new(identity)).or_insert_with_key(|identity| {
            Arc::new(Seen {
                identity: identity.clone(),
                calls: Method::ALL.iter().map(|_| Default::default()).collect(),
                connections: AtomicU32::new(0),
                left: Mutex::new(Instant::now()),
                is_front_end: AtomicBool::new(
                    identity.name.as_ref().is_ok_and(|it| it.is_of_clients()),
                ),
            })
        });
        seen.connections.fetch_add(1, Relaxed);
        seen.clone()
    }
}

impl ClusterNode {
    /// Those of one name, or all; of this node, or of all that answer.
    pub async fn callers(&self, request: &api::ListCallersRequest) -> api::ListCallersResponse {
        let mut response = api::ListCallersResponse {
            callers: self.own_callers(&request.name),
            silent_nodes: Vec::new(),
        };
        let members = self.member().ok().filter(|_| request.all_nodes).map(|it| it.peers.members());
        let others = members.into_iter().flatten().filter(|(id, _)| *id != self.id());
        let asking = others
            .map(async |(id, member)| (member.name, self.callers_of(id, &request.name).await));
        for (name, callers) in join_all(asking.collect::<Vec<_>>()).await {
            match callers {
                Some(callers) => response.callers.extend(callers),
                None => response.silent_nodes.push(name),
            }
        }
        response
    }

    /// Those of all nodes as decisions want them, and the nodes that did not answer.
    pub async fn caller_reports(&self) -> (Vec<CallerReport>, Vec<String>) {
        let all_nodes = self.host.protection().tls;
        let seen = self.callers(&api::ListCallersRequest { name: String::new(), all_nodes }).await;
        let method = |calls: &api::MethodCalls| {
            Method::at(&calls.path).and_then(|method| Some((method.name(), method.roles?)))
        };
        let report = |caller: api::SeenCaller| CallerReport {
            methods: caller.methods.iter().filter_map(method).collect(),
            name: caller.name,
            address: caller.address,
            idle: Millis(caller.idle_ms),
            is_node: caller.is_node,
            is_front_end: caller.is_front_end,
        };
        (seen.callers.into_iter().map(report).collect(), seen.silent_nodes)
    }

    async fn callers_of(&self, node: NodeId, name: &str) -> Option<Vec<api::SeenCaller>> {
        let request = api::ListCallersRequest { name: name.to_owned(), all_nodes: false };
        let mut client = self.admin_client(node).ok()?;
        let answer = tokio::time::timeout(PATIENCE, client.list_callers(request)).await;
        Some(answer.ok()?.ok()?.into_inner().callers)
    }

    fn own_callers(&self, name: &str) -> Vec<api::SeenCaller> {
        let all: Vec<_> = self.access.seen.0.lock().expect(UNPOISONED).values().cloned().collect();
        let policy = self.access.policy();
        let wanted = all.iter().filter(|seen| name.is_empty() || seen.identity.shown() == name);
        let shown = wanted.map(|seen| api::SeenCaller {
            node_id: self.id().0,
            name: seen.identity.shown(),
            address: seen.identity.address.to_string(),
            connections: seen.connections.load(Relaxed),
            idle_ms: seen.idle().as_millis() as u64,
            methods: seen.methods(),
            is_node: policy.is_node(&seen.identity),
            is_front_end: seen.is_front_end.load(Relaxed),
            certificate_end_ms: seen.identity.ends.map_or(0, |ends| ends.0),
        });
        shown.collect()
    }
}

const UNPOISONED: &str = "no holder of this lock panics";
