//! What every request passes through, whichever service it is for.
//!
//! | module | what it does |
//! | --- | --- |
//! | [`admission`], [`deadline`] | limits the memory and the time that a request may take |
//! | [`lanes`] | paces large commands |
//! | [`calls`] | measures calls |
//! | [`text`], [`named`] | parses identifiers, page tokens and names |
//! | [`status`] | turns a failure into a gRPC status with its reason |

pub mod admission;
pub mod calls;
pub mod deadline;
pub mod lanes;
pub mod named;
mod relief;
pub mod status;
pub mod text;
pub mod turns;
