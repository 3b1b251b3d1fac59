//! Snapshot files: written, sent, received and checked, each on its own thread.

pub mod check;
pub mod pages;
pub mod receive;
pub mod replay;
pub mod send;
pub mod write;
