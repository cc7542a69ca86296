//! Helpers that the tests of several crates and the benchmark share. No shipped program uses them.
//!
//! | module | what it does |
//! | --- | --- |
//! | [`delay`] | a network device that delays packets |
//! | [`http`] | asks a program by HTTP |
//! | [`power`] | a disk whose power goes off |
//! | [`process`] | a program that ends with the test |
//! | [`sample`] | the annotated configuration files of `packaging/`, checked against the code |
//! | [`scratch`] | a cluster of a test, in a temporary folder, gone with the test |
//! | [`status`] | the status of a DAG with two sites, as a node reports it |

pub mod delay;
pub mod http;
pub mod power;
pub mod process;
pub mod sample;
pub mod scratch;
pub mod status;
