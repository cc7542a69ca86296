//! Exports of mail, and the deliveries of the demo.

pub mod deliver;
pub mod export;
pub mod headline;
pub mod places;
