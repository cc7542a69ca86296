//! The whole agent against a DAG and a target in memory, with a clock that the tests set.

mod clocks;
mod dag;
mod interruptions;
mod locks;
mod new_mailbox;
mod protection;
mod retention;
mod saving;
mod world;
