mod blocks;
pub mod entry;
pub mod events;
pub mod load;
pub mod notes;
pub mod series;
