//! Stubs: which database of which cluster a file stands for, and how to reach it.

mod certificate;
mod local_access;
pub mod marker;
pub mod node_folder;
pub mod route;
pub mod stub;
pub mod target;
