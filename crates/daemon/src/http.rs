//! HTTP/1.1 for services and their clients. Limits are parameters.
//!
//! Nothing here logs. The caller does, so that a log filter with the name of its crate matches.

mod client;
mod monitoring;
mod server;
mod stall;

pub use axum::http::{Method, Request, StatusCode, Uri, header};
pub use client::Connection;
pub use monitoring::{Monitored, encode_metrics, serve_monitoring};
pub use server::{Limits, accept, connection_limit, serve};
