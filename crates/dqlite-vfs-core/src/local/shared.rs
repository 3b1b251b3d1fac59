//! The node that another process runs in a data directory, through its socket and its shared memory.
//!
//! This file finds that node. Invariant: a forked child waits for none of its parent's entries, whose mutexes may be locked.

mod addresses;
mod link;
mod links;
mod reader;
mod replica;

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, OnceLock};

use super::attached_commits;
use super::node::LocalNode;
use crate::base::{lock, process};
pub use addresses::set_page_checksum;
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
    /// The commits of this process's ancestors have been recorded as its own.
    has_inherited: bool,
}

static FIRST: OnceLock<Box<Entry>> = OnceLock::new();

/// Finds the directory's node: the one from `hosted` if this process runs it, or else another process's.
/// After a fork, `hosted` may return the parent's node.
pub fn find(
    directory: &Path,
    hosted: impl Fn() -> Option<Arc<LocalNode>>,
    may_connect: bool,
) -> Option<Arc<LocalNode>> {
    let entry = entry(directory, process::fork_generation()?);
    let mut state = lock(&entry.state);
    if !std::mem::replace(&mut state.has_inherited, true) {
        inherit_commits(entry, hosted().as_deref().filter(|node| node.is_inherited()));
    }
    let find_own = || hosted().filter(|node| node.is_running());
    let mut own = find_own();
    if let Some((replica, node)) = state.node.take_if(|(_, node)| own.is_some() || node.replica().is_closed())
    {
        state.backoff = replica.close();
        attached_commits::note(directory, node.last_seen());
    }
    if own.is_none() && state.node.is_none() && may_connect {
        // Connect without the mutex, since a thread that holds the write lock may need it.
        let mut backoff = state.backoff;
        drop(state);
        let replica = backoff.attempt(|| SharedReplica::connect(directory));
        state = lock(&entry.state);
        state.backoff = backoff;
        own = find_own();
        if let (Some(replica), None, None) = (replica, &state.node, &own) {
            state.node = LocalNode::new(Arc::clone(&replica)).map(|node| (replica, node));
        }
    }
    let node = own.or_else(|| state.node.as_ref().map(|(_, node)| Arc::clone(node)))?;
    attached_commits::hand_over(directory, |index| node.note_commit(index));
    Some(node)
}

/// Treats the commits of ancestor processes as our own. A program may write, and then fork workers that read
/// with `stale`.
fn inherit_commits(own: &Entry, parents_node: Option<&LocalNode>) {
    let note = |index| attached_commits::note(&own.directory, index);
    if let Some(node) = parents_node {
        note(node.last_seen());
    }
    let entries = std::iter::successors(FIRST.get(), |entry| entry.next.get());
    for entry in
        entries.filter(|it| it.directory == own.directory && it.fork_generation != own.fork_generation)
    {
        match entry.state.try_lock() {
            Ok(state) => state.node.iter().for_each(|(_, node)| note(node.last_seen())),
            Err(_) => note(None),
        }
    }
}

fn entry(directory: &Path, fork_generation: u64) -> &'static Entry {
    let new = || {
        let directory = directory.to_owned();
        let state = Mutex::default();
        let next = OnceLock::new();
        Box::new(Entry { fork_generation, directory, state, next })
    };
    let mut entry = FIRST.get_or_init(new);
    while (entry.fork_generation, entry.directory.as_os_str()) != (fork_generation, directory.as_os_str()) {
        entry = entry.next.get_or_init(new);
    }
    entry
}
