//! A deterministic simulation of whole nodes: the daemon's own nodes (`dag-node`),
//! real groups over openraft, the real log, on simulated disks, links and clocks, with faults drawn from one seed.
//!
//! ```text
//!  seed ──► schedule (data) ──► world: 5 nodes, clients, virtual time ──► history ──► verdicts
//!              ▲                   │
//!              └── minimise ◄──────┘ findings
//! ```
//! | file | what it does |
//! | --- | --- |
//! | [`schedule`], [`nemesis`] | what a run is made from, and the catalogue of faults |
//! | [`shape`] | the cluster, and the DAG that it forms |
//! | [`world`], [`node`], [`host`], [`network`], [`power`] | time, nodes, their machines, links and disks |
//! | [`calls`], [`server`], [`work`] | calls to nodes; the mailbox service of a node; the clients |
//! | [`operator`], [`seeds`], [`snapshots`] | what is asked of the DAG while faults come and go, and what must be true of it |
//! | [`gates`] | what no gate may ever do |
//! | [`faults`], [`damage`], [`heal`], [`run`] | faults, healing, the phases of a run and its verdict |
//! | [`body_files`] | short schedules that aim at body files |
//! | [`witness`], [`witness_rules`] | schedules in which the witness votes in databases, and what it may never do |
//! | [`sick`] | leaders that answer heartbeats and cannot serve |
//! | [`late`] | late, paused and distant nodes, which cause no election; crashes, which cause one at once |
//! | [`interrupted`] | a reform and a path move, each interrupted at its worst moment |
//! | [`promise`] | what a copy told, and must still know after a loss of power |
//! | [`scene`]: [`leases`], [`stale`], [`stray`], [`upgrade`], [`flip`], [`turned_back`], [`away`], [`lost_site`] | scenes without dice: a silent site and clocks that run apart, an old leader, a foreign copy, a newer entry, a bit on its way, an older disk, a leader with a new disk, a site that is activated over |
//! | [`holders`], [`destroyed_site`] | the sites that have an acknowledged change; a site that never returns |
//! | [`parted_sites`] | accounts, addresses, holds, rights and mail that change at two parted sites, and their merge |
//! | [`filters`] | redirects and replies under power cuts, moves and the loss of a site |
//! | [`clock_jumps`] | wall clocks that jump on some or all nodes, with restarts and failovers |
//! | [`indexing`], [`index_check`] | a mailbox whose index meets power cuts, corruption and moves; searches compared with the scan |
//! | [`bad_bodies`] | bodies that go bad on all copies at once, beside a reseed and a power cut |
//! | [`minimise`] | a failing schedule made small |
//!
//! Why it has an executor of its own: `docs/internals/design.md`.

pub mod away;
pub mod bad_bodies;
pub mod body_files;
pub mod calls;
pub mod clock_jumps;
pub mod damage;
pub mod destroyed_site;
pub mod dice;
pub mod faults;
pub mod filters;
pub mod flip;
pub mod gates;
pub mod growth;
pub mod heal;
pub mod holders;
pub mod host;
pub mod index_check;
pub mod indexing;
pub mod interrupted;
pub mod late;
pub mod leases;
pub mod lost_site;
pub mod minimise;
pub mod mutants;
pub mod nemesis;
pub mod network;
pub mod node;
pub mod operator;
pub mod panics;
pub mod parted_sites;
pub mod power;
pub mod promise;
pub mod run;
pub mod scene;
pub mod schedule;
pub mod seeds;
pub mod server;
pub mod shape;
pub mod sick;
pub mod snapshots;
pub mod stale;
pub mod stray;
pub mod trace;
pub mod turned_back;
pub mod upgrade;
pub mod witness;
pub mod witness_rules;
pub mod work;
pub mod world;

/// A run makes and drops some twenty million small things; with this allocator it takes little more
/// than half the time.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
