//! SQLite in a program, its databases in a dqlite cluster.
//!
//! The library adds a VFS to the program's own SQLite. A file that is a stub, one line with servers and a name, stands
//! for a database of the cluster: SQLite runs here, over pages that the leader serves, and a commit sends the changed
//! pages to it. All other files go to the VFS that was there before.
//!
//! From the bottom up: `certificate` is for clusters with TLS, `target` reads stubs, `cache` keeps pages of one
//! `version`, `link` is a connection to the leader with its cache, `file` the main file of one SQLite connection,
//! `cookie` the number of its schema, `journal` a rollback journal in memory, `names` tells to which files such
//! journals belong. They are safe code.
//! `sqlite`, `vfs` and `preload` are the C side.

mod cache;
mod certificate;
mod cookie;
#[cfg(feature = "divert")]
mod divert;
mod file;
mod journal;
mod link;
mod names;
mod preload;
mod sqlite;
mod target;
mod trouble;
mod uptime;
mod version;
mod vfs;
