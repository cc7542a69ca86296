//! The log over the simulated disk, and over the real one.

mod basics;
mod bodies;
mod damage;
mod faults;
mod fuzz;
mod real;
pub(crate) mod rig;
