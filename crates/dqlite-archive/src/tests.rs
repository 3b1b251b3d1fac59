//! Writers and readers together, against a model of the cluster and a store in memory.

#![allow(clippy::cast_possible_truncation, reason = "the numbers are small")]

mod audits;
mod bases;
mod claims;
mod clocks;
mod damage;
mod model;
mod simulation;
#[cfg(feature = "encryption")]
mod stored;
mod writers;
