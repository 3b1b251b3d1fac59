//! The work that waits for a thread. Within a lane the shapes take turns, so a crowd that repeats one statement does not hold up the
//! others. Work of one shape keeps the order of its arrival.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use crate::engine::ConnectionId;
use crate::runtime::sql::lane::{Lane, PerLane};

pub(super) struct Waiting<W> {
    pub conn: ConnectionId,
    pub shape: u64,
    pub work: W,
}

/// The order within a lane. Each shape gets one start in a round.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Position {
    round: u64,
    arrival: u64,
}

struct Queue<W> {
    waiting: BTreeMap<Position, Waiting<W>>,
    /// How much work of each shape waits.
    shapes: BTreeMap<u64, u64>,
    round: u64,
}

/// A client has at most one piece of work, so the limit on connections bounds these queues.
pub(super) struct Queues<W> {
    lanes: PerLane<Queue<W>>,
    clients: BTreeMap<ConnectionId, (Lane, Position)>,
    arrivals: u64,
}

impl<W> Default for Queue<W> {
    fn default() -> Self {
        Self { waiting: BTreeMap::new(), shapes: BTreeMap::new(), round: 0 }
    }
}

impl<W> Default for Queues<W> {
    fn default() -> Self {
        Self { lanes: PerLane::default(), clients: BTreeMap::new(), arrivals: 0 }
    }
}

impl<W> Queues<W> {
    pub(super) fn is_empty(&self) -> bool {
        self.clients.is_empty()
    }

    pub(super) fn has_work(&self, lane: Lane) -> bool {
        !self.lanes[lane].waiting.is_empty()
    }

    pub(super) fn push(&mut self, lane: Lane, waiting: Waiting<W>) {
        let queue = &mut self.lanes[lane];
        let alike = queue.shapes.entry(waiting.shape).or_default();
        *alike += 1;
        self.arrivals += 1;
        let position = Position { round: queue.round + *alike, arrival: self.arrivals };
        self.clients.insert(waiting.conn, (lane, position));
        queue.waiting.insert(position, waiting);
    }

    pub(super) fn has_shape(&self, lane: Lane, is_wanted: impl Fn(u64) -> bool) -> bool {
        self.lanes[lane].shapes.keys().any(|shape| is_wanted(*shape))
    }

    /// Among the wanted shapes, takes the work whose turn it is, or else the work that arrived last.
    pub(super) fn pop(
        &mut self,
        lane: Lane,
        takes_newest: bool,
        is_wanted: impl Fn(u64) -> bool,
    ) -> Option<Waiting<W>> {
        let queue = &mut self.lanes[lane];
        let mut wanted = queue.waiting.iter().filter(|(_, waiting)| is_wanted(waiting.shape));
        let (_, waiting) = if takes_newest {
            wanted.max_by_key(|(position, _)| position.arrival)?
        } else {
            wanted.next().inspect(|(position, _)| queue.round = position.round)?
        };
        let conn = waiting.conn;
        self.remove(conn)
    }

    /// Moves the client's work, if it has any.
    pub(super) fn move_client(&mut self, conn: ConnectionId, to: Lane) {
        if let Some(waiting) = self.remove(conn) {
            self.push(to, waiting);
        }
    }

    pub(super) fn move_shape(&mut self, shape: u64, from: Lane, to: Lane) {
        let queue = &self.lanes[from];
        if queue.shapes.contains_key(&shape) {
            let alike = queue.waiting.values().filter(|waiting| waiting.shape == shape);
            for conn in Vec::from_iter(alike.map(|waiting| waiting.conn)) {
                self.move_client(conn, to);
            }
        }
    }

    fn remove(&mut self, conn: ConnectionId) -> Option<Waiting<W>> {
        let (lane, position) = self.clients.remove(&conn)?;
        let queue = &mut self.lanes[lane];
        let waiting = queue.waiting.remove(&position)?;
        if let Entry::Occupied(mut alike) = queue.shapes.entry(waiting.shape) {
            *alike.get_mut() -= 1;
            if *alike.get() == 0 {
                alike.remove();
            }
        }
        Some(waiting)
    }
}
