//! This node among the others: whom it can reach, what they report, and whether it may serve.
//!
//! | module | what it does |
//! | --- | --- |
//! | [`peers`], [`peer_calls`] | knows the other nodes and calls them |
//! | [`duplicates`] | keeps a clone from taking the place of a running node |
//! | [`reports`] | collects what every node reports, and derives the DAG's health |
//! | [`backups`] | keeps what backup agents have reported |
//! | [`consoles`] | keeps what consoles have reported about the service |
//! | [`absences`] | records when this node did not run |
//! | [`drift`] | gathers and exchanges the inventories of nodes and gateways |
//! | [`machines`] | keeps what the upkeep services have reported, and relays between them |
//! | [`timing`] | adopts changed timeouts |
//! | [`startup`] | knows whether this node can judge the DAG yet |
//! | [`outages`] | logs when another node is lost, and when it returns |
//! | [`gate`] | holds the lease without which no database serves |
//! | [`time`] | compares the nodes' clocks, and supplies the time for dates and for expiry |
//! | [`steps`] | executes each step of a long operation once |
//! | [`notes`], [`failovers`] | sends events to the control leader |

pub mod absences;
pub mod access;
pub mod backups;
pub mod consoles;
pub mod control_rebuild;
pub mod drift;
pub mod duplicates;
pub mod failovers;
pub mod gate;
pub(crate) mod jump;
pub mod machines;
pub mod missing_copy;
pub mod notes;
pub mod outages;
pub mod peer_calls;
pub mod peers;
pub mod reports;
pub mod startup;
pub mod steps;
pub mod time;
pub mod timing;
