//! The statements that wait for a place. Each lane keeps the order of arrival, and the lanes take turns.

use std::collections::{BTreeMap, VecDeque};

use crate::engine::ConnectionId;
use crate::runtime::sql::lane::Lane;

/// A client has at most one item, so the limit on connections bounds these queues.
pub(super) struct Queues<T> {
    /// By lane and number of arrival.
    items: BTreeMap<(Lane, u64), (ConnectionId, T)>,
    clients: BTreeMap<ConnectionId, (Lane, u64)>,
    /// The lanes that have items. The first one has waited longest for its turn.
    turns: VecDeque<Lane>,
    arrivals: u64,
}

impl<T> Queues<T> {
    pub(super) fn new() -> Self {
        Self { items: BTreeMap::new(), clients: BTreeMap::new(), turns: VecDeque::new(), arrivals: 0 }
    }

    /// The lanes that have items, in the order of their turns.
    pub(super) fn lanes(&self) -> impl Iterator<Item = Lane> {
        self.turns.iter().copied()
    }

    pub(super) fn items(&self, lane: Lane) -> impl Iterator<Item = &(ConnectionId, T)> {
        self.items.range((lane, 0)..=(lane, u64::MAX)).map(|(_, item)| item)
    }

    pub(super) fn push(&mut self, lane: Lane, conn: ConnectionId, item: T) {
        if !self.turns.contains(&lane) {
            self.turns.push_back(lane);
        }
        self.arrivals += 1;
        self.clients.insert(conn, (lane, self.arrivals));
        self.items.insert((lane, self.arrivals), (conn, item));
    }

    /// Moves the client's item to the end of this lane, if it has one.
    pub(super) fn move_to(&mut self, lane: Lane, conn: ConnectionId) {
        if let Some(item) = self.remove(conn) {
            self.push(lane, conn, item);
        }
    }

    /// Takes the client's item out, which ends the turn of its lane.
    pub(super) fn remove(&mut self, conn: ConnectionId) -> Option<T> {
        let key @ (lane, _) = self.clients.remove(&conn)?;
        let (_, item) = self.items.remove(&key)?;
        self.turns.retain(|other| *other != lane);
        if self.items(lane).next().is_some() {
            self.turns.push_back(lane);
        }
        Some(item)
    }
}
