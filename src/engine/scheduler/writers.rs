//! The writers that wait for a write lock. A writer's record is kept for a while after it has left the line,
//! so that it can get its position back.

use std::collections::{BTreeMap, VecDeque};

use super::ConnectionId;
use crate::base::{Time, limits};

#[derive(Clone, Copy, Debug)]
pub(super) struct Writer {
    pub conn: ConnectionId,
    /// The end of its busy timeout, and so its place in the line.
    pub deadline: Time,
    /// Set for a *short waiter*, whose own timeout is shorter than the busy timeout: the time when it gives
    /// up.
    pub gives_up_at: Option<Time>,
}

/// Why a writer that has left the line may get its place back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Absence {
    /// It has a grant, but the page store may refuse it.
    Granted,
    /// It has given up, and may try again until this time.
    GaveUp(Time),
}

#[derive(Debug, Default)]
pub(super) struct Writers {
    /// Sorted by deadline, which is the order of arrival.
    line: VecDeque<Writer>,
    /// The number of short waiters in the line. If it is zero, computing the next timeout needs no scan.
    short_waiters: usize,
    absent: BTreeMap<ConnectionId, (Writer, Absence)>,
}

impl Writers {
    pub fn waiting(&self) -> usize {
        self.line.len()
    }

    pub fn first_deadline(&self) -> Option<Time> {
        self.line.front().map(|writer| writer.deadline)
    }

    /// When the next short waiter gives up.
    pub fn short_wait_timeout(&self) -> Option<Time> {
        self.line.iter().filter_map(|writer| writer.gives_up_at).take(self.short_waiters).min()
    }

    /// Adds a writer at the end of the line. A short waiter that gave up a moment ago gets its old position
    /// back.
    pub fn push(&mut self, writer: Writer, now: Time) {
        let earlier = if writer.gives_up_at.is_some() { self.absent.remove(&writer.conn) } else { None };
        match earlier {
            Some((Writer { deadline, .. }, Absence::GaveUp(until))) if now <= until => {
                self.put_back(Writer { deadline, ..writer });
            }
            _ => self.insert(self.line.len(), writer),
        }
    }

    pub fn put_back(&mut self, writer: Writer) {
        self.insert(self.line.partition_point(|other| other.deadline < writer.deadline), writer);
    }

    fn insert(&mut self, place: usize, writer: Writer) {
        self.short_waiters += usize::from(writer.gives_up_at.is_some());
        self.line.insert(place, writer);
    }

    fn remove(&mut self, place: usize) -> Option<Writer> {
        self.line
            .remove(place)
            .inspect(|writer| self.short_waiters -= usize::from(writer.gives_up_at.is_some()))
    }

    pub fn refuse_first(&mut self) -> Option<ConnectionId> {
        self.remove(0).map(|writer| writer.conn)
    }

    pub fn grant_first(&mut self) -> Option<ConnectionId> {
        let writer = self.remove(0)?;
        self.absent.insert(writer.conn, (writer, Absence::Granted));
        Some(writer.conn)
    }

    /// Ends the grant of `conn`, if it has one.
    pub fn take_granted(&mut self, conn: ConnectionId) -> Option<Writer> {
        if !matches!(self.absent.get(&conn), Some((_, Absence::Granted))) {
            return None;
        }
        self.absent.remove(&conn).map(|(writer, _)| writer)
    }

    /// Removes the short waiters whose time is over.
    pub fn refuse_short_waiters(&mut self, now: Time, mut refuse: impl FnMut(ConnectionId)) {
        self.absent.retain(|_, (_, absence)| !matches!(*absence, Absence::GaveUp(until) if until < now));
        while let Some(place) = self.line.iter().position(|it| it.gives_up_at.is_some_and(|at| at <= now))
            && let Some(writer) = self.remove(place)
        {
            self.absent.insert(writer.conn, (writer, Absence::GaveUp(now.after(limits::WRITER_PLACE_KEPT))));
            refuse(writer.conn);
        }
    }

    pub fn forget(&mut self, conn: ConnectionId) {
        while let Some(place) = self.line.iter().position(|writer| writer.conn == conn) {
            self.remove(place);
        }
        self.absent.remove(&conn);
    }

    /// Frees the memory if there are no writers.
    pub fn shrink(&mut self) {
        if self.line.is_empty() && self.absent.is_empty() {
            *self = Self::default();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{ConnectionId, Time, Writer, Writers};

    #[test]
    fn the_line_frees_its_memory_once_nobody_can_come_back() {
        let conn = ConnectionId(1);
        let mut writers = Writers::default();
        writers.push(Writer { conn, deadline: Time(100), gives_up_at: None }, Time(0));
        writers.shrink();
        assert_eq!(writers.grant_first(), Some(conn));
        writers.shrink();
        assert!(writers.take_granted(conn).is_some());
        writers.shrink();
        assert_eq!(writers.line.capacity(), 0);
    }
}
