//! Real clusters on one machine, for `dagctl local`, for tests and for the benchmark.
//!
//! | module | what it does |
//! | --- | --- |
//! | [`shape`] | reads a folder of `cluster-configs/`: a DAG and the settings of its nodes |
//! | [`shipped`] | the same, as part of the program |
//! | [`subnet`] | claims a free range of loopback addresses |
//! | [`process`] | starts processes and names them so that no stranger is ever signalled |
//! | [`cluster`] | a cluster: up, kill, pause, restart, down |
//! | [`record`] | `cluster.json`, what is known of a cluster between two commands |
//! | [`figures`] | processor time, memory, files and bytes written of a process |
//! | [`http`] | asks a program by HTTP |
//! | [`mail`] | mails that anyone can make again |
//! | [`power`] | a disk whose power goes off |
//! | [`sample`] | the annotated configuration files of `packaging/`, checked against the code |
//! | [`scratch`] | a cluster of a test, in a temporary folder, gone with the test |

pub mod cluster;
pub mod figures;
pub mod http;
pub mod mail;
pub mod power;
pub mod process;
pub mod ready;
pub mod record;
pub mod sample;
pub mod scratch;
pub mod shape;
pub mod shipped;
pub mod subnet;

pub use cluster::{LocalCluster, UpOptions};
pub use process::Lifetime;
