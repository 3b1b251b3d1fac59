//! Network of a simulated cluster: messages and snapshots on their way between nodes.

use std::collections::{BTreeMap, VecDeque};
use std::io::Read;

use dqlite::base::NodeId;
use dqlite::codec::command::needs_parts;
use dqlite::codec::peer::{InstallSnapshot, Message, TakesParts, encode, encode_connect, with_receiver};
use dqlite::consensus::Probed;
use dqlite::engine::ConnectionId;
use dqlite::runtime::snapshot::send::TransferJob;
use dqlite::storage::snapshots::SnapshotSource;

use super::{Cluster, Kind};
use crate::node::address;

/// Messages from one node to another.
#[derive(Default)]
pub(super) struct Link {
    /// The connection at the receiver.
    conn: Option<ConnectionId>,
    queue: VecDeque<Message>,
}

/// How a link fails.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Break {
    /// Messages arrive when it is repaired.
    Silent,
    /// Its connection closes, and new ones are refused.
    Refuses,
}

fn at(id: NodeId) -> usize {
    usize::try_from(id.0 - 1).unwrap()
}

impl Cluster {
    /// Messages of a node travel, at most `count` to each of the others.
    pub(super) fn carry(&mut self, from: usize, count: usize) {
        let Some(node) = self.places[from].awake() else { return };
        for (to, message) in node.mail.drain(..) {
            self.links.entry((from, at(to))).or_default().queue.push_back(message);
        }
        let transfer = node.transfers.pop_front();
        let probe = node.probes.pop_front();
        for to in (0..self.places.len()).filter(|to| *to != from) {
            if self.is_silent(from, to) {
                continue;
            }
            for _ in 0..count {
                let Some(mut message) = self.links.entry((from, to)).or_default().queue.pop_front() else {
                    break;
                };
                if let (Message::AppendEntries(append), Kind::Released) = (&mut message, self.places[to].kind)
                {
                    append.tag = None;
                    // As in a real channel.
                    if append.entries.iter().any(needs_parts) {
                        let id = self.places[to].id;
                        let node = self.places[from].node.as_mut().unwrap();
                        node.core.handle_send_failed(id, node.now);
                        node.collect();
                        continue;
                    }
                }
                let mut bytes = Vec::new();
                encode(&message, &mut bytes).unwrap();
                self.deliver(from, to, &bytes);
            }
        }
        if let Some(job) = transfer {
            self.send_snapshot(from, &job);
        }
        if let Some((probe, leader)) = probe {
            self.probe(from, at(leader), probe);
        }
    }

    fn probe(&mut self, from: usize, to: usize, probe: u64) {
        let unknown = self.places[from].kind == Kind::Released || self.is_silent(from, to);
        let found = match () {
            () if unknown => Probed::Unknown,
            () if self.is_cut(from, to) || !self.leads(to) => Probed::Gone,
            () => Probed::Leads,
        };
        let node = self.places[from].node.as_mut().unwrap();
        node.core.handle_probed(probe, found, node.now);
        node.collect();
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
            SnapshotSource::open(&node.disk, job.page_file.as_deref(), job.wanted, None).map(|mut source| {
                let meta = source.meta.clone();
                let data_bytes = source.data_bytes;
                let head =
                    InstallSnapshot { term: job.term, meta, configuration_bytes: Vec::new(), data_bytes };
                let mut bytes = Vec::new();
                encode(&Message::InstallSnapshot(head), &mut bytes).unwrap();
                source.read_to_end(&mut bytes).unwrap();
                bytes
            });
        let lost = self.is_cut(from, to) || (self.below(4) == 0 && self.loses_snapshots);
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

    fn is_silent(&self, from: usize, to: usize) -> bool {
        self.places[to].paused || self.breaks.get(&(from, to)) == Some(&Break::Silent)
    }

    fn is_cut(&self, from: usize, to: usize) -> bool {
        self.places[to].paused || self.places[to].node.is_none() || self.breaks.contains_key(&(from, to))
    }

    pub(super) fn break_link(&mut self, from: usize, to: usize, kind: Break) {
        self.breaks.insert((from, to), kind);
        if kind == Break::Refuses {
            self.hang_up(|one, other| (one, other) == (from, to));
        }
    }

    pub(super) fn break_links(&mut self, one: usize, other: usize, kind: Break) {
        self.break_link(one, other, kind);
        self.break_link(other, one, kind);
    }

    /// Repairs all links of this node.
    pub(super) fn reconnect(&mut self, place: usize) {
        self.breaks.retain(|(from, to), _| place != *from && place != *to);
        self.misdirected.retain(|(from, _), _| place != *from);
    }

    fn connect(&mut self, from: usize, to: usize, meant: NodeId) -> Option<ConnectionId> {
        if self.is_cut(from, to) {
            return None;
        }
        let conn = ConnectionId(self.next_connection());
        let id = self.places[from].id;
        let sender = self.places[from].node.as_ref().filter(|_| self.places[from].kind != Kind::Released);
        let takes_parts = sender.map_or(TakesParts::Never, |node| node.core.takes_parts());
        let node = self.places[to].node.as_mut()?;
        let (word, request) = encode_connect(id, &address(id));
        node.core.handle_connected(conn);
        node.receive(conn, &word);
        node.receive(conn, &takes_parts.added_to(with_receiver(request, meant)));
        Some(conn).filter(|conn| !node.closed.contains(conn))
    }

    /// Bytes arrive on the connection for messages, or are lost.
    fn deliver(&mut self, from: usize, to: usize, bytes: &[u8]) {
        if self.misdirected.contains_key(&(from, to)) {
            return self.deliver_apart(from, to, bytes);
        }
        let meant = self.places[to].id;
        let is_open = |conn: &ConnectionId| {
            self.places[to].node.as_ref().is_some_and(|node| !node.closed.contains(conn))
        };
        let known = self.links.get(&(from, to)).and_then(|link| link.conn).filter(is_open);
        let Some(conn) = known.or_else(|| self.connect(from, to, meant)) else { return };
        self.links.entry((from, to)).or_default().conn = Some(conn);
        if let Some(node) = &mut self.places[to].node {
            node.receive(conn, bytes);
        }
    }

    /// Bytes arrive on a connection of their own.
    fn deliver_apart(&mut self, from: usize, to: usize, bytes: &[u8]) {
        let meant = self.places[to].id;
        let to = self.misdirected.get(&(from, to)).copied().unwrap_or(to);
        let Some(conn) = self.connect(from, to, meant) else { return };
        if let Some(node) = &mut self.places[to].node {
            node.receive(conn, bytes);
            node.core.handle_gone(conn, node.now);
            node.collect();
        }
    }

    /// The connections of these links end. A paused node notices it with the time of its pause.
    pub(super) fn hang_up(&mut self, ends: impl Fn(usize, usize) -> bool) {
        let (gone, kept): (BTreeMap<_, _>, _) =
            std::mem::take(&mut self.links).into_iter().partition(|((from, to), _)| ends(*from, *to));
        self.links = kept;
        for ((_, to), link) in gone {
            if let (Some(conn), Some(node)) = (link.conn, &mut self.places[to].node) {
                node.core.handle_gone(conn, node.now);
                node.collect();
            }
        }
    }
}
