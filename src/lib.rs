//! A drop-in replacement for libdqlite: SQLite, replicated with Raft, embedded in the user's process.
//!
//! The C API of `include/dqlite.h` is the only stable interface. The modules are public so that tests,
//! benches, fuzzers and the simulations reach them. They are hidden from the documentation, except from that of
//! `make doc`.
//!
//! Each module may import only the modules that `MODULES` in `tests/sources/architecture.rs` lists for it, and that test
//! fails on any other import. So the modules can be read from the bottom to the top:
//!
//! 1. [`base`]: ids, time, entries, limits, and other basic types
//! 2. [`codec`]: the client protocol, the peer protocol, and the payloads of log entries
//! 3. [`mod@format`]: the files of the data directory, and the plan to recover them
//! 4. [`platform`]: the calls that differ between operating systems
//! 5. [`disk`]: the `Disk` trait, with a real and a simulated directory
//! 6. [`pages`]: the versions of a database, and the pages that are evicted from memory
//! 7. [`storage`]: loads the data directory, writes log and snapshots, in crash-safe order
//! 8. [`vfs`]: SQLite's file interface on top of these versions
//! 9. [`sqlite`]: a safe wrapper around SQLite's C API
//! 10. [`consensus`]: Raft, without I/O
//! 11. [`roles`]: which nodes vote, stand by or are spare
//! 12. [`session`]: the requests of one client connection
//! 13. [`engine`]: who may write to a database, and how transactions become log entries
//! 14. [`node`]: the core of a node, which joins the modules above without I/O
//! 15. [`runtime`]: threads, sockets and the event loop that run the core
//! 16. [`admin`]: what the C API does: create, start, recover and manage nodes
//! 17. [`ffi`]: the C API

#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod admin;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod base;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod codec;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod consensus;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod disk;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod engine;
#[cfg(any(feature = "c-api", not(feature = "embedded")))]
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod ffi;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod format;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod node;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod pages;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub use dqlite_os::platform;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod roles;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod runtime;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod session;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod sqlite;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod storage;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod vfs;

#[cfg(all(feature = "unwind", panic = "abort"))]
compile_error!(
    "with panic=abort, an internal error would end the host program: set CARGO_PROFILE_RELEASE_PANIC=unwind, \
     and remove -C panic=abort from RUSTFLAGS"
);

// The clock must protect the longest promise that consensus makes.
const _: () = assert!(base::limits::PROMISE_MAX.as_nanos() <= platform::PROMISE_MAX.as_nanos());
