//! `libdqliteembed.so`: `dqlite-embed` as a SQLite extension, for programs in any language.
//!
//! The process has two SQLites. The node runs on the one that is linked into this library. The VFS and the SQL
//! functions use the program's SQLite, which can be called only through `api`. So this crate uses only types and
//! constants from `libsqlite3_sys`.
//!
//! From the bottom up: `value` has arguments, results and errors, `options` reads JSON, `nodes` owns the nodes, `calls`
//! the work on other threads, and `functions` the meaning of each SQL function. `api` and `entry` are the C side.

mod api;
mod calls;
mod entry;
mod functions;
mod messages;
mod nodes;
mod options;
mod value;
