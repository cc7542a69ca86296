//! The whole agent against a DAG and a target in memory, with a clock that the tests set.

mod dag;
mod interruptions;
mod protection;
mod locks;
mod new_mailbox;
mod retention;
mod saving;
mod world;
