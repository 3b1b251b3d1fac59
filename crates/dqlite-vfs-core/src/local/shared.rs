//! The node that another process runs in a data directory, through its socket and its shared memory.
//!
//! This file finds that node. Invariant: a forked child uses none of its parent's entries, whose mutexes may be locked.

mod link;
mod reader;
mod replica;

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, OnceLock};

use super::attached_commits;
use super::node::LocalNode;
use crate::base::{lock, process};
use replica::{Backoff, SharedReplica};

struct Entry {
    fork_generation: u64,
    directory: PathBuf,
    state: Mutex<State>,
    next: OnceLock<Box<Entry>>,
}

#[derive(Default)]
struct State {
    node: Option<(Arc<SharedReplica>, Arc<LocalNode>)>,
    backoff: Backoff,
}

static FIRST: OnceLock<Box<Entry>> = OnceLock::new();

/// The directory's node: `own` if this process runs it, or else that of another process.
pub fn find(directory: &Path, own: Option<Arc<LocalNode>>) -> Option<Arc<LocalNode>> {
    let mut state = lock(&entry(directory, process::fork_generation()?).state);
    if let Some((replica, node)) = state.node.take_if(|(_, node)| own.is_some() || node.replica().is_closed())
    {
        state.backoff = replica.close();
        node.close();
        attached_commits::note(directory, node.last_commit());
    }
    if own.is_none() && state.node.is_none() {
        let replica = state.backoff.attempt(|| SharedReplica::connect(directory))?;
        state.node = LocalNode::new(Arc::clone(&replica)).map(|node| (replica, node));
    }
    let node = own.or_else(|| state.node.as_ref().map(|(_, node)| Arc::clone(node)))?;
    attached_commits::hand_over(directory, |index| node.note_commit(index));
    Some(node)
}

fn entry(directory: &Path, fork_generation: u64) -> &'static Entry {
    let new = || {
        let (directory, state, next) = (directory.to_owned(), Mutex::default(), OnceLock::new());
        Box::new(Entry { fork_generation, directory, state, next })
    };
    let mut entry = FIRST.get_or_init(new);
    while (entry.fork_generation, entry.directory.as_os_str()) != (fork_generation, directory.as_os_str()) {
        entry = entry.next.get_or_init(new);
    }
    entry
}
