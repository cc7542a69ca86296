pub mod book;
pub mod directory;
