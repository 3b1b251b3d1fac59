//! A safe wrapper around SQLite: connections, statements, values, result codes, threading mode.
//!
//! Only one thread at a time uses a connection. Nothing here touches SQLite before the first node of the
//! process is created: a Go program configures SQLite at its start, and could not any more.

mod bindings;
mod cache_limit;
pub mod codes;
mod columns;
mod conn;
mod counters;
mod depth;
mod effects;
pub mod extensions;
mod hooks;
mod interrupt;
mod invalidation;
pub mod lock;
mod memo;
pub mod memory;
mod own_statements;
mod recursion;
mod repeatable;
mod rules;
mod stack;
mod statements;
mod static_mutexes;
mod stmt;
pub mod threads;
mod value;

pub use codes::SqlError;
pub use conn::{Conn, ConnOptions, Interrupter, set_progress_hook};
pub use effects::Boundary;
pub use repeatable::HostFunctions;
pub use stack::set_stack;
pub use statements::StmtId;
pub use stmt::{Prepared, Step};
pub use value::{Value, ValueRef};

#[cfg(test)]
mod tests;
