//! Every method on every listener, by every kind of caller: the table of `docs/reference/front-ends.md`, cell by cell.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::{Duration, SystemTime};

use anyhow::{Context as _, ensure};
use bytes::{Buf as _, BufMut as _};
use cluster::secured::{Secured, channel};
use dag_api::admin::v1 as api;
use dag_api::{Method, Problem, Reason};
use prost::Message as _;
use testkit::scratch::Scratch;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::transport::{Certificate, Channel, ClientTlsConfig};
use tonic::{Code, Status};

const ROLES: [&str; 10] = [
    "operator",
    "viewer",
    "support",
    "provisioner",
    "mail",
    "delivery",
    "creator",
    "backup",
    "login",
    "recoverer",
];
/// How long a call waits for its answer.
const SILENCE: Duration = Duration::from_secs(60);

/// The roles of each method, as the page has them.
fn documented() -> BTreeMap<&'static str, BTreeSet<&'static str>> {
    let page = include_str!("../../../../../docs/reference/front-ends.md");
    let table = page
        .split("\n## Methods")
        .nth(1)
        .unwrap_or_default()
        .split("\n## ")
        .next()
        .unwrap_or_default();
    let rows = table.lines().filter_map(|line| line.strip_prefix("| ")?.split_once(" | "));
    let methods = rows.flat_map(|(roles, methods)| {
        let roles: BTreeSet<&str> = match roles {
            "every role" => ROLES.into_iter().chain(["node", "delegate"]).collect(),
            roles => roles.split(", ").collect(),
        };
        methods.split('`').skip(1).step_by(2).map(move |method| (method, roles.clone()))
    });
    methods.collect()
}

/// The methods that the page lists as delegable.
fn documented_as_delegable() -> BTreeSet<&'static str> {
    let page = include_str!("../../../../../docs/reference/front-ends.md");
    let line = page.lines().find(|line| line.starts_with("These methods are delegable:"));
    line.unwrap_or_default().split('`').skip(1).step_by(2).collect()
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Outcome {
    /// The service got it, whatever it made of the empty request.
    Admitted,
    /// Another listener has that service.
    NotHere,
    Refused(Reason),
    /// TLS lets the caller not in.
    NoConnection,
}

/// Messages as bytes.
struct Raw;

impl Codec for Raw {
    type Encode = Vec<u8>;
    type Decode = ();
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for Raw {
    type Item = Vec<u8>;
    type Error = Status;

    fn encode(&mut self, message: Vec<u8>, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put_slice(&message);
        Ok(())
    }
}

impl Decoder for Raw {
    type Item = ();
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<()>, Status> {
        buffer.advance(buffer.remaining());
        Ok(Some(()))
    }
}

/// Empty, but for whom a node speaks.
fn request(method: &Method) -> Vec<u8> {
    let caller = Some(api::ForwardedCaller { name: "operator".into(), ..Default::default() });
    match method.name() {
        "NoteFailover" => {
            api::NoteFailoverRequest { to_node: 1, ..Default::default() }.encode_to_vec()
        }
        "NoteSnapshot" => {
            api::NoteSnapshotRequest { node_id: 1, ..Default::default() }.encode_to_vec()
        }
        "SetPairing" => api::SetPairingRequest { order: vec![24, 1].into() }.encode_to_vec(),
        "NoteEvents" => api::NoteEventsRequest { order: vec![8, 1].into() }.encode_to_vec(),
        "ForwardAccessChange" => {
            api::ForwardAccessChangeRequest { caller, request: None }.encode_to_vec()
        }
        "ForwardSiteActivation" => {
            api::ForwardSiteActivationRequest { caller, request: None }.encode_to_vec()
        }
        _ => Vec::new(),
    }
}

async fn call(channel: &Channel, method: &Method) -> Outcome {
    let mut grpc = tonic::client::Grpc::new(channel.clone());
    let answer = async {
        grpc.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
        let requests = tonic::Request::new(tokio_stream::once(request(method)));
        grpc.streaming(requests, method.path.parse().expect("a path"), Raw).await
    };
    // A call on a connection that TLS refuses may never end, presumably by a race in hyper's client. Where an
    // answer is expected, silence is a wrong cell all the same.
    let Ok(answer) = tokio::time::timeout(SILENCE, answer).await else {
        return Outcome::NoConnection;
    };
    let Err(status) = answer else { return Outcome::Admitted };
    match (Problem::from_status(&status), status.code()) {
        (Some(problem), _) if problem.reason.is_about_caller() => Outcome::Refused(problem.reason),
        (Some(_), _) => Outcome::Admitted,
        (None, Code::Unimplemented) => Outcome::NotHere,
        (None, _) => Outcome::NoConnection,
    }
}

/// One kind of caller.
struct Caller {
    name: &'static str,
    tls: ClientTlsConfig,
    role: &'static str,
    /// The listeners that TLS opens for it.
    listeners: &'static [&'static str],
    refusal: Reason,
}

const ALL: &[&str] = &["admin", "clients", "peers"];

fn callers(cluster: &Secured, anonymous: &'static [&'static str]) -> anyhow::Result<Vec<Caller>> {
    cluster.certify("operator", &ROLES)?;
    cluster.certify("operator", &["stranger", "blocked"])?;
    cluster.certify("console", &["console"])?;
    cluster.certify("front-end", &["webmail"])?;
    let yesterday = SystemTime::now() - Duration::from_secs(86_400);
    cluster
        .authority()?
        .issue_until("expired", &[], yesterday)?
        .write(&cluster.certificates(), "expired")?;
    let grants = ROLES.map(|role| format!("{role}={role}")).join(" ");
    cluster.grant(&format!(
        "{grants} blocked=operator expired=operator clients/webmail=mail anonymous=delivery \
         console=delegate,operator"
    ))?;
    cluster.dagctl(["access", "block", "blocked"])?;
    let caller = |name, role, listeners| {
        anyhow::Ok(Caller {
            name,
            tls: cluster.files(name).client()?,
            role,
            listeners,
            refusal: Reason::RoleMissing,
        })
    };
    let authority = Certificate::from_pem(std::fs::read(cluster.files("n1").authority)?);
    let mut callers = vec![
        caller("n1", "node", ALL)?,
        caller("stranger", "", ALL)?,
        // It names no person, so its role `operator` allows nothing.
        caller("console", "viewer", ALL)?,
        caller("webmail", "mail", &["clients"])?,
        Caller { refusal: Reason::NameBlocked, ..caller("blocked", "", ALL)? },
        // Where callers need no certificate, one that is over counts as none.
        caller("expired", "delivery", anonymous)?,
        Caller {
            name: "none",
            tls: ClientTlsConfig::new().ca_certificate(authority),
            ..caller("n1", "delivery", anonymous)?
        },
    ];
    for role in ROLES {
        callers.push(caller(role, role, ALL)?);
    }
    Ok(callers)
}

fn is_served(listener: &str, method: &Method) -> bool {
    let packages: &[&str] = match listener {
        "admin" => &["/holdfast.admin.", "/holdfast.access.", "/grpc.reflection."],
        "clients" => {
            &["/holdfast.mailbox.", "/holdfast.access.", "/grpc.reflection.", "/grpc.health."]
        }
        _ => &["/holdfast.peer."],
    };
    // Gateways reach only the clients' listener.
    let is_of_machines = method.path.starts_with("/holdfast.admin.v1.MachineService/");
    (listener == "clients" && is_of_machines)
        || (listener == "admin" && method.name() == "Relay")
        || packages.iter().any(|package| method.path.starts_with(package))
}

/// `anonymous`: the listeners that ask for no certificate.
async fn compare(cluster: Secured, anonymous: &'static [&'static str]) -> anyhow::Result<()> {
    let (table, node, mut wrong) = (documented(), cluster.nodes()[0].clone(), Vec::new());
    let listeners: [(&str, SocketAddr); 3] =
        [("admin", node.admin), ("clients", node.clients), ("peers", node.peers)];
    let (callers, delegable) = (callers(&cluster, anonymous)?, documented_as_delegable());
    for caller in &callers {
        for (listener, address) in listeners {
            let channel = channel(caller.tls.clone(), address, None)?;
            for method in Method::ALL {
                let roles = table
                    .get(method.name())
                    .with_context(|| format!("the page lacks {}", method.path))?;
                let expected = if !caller.listeners.contains(&listener) {
                    Outcome::NoConnection
                } else if caller.name == "console" && !delegable.contains(method.name()) {
                    Outcome::Refused(Reason::NotDelegable)
                } else if !(roles.contains(caller.role)
                    || roles.contains("anyone")
                    || (caller.name == "console" && roles.contains("delegate")))
                {
                    Outcome::Refused(caller.refusal)
                } else if is_served(listener, method) {
                    Outcome::Admitted
                } else {
                    Outcome::NotHere
                };
                let found = call(&channel, method).await;
                let cell = format!(
                    "{} on {listener}, {}: {found:?}, not {expected:?}",
                    caller.name,
                    method.name()
                );
                wrong.extend((found != expected).then_some(cell));
            }
        }
    }
    eprintln!("{} methods, {} callers, 3 listeners", Method::ALL.len(), callers.len());
    ensure!(wrong.is_empty(), "{}", wrong.join("\n"));
    Ok(())
}

#[test]
fn the_page_has_every_method_with_its_roles() {
    let declared = Method::ALL.iter().map(|method| {
        let roles = method.roles.map(|roles| roles.iter().map(|role| role.name()).collect());
        (method.name(), roles.unwrap_or_else(|| BTreeSet::from(["anyone"])))
    });
    assert_eq!(documented(), declared.collect());
    let delegable = Method::ALL.iter().filter(|method| method.delegable).map(Method::name);
    assert_eq!(documented_as_delegable(), delegable.collect());
}

#[tokio::test(flavor = "multi_thread")]
async fn each_caller_gets_what_the_table_says() -> anyhow::Result<()> {
    compare(Secured::single("").await?, &[]).await
}

#[tokio::test(flavor = "multi_thread")]
async fn so_it_is_where_front_ends_need_no_certificate() -> anyhow::Result<()> {
    compare(
        Secured::up(Scratch::shape("single-node").set("tls.clients_anonymous=true")).await?,
        &["clients"],
    )
    .await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs injected-bugs"]
async fn a_method_that_lets_everybody_in_is_found() -> anyhow::Result<()> {
    let found = compare(Secured::single("MethodWithoutRole").await?, &[])
        .await
        .err()
        .context("not found")?;
    ensure!(found.to_string().contains("stranger on clients, PurgeMailbox: Admitted"), "{found}");
    Ok(())
}
