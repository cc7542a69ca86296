//! This node's copy of a control group that was formed anew. The node's lineage alone says which group that is.
//!
//! The former makes its copy of the old one, by what it wrote down before the link was complete. Every other node
//! begins with an empty copy and gets the rows by Raft.

use std::sync::Arc;

use active_manager::control::{ControlState, FormControl, form_control};
use dag_types::{DatabaseId, Generation, ReplicaId};
use replication::MachineFault;
use replication::peer::PeerRegistry as _;
use replication::reform::level;
use seeding::SeedFault;

use crate::copies::CopyNode;
use crate::store::Opened;
use crate::store::machine::{ControlMachine, View};

const CONTROL: DatabaseId = DatabaseId::CONTROL;
const FILE: &str = "takeover";
/// Where an earlier copy is read.
const EARLIER: &str = "earlier";

impl CopyNode {
    /// Writes down what this node forms a control group of. It counts only once the link is in the chain.
    pub fn save_takeover(&self, form: &FormControl) -> std::io::Result<()> {
        self.store.write_record(FILE, form)
    }

    /// Opens the copy, or makes it where it never was; blocks.
    pub(crate) fn open_control(
        &self,
        generation: Generation,
        replica: ReplicaId,
    ) -> Result<Opened, SeedFault> {
        let link = self.member().ok().and_then(|member| member.peers.chain().control_link());
        let form = match self.store.root.remembered(CONTROL, replica) {
            Some(_) => None,
            None => {
                self.store.read_record::<FormControl>(FILE).map_err(|fault| SeedFault::Level {
                    detail: format!("cannot read the file `{FILE}` in the data directory: {fault}"),
                })?
            }
        };
        let Some(form) = form.filter(|form| Some(form.lineage()) == link) else {
            return Ok(self.store.open_copy(CONTROL, generation, replica)?);
        };
        let from = (Generation(form.from_generation), ReplicaId(form.from_replica));
        self.store.open_reformed(CONTROL, (generation, replica), "", from, |log, state| {
            let position = level(&ControlMachine, log, state, (replica, self.id()), None)?;
            let formed = form_control(&View(state), position.0, &form);
            state.write(formed.map_err(|fault| MachineFault::new(fault.to_string()))?.writes)?;
            Ok(position)
        })
    }

    /// The last state that this node had before a generation whose copy is still empty: the former may be lost too,
    /// and then the next takeover begins with it.
    pub(crate) async fn control_before(
        self: &Arc<Self>,
        empty: Generation,
    ) -> Option<ControlState> {
        let folder = self.store.place(CONTROL, "").folder;
        let copies = self.store.copies_in(CONTROL, &folder).ok()?;
        for copy in copies.iter().rev().filter(|copy| copy.generation < empty) {
            let Ok(old) = self.store.read_closed(copy, &folder.join(EARLIER)).await else {
                continue;
            };
            if let Ok(Some(state)) = ControlState::read(&View(&*old)) {
                return Some(state);
            }
        }
        None
    }
}
