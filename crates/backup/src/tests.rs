//! Repositories are written from the rows of a real mailbox database, and read back.

mod chain;
mod damage;
mod files;
mod fuzz;
mod reading;
mod retention;
mod sample;
mod scale;
mod unreadable;
mod world;
mod writing;
