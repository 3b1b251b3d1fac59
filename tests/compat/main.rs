//! Compatibility with the C library: codecs, data directories and whole nodes against its recordings in
//! `tests/golden`.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]
#![allow(clippy::disallowed_methods, reason = "sockets, threads and files of the tests' own")]

#[path = "../support/mod.rs"]
mod support;

mod golden_client;
mod golden_datadir;
mod golden_export;
mod golden_peer;
mod golden_start;
mod independent_reader;
mod peer_vectors;
mod replay;
mod transcripts;
mod wire_checks;
