//! A cluster as its clients see it: what the node and the commands share.

pub mod local;

use dqlite_protocol::report::item;
use dqlite_wire::{Connection, Error};

/// The nodes that this leader promotes, or sends a snapshot. One of the C library does not tell.
pub fn catching_up(leader: &mut Connection) -> Result<Vec<u64>, Error> {
    Ok(leader.node_report()?.get(item::CATCHING_UP).unwrap_or_default())
}
