//! Stubs: which database of which cluster a file stands for, and how to reach it.

mod certificate;
pub mod implicit;
pub mod marker;
pub mod node_folder;
pub mod route;
pub mod stub;
pub mod target;
