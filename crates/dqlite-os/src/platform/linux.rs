//! Linux implementation of the platform layer. Its comments are the contract of the portable one too.

pub mod files;
pub mod private_socket;
pub mod process;
pub mod sockets;
