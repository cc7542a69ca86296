//! The state of every copy in the DAG: this node's own as it is now, and the others' as their nodes last reported it.
//!
//! | Module | Purpose |
//! | --- | --- |
//! | [`cluster`] | The state of all nodes and copies, for decisions |
//! | [`copies`], [`seeds`], `queues` | Each copy, for operators |
//! | `witness` | The witness's logs |

pub mod cluster;
pub mod copies;
mod queues;
pub mod seeds;
mod witness;
