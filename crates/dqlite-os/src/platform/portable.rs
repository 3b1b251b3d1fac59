//! Portable implementation of the platform layer. The comments of the Linux one are its contract.
//!
//! `system` has what POSIX lacks, for one operating system.

pub mod files;
pub mod private_socket;
pub mod process;
pub mod sockets;

#[cfg_attr(target_os = "freebsd", path = "portable/freebsd.rs")]
#[cfg_attr(target_os = "linux", path = "portable/on_linux.rs")]
#[cfg_attr(target_os = "macos", path = "portable/macos.rs")]
mod system;

#[cfg(not(target_os = "linux"))]
mod bsd;
#[cfg(not(target_os = "macos"))]
mod options;
#[cfg(not(target_os = "macos"))]
mod suspend;
