//! Platform layer: the calls that differ between operating systems, and no policy.
//!
//! There are two implementations with the same functions. `linux` is the default on Linux. `portable` is POSIX, with
//! a few lines for each system. macOS and FreeBSD use it, and so does Linux with the feature `portable`, where it is
//! tested.

mod access_socket;
mod address_space;
mod allocator;
mod bound_socket;
mod open_files;
mod posix;
mod signals;
mod socket_file;
mod space;

#[cfg(all(target_os = "linux", not(feature = "portable")))]
#[path = "linux/mod.rs"]
mod implementation;
#[cfg(not(all(target_os = "linux", not(feature = "portable"))))]
#[path = "portable/mod.rs"]
mod implementation;

#[cfg(test)]
mod tests;

pub use access_socket::{access_socket_name, remove_stale_access_socket, send_descriptor};
pub use address_space::{MAP_UNRESERVED, address_space_limit};
pub use allocator::{Heap, trim_heap};
pub use bound_socket::BoundSocket;
pub use implementation::files::{
    drop_cached, forget_lock_holder, lock_holder, note_lock_holder, preallocate, prefetch, punch_hole,
    read_cached, sync_data, sync_directory, unlinked_file,
};
pub use implementation::process::{boot_time, descriptor_limit};
pub use implementation::sockets::{
    accept, adopt_socket, bind_local, interface_index, local_address, peer_pid, send, send_parts,
    set_ack_timeout, socket_family, stream_socket,
};
pub use open_files::writer_in;
pub use posix::{is_unavailable, is_unsupported, keep_alive, thread_cpu_time};
pub use signals::with_signals_blocked;
pub use socket_file::SocketFile;
pub use space::{Capacity, capacity, free_space};

/// Whether the program's threads have too little stack to start a node on: musl gives them 128 KiB.
pub const HAS_SMALL_STACKS: bool = cfg!(target_env = "musl");
