//! Clients that run SQLite themselves, over pages of this node: whether it serves them, and how their requests
//! fit the queue of writers and the checks of reads.

use std::time::Duration;

use super::SqlState;
use crate::base::{Index, Prng, Time};
use crate::codec::client::pages::{Access, COMMIT_LOST, Leadership, PagesRequest};
use crate::codec::client::{Failure, failure};
use crate::engine::ConnectionId;
use crate::engine::class::StatementClass;
use crate::engine::jobs::SqlRequest;
use crate::engine::proposer::Proposal;
use crate::engine::scheduler::WriteQueue;
use crate::node::core::Core;
use crate::session::{Reply, Sql};

/// Copying more bytes of pages takes long.
const SHORT_COPY_BYTES_MAX: usize = 256 << 10;

/// What this node lets clients do with pages. A client that may write them can write anything into a database,
/// beyond the checks of SQL.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum PagesAccess {
    #[default]
    Off,
    Read,
    Write,
}

impl PagesAccess {
    /// The access with this name, as the setting has it.
    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        match name {
            "off" => Some(Self::Off),
            "read" => Some(Self::Read),
            "write" => Some(Self::Write),
            _ => None,
        }
    }
}

/// What the node knows of a client that runs SQLite itself.
#[derive(Debug, Default)]
pub(super) struct Program {
    last: Option<LastRequest>,
    /// The current request asks for the outcome of a commit that was made on another log than this node's.
    asks_of_other_log: bool,
    /// Its last transaction began as a single statement that commits by itself, and took deltas. Programs that are
    /// answered together return in any order: without deltas, more changes than fit a response would cost round trips.
    autocommits: bool,
}

/// A client's last request for pages.
#[derive(Clone, Copy, Debug)]
pub(super) struct LastRequest {
    pub(super) at: Time,
    /// The client has promised to release the version of this transaction.
    pub(super) releases: bool,
    /// The transaction only reads, and began while a transfer of leadership was waiting for others.
    pub(super) is_late_reader: bool,
}

impl Program {
    pub(super) fn last_request(&self) -> Option<LastRequest> {
        self.last
    }

    fn handle_request(
        &mut self,
        request: &PagesRequest,
        (asks_of_other_log, is_draining): (bool, bool),
        now: Time,
    ) {
        let releases = match request {
            PagesRequest::Begin { releases, .. } => *releases,
            PagesRequest::Load(_) => false,
            PagesRequest::Read { .. }
            | PagesRequest::Commit { .. }
            | PagesRequest::End
            | PagesRequest::Outcome { .. } => self.last.is_some_and(|last| last.releases),
        };
        let autocommits = match request {
            PagesRequest::Begin { access, deltas, .. } => {
                *deltas && *access == Access::Write { shows_no_row: true }
            }
            PagesRequest::Read { .. } | PagesRequest::Commit { .. } => self.autocommits,
            PagesRequest::End | PagesRequest::Outcome { .. } | PagesRequest::Load(_) => false,
        };
        let is_late_reader = match request {
            PagesRequest::Begin { access, .. } => is_draining && *access == Access::Read,
            _ => self.last.is_some_and(|last| last.is_late_reader),
        };
        *self = Self {
            last: Some(LastRequest { at: now, releases, is_late_reader }),
            asks_of_other_log,
            autocommits,
        };
    }
}

/// Whether the request takes the write lock, or needs it.
fn writes(request: &PagesRequest) -> bool {
    match request {
        PagesRequest::Begin { access, .. } => *access != Access::Read,
        PagesRequest::Commit { .. } => true,
        PagesRequest::Load(load) => load.file.is_some(),
        PagesRequest::Read { .. } | PagesRequest::End | PagesRequest::Outcome { .. } => false,
    }
}

/// The class of the request. A commit has the write lock, or fails.
pub(in crate::node) fn class(request: &PagesRequest) -> StatementClass {
    let writes = matches!(request, PagesRequest::Begin { .. } | PagesRequest::Load(_)) && writes(request);
    let copied = match request {
        PagesRequest::Commit { images, .. } => images.len(),
        PagesRequest::Load(load) => load.file.as_ref().map_or(0, Vec::len),
        PagesRequest::Begin { .. }
        | PagesRequest::Read { .. }
        | PagesRequest::End
        | PagesRequest::Outcome { .. } => 0,
    };
    StatementClass {
        writes,
        bounds: true,
        is_long: copied > SHORT_COPY_BYTES_MAX,
        ..StatementClass::default()
    }
}

/// How long the client waits for the write lock, if it says so. SQLite does not repeat a refused upgrade, so one that
/// only a pause of the queue holds up waits for its end.
pub(in crate::node) fn wait(request: &SqlRequest, queue: &WriteQueue) -> Option<Duration> {
    let is_only_paused = queue.is_paused() && queue.holder().is_none() && queue.waiting() == 0;
    match request {
        SqlRequest::Client(Sql::Pages(PagesRequest::Begin { access: Access::Upgrade, .. }))
            if is_only_paused =>
        {
            None
        }
        SqlRequest::Client(Sql::Pages(PagesRequest::Begin { wait, .. })) => Some(*wait),
        _ => None,
    }
}

impl Core {
    /// Lets clients read or write pages.
    pub fn set_pages_access(&mut self, access: PagesAccess) {
        self.pages_access = access;
        self.databases.set_takes_pages(access == PagesAccess::Write);
    }

    /// The next entry to propose. Commits may wait for that of a program whose statement needs none of them committed.
    pub(in crate::node) fn next_proposal(&mut self, now: Time) -> Option<Proposal> {
        let commits_soon = |conn| {
            let client = self.clients.get(&conn);
            client.is_some_and(|it| {
                it.program.autocommits && matches!(it.sql, SqlState::Idle | SqlState::Running)
            })
        };
        self.proposer.next(&mut self.databases, commits_soon, now)
    }

    /// Whether this node takes the request.
    pub(in crate::node) fn check_pages(&self, request: &PagesRequest) -> Result<(), Failure> {
        let refused = |text: &str| Err(Failure::new(failure::REQUEST_TYPE.code, text));
        match self.pages_access {
            // Only a leader knows what can still be committed.
            _ if matches!(request, PagesRequest::Outcome { .. }) && !self.is_leading() => {
                Err(failure::NOT_LEADER)
            }
            // Neither shows a page, and the file of a load is checked.
            _ if matches!(request, PagesRequest::Load(_) | PagesRequest::Outcome { .. }) => Ok(()),
            PagesAccess::Off => refused(
                "this node serves no pages to programs: start it with LIBDQLITE_PAGES=write, or dqlite-node with --pages write",
            ),
            PagesAccess::Read if writes(request) => refused(
                "this node lets programs only read pages: start it with LIBDQLITE_PAGES=write, or dqlite-node with --pages write",
            ),
            PagesAccess::Read | PagesAccess::Write => Ok(()),
        }
    }

    /// Notes in a reply with pages at which log entries the database had this content. Another leader may have the
    /// same version under another number.
    ///
    /// A commit on another log is not called lost: it may have come here within a backup, without its id.
    pub(in crate::node) fn complete_pages(&self, conn: ConnectionId, reply: &mut Reply) {
        let Some(client) = self.clients.get(&conn) else { return };
        if let Reply::Pages { set, .. } = reply
            && let Some(state) = client.database.and_then(|db| self.databases.get(db))
        {
            (set.entry, set.applied) = (state.database.entry_of(set.version), self.applied_index().0);
            set.leader = self.leadership();
        } else if client.program.asks_of_other_log && *reply == Reply::Failure(COMMIT_LOST) {
            let text =
                "the outcome of this commit is not known here: the cluster was recovered or restored since";
            *reply = Reply::Failure(Failure::new(failure::BAD_ID.code, text));
        }
    }

    fn leadership(&self) -> Leadership {
        Leadership { term: self.applied.1.0, run: Prng::new(!self.config.consensus.seed).next_u64() }
    }

    /// Whether a leader that had applied `entry` had another log than this node, which leads and has applied all that
    /// its predecessors committed.
    fn is_of_other_log(&self, entry: u64, leader: Option<Leadership>) -> bool {
        let own = self.leadership();
        let differs = |leader: Leadership| {
            leader.term > own.term
                || (leader.term == own.term && leader.run != own.run)
                || self.consensus.term_at(Index(entry)).is_some_and(|term| term.0 != leader.term)
        };
        entry > self.applied_index().0 || leader.is_some_and(differs)
    }

    /// A request for pages starts.
    pub(in crate::node) fn begin_pages(&mut self, conn: ConnectionId, request: &PagesRequest, now: Time) {
        let is_draining = self.drain.is_waiting();
        let asks_of_other_log = matches!(request, PagesRequest::Outcome { entry, leader, .. } if self.is_of_other_log(*entry, *leader));
        if let Some(client) = self.clients.get_mut(&conn) {
            client.program.handle_request(request, (asks_of_other_log, is_draining), now);
            client.lost_transaction &= request.continues_transaction();
        }
    }
}
