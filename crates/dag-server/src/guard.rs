//! Every call that comes with TLS passes here: its caller needs one of the method's roles.
//!
//! ```text
//!  door ──► Connection: who ──► Guarded: each call ──► services
//!               ▲ closed when a call that it made would be refused now, or its certificate has ended
//!             sweep
//! ```

mod stream;

use std::convert::Infallible;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use active_manager::access::{Identity, Name, Nameless, Policy, Requirement};
use dag_api::{Method, PERSON_HEADER, Problem};
use dag_node::cluster::access::caller::CLAIMING_HEADER;
use dag_node::cluster::access::seen::Seen;
use dag_node::cluster::access::{Access, Admitted, refusal};
use dag_types::{Millis, Mutant, NodeId, Role, Roles};
use futures::future::{Either, Ready, ready};
use futures::task::AtomicWaker;
use replication::link::grpc::SpeakerCheck;
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::{Service, http};
use tonic::metadata::MetadataMap;
use tonic::service::Routes;

use crate::clock;
pub use stream::GuardedStream;

const EXCHANGE: &str = "/holdfast.peer.v1.PeerService/Exchange";
/// Between a change of the policy and the end of connections: the answer to that change may be on one of them.
const LAST_ANSWERS: Duration = Duration::from_millis(300);
/// Between two looks for certificates that have ended.
const LOOK: Duration = Duration::from_secs(1);
/// Who is refused comes back at once, so one line in so many milliseconds has to do for all.
const TOLD_EVERY_MS: u64 = 10_000;

/// The guard of one node's listeners.
pub struct Guard {
    access: Arc<Access>,
    connections: Mutex<Vec<Weak<Connection>>>,
    told: AtomicU64,
}

/// One open connection.
pub struct Connection {
    seen: Arc<Seen>,
    /// Whether it has made a call of each method, by [`Method::index`].
    used: Box<[AtomicBool]>,
    /// The node that its stream speaks as; 0: none.
    speaks_as: AtomicU64,
    is_closed: AtomicBool,
    /// Of the task that reads and writes it.
    waker: AtomicWaker,
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.seen.disconnect();
    }
}

impl Guard {
    /// By this node's policy.
    pub fn new(access: Arc<Access>) -> Self {
        Self { access, connections: Mutex::default(), told: AtomicU64::new(0) }
    }

    /// Takes a connection that has shaken hands.
    pub fn accept<S>(&self, stream: S, identity: Identity) -> GuardedStream<S> {
        let connection = Arc::new(Connection {
            seen: self.access.seen.connect(identity),
            used: Method::ALL.iter().map(|_| AtomicBool::new(false)).collect(),
            speaks_as: AtomicU64::new(0),
            is_closed: AtomicBool::new(false),
            waker: AtomicWaker::new(),
        });
        self.connections.lock().expect(UNPOISONED).push(Arc::downgrade(&connection));
        GuardedStream { stream, connection }
    }

    /// Closes the connections that must not stay, until told to stop.
    pub async fn sweep(self: Arc<Self>, stopping: CancellationToken) {
        let mut changes = self.access.changes();
        loop {
            let has_changed = tokio::select! {
                () = stopping.cancelled() => return,
                () = tokio::time::sleep(LOOK) => false,
                _ = changes.changed() => true,
            };
            if has_changed {
                tokio::time::sleep(LAST_ANSWERS).await;
            }
            let (policy, now) = (self.access.policy(), clock::wall());
            self.connections.lock().expect(UNPOISONED).retain(|connection| {
                connection.upgrade().is_some_and(|it| it.stays_open(&policy, has_changed, now))
            });
        }
    }

    fn admit(&self, request: &mut http::Request<Body>) -> Result<(), Status> {
        let path = request.uri().path();
        let method = Method::at(path).ok_or_else(|| Status::unimplemented(""))?;
        let connection = request.extensions().get::<Arc<Connection>>().cloned();
        let connection = connection
            .ok_or_else(|| Status::internal("the request has no connection information"))?;
        // Noted before the policy is read: a change of it then finds either this call refused, or this note.
        let was_used = connection.used[method.index].swap(true, Relaxed);
        let policy = self.access.policy();
        let identity = &connection.seen.identity;
        let admitted = decide(&policy, identity, method, request.headers());
        connection.seen.count(method, admitted.is_ok());
        let (role, person) = admitted.inspect_err(|problem| {
            connection.used[method.index].store(was_used, Relaxed);
            self.tell(problem);
        })?;
        if !was_used && is_front_end(method, request.headers()) {
            connection.seen.mark_front_end();
        }
        let by_settings = policy.is_by_settings(identity);
        let admitted = Admitted { identity: identity.clone(), role, by_settings, person };
        request.extensions_mut().insert(admitted);
        if method.path == EXCHANGE {
            request.extensions_mut().insert(speaker_check(self.access.clone(), connection));
        }
        Ok(())
    }

    fn tell(&self, problem: &Problem) {
        let now = clock::wall().0 / TOLD_EVERY_MS;
        if self.told.swap(now, Relaxed) != now {
            tracing::warn!(
                reason = problem.reason.as_str(),
                why = problem.message,
                "rejected a caller"
            );
        }
    }
}

impl Connection {
    /// Closes it where its certificate has ended or, after a change of the policy, it has lost what it used.
    fn stays_open(&self, policy: &Policy, has_changed: bool, now: Millis) -> bool {
        let identity = &self.seen.identity;
        let speaker = Some(NodeId(self.speaks_as.load(Relaxed))).filter(|node| node.0 != 0);
        let why = if speaker.is_none() && policy.has_ended(identity, now) {
            "its certificate has expired"
        } else if has_changed
            && !Mutant::StreamOutlivesBlock.planted()
            && self.has_lost_a_role(policy, speaker)
        {
            "it no longer has a role that it used"
        } else {
            return true;
        };
        tracing::warn!(
            caller = identity.shown(),
            peer = %identity.address,
            why,
            "closing a connection"
        );
        self.is_closed.store(true, Relaxed);
        self.waker.wake();
        false
    }

    fn has_lost_a_role(&self, policy: &Policy, speaker: Option<NodeId>) -> bool {
        let identity = &self.seen.identity;
        let used = Method::ALL.iter().filter(|method| self.used[method.index].load(Relaxed));
        used.filter_map(requirement).any(|method| !policy.may_call(identity, method))
            || speaker.is_some_and(|node| policy.admit_as(identity, node).is_err())
    }
}

/// None: anyone may call it.
fn requirement(method: &Method) -> Option<Requirement> {
    let Method { roles, delegable, delegate_roles, .. } = *method;
    Some(Requirement { roles: roles?, delegable, delegate_roles })
}

/// The person whom a call names. Metadata that cannot be read is an error, and never taken for the lack of a person.
fn person(headers: &http::HeaderMap) -> Result<Option<Name>, Nameless> {
    let mut values = headers.get_all(PERSON_HEADER).iter();
    let Some(value) = values.next() else { return Ok(None) };
    if values.next().is_some() {
        return Err(Nameless::Several);
    }
    let name = http::HeaderName::from_static(PERSON_HEADER);
    let metadata = MetadataMap::from_headers([(name, value.clone())].into_iter().collect());
    let bytes = metadata.get_bin(PERSON_HEADER).and_then(|value| value.to_bytes().ok());
    let text = bytes.as_deref().and_then(|bytes| str::from_utf8(bytes).ok());
    Name::parse(text.ok_or(Nameless::Unprintable)?).map(Some)
}

/// The role in which a call is made and the person for whom, or why it is refused.
fn decide(
    policy: &Policy,
    caller: &Identity,
    method: &Method,
    headers: &http::HeaderMap,
) -> Result<(Option<Role>, Option<Name>), Problem> {
    let is_forgotten = Mutant::MethodWithoutRole.planted() && method.name() == "PurgeMailbox";
    let Some(required) = requirement(method).filter(|_| !is_forgotten) else {
        return Ok((None, None));
    };
    let (what, allowed) = (method.name(), required.roles);
    if policy.enforced && headers.contains_key(CLAIMING_HEADER) && !Mutant::HeaderBelieved.planted()
    {
        return Err(refusal::of_claim(caller, what, allowed));
    }
    let person = person(headers).map_err(|why| refusal::of_person(caller, what, allowed, why))?;
    let role = policy
        .admit_call(caller, person.as_ref(), required)
        .map_err(|why| refusal::of_call_for(caller, person.as_ref(), what, allowed, why))?;
    Ok((role, person))
}

/// Whether a program handles mail by this call. Only `lint` asks, so the program's own word will do.
fn is_front_end(method: &Method, headers: &http::HeaderMap) -> bool {
    let agent = headers.get(http::header::USER_AGENT).map(http::HeaderValue::as_bytes);
    let is_for_mail =
        |roles: Roles| roles.contains(Role::Mail) && !roles.contains(Role::Provisioner);
    method.roles.is_some_and(is_for_mail)
        && !agent.is_some_and(|agent| agent.starts_with(b"dagctl"))
}

fn speaker_check(access: Arc<Access>, connection: Arc<Connection>) -> SpeakerCheck {
    SpeakerCheck(Arc::new(move |node| {
        connection.speaks_as.store(node.0, Relaxed);
        let identity = &connection.seen.identity;
        access.policy().admit_as(identity, node).map_err(|why| refusal::of_node(identity, why))
    }))
}

/// Services behind a guard.
#[derive(Clone)]
pub struct Guarded {
    /// Who is asked first.
    pub guard: Arc<Guard>,
    /// Where admitted calls go.
    pub routes: Routes,
}

impl Service<http::Request<Body>> for Guarded {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = Either<
        <Routes as Service<http::Request<Body>>>::Future,
        Ready<Result<Self::Response, Infallible>>,
    >;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Service::<http::Request<Body>>::poll_ready(&mut self.routes, context)
    }

    fn call(&mut self, mut request: http::Request<Body>) -> Self::Future {
        match self.guard.admit(&mut request) {
            Ok(()) => Either::Left(self.routes.call(request)),
            Err(refused) => Either::Right(ready(Ok(refused.into_http()))),
        }
    }
}

const UNPOISONED: &str = "no holder of this lock panics";
