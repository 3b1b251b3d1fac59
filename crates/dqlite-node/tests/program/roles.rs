//! Roles through reboots and losses, health checks, and the log.

mod changes;
mod cluster;
mod health;
mod log;
