//! SQLite in a program, its databases in a dqlite cluster.
//!
//! This crate adds a VFS to the program's own SQLite. A *stub* is a one-line file that names servers and a
//! database, and stands for that database in the cluster. SQLite runs in the program, on pages that the
//! leader serves, and a commit sends the changed pages to the leader. All other files go to the previous
//! default VFS.
//!
//! Each layer imports only those above it in this table:
//!
//! | Layer | Contents |
//! |---|---|
//! | `base` | errors, messages, the process, and what the VFS asks of the program |
//! | `sqlite` | the program's SQLite, through a table of its functions |
//! | `stubs` | which database of which cluster a file stands for |
//! | `pages` | versions of a database, and their cached pages |
//! | `local` | reads from the node that this process runs |
//! | `session` | transactions on the leader |
//! | `group_commit` | one commit for several connections of the process |
//! | `turns` | the same for all processes of an embedded node |
//! | `file` | the main file of one SQLite connection |
//! | `vfs` | the C interface |
//! | `host` | registration by code that embeds nodes |
//!
//! `libdqlitevfs.so` loads this crate into any program. `dqlite-embed` links it, and is its host.
#![deny(clippy::print_stderr)]

mod base;
mod file;
mod group_commit;
mod host;
mod local;
mod pages;
mod session;
mod sqlite;
mod stubs;
mod turns;
mod vfs;

pub use base::error::Outcome;
pub use base::messages::print;
#[cfg(feature = "linked")]
pub use host::register_linked;
pub use host::{Embedder, try_hold_for_fork};
pub use local::node::LocalNode;
pub use local::replica::{Replica, ReplicaReader};
pub use local::shared::set_page_checksum;
pub use pages::version::ReplicaVersion;
pub use sqlite::{Functions, extension_function, set_table};
pub use stubs::node_folder::{EmbeddedStub, STEM_BYTES_MAX};
pub use stubs::target::check_embedded_stub;
pub use turns::{TurnService, record_sockets_with};
pub use vfs::register;
