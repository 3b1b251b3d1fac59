//! Engine: schedules writers, holds replies until their versions are committed, and applies committed entries
//! to the page stores. It does not use SQLite: a request is data, and the thread with the connection runs it.

pub mod activity;
pub mod apply;
pub mod class;
pub mod databases;
pub mod forecast;
pub mod jobs;
pub mod proposer;
pub mod scheduler;
pub mod wait;

pub use databases::{DataSize, DatabaseId, Databases, Hold};
pub use scheduler::{ConnectionId, QueueEffect, Timeouts};
