//! The periodic work of one machine: `dagctl upkeep` does it all the time, and some commands for a while.
//!
//! Machines never connect to each other. Each reports to all nodes, and finds in their responses what others have
//! left for it.
//!
//! | module | what it does |
//! | --- | --- |
//! | [`holdings`] | finds this machine's certificates, and installs renewed ones |
//! | [`renewer`] | renews the certificates of all machines, where the CA keys are |
//! | [`shared`] | keeps and applies the files that every server has |
//! | [`monitoring`] | opens a server to its consoles, and lists the gateways for a console |
//! | [`postfix`], [`queue`] | watches Postfix, retries its mail, and gives it the certificates for SNI |
//! | [`filters`] | gives a new server the filters of the others, and defers its mail until then |
//! | [`alerts`] | gives every gateway the same domains for alerts |
//! | [`spool`] | keeps the shadows of Postfix's queue current, and takes over abandoned queues |

pub mod alerts;
pub mod filters;
pub mod holdings;
pub mod monitoring;
pub mod postfix;
mod programs;
mod queue;
pub mod renewer;
pub mod shared;
pub mod spool;

use std::io::IsTerminal as _;
use std::time::{Duration, Instant};

use bytes::Bytes;
use dag_admin::target::{Known, Target};
use dag_admin::way::CONNECT;
use dag_api::admin::v1::machine_service_client::MachineServiceClient;
use dag_api::admin::v1::{
    HeardMachine, ListMembersRequest, MachineReport, Member, PostfixState, ReportMachineRequest,
    ReportMachineResponse,
};
use futures::future::{join_all, select_ok};
use tonic::Status;
use units::HostPort;

use self::holdings::Holdings;
use self::renewer::{Judgement, Renewer};
use self::shared::Store;
use crate::admin::Admin;
use crate::enrol::place::Place;
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::way::Way;

const CALL: Duration = Duration::from_secs(5);
/// Between the rounds of a command.
const PAUSE: Duration = Duration::from_millis(500);
/// Between two lines about what a command is waiting for. A machine that works responds sooner.
const PROGRESS: Duration = Duration::from_secs(12);
/// A report that is older has missed several rounds.
pub const STALE_MS: u64 = 30_000;

/// See the module.
pub struct Upkeep {
    place: Place,
    /// A command does this work, and not the service.
    is_command: bool,
    pub renewer: Option<Renewer>,
    pub postfix: Option<PostfixState>,
    /// For how many rounds the gateway has been found stopped, if there is one.
    pub gateway_stopped: Option<u32>,
    /// What has failed since the last report.
    pub problems: Vec<String>,
    /// The shared files that others need.
    wanted: Vec<String>,
}

/// What one round has found.
#[derive(Default)]
pub struct Round {
    pub members: Vec<Member>,
    /// Empty unless this machine is an operator that needs them.
    pub machines: Vec<HeardMachine>,
    /// About the certificates that are due.
    pub judgements: Vec<Judgement>,
}

impl Round {
    /// The current reports of services.
    pub fn reports(&self) -> impl Iterator<Item = &MachineReport> {
        let fresh = self.machines.iter().filter(|it| it.age_ms < STALE_MS);
        fresh.filter_map(|it| it.report.as_ref()).filter(|report| !report.transient)
    }
}

impl Upkeep {
    /// For the service of a machine, or for a command.
    pub fn new(place: Place, is_command: bool) -> Self {
        Self {
            place,
            is_command,
            renewer: None,
            postfix: None,
            gateway_stopped: None,
            problems: Vec::new(),
            wanted: Vec::new(),
        }
    }

    /// Reports to all nodes, and acts on their responses. `address_of` selects the listener that `target` may call.
    pub async fn round(
        &mut self,
        target: &Target,
        address_of: fn(&Member) -> &str,
    ) -> Result<Round> {
        let place = self.place.clone();
        let (way, store, holdings) = (&target.way, Store::of(&place), Holdings::find(&place));
        let asked = target.nodes.iter().map(|node| Box::pin(members(way, &node.admin)));
        let (first, members) = select_ok(asked).await.map_err(|it| unanswered(&it))?.0;
        let files = store.all()?;
        let report = MachineReport {
            name: holdings.name.clone(),
            node_id: holdings.node_id,
            transient: self.is_command,
            certificates: holdings.report(),
            renews: self.renewer.is_some(),
            latest_issues: self.renewer.iter().flat_map(Renewer::latest).collect(),
            files: files.iter().map(|file| shared::heading(file.clone())).collect(),
            takes_secrets: self.is_command || holdings.has_gateway,
            postfix: self.postfix.clone(),
            // A restart is no finding.
            gateway_running: self
                .gateway_stopped
                .filter(|_| holdings.has_gateway)
                .map(|rounds| rounds < 2),
            problems: std::mem::take(&mut self.problems),
        };
        let renewals: Vec<Bytes> = self.renewer.iter().flat_map(Renewer::renewals).collect();
        let lister = members.iter().position(|it| address_of(it) == first.to_string()).unwrap_or(0);
        let awaits_filters = self.postfix.is_some() && place.awaited_filters().exists();
        let needs_machines = self.is_command || self.renewer.is_some() || awaits_filters;
        let send = |(at, member): (usize, &Member)| {
            let offers = files
                .iter()
                .filter(|it| self.wanted.contains(&it.name) && !(it.secret && member.witness));
            let request = ReportMachineRequest {
                report: Some(report.clone()),
                renewals: renewals.clone(),
                offers: offers.cloned().collect(),
                list_machines: at == lister && needs_machines,
            };
            let (sending, is_witness) =
                (report_to(way, address_of(member).to_owned(), request), member.witness);
            // The witness is trusted with no mail, so it must not be able to change what a server serves.
            async move {
                sending.await.map(|it| {
                    if is_witness { ReportMachineResponse { files: Vec::new(), ..it } } else { it }
                })
            }
        };
        let mut results = join_all(members.iter().enumerate().map(send)).await;
        results.sort_by_key(|it| it.as_ref().map_or(2, |it| u8::from(it.machines.is_empty())));
        if let Some(Err(status)) = results.first() {
            return Err(unanswered(status));
        }
        let mut responses: Vec<ReportMachineResponse> = results.into_iter().flatten().collect();
        self.wanted = responses.iter().flat_map(|it| it.wanted_files.clone()).collect();
        let renewed: Vec<&Bytes> = responses.iter().flat_map(|it| &it.renewals).collect();
        self.note(holdings.install(&renewed));
        let mut arrived: Vec<_> =
            responses.iter_mut().flat_map(|it| std::mem::take(&mut it.files)).collect();
        arrived.sort_by_key(|file| !file.secret);
        for file in arrived {
            self.note(store.accept(file).await);
        }
        let ReportMachineResponse { machines, time_ms, .. } =
            responses.into_iter().next().unwrap_or_default();
        let mut round = Round { members, machines, judgements: Vec::new() };
        if let Some(renewer) = self.renewer.as_mut().filter(|_| !round.machines.is_empty()) {
            let admin = Admin::new(target.clone(), Some(CALL));
            let judged = renewer.look(&round.machines, time_ms / 1_000, &admin).await;
            self.note(judged.map(|judgements| round.judgements = judgements));
        }
        Ok(round)
    }

    /// Runs a command's rounds until `awaited` names nothing, or for at most `patience`. Returns the last round, and what
    /// is still awaited.
    pub async fn until(
        &mut self,
        admin: &Admin,
        patience: Duration,
        mut awaited: impl FnMut(&Round) -> Vec<String>,
    ) -> Result<(Round, Vec<String>)> {
        let end = Instant::now() + admin.timeout().unwrap_or(patience);
        let target =
            Target { nodes: admin.nodes().to_vec(), folder: None, way: admin.way().clone() };
        let mut shown = Instant::now();
        loop {
            let round = self.round(&target, |member| &member.admin_address).await?;
            if round.machines.is_empty() && Instant::now() >= end {
                let failure = Failure::new(Exit::Refused, "The nodes do not list the machines.");
                return Err(failure
                    .why("this needs TLS and the role `operator`")
                    .next("dagctl access whoami"));
            }
            let mut open = awaited(&round);
            open.extend(self.problems.clone());
            if !round.machines.is_empty() && (open.is_empty() || Instant::now() >= end) {
                return Ok((round, open));
            }
            if shown.elapsed() >= PROGRESS && std::io::stderr().is_terminal() {
                open.iter().for_each(|it| crate::output::warn(&format!("Waiting: {it}")));
                shown = Instant::now();
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Keeps a failure for the next report.
    pub fn note(&mut self, result: Result) {
        if let Err(Failure { what, why, .. }) = result {
            let text = [what.trim_end_matches('.').to_owned()]
                .into_iter()
                .chain(why)
                .collect::<Vec<_>>()
                .join(": ");
            if !self.problems.contains(&text) {
                self.problems.push(text);
            }
        }
    }
}

/// Nodes by their addresses. What is not an address is left out.
pub fn known(addresses: impl IntoIterator<Item = impl AsRef<str>>) -> Vec<Known> {
    let parse = |text: &str| text.rsplit("://").next()?.parse::<HostPort>().ok();
    addresses.into_iter().filter_map(|it| parse(it.as_ref())).map(|it| Known::at(&it)).collect()
}

async fn members(way: &Way, node: &HostPort) -> Result<(HostPort, Vec<Member>), Status> {
    let mut client = MachineServiceClient::new(way.connect(node, CONNECT).await?);
    let members = way.answer(CALL, client.list_members(ListMembersRequest {})).await?.members;
    if members.is_empty() {
        return Err(Status::unavailable(format!("{node} is a duplicate of another node")));
    }
    Ok((node.clone(), members))
}

async fn report_to(
    way: &Way,
    node: String,
    request: ReportMachineRequest,
) -> Result<ReportMachineResponse, Status> {
    let node = node.parse::<HostPort>().map_err(|why| Status::invalid_argument(why.to_string()))?;
    let mut client = MachineServiceClient::new(way.connect(&node, CONNECT).await?);
    way.answer(CALL, client.report_machine(request)).await
}

fn unanswered(status: &Status) -> Failure {
    Failure::of_status("No node accepts this machine's report.", status)
}
