//! SQLite in a program, its databases in a dqlite cluster.
//!
//! This crate adds a VFS to the program's own SQLite. A file that is a stub, one line with servers and a name, stands
//! for a database of the cluster: SQLite runs here, over pages that the leader serves, and a commit sends the changed
//! pages to it. All other files go to the VFS that was there before.
//!
//! From the bottom up: `certificate` is for clusters with TLS, `stub` and `target` read stubs, `marker` remembers where
//! they were, `cache` keeps pages of one `version`, `read_ahead` chooses those to fetch, `link` is a connection to the
//! leader with its cache, `file` the main file of one SQLite connection, `cookie` the number of its schema, `journal` a
//! rollback journal in memory, `names` tells to which files such journals belong. `turn` lets concurrent
//! statements share a commit. They are safe code. `process`, `functions`, `sqlite` and `vfs` are the C side.
//!
//! `libdqlitevfs.so` loads this crate into any program. `dqlite-embed` links it, and is its `host`: it offers the
//! `replica` of the process's `own_node`, from which pages then come.
#![deny(clippy::print_stderr)]

mod attached_commits;
mod cache;
mod certificate;
mod cookie;
mod extension_table;
mod file;
mod functions;
mod host;
mod journal;
mod link;
mod local_access;
mod marker;
mod names;
mod node_folder;
mod outcome;
mod own_node;
#[cfg_attr(all(target_os = "linux", not(feature = "portable")), path = "platform/linux.rs")]
#[cfg_attr(not(all(target_os = "linux", not(feature = "portable"))), path = "platform/portable.rs")]
mod platform;
mod process;
mod read_ahead;
mod replica;
mod sqlite;
mod stub;
mod target;
mod trouble;
mod turn;
mod version;
mod vfs;

pub use extension_table::extension_function;
pub use functions::Functions;
pub use host::Host;
#[cfg(feature = "linked")]
pub use host::register_linked;
pub use node_folder::{EmbeddedStub, STEM_BYTES_MAX};
pub use outcome::Outcome;
pub use own_node::OwnNode;
pub use replica::{Replica, ReplicaReader, ReplicaVersion};
pub use sqlite::set_table;
pub use target::check_embedded_stub;
pub use trouble::print;
pub use vfs::register;
