//! The nodes of the process, by number.
//!
//! Invariant: a node is listed from before its start until after its stop, so the exit handler can wait for both.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::process;
use std::sync::Arc;
use std::time::Duration;

use dqlite::admin::ProcessMutex;
use dqlite_embed::{Builder, Cancellation, Node};

use crate::value::{Failure, guarded};

/// How often a stop checks whether other threads are done with its node.
const POLL: Duration = Duration::from_millis(5);

static NODES: ProcessMutex<Nodes> = ProcessMutex::new(Nodes { last: 0, entries: BTreeMap::new() });

struct Nodes {
    last: i64,
    entries: BTreeMap<i64, Entry>,
}

impl Nodes {
    /// Returns `None` if the node has been stopped.
    fn find(&mut self, id: i64) -> Result<Option<&mut Entry>, Failure> {
        if !(1..=self.last).contains(&id) {
            return Err(Failure::Misuse(format!("node: expected a result of dqlite_start, found {id}")));
        }
        Ok(self.entries.get_mut(&id))
    }
}

struct Entry {
    process: u32,
    start: Cancellation,
    /// `None` while the node is starting or stopping.
    node: Option<Arc<Node>>,
}

pub fn start(builder: Builder, cancellation: &Cancellation) -> Result<i64, Failure> {
    let entry = |node| Entry { process: process::id(), start: cancellation.clone(), node };
    let mut nodes = NODES.lock();
    nodes.last += 1;
    let id = nodes.last;
    nodes.entries.insert(id, entry(None));
    drop(nodes);
    let node = guarded(|| Ok(builder.cancellation(cancellation).start()?)).inspect_err(|_| remove(id))?;
    NODES.lock().entries.insert(id, entry(Some(Arc::new(node))));
    Ok(id)
}

/// Returns a running node. Stopping it blocks until the returned reference is dropped.
pub fn get(id: i64) -> Result<Arc<Node>, Failure> {
    NODES.lock().find(id)?.and_then(|entry| entry.node.clone()).ok_or(Failure::Stopped)
}

/// Blocks until the node has stopped. Returns whether this call stopped it.
pub fn stop(id: i64) -> Result<bool, Failure> {
    let node = loop {
        let mut nodes = NODES.lock();
        let Some(entry) = nodes.find(id)? else { return Ok(false) };
        if entry.process != process::id() {
            // A forked child is only a client, and has none of the threads that it would wait for.
            return Ok(nodes.entries.remove(&id).is_some());
        }
        match entry.node.take() {
            Some(node) => break node,
            None => entry.start.cancel(),
        }
        drop(nodes);
        dqlite_wire::pause(POLL);
    };
    while Arc::strong_count(&node) > 1 {
        dqlite_wire::pause(POLL);
    }
    let stopped = guarded(|| Ok(Arc::into_inner(node).map(Node::stop).transpose()?.is_some()));
    remove(id);
    stopped
}

/// Stops the newest handle first, because it may be attached to an older one and would otherwise take over.
pub fn stop_all() {
    let ids: Vec<i64> = NODES.lock().entries.keys().rev().copied().collect();
    for id in ids {
        // The node logs its errors.
        let _ = stop(id);
    }
}

/// Stops the handle when the calling thread ends, unless it runs the node then: other threads may use its paths.
pub fn detach_with_thread(id: i64) -> Result<(), Failure> {
    struct Handles(Vec<i64>);
    impl Drop for Handles {
        fn drop(&mut self) {
            for id in self.0.drain(..).filter(|id| get(*id).is_ok_and(|node| node.is_attached())) {
                // The node logs its errors.
                let _ = stop(id);
            }
        }
    }
    thread_local! {
        static HANDLES: RefCell<Handles> = const { RefCell::new(Handles(Vec::new())) };
    }
    get(id)?;
    HANDLES.with_borrow_mut(|Handles(ids)| {
        ids.retain(|id| get(*id).is_ok());
        ids.push(id);
    });
    Ok(())
}

fn remove(id: i64) {
    NODES.lock().entries.remove(&id);
}
