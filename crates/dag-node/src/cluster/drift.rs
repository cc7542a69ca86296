//! Gathers this node's inventory, exchanges inventories with the other nodes, and keeps the last ones on disk.
//!
//! The rules are those of [`active_manager::lint::drift`].

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use active_manager::control::ControlState;
use active_manager::lint::drift::inventory::{ITEMS_MAX, Inventory, Item};
use active_manager::lint::drift::ledger::{GATEWAYS_MAX, Ledger};
use active_manager::lint::drift::{self, Difference, Grace, Standing};
use active_manager::lint::{Code, Finding};
use bytes::Bytes;
use dag_api::admin::v1 as api;
use dag_api::mailbox::v1::{InventoryItem, ReportFrontEndRequest};
use dag_api::{BadMessage, Problem, Reason};
use dag_types::NodeId;
use prost::Message as _;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout};

use crate::cluster::ClusterNode;
use crate::request::status;
use crate::store::Store;

const FILE: &str = "inventories";
/// How long a caller waits for a node's inventory to be gathered again. After that, the last one is used.
const RENEWAL: Duration = Duration::from_millis(400);
/// How long another node may take while a caller waits, and otherwise.
const PATIENCE: (Duration, Duration) = (Duration::from_millis(800), Duration::from_secs(10));
/// The pause between two exchanges while some node has no inventory here.
const SOON: Duration = Duration::from_secs(2);
/// The least pause between two gatherings, however often callers ask.
const REST: Duration = Duration::from_millis(100);
/// A ledger in which only the times have changed is saved after this many exchanges.
const SAVED_EVERY: u32 = 5;
const NAME_BYTES_MAX: usize = 128;

/// What a node knows about drift.
#[derive(Debug)]
pub struct Drift {
    ledger: Mutex<Ledger>,
    /// Asks for this node's inventory to be gathered now.
    wanted: Notify,
    /// When the last finished gathering began.
    gathered: watch::Sender<Option<Instant>>,
}

/// The result of one comparison.
pub struct Survey {
    /// What it was judged by.
    pub state: Arc<ControlState>,
    /// When, in milliseconds since 1970.
    pub now_ms: u64,
    /// The weightiest first.
    pub differences: Vec<Difference>,
}

impl Drift {
    /// What the node knew before this start. A corrupt file is replaced with what the other nodes know.
    pub fn open(store: &Store) -> Self {
        let saved = store.read_record(FILE).unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot read the saved inventories; collecting them again");
            None
        });
        Self {
            ledger: Mutex::new(saved.unwrap_or_default()),
            wanted: Notify::new(),
            gathered: watch::Sender::new(None),
        }
    }

    /// Locks the ledger. A comparison holds it for a while, so call this on a thread that may block.
    pub fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.ledger.lock().expect("no panic while it is held")
    }

    async fn renew(&self) {
        let asked = Instant::now();
        let mut gathered = self.gathered.subscribe();
        self.wanted.notify_one();
        let _ = timeout(RENEWAL, gathered.wait_for(|began| *began >= Some(asked))).await;
    }
}

/// Gathers and exchanges inventories until the node is stopped. The two are separate tasks, so that a file system
/// that hangs only makes this node's own inventory old.
pub async fn run(node: Arc<ClusterNode>) {
    if node.host.surveyor().is_none() {
        return;
    }
    node.spawn(gather(node.clone()));
    let mut saved = Bytes::new();
    let mut unsaved = 0;
    let mut pause = SOON;
    while node.pause(pause.min(node.settings.drift.interval.0)).await {
        let Ok(Survey { state, .. }) = node.compare_machines(false).await else { continue };
        let outline = node.with_ledger(move |_, ledger| {
            (ledger.revision(), state.nodes.iter().all(|it| ledger.of_node(it.id()).is_some()))
        });
        let Ok((revision, is_complete)) = outline.await else { continue };
        pause = if is_complete { Duration::MAX } else { SOON };
        unsaved += 1;
        if revision == saved && unsaved < SAVED_EVERY {
            continue;
        }
        let here = node.clone();
        let saving = node.blocking(move || {
            let ledger = here.drift.ledger().clone();
            here.store.write_record(FILE, &ledger)
        });
        match saving.await {
            Some(Err(error)) => tracing::warn!(%error, "cannot save the inventories"),
            _ => (saved, unsaved) = (revision, 0),
        }
    }
}

async fn gather(node: Arc<ClusterNode>) {
    let Some(surveyor) = node.host.surveyor() else { return };
    let interval = node.settings.drift.interval.0;
    loop {
        let began = Instant::now();
        let (here, surveyor) = (node.clone(), surveyor.clone());
        let gathering = node.blocking(move || {
            let copies = here.store.copies().into_keys().filter_map(|it| here.store.folder_of(it));
            let folders: BTreeSet<_> =
                copies.chain([here.store.root.folder().to_owned()]).collect();
            let inventory = Inventory {
                node: here.id().0,
                taken_ms: here.wall().0,
                interval_ms: interval.as_millis() as u64,
                ..inventory(surveyor(&Vec::from_iter(folders)))
            };
            here.drift.ledger().keep(inventory)
        });
        gathering.await;
        node.drift.gathered.send_replace(Some(began));
        if !node.pause(REST).await {
            return;
        }
        tokio::select! {
            () = node.drift.wanted.notified() => {}
            is_running = node.pause(interval) => if !is_running { return },
        }
    }
}

fn inventory(items: Vec<InventoryItem>) -> Inventory {
    let item = |InventoryItem { topic, key, reading, value, digest }| Item {
        topic,
        key,
        reading,
        value,
        // A slice would keep the whole request in memory.
        digest: Bytes::copy_from_slice(&digest),
    };
    Inventory::of(items.into_iter().map(item).collect())
}

impl ClusterNode {
    /// The differences that nobody has accepted, for a rehearsal. The grace time only keeps alerts quiet.
    pub async fn drift_findings(self: &Arc<Self>) -> Result<Vec<Finding>, Problem> {
        let differences = self.compare_machines(true).await?.differences.into_iter();
        let open = differences
            .filter(|it| matches!(it.standing, Standing::Open | Standing::Pending(_)))
            .map(|it| it.finding);
        Ok(open.filter(|finding| finding.code != Code::RehearsalOld).collect())
    }

    /// Asks the other nodes for their inventories, and compares all that are known. With `renew`, every node first
    /// gathers its own again, and a node that is slow is not waited for.
    pub async fn compare_machines(self: &Arc<Self>, renew: bool) -> Result<Survey, Problem> {
        let state = self.control_state()?;
        let revisions = |_: &Self, ledger: &mut Ledger| {
            ledger.inventories.iter().map(|it| it.revision.clone()).collect()
        };
        let request = api::ListInventoriesRequest {
            dag_id: state.dag.dag.clone(),
            known_revisions: self.with_ledger(revisions).await?,
            renew,
        };
        let others = state.nodes.iter().map(|node| node.id()).filter(|id| *id != self.id());
        let asking = futures::future::join_all(others.map(|id| self.ledger_of(id, &request)));
        let renewing = async {
            if renew {
                self.drift.renew().await;
            }
        };
        let (ledgers, ()) = tokio::join!(asking, renewing);
        self.with_ledger(move |node, ledger| {
            let now_ms = node.wall().0;
            for (from, sent) in ledgers.into_iter().flatten() {
                ledger.merge(sent, from, node.id(), now_ms);
            }
            let settings = &node.settings.drift;
            let grace = Grace {
                users_ms: settings.users_grace.0.as_millis() as u64,
                rehearsal_ms: settings.rehearsal_age.0.as_millis() as u64,
                other_ms: settings.grace.0.as_millis() as u64,
            };
            Survey { differences: drift::survey(&state, ledger, &grace, now_ms), state, now_ms }
        })
        .await
    }

    /// Sends this node's ledger to another node.
    pub async fn list_inventories(
        self: &Arc<Self>,
        request: api::ListInventoriesRequest,
    ) -> Result<api::ListInventoriesResponse, Problem> {
        self.check_own_dag(&request.dag_id)?;
        if request.renew {
            self.drift.renew().await;
        }
        self.with_ledger(move |node, ledger| api::ListInventoriesResponse {
            ledger: ledger.beyond(&request.known_revisions).encode_to_vec().into(),
            node_id: node.id().0,
        })
        .await
    }

    /// Keeps the inventory of a gateway.
    pub async fn hear_gateway(
        self: &Arc<Self>,
        report: ReportFrontEndRequest,
    ) -> Result<(), Problem> {
        self.member()?;
        check(&report)?;
        let ReportFrontEndRequest { name, group, instance, interval_ms, items, newest_dag_version } =
            report;
        let is_kept = self.with_ledger(move |node, ledger| {
            let taken_ms = node.wall().0;
            let items = inventory(items);
            ledger.keep(Inventory {
                gateway: name,
                group,
                instance,
                interval_ms,
                taken_ms,
                newest_dag_version,
                ..items
            })
        });
        if is_kept.await? {
            return super::version::check_client("gateway", newest_dag_version);
        }
        let text = format!(
            "the DAG already knows {GATEWAYS_MAX} gateways; remove those that are no longer used \
             with `dagctl lint forget`"
        );
        Err(Problem::new(Reason::InvalidRequest, text).check("gateways"))
    }

    /// Works on the ledger without holding up mail.
    pub async fn with_ledger<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self, &mut Ledger) -> T + Send + 'static,
    ) -> Result<T, Problem> {
        let node = self.clone();
        let done = self.blocking(move || work(&node, &mut node.drift.ledger())).await;
        done.ok_or_else(status::shutting_down)
    }

    async fn ledger_of(
        &self,
        node: NodeId,
        request: &api::ListInventoriesRequest,
    ) -> Option<(NodeId, Ledger)> {
        let mut client = self.admin_client(node).ok()?;
        let patience = if request.renew { PATIENCE.0 } else { PATIENCE.1 };
        let response = timeout(patience, client.list_inventories(request.clone())).await;
        let response = response.ok()?.ok()?.into_inner();
        let ledger = Ledger::decode(&response.ledger[..]).ok()?;
        (response.node_id == node.0).then_some((node, ledger))
    }
}

fn check(report: &ReportFrontEndRequest) -> Result<(), BadMessage> {
    // Findings suggest commands with the name in them, so it must mean nothing to a shell.
    let is_legal = |it: char| it.is_ascii_alphanumeric() || "._-:/".contains(it);
    let is_name = |text: &str| text.len() <= NAME_BYTES_MAX && text.chars().all(is_legal);
    let rules = [
        (
            "name",
            is_name(&report.name) && !report.name.is_empty(),
            "1 to 128 letters, digits or . _ - : /",
        ),
        ("group", is_name(&report.group), "at most 128 letters, digits or . _ - : /"),
        ("interval_ms", (1_000..=3_600_000).contains(&report.interval_ms), "1 second to 1 hour"),
        ("items", (1..=ITEMS_MAX).contains(&report.items.len()), "1 to 20,000 items"),
    ];
    match rules.into_iter().find(|(_, holds, _)| !holds) {
        Some((field, _, wanted)) => Err(BadMessage { field, wanted }),
        None => Ok(()),
    }
}
