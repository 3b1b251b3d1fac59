//! Turns: the provisional writes of workers, in the groups of the process that runs their node.
//!
//! A *turn* is one statement of a worker in such a group. The worker runs SQLite. A thread in the node's process is a
//! member of the group in its place: it queues, serves pages, takes the changed ones and passes the result back.
//!
//! | Module | Process | Job |
//! |---|---|---|
//! | `message`, `channel` | both | calls and answers, and their frames on a socket |
//! | `service` | the node's | admits connections, and ends them at a stop |
//! | `proxy` | the node's | the thread of one connection |
//! | `link` | the worker | one connection, with its keep-alives and its limits for a silent node |
//! | `choice` | the worker | when to ask for a turn, and the idle connections |
//! | `turn` | the worker | the pages and calls of one turn |
//! | `writer` | the worker | one SQLite connection, which goes on by itself if the node is lost |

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
