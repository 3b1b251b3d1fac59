//! The C API of `include/dqlite.h`, one file per concern, no logic: arguments are converted, one call is made,
//! and neither a null pointer nor a panic gets past [`guard`].
//!
//! The doc comments of exported items are written for readers of the header: they become its comments.

#![allow(clippy::missing_safety_doc, reason = "the header says in words what each pointer must be")]
#![warn(missing_docs, reason = "these comments become the C header")]

pub mod config;
pub mod errors;
pub mod extensions;
pub mod guard;
pub mod handle;
pub mod node;
pub mod offline;
pub mod recover;
pub mod server;
pub mod version;
