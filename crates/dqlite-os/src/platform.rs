//! Platform layer: the calls that differ between operating systems, and no policy.
//!
//! There are two implementations with the same functions. `linux` is the default on Linux. `portable` is POSIX, with
//! a few lines for each system. macOS and FreeBSD use it, and so does Linux with the feature `portable`, where it is
//! tested.
//!
//! | | Linux | macOS | FreeBSD | Portable on Linux |
//! |---|---|---|---|---|
//! | Sync | `fdatasync` | `F_FULLFSYNC` | `fdatasync` | `fdatasync` |
//! | Preallocation | `fallocate` | `F_PREALLOCATE` | `posix_fallocate` | `posix_fallocate` |
//! | Holes in the page file | `fallocate` | `F_PUNCHHOLE` | `fspacectl` | none |
//! | Page reads that keep the loop | `RWF_NOWAIT` | none | none | none |
//! | Holder of the directory lock | `/proc` | PID in `dqlite-lock` | the same | the same |
//! | `@NAME` | abstract socket | socket file | socket file | both |
//! | Peer's PID | `SO_PEERCRED` | `LOCAL_PEERPID` | `LOCAL_PEERCRED` | `SO_PEERCRED` |
//! | User of a loopback peer | `sock_diag` | unknown | unknown | `sock_diag` |
//! | Unacknowledged bytes | `TCP_USER_TIMEOUT` | `TCP_RXT_CONNDROPTIME` | `TCP_MAXUNACKTIME` | `TCP_USER_TIMEOUT` |
//! | Clock that counts suspension | `CLOCK_BOOTTIME` | `CLOCK_MONOTONIC_RAW` | monotonic, plus forward steps of the wall clock | as FreeBSD |

mod abstract_name;
mod access_socket;
#[cfg(feature = "heap")]
mod allocator;
mod background;
mod bound_socket;
mod cgroup;
mod credentials;
mod host_name;
mod limits;
#[cfg(all(target_os = "linux", not(feature = "portable")))]
mod linux;
mod open_files;
#[cfg(not(all(target_os = "linux", not(feature = "portable"))))]
mod portable;
mod posix;
mod signals;
mod socket_file;
mod space;
mod tcp_owners;
#[cfg(test)]
mod tests;
mod thread_probe;

use std::time::Duration;

#[cfg(all(target_os = "linux", not(feature = "portable")))]
use linux as implementation;
#[cfg(not(all(target_os = "linux", not(feature = "portable"))))]
use portable as implementation;

pub use access_socket::{
    access_socket_address, access_socket_name, receive_descriptor, remove_stale_access_socket, send_at_once,
    send_descriptor, send_last_descriptor,
};
#[cfg(feature = "heap")]
pub use allocator::{HEAP_KEEPS_FREE_BLOCKS, Heap, discard, trim_heap};
pub use background::{is_background_thread, mark_background_thread};
pub use bound_socket::BoundSocket;
pub use cgroup::{memory_limit, processors};
pub use credentials::peer_user;
pub use host_name::host_name;
pub use implementation::files::{
    drop_cached, forget_lock_holder, lock_holder, memory_file, note_lock_holder, preallocate, prefetch,
    punch_hole, read_cached, sync_all, sync_data, unlinked_file, write_back,
};
pub use implementation::private_socket::{
    BACKLOG_FULL, abstract_address, enlarge_buffers, private_name, private_path, random_private_name,
    socket_name,
};
pub use implementation::process::{
    Uptime, boot_time, descriptor_limit, highest_descriptor, raise_descriptor_limit,
};
pub use implementation::sockets::{
    SocketId, accept, adopt_socket, bind_local, interface_index, local_address, peer_pid, send,
    send_deferred, send_parts, set_ack_timeout, set_timeouts, socket_family, socket_id, stream_socket,
};
pub use limits::{Limit, ProcessLimits, Resident, process_limits, resident_memory};
pub use open_files::writer_in;
pub use posix::{
    KEEPALIVE_IDLE, MAP_UNRESERVED, address_space_limit, is_unavailable, is_unsupported, keep_alive,
    monotonic_time, thread_cpu_time,
};
pub use signals::with_signals_blocked;
pub use socket_file::SocketFile;
pub use space::{Capacity, capacity, free_space};
pub use tcp_owners::TcpOwners;
pub use thread_probe::ThreadProbe;

/// Whether the program's threads have too little stack to start a node on: musl gives them 128 KiB.
pub const HAS_SMALL_STACKS: bool = cfg!(target_env = "musl");

/// The longest time for which a follower promises a leader not to vote. No step of the time of day makes an interval of
/// this length end early on [`boot_time`].
pub const PROMISE_MAX: Duration = Duration::from_millis(900);
