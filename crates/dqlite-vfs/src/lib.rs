//! `libdqlitevfs.so`: adds the VFS of `dqlite-vfs-core` to the SQLite of a program that was built without it.
//!
//! The program loads it as an `extension`, or gets it by `preload`.
#![deny(clippy::print_stderr)]

#[cfg(feature = "divert")]
mod divert;
mod extension;
// macOS binds each function to one library, so none can be replaced.
#[cfg(not(target_vendor = "apple"))]
mod preload;

#[cfg(panic = "abort")]
compile_error!(
    "with panic=abort, an internal error would end the host program: set CARGO_PROFILE_RELEASE_PANIC=unwind, \
     and remove -C panic=abort from RUSTFLAGS"
);
