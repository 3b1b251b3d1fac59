//! Clients that run SQLite themselves, over pages of this node: whether it serves them, and how their requests
//! fit the queue of writers and the checks of reads.

use std::time::Duration;

use super::context::Context;
use crate::base::{Index, Time, VersionSeq};
use crate::codec::client::pages::{Access, COMMIT_LOST, Leadership, PagesRequest};
use crate::codec::client::{Failure, failure};
use crate::engine::DatabaseId;
use crate::engine::class::StatementClass;
use crate::engine::jobs::SqlRequest;
use crate::engine::scheduler::WriteQueue;
pub use crate::node::config::PagesAccess;
use crate::session::{Reply, Sql};

/// A request that copies more bytes of pages than this counts as long-running.
const SHORT_COPY_BYTES_MAX: usize = 256 << 10;

/// A program waits for the write lock in short attempts, between which its busy handler sleeps. An attempt that
/// follows a refusal within this time continues the same wait. Only the metrics depend on it.
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(1);

impl PagesAccess {
    /// Parses the value of the `pages` setting.
    pub fn parse(name: &str) -> Option<Self> {
        match name {
            "off" => Some(Self::Off),
            "read" => Some(Self::Read),
            "write" => Some(Self::Write),
            _ => None,
        }
    }

    /// Checks whether a node with this access accepts the request.
    pub(super) fn check(self, request: &PagesRequest, leads: bool) -> Result<(), Failure> {
        let refused = |text: &str| Err(Failure::new(failure::REQUEST_TYPE.code, text));
        match self {
            // Only a leader knows what can still be committed.
            _ if matches!(request, PagesRequest::Outcome { .. }) && !leads => Err(failure::NOT_LEADER),
            // Always allowed: neither request reveals a page, and a loaded file is validated.
            _ if matches!(request, PagesRequest::Load(_) | PagesRequest::Outcome { .. }) => Ok(()),
            Self::Off => refused(
                "this node serves no pages to programs: start it with LIBDQLITE_PAGES=write, or dqlite-node with --pages write",
            ),
            Self::Read if writes(request) => refused(
                "this node lets programs only read pages: start it with LIBDQLITE_PAGES=write, or dqlite-node with --pages write",
            ),
            Self::Read | Self::Write => Ok(()),
        }
    }
}

/// What the node knows of a client that runs SQLite itself.
#[derive(Debug, Default)]
pub(super) struct Program {
    last: Option<LastRequest>,
    /// The current request asks for the outcome of a commit that was made on another log than this node's.
    asks_of_other_log: bool,
    /// The program's last transaction began on a provisional version and accepts deltas, so other commits may
    /// be delayed for it. Deltas are required because programs that are answered together return in any
    /// order: without them, changes that exceed one response would cost extra round trips.
    autocommits: bool,
    /// The last reply has told it that its commit is lost.
    resumes_commit: bool,
    refused: Option<RefusedAttempts>,
}

/// A program's consecutive attempts that have not got the write lock.
#[derive(Clone, Copy, Debug)]
struct RefusedAttempts {
    since: Time,
    until: Time,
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

    pub(super) fn autocommits(&self) -> bool {
        self.autocommits
    }

    pub(super) fn resumes_commit(&self) -> bool {
        self.resumes_commit
    }

    /// A request for pages starts. `is_draining`: a transfer of leadership waits for other programs.
    pub(super) fn handle_request(&mut self, request: &PagesRequest, is_draining: bool, node: &Context<'_>) {
        let asks_of_other_log = matches!(request, PagesRequest::Outcome { entry, leader, .. } if is_of_other_log(*entry, *leader, node));
        let releases = match request {
            PagesRequest::Begin { releases, .. } => *releases,
            PagesRequest::Load(_) => false,
            PagesRequest::Read { .. }
            | PagesRequest::Stage { .. }
            | PagesRequest::Commit { .. }
            | PagesRequest::End
            | PagesRequest::Outcome { .. } => self.last.is_some_and(|last| last.releases),
        };
        let autocommits = match request {
            PagesRequest::Begin { access, deltas, .. } => {
                *deltas && *access == Access::Write { provisional: true }
            }
            PagesRequest::Read { .. } | PagesRequest::Stage { .. } | PagesRequest::Commit { .. } => {
                self.autocommits
            }
            PagesRequest::End | PagesRequest::Outcome { .. } | PagesRequest::Load(_) => false,
        };
        let is_late_reader = match request {
            PagesRequest::Begin { access, .. } => is_draining && *access == Access::Read,
            _ => self.last.is_some_and(|last| last.is_late_reader),
        };
        *self = Self {
            last: Some(LastRequest { at: node.now, releases, is_late_reader }),
            asks_of_other_log,
            autocommits,
            resumes_commit: false,
            refused: self.refused,
        };
    }

    /// A request that has waited `since` then does not get the write lock.
    pub(super) fn handle_refusal(&mut self, request: &SqlRequest, since: Time, now: Time) {
        // Without a time to wait, a program only takes a free lock for a write that may never come.
        if matches!(request, SqlRequest::Client(Sql::Pages(PagesRequest::Begin { wait, .. })) if !wait.is_zero())
        {
            self.refused = Some(RefusedAttempts { since: self.end_wait(since), until: now });
        }
    }

    /// Ends the wait whose last attempt began at `attempt`, and returns when its first one began.
    pub(super) fn end_wait(&mut self, attempt: Time) -> Time {
        let earlier = self.refused.take().filter(|it| attempt.since(it.until) <= RETRY_PAUSE_MAX);
        earlier.map_or(attempt, |it| it.since)
    }

    /// Adds to a reply with pages the range of log entries during which the database had this content.
    /// Another leader may have the same version under another number.
    ///
    /// A commit on another log is not reported as lost: it may have come here within a backup, without its
    /// id.
    pub(super) fn complete(&mut self, reply: &mut Reply, database: Option<DatabaseId>, node: &Context<'_>) {
        if let Reply::Pages { set, .. } = reply
            && let Some(state) = database.and_then(|db| node.databases.get(db))
        {
            set.entry = state.database.entry_of(VersionSeq(set.version)).0;
            set.applied = node.replica.applied_index().0;
            set.leader = leadership(node);
        } else if self.asks_of_other_log && *reply == Reply::Failure(COMMIT_LOST) {
            let text =
                "the outcome of this commit is not known here: the cluster was recovered or restored since";
            *reply = Reply::Failure(Failure::new(failure::BAD_ID.code, text));
        }
        self.resumes_commit = *reply == Reply::Failure(COMMIT_LOST);
    }
}

fn leadership(node: &Context<'_>) -> Leadership {
    Leadership { term: node.replica.applied().1.0, run: node.config.run() }
}

/// Whether a leader that had applied `entry` had another log than this node, which leads and has applied all that
/// its predecessors committed.
fn is_of_other_log(entry: u64, leader: Option<Leadership>, node: &Context<'_>) -> bool {
    let own = leadership(node);
    let differs = |leader: Leadership| {
        leader.term > own.term
            || (leader.term == own.term && leader.run != own.run)
            || node.consensus.term_at(Index(entry)).is_some_and(|term| term.0 != leader.term)
    };
    entry > node.replica.applied_index().0 || leader.is_some_and(differs)
}

/// Whether the request takes the write lock, or needs it.
fn writes(request: &PagesRequest) -> bool {
    match request {
        PagesRequest::Begin { access, .. } => *access != Access::Read,
        PagesRequest::Stage { .. } | PagesRequest::Commit { .. } => true,
        PagesRequest::Load(load) => load.is_last(),
        PagesRequest::Read { .. } | PagesRequest::End | PagesRequest::Outcome { .. } => false,
    }
}

/// The class of the request. A commit has the write lock, or fails.
pub(super) fn class(request: &PagesRequest) -> StatementClass {
    let writes = matches!(request, PagesRequest::Begin { .. } | PagesRequest::Load(_)) && writes(request);
    let copied = match request {
        PagesRequest::Stage { images, .. } | PagesRequest::Commit { images, .. } => images.len(),
        // The last part is followed by a check of all.
        PagesRequest::Load(load) if load.is_last() => usize::try_from(load.bytes).unwrap_or(usize::MAX),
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

/// The label that is shown for the request in place of an SQL text.
pub(super) fn label(request: &PagesRequest) -> &'static str {
    match request {
        PagesRequest::Begin { access: Access::Read, .. } => "(dqlite-run: begin read)",
        PagesRequest::Begin { .. } => "(dqlite-run: begin write)",
        PagesRequest::Read { .. } => "(dqlite-run: read pages)",
        PagesRequest::Stage { .. } | PagesRequest::Commit { .. } => "(dqlite-run: commit)",
        PagesRequest::End => "(dqlite-run: end)",
        PagesRequest::Outcome { .. } => "(outcome of a commit)",
        PagesRequest::Load(_) => "(dqlite-node load)",
    }
}

/// How long the client waits for the write lock, if it says so. SQLite does not repeat a refused upgrade, so
/// an upgrade that is blocked only by a paused queue waits for the queue to resume.
pub(super) fn wait(request: &SqlRequest, queue: &WriteQueue) -> Option<Duration> {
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
