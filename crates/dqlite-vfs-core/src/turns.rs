//! Turns: the provisional writes of workers, in the groups of the process that runs their node.
//!
//! A *worker* is a process that uses a node which another process on the machine runs. A *turn* is one
//! statement of a worker in a group of the node's process. The worker runs SQLite, while a thread in the
//! node's process joins the group on its behalf: it queues, serves pages, receives the changed ones and
//! returns the result.
//!
//! | Module | Process | Job |
//! |---|---|---|
//! | `message`, `channel` | both | calls and answers, and their frames on a socket |
//! | `service` | the node's | admits connections, and ends them at a stop |
//! | `proxy` | the node's | the thread of one connection |
//! | `link` | the worker | one connection, with its keep-alives and its limits for a silent node |
//! | `choice` | the worker | when to ask for a turn, and the idle connections |
//! | `turn` | the worker | the pages and calls of one turn |
//! | `writer` | the worker | one SQLite connection, which continues by itself if the node is lost |

mod channel;
mod choice;
mod link;
mod message;
mod proxy;
mod service;
mod turn;
mod writer;

pub use link::record_sockets_with;
pub use service::TurnService;
pub use writer::Writer;

#[cfg(test)]
mod tests;
