//! The node on this machine, as a source of versions and pages.

mod attached_commits;
pub mod node;
mod pace;
pub mod pages;
pub mod reads;
pub mod replica;
pub mod shared;
