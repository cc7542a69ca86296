//! The decisions of a backup that could lose mail. Pure.
#![no_std]
#![forbid(unsafe_code)]

extern crate alloc;
