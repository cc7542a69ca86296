//! Exports of mail, the progress bars of commands that move mail, and the deliveries of the demo.

pub mod deliver;
pub mod export;
pub mod headline;
pub mod places;
pub mod progress;
pub mod stopped_node;
