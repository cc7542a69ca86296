//! The client side of administration, shared by every program that operates a DAG.
//!
//! It returns values together with their sentences and never prints.
//!
//! | module | what it does |
//! | --- | --- |
//! | [`target`], [`way`] | which nodes are asked, and whether with TLS |
//! | [`admin`] | calls of the admin service, to any node or to the one that leads |
//! | [`member`], [`active`] | calls to one particular node, or to the one on which a database is active |
//! | [`dag_file`], [`definition`], [`creation`] | `dag.toml`, what the nodes are given of it, and the creation of a DAG |
//! | [`deadline`] | how long a command may take |
//! | [`pages`] | lists that arrive in pages |
//! | [`identity`] | who the caller is to the nodes |
//! | [`plan`], [`check`] | dry runs, and what they found |
//! | [`change`] | plans and execution of switchover, drain, seed and site activation |
//! | [`connect`], [`reader`], [`folders`] | a mail client for the same nodes; reading a mailbox; its folders by their paths |
//! | [`accounts`], [`addresses`] | calls for accounts, domains and forwards; what an address's owner should know about them |
//! | [`manifest`], [`rights`] | what a mailbox has besides its messages; the rights on one folder |
//! | [`snapshots`] | databases as they were, asked of every node |
//! | [`stopped_node`] | the mail in a stopped node's data directory |
//! | [`databases`] | creating databases, and waiting until they are mounted |
//! | [`operation`] | long operations, and following them |
//! | [`verdict`] | the conclusion from a status: how the DAG is, why, and what to do |
//! | [`served`], [`losses`] | whether a user is served; from when mail may be missing |
//! | [`view`] | the status of nodes, databases, copies, gates and sites, and the events |
//! | [`trace`] | what became of messages, and the state of a mailbox, also without a majority |
//! | [`customer`], [`evidence`] | a customer's domain or mailbox, and the evidence report about it |
//! | [`console`] | the JSON that a console sends to `dagctl` |
//! | [`obstacles`] | what a command waits for |
//! | [`names`] | the names of nodes and databases, and suggestions for mistyped ones |
//! | [`failure`], [`exit`] | what went wrong, why, and what to do next |
//! | [`text`] | foreign text, made harmless for a terminal |
//! | [`recorded`] | what the stored texts of events and operations say |
//! | [`wording`], [`words`], [`time`] | recorded text, amounts and moments as they are shown |

#![deny(clippy::print_stdout, clippy::print_stderr)]

pub mod accounts;
pub mod active;
pub mod addresses;
pub mod admin;
pub mod change;
pub mod check;
pub mod connect;
pub mod console;
pub mod creation;
pub mod customer;
pub mod dag_file;
pub mod databases;
pub mod deadline;
pub mod definition;
mod dial;
pub mod evidence;
pub mod exit;
pub mod failure;
pub mod folders;
pub mod identity;
pub mod losses;
pub mod manifest;
pub mod member;
pub mod names;
pub mod obstacles;
pub mod operation;
pub mod pages;
pub mod plan;
pub mod pop3;
pub mod reader;
pub mod recorded;
pub mod recoveries;
pub mod rights;
mod round;
pub mod served;
pub mod snapshots;
pub mod stopped_node;
pub mod target;
pub mod text;
pub mod time;
pub mod trace;
mod upgrade;
pub mod verdict;
pub mod view;
pub mod way;
pub mod wording;
pub mod words;
