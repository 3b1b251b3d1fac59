//! Checks of the sources, the manifests and the built library, which start no node.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

mod abi;
mod architecture;
mod header;
mod log_messages;
mod message_form;
mod workspace;
