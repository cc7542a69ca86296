pub mod file;
#[cfg(test)]
mod fuzz_test;
pub mod learned;
pub mod meter;
