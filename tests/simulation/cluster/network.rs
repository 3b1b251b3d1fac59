//! Network of a simulated cluster: messages and snapshots on their way between nodes.

use std::collections::{BTreeMap, VecDeque};
use std::io::Read;

use dqlite::base::NodeId;
use dqlite::codec::peer::{InstallSnapshot, Message, encode, encode_connect};
use dqlite::engine::ConnectionId;
use dqlite::runtime::snapshot::send::TransferJob;
use dqlite::storage::snapshots::SnapshotSource;

use super::Cluster;
use crate::node::address;

/// Messages from one node to another.
#[derive(Default)]
pub(super) struct Link {
    /// The connection at the receiver.
    conn: Option<ConnectionId>,
    queue: VecDeque<Message>,
}

fn at(id: NodeId) -> usize {
    usize::try_from(id.0 - 1).unwrap()
}

impl Cluster {
    /// Messages of a node travel, at most `count` to each of the others.
    pub(super) fn carry(&mut self, from: usize, count: usize) {
        let Some(node) = &mut self.places[from].node else { return };
        for (to, message) in node.mail.drain(..) {
            self.links.entry((from, at(to))).or_default().queue.push_back(message);
        }
        let transfer = node.transfers.pop_front();
        for to in (0..self.places.len()).filter(|to| *to != from) {
            for _ in 0..count {
                let Some(message) = self.links.entry((from, to)).or_default().queue.pop_front() else {
                    break;
                };
                let mut bytes = Vec::new();
                encode(&message, &mut bytes).unwrap();
                self.deliver(from, to, &bytes);
            }
        }
        if let Some(job) = transfer {
            self.send_snapshot(from, &job);
        }
    }

    /// A snapshot travels to a node that lags, or half of it does.
    fn send_snapshot(&mut self, from: usize, job: &TransferJob) {
        let to = at(job.to);
        let Some(node) =
            self.places[from].node.as_ref().filter(|it| it.core.awaits_snapshot(job.to, job.term))
        else {
            return;
        };
        let sent =
            SnapshotSource::open(&node.disk, job.page_file.as_deref(), job.wanted).map(|mut source| {
                let (meta, data_bytes) = (source.meta.clone(), source.data_bytes);
                let head =
                    InstallSnapshot { term: job.term, meta, configuration_bytes: Vec::new(), data_bytes };
                let mut bytes = Vec::new();
                encode(&Message::InstallSnapshot(head), &mut bytes).unwrap();
                source.read_to_end(&mut bytes).unwrap();
                bytes
            });
        let lost = self.is_cut(from, to) || self.below(4) == 0;
        let result = sent.map(|bytes| {
            let arriving = if lost { bytes.len() / 2 } else { bytes.len() };
            self.deliver_apart(from, to, &bytes[..arriving]);
            bytes.len() as u64
        });
        let node = self.places[from].node.as_mut().unwrap();
        match result {
            Ok(bytes) if !lost => node.core.handle_snapshot_written(job.to, bytes),
            Ok(_) => node.core.handle_snapshot_unsent(job.to, false, "lost", node.now),
            Err(text) => node.core.handle_snapshot_unsent(job.to, true, &text, node.now),
        }
        node.collect();
    }

    fn is_cut(&self, from: usize, to: usize) -> bool {
        [from, to].iter().any(|place| self.places[*place].cut_off || self.places[*place].node.is_none())
    }

    fn connect(&mut self, from: usize, to: usize) -> Option<ConnectionId> {
        if self.is_cut(from, to) {
            return None;
        }
        let (conn, id) = (ConnectionId(self.next_connection()), self.places[from].id);
        let node = self.places[to].node.as_mut()?;
        let (word, request) = encode_connect(id, &address(id));
        node.core.handle_connected(conn);
        node.receive(conn, &word);
        node.receive(conn, &request);
        Some(conn)
    }

    /// Bytes arrive on the connection for messages, or are lost.
    fn deliver(&mut self, from: usize, to: usize, bytes: &[u8]) {
        let is_open = |conn: &ConnectionId| {
            self.places[to].node.as_ref().is_some_and(|node| !node.closed.contains(conn))
        };
        let known = self.links.get(&(from, to)).and_then(|link| link.conn).filter(is_open);
        let Some(conn) = known.or_else(|| self.connect(from, to)) else { return };
        self.links.entry((from, to)).or_default().conn = Some(conn);
        if let Some(node) = &mut self.places[to].node {
            node.receive(conn, bytes);
        }
    }

    /// Bytes arrive on a connection of their own.
    fn deliver_apart(&mut self, from: usize, to: usize, bytes: &[u8]) {
        let Some(conn) = self.connect(from, to) else { return };
        if let Some(node) = &mut self.places[to].node {
            node.receive(conn, bytes);
            node.core.handle_gone(conn, node.now);
            node.collect();
        }
    }

    /// All connections between this node and others end.
    pub(super) fn hang_up(&mut self, place: usize) {
        let (gone, kept): (BTreeMap<_, _>, _) = std::mem::take(&mut self.links)
            .into_iter()
            .partition(|((from, to), _)| place == *from || place == *to);
        self.links = kept;
        for ((_, to), link) in gone {
            if let (Some(conn), Some(node)) = (link.conn, &mut self.places[to].node) {
                node.core.handle_gone(conn, node.now);
                node.collect();
            }
        }
    }
}
