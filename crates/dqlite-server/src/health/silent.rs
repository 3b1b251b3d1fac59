//! Remembers members that delayed a brief survey and then did not answer, such as a spare that is switched off. Later
//! surveys query them in the background, so that one such machine does not fail the readiness probes of all others.

use std::collections::BTreeMap;
use std::sync::mpsc::channel;
use std::sync::{Arc, Weak};
use std::time::Instant;

use dqlite::admin::{ProcessMutex, with_signals_blocked};
use dqlite_os::threads::Builder;
use dqlite_wire::{Cluster, Server};

use super::{BRIEF_WAIT, Member};
use crate::connect;

/// Limit for the members that are remembered, removed ones included.
const SILENT_MAX: usize = 1024;

/// The process ID, and the member's ID and address. A forked child must not use its parent's entries, whose threads it
/// lacks.
type Key = (u32, u64, String);

static SILENT: ProcessMutex<BTreeMap<Key, Silence>> = ProcessMutex::new(BTreeMap::new());

struct Silence {
    error: String,
    /// Has a strong reference while a background thread is retrying.
    retry: Weak<()>,
}

/// The member's answer, or its last error if it was silent before and does not answer at once.
pub fn ask(cluster: &Cluster, servers: &[Server], wanted: &Server) -> Member {
    let known = SILENT.lock().get_mut(&key(wanted)).map(|it| {
        let retry = (it.retry.strong_count() == 0).then(|| Arc::new(()));
        (it.error.clone(), retry.inspect(|retry| it.retry = Arc::downgrade(retry)))
    });
    let Some((error, retry)) = known else { return ask_and_record(cluster, servers, wanted) };
    let answer = retry.and_then(|retry| {
        let cluster = cluster.clone();
        let servers = servers.to_vec();
        let wanted = wanted.clone();
        let (reply, answer) = channel();
        let ask_again = move || {
            // The survey may have stopped waiting.
            let _ = reply.send(ask_and_record(&cluster, &servers, &wanted));
            drop(retry);
        };
        with_signals_blocked(|| Builder::default().spawn(ask_again)).ok()?;
        answer.recv_timeout(BRIEF_WAIT).ok()
    });
    answer.unwrap_or_else(|| Member::new(wanted.clone(), Err(error)))
}

fn ask_and_record(cluster: &Cluster, servers: &[Server], wanted: &Server) -> Member {
    let begun = Instant::now();
    let member = Member::of(wanted.clone(), connect::member(cluster, servers, wanted), true);
    let mut silent = SILENT.lock();
    silent.remove(&key(wanted));
    if let Err(error) = &member.answer
        && begun.elapsed() > BRIEF_WAIT
        && silent.len() < SILENT_MAX
    {
        silent.insert(key(wanted), Silence { error: error.clone(), retry: Weak::new() });
    }
    member
}

fn key(server: &Server) -> Key {
    (std::process::id(), server.id, server.address.clone())
}
