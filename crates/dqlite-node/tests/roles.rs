//! Roles through reboots and losses, health checks, and the log.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

mod roles {
    mod changes;
    mod cluster;
    mod health;
    mod log;
}
mod support;
