//! State of one database.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::base::{PageNo, VersionSeq};
use crate::engine::forecast::Forecasts;
use crate::engine::scheduler::{ConnectionId, Timeouts, WriteQueue};
use crate::pages::{Database, View, WriterId, page1};

/// Stands for no connection: connections count from 1.
const NOBODY: WriterId = WriterId(0);

/// One database with its queue and its waiting replies.
#[derive(Debug)]
pub struct DatabaseState {
    /// The page store, which the connections share.
    pub database: Arc<Database>,
    pub queue: WriteQueue,
    pub forecasts: Forecasts,
    pub(super) held: VecDeque<(VersionSeq, ConnectionId)>,
    /// This database's contribution to the total size of all databases.
    pub(super) counted_bytes: u64,
}

impl DatabaseState {
    pub(super) fn new(database: Arc<Database>, timeouts: Timeouts) -> Self {
        let queue = WriteQueue::new(timeouts);
        let forecasts = Forecasts::default();
        Self { database, queue, forecasts, held: VecDeque::new(), counted_bytes: 0 }
    }

    /// Whether the database has only the initial page 1, as if it had just been created.
    pub fn is_new(&self) -> bool {
        let head = self.database.pin(View::Head);
        head.n_pages() == 1 && head.held(PageNo(1)).is_some_and(|first| page1::is_base(first.as_slice()))
    }

    /// Whether the database was deleted permanently: no uncommitted version could restore it.
    pub fn is_deleted(&self) -> bool {
        let version = self.database.pin(View::Committed);
        let marked = || version.held(PageNo(1)).is_some_and(|first| page1::is_marker(first.as_slice()));
        version.n_pages() == 1 && version.seq() == self.database.head_seq() && marked()
    }

    /// Size of the committed pages in bytes.
    pub fn committed_bytes(&self) -> u64 {
        self.database.pin(View::Committed).bytes()
    }

    /// Stops granting the write lock while too much is uncommitted or writers are held, and resumes afterwards.
    pub(super) fn pause_or_resume(&mut self, is_held: bool) {
        self.queue.set_paused(is_held || self.database.is_overloaded());
    }

    /// Sets which connection may take the page store's write lock: the queue's holder; any, when there is
    /// none; none, while the queue is paused.
    pub fn sync_grant(&self) {
        let who = match self.queue.holder() {
            Some(conn) => Some(WriterId(conn.0)),
            None if self.queue.is_paused() => Some(NOBODY),
            None => None,
        };
        self.database.grant_only(who);
    }
}
