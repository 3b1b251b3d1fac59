//! Drain: before a planned transfer of leadership, programs that run SQLite themselves finish their transactions.
//!
//! Such a transaction is lost if another program writes first on the next leader, and cannot be run again by
//! its library. So new writers wait from the request for a transfer until its end, and then begin on
//! whichever node leads. New readers continue while a transaction from before the request is open, since that
//! transaction may need them. Clients that send SQL are not held up. A leader's own removal or demotion
//! counts as a planned transfer. A leader that hands over because of its disk does not wait: there the
//! transactions may never finish.
//!
//! A node that stops while it leads drains in the same way, and never resumes.

use std::collections::BTreeMap;
use std::time::Duration;

use super::client::Client;
use super::context::Context;
use crate::base::limits::DRAIN_IDLE_MAX;
use crate::base::{NodeId, Role, Time};
use crate::codec::client::pages::{Access, PagesRequest};
use crate::consensus::membership::transfer_target;
use crate::engine::ConnectionId;
use crate::pages::WriterId;
use crate::session::{SessionEvent, Sql};

/// The longest total time that a transfer waits for transactions.
const DRAIN_MAX: Duration = Duration::from_secs(5);

/// A request to transfer leadership.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::node) enum PlannedTransfer {
    Client(ConnectionId, NodeId),
    /// The leader is to be demoted to this role, or removed if there is none.
    Resignation(ConnectionId, Option<Role>),
    Handover,
    /// Role management has found this better leader.
    Preferred(NodeId),
}

impl PlannedTransfer {
    /// The transfer that a client's request means for the leader `own`: a change that takes away its vote
    /// ends its leadership.
    pub fn of(conn: ConnectionId, request: &SessionEvent, own: NodeId) -> Option<Self> {
        match *request {
            SessionEvent::Transfer { id } => Some(Self::Client(conn, id)),
            SessionEvent::Assign { id, role } if id == own && role != Role::Voter => {
                Some(Self::Resignation(conn, Some(role)))
            }
            SessionEvent::Remove { id } if id == own => Some(Self::Resignation(conn, None)),
            _ => None,
        }
    }

    /// The client and its request; `None` if no client has asked.
    pub fn request(self, own: NodeId) -> Option<(ConnectionId, SessionEvent)> {
        match self {
            Self::Client(conn, id) => Some((conn, SessionEvent::Transfer { id })),
            Self::Resignation(conn, Some(role)) => Some((conn, SessionEvent::Assign { id: own, role })),
            Self::Resignation(conn, None) => Some((conn, SessionEvent::Remove { id: own })),
            Self::Handover | Self::Preferred(_) => None,
        }
    }
}

/// What follows when a stage of the drain has ended.
pub(in crate::node) enum DrainStep {
    /// The transactions have ended: these transfers begin.
    Transfer(Vec<PlannedTransfer>),
    /// The transfer has ended: programs continue.
    Resume,
}

#[derive(Debug, Default)]
pub(super) enum Drain {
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
    /// The node is stopping. There is no timer here: the stopping thread polls, and enforces the time limit.
    Stopping {
        admits_readers: bool,
    },
}

impl Drain {
    pub fn poll_timeout(&self) -> Option<Time> {
        match self {
            Self::None | Self::Stopping { .. } => None,
            Self::Waiting { check: at, .. } | Self::Transferring { until: at } => Some(*at),
        }
    }

    pub fn is_waiting(&self) -> bool {
        matches!(self, Self::Waiting { .. } | Self::Stopping { .. })
    }

    /// Whether the request has to wait: it begins a program's transaction.
    pub fn holds(&self, sql: &Sql) -> bool {
        let Sql::Pages(PagesRequest::Begin { access, .. }) = sql else { return false };
        match (self, access) {
            (Self::None, _)
            | (_, Access::Upgrade)
            | (
                Self::Waiting { admits_readers: true, .. } | Self::Stopping { admits_readers: true },
                Access::Read,
            ) => false,
            (Self::Waiting { .. } | Self::Transferring { .. } | Self::Stopping { .. }, _) => true,
        }
    }

    /// Whether a transfer has to wait for transactions. If so, [`Self::advance`] returns the transfer once
    /// they have ended.
    pub fn defers(
        &mut self,
        request: PlannedTransfer,
        clients: &BTreeMap<ConnectionId, Client>,
        node: &Context<'_>,
    ) -> bool {
        let wanted = if let PlannedTransfer::Client(_, id) = request { id } else { NodeId(0) };
        if transfer_target(node.consensus.configuration(), node.config.id(), wanted, |_| ()).is_err() {
            // The request is refused at once.
            return false;
        }
        match self {
            // A transfer to a preferred leader is dropped in favour of any other transfer.
            Self::Waiting { requests, .. } => {
                requests.push(request);
                requests.retain(|it| !matches!(it, PlannedTransfer::Preferred(_)));
            }
            Self::None if node.replica.is_ready() => {
                let until = node.now.after(DRAIN_MAX);
                *self = match programs_busy_until(until, true, clients, node) {
                    Some(check) => {
                        Self::Waiting { requests: vec![request], admits_readers: true, check, until }
                    }
                    None => Self::transferring(node),
                };
            }
            Self::None | Self::Transferring { .. } | Self::Stopping { .. } => {}
        }
        self.is_waiting()
    }

    /// Holds new transactions until the node stops. Returns whether open ones are still worth waiting for.
    pub fn defers_stop(&mut self, clients: &BTreeMap<ConnectionId, Client>, node: &Context<'_>) -> bool {
        if !node.replica.is_ready() {
            return false;
        }
        let is_busy = |with_late_readers| {
            programs_busy_until(node.now.after(DRAIN_MAX), with_late_readers, clients, node).is_some()
        };
        *self = Self::Stopping { admits_readers: is_busy(false) };
        is_busy(true)
    }

    /// Checks whether the transactions or the transfer have ended.
    pub fn advance(
        &mut self,
        clients: &BTreeMap<ConnectionId, Client>,
        node: &Context<'_>,
    ) -> Option<DrainStep> {
        match self {
            Self::None | Self::Stopping { .. } => None,
            Self::Waiting { requests, admits_readers, check, until } => {
                let early = programs_busy_until(*until, false, clients, node);
                let busy = early.or_else(|| programs_busy_until(*until, true, clients, node));
                if let Some(busy) = busy
                    && node.replica.is_ready()
                {
                    *admits_readers = early.is_some();
                    *check = busy;
                    return None;
                }
                let requests = std::mem::take(requests);
                *self = Self::transferring(node);
                Some(DrainStep::Transfer(requests))
            }
            Self::Transferring { until }
                if node.now < *until && node.replica.is_ready() && !node.consensus.takes_proposals() =>
            {
                None
            }
            Self::Transferring { .. } => {
                *self = Self::None;
                Some(DrainStep::Resume)
            }
        }
    }

    fn transferring(node: &Context<'_>) -> Self {
        Self::Transferring { until: node.now.after(node.consensus.transfer_timeout()) }
    }
}

/// The deadline for open transactions, assuming that their clients send nothing more. `None` if it has
/// passed.
fn programs_busy_until(
    limit: Time,
    with_late_readers: bool,
    clients: &BTreeMap<ConnectionId, Client>,
    node: &Context<'_>,
) -> Option<Time> {
    let busy_until = |(conn, client): (&ConnectionId, &Client)| {
        let last = client
            .last_pages_request()
            .filter(|last| (with_late_readers || !last.is_late_reader) && !client.has_queued())?;
        let db = client.database()?;
        if !client.is_idle() {
            return Some(limit);
        }
        // A pin proves an open read only if the program releases its version after each transaction.
        let pin = node.databases.get(db)?.database.kept_pin(WriterId(conn.0));
        let reads = last.releases && pin.is_some_and(|pin| pin.kept().is_some());
        (reads || node.holds_lock(*conn, db)).then(|| last.at.after(DRAIN_IDLE_MAX).min(limit))
    };
    clients.iter().filter_map(busy_until).max().filter(|until| node.now < *until)
}
