//! Local access: connections to a running node through its data directory.
//!
//! The library has the node's side. The formats and the caller's side are here, since `libdqlitevfs.so` needs them
//! without the library.

pub mod caller;
pub mod file;
pub mod folder;
pub mod frame;
mod interrupts;
pub mod message;
pub mod replica;
pub mod stored_members;
