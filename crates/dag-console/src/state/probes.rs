pub mod budget;
pub mod secrets;
pub mod store;
pub mod successes;
