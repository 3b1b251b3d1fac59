//! Drain: before a planned transfer of leadership, programs that run SQLite themselves finish their transactions.
//!
//! Such a transaction is lost if another program writes first on the next leader, and cannot be run again by its
//! library. So new writers wait from the request for a transfer until its end, and then begin on whichever node leads.
//! New readers go on while a transaction from before the request is open, since that one may need them.
//! Clients that send SQL are not held up. A leader's own removal or demotion counts as a planned transfer. One that hands
//! over because of its disk does not wait: there the transactions may never finish.

use std::time::Duration;

use super::{Client, Queued, SqlState};
use crate::base::{NodeId, Role, Time};
use crate::codec::client::failure;
use crate::codec::client::pages::{Access, PagesRequest};
use crate::consensus::Change;
use crate::consensus::membership::transfer_target;
use crate::engine::ConnectionId;
use crate::node::core::Core;
use crate::pages::WriterId;
use crate::session::{SessionEvent, Sql};

/// How long a transfer waits for transactions in all.
const DRAIN_MAX: Duration = Duration::from_secs(5);

/// A transaction without a request for so long is not waited for: it may stay open for hours.
const SILENCE_MAX: Duration = Duration::from_secs(2);

/// A request to transfer leadership.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::node) enum PlannedTransfer {
    Client(ConnectionId, NodeId),
    /// The leader is to get this role without a vote, or to be removed.
    Resignation(ConnectionId, Option<Role>),
    Handover,
}

#[derive(Debug, Default)]
pub(in crate::node) enum Drain {
    #[default]
    None,
    /// The requests wait for transactions. These are checked again at `check`, at the latest.
    Waiting {
        requests: Vec<PlannedTransfer>,
        admits_readers: bool,
        check: Time,
        until: Time,
    },
    Transferring {
        until: Time,
    },
}

impl Drain {
    pub(in crate::node) fn poll_timeout(&self) -> Option<Time> {
        match self {
            Self::None => None,
            Self::Waiting { check: at, .. } | Self::Transferring { until: at } => Some(*at),
        }
    }

    pub(super) fn is_waiting(&self) -> bool {
        matches!(self, Self::Waiting { .. })
    }

    /// Whether the request has to wait: it begins a program's transaction.
    pub(super) fn holds(&self, sql: &Sql) -> bool {
        let Sql::Pages(PagesRequest::Begin { access, .. }) = sql else { return false };
        match (self, access) {
            (Self::None, _)
            | (_, Access::Upgrade)
            | (Self::Waiting { admits_readers: true, .. }, Access::Read) => false,
            (Self::Waiting { .. } | Self::Transferring { .. }, _) => true,
        }
    }
}

impl Core {
    /// Whether a transfer has to wait for transactions. Then its request is handled again after them.
    pub(in crate::node) fn defers_transfer(&mut self, request: PlannedTransfer, now: Time) -> bool {
        let wanted = if let PlannedTransfer::Client(_, id) = request { id } else { NodeId(0) };
        if transfer_target(self.consensus.configuration(), self.config.consensus.id, wanted, |_| ()).is_err()
        {
            // The request is refused at once.
            return false;
        }
        match &mut self.drain {
            Drain::Waiting { requests, .. } => requests.push(request),
            Drain::Transferring { .. } => return false,
            Drain::None => {
                if !self.is_ready() {
                    return false;
                }
                let until = now.after(DRAIN_MAX);
                let Some(check) = self.programs_busy_until(until, true, now) else {
                    self.hold_for_transfer(now);
                    return false;
                };
                self.drain = Drain::Waiting { requests: vec![request], admits_readers: true, check, until };
            }
        }
        true
    }

    /// As [`Self::defers_transfer`], for a change of members: one that takes this leader's vote ends its leadership.
    pub(in crate::node) fn defers_change(&mut self, conn: ConnectionId, change: &Change, now: Time) -> bool {
        let (id, role) = match *change {
            Change::Add { .. } | Change::Assign { role: Role::Voter, .. } => return false,
            Change::Assign { id, role } => (id, Some(role)),
            Change::Remove { id } => (id, None),
        };
        id == self.config.consensus.id && self.defers_transfer(PlannedTransfer::Resignation(conn, role), now)
    }

    /// Begins the transfer when the transactions have ended, and lets programs go on when it has. Returns whether it did.
    pub(in crate::node) fn advance_drain(&mut self, now: Time) -> bool {
        match std::mem::take(&mut self.drain) {
            Drain::None => return false,
            Drain::Waiting { requests, until, .. } => {
                let early = self.programs_busy_until(until, false, now);
                let check = early.or_else(|| self.programs_busy_until(until, true, now));
                if let Some(check) = check.filter(|_| self.is_ready()) {
                    self.drain = Drain::Waiting { requests, admits_readers: early.is_some(), check, until };
                    return false;
                }
                self.hold_for_transfer(now);
                requests.into_iter().for_each(|request| self.begin_transfer(request, now));
            }
            Drain::Transferring { until }
                if now < until && self.is_ready() && !self.consensus.takes_proposals() =>
            {
                self.drain = Drain::Transferring { until };
                return false;
            }
            Drain::Transferring { .. } => self.resume_programs(now),
        }
        true
    }

    fn hold_for_transfer(&mut self, now: Time) {
        self.drain = Drain::Transferring { until: now.after(self.config.consensus.election_timeout) };
    }

    fn begin_transfer(&mut self, request: PlannedTransfer, now: Time) {
        self.consensus.note_time(now);
        let id = self.config.consensus.id;
        let (conn, event) = match request {
            PlannedTransfer::Client(conn, id) => (conn, SessionEvent::Transfer { id }),
            PlannedTransfer::Resignation(conn, Some(role)) => (conn, SessionEvent::Assign { id, role }),
            PlannedTransfer::Resignation(conn, None) => (conn, SessionEvent::Remove { id }),
            PlannedTransfer::Handover => return self.handle_handover(now),
        };
        if self.clients.get(&conn).is_none_or(|it| it.gone) {
            return;
        }
        if self.is_leading() {
            self.handle_node_request(conn, event, now);
        } else {
            self.fail(conn, &failure::NOT_LEADER, now);
        }
    }

    /// After a lost leadership the requests have failed already.
    fn resume_programs(&mut self, now: Time) {
        for conn in self.all_clients() {
            let is_ready = self.is_ready();
            let is_held = |queued: &mut Queued| is_ready && matches!(queued, Queued::Sql(_));
            if let Some(Queued::Sql(sql)) =
                self.clients.get_mut(&conn).and_then(|it| it.queued.take_if(is_held))
            {
                self.run_sql(conn, sql, now);
            }
        }
    }

    /// Until when open transactions are waited for, if nothing more is heard of them. `None` if that is over.
    fn programs_busy_until(&self, limit: Time, with_late_readers: bool, now: Time) -> Option<Time> {
        let busy_until = |(conn, client): (&ConnectionId, &Client)| {
            let last = client
                .program
                .last_request()
                .filter(|last| (with_late_readers || !last.is_late_reader) && client.queued.is_none())?;
            let db = client.database?;
            if !matches!(client.sql, SqlState::Idle) {
                return Some(limit);
            }
            // Only of a program that releases its versions is it known that it still reads.
            let pin = self.databases.get(db)?.database.kept_pin(WriterId(conn.0));
            let reads = last.releases && pin.is_some_and(|pin| pin.kept().is_some());
            (reads || self.holds_lock(*conn, db)).then(|| last.at.after(SILENCE_MAX).min(limit))
        };
        self.clients.iter().filter_map(busy_until).max().filter(|until| now < *until)
    }
}
