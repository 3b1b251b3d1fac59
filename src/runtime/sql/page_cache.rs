//! When a connection frees the pages in SQLite's cache.

use super::SqlConn;
use crate::base::limits::IDLE_CACHE_BYTES_MAX;
use crate::sqlite::StmtId;

impl SqlConn {
    /// Any number of requests may wait for their clients or the lock, so none keeps its hot pages.
    pub(super) fn prepare_to_wait(&mut self) {
        if !self.control.holds_lock() {
            self.limit_cache(false);
            self.control.forget_visits();
        }
    }

    /// Releases hot pages, and a large cache unless its transaction `is_writing` and the memory budget allows it.
    pub(super) fn limit_cache(&mut self, is_writing: bool) {
        self.release_hot_pages(None);
        let excess = self.conn.cache_bytes().saturating_sub(IDLE_CACHE_BYTES_MAX);
        let wanted = if is_writing { excess } else { 0 };
        let fits = self.cache_share.as_mut().is_none_or(|share| share.keep(wanted));
        if wanted < excess || !fits {
            self.conn.release_cache();
        }
    }

    /// Frees hot pages, which count towards their limit only while a statement runs. A writer keeps them until it
    /// releases the lock. `ended` is the statement that has just been reset, if any.
    pub(super) fn release_hot_pages(&mut self, ended: Option<StmtId>) {
        if self.control.holds_lock() || !self.control.take_hot_pages() {
            return;
        }
        // Keeping page 1 takes a read. After a commit, that would make the reply wait for a leadership check.
        if ended.is_some_and(|id| self.conn.column_count(id) > 0 && !self.writes(id)) {
            self.conn.shrink_cache();
            // That may have pinned a newer version, of which the client sees nothing.
            self.control.take_read_seq();
        } else {
            self.conn.release_cache();
        }
    }
}
