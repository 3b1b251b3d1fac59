//! The commit point: a transaction gets the form that is replicated, is checked, and becomes the newest version.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::{Database, IN_PLACE_PAGES_MAX};
use crate::base::limits::GROUP_PAGES_MAX;
use crate::base::{CommitId, PageNo, VersionSeq};
use crate::pages::chain::{DiscardCause, Finished, advanced};
use crate::pages::entry_shape::EntryShape;
use crate::pages::{Changes, Version, WriterId, page1, pending_page};

impl Database {
    /// The commit point: makes the transaction the newest version, and returns it. It cannot fail. If the
    /// speculative versions were discarded just now, the returned version counts as discarded with them
    /// ([`Self::was_discarded`]), and no other connection sees it. So does a malformed transaction.
    ///
    /// Pass the pin by value: if no other connection holds the version, its nodes are reused.
    pub fn publish(&self, who: WriterId, pinned: Arc<Version>, changes: Changes) -> Arc<Version> {
        self.publish_finished(who, pinned, |pinned| finish(pinned, changes))
    }

    /// Like [`Self::publish`], for a client that may ask for the outcome by `id`.
    pub fn publish_as(
        &self,
        id: CommitId,
        who: WriterId,
        pinned: Arc<Version>,
        changes: Changes,
    ) -> Arc<Version> {
        self.publish_finished(who, pinned, |pinned| Finished { id: Some(id), ..finish(pinned, changes) })
    }

    /// The commit point of a transaction that deletes the database: an empty schema, in an entry of its own.
    pub fn publish_delete(&self, who: WriterId, pinned: Arc<Version>) -> Arc<Version> {
        self.publish_finished(who, pinned, |pinned| Finished {
            pages: vec![(PageNo(1), page1::marker(pinned.first()))],
            n_pages: 1,
            deletes: true,
            ..Finished::default()
        })
    }

    /// Whether this version was discarded because its transaction would have made a malformed log entry.
    pub fn was_malformed(&self, seq: VersionSeq) -> bool {
        self.chain().discard_cause(seq) == Some(DiscardCause::Malformed)
    }

    fn publish_finished(
        &self,
        who: WriterId,
        pinned: Arc<Version>,
        finish: impl FnOnce(&Version) -> Finished,
    ) -> Arc<Version> {
        let mut finished = finish(&pinned);
        #[cfg(test)]
        if SPOILS_NEXT.take() {
            finished.n_pages += 1;
        }
        let Finished { ref pages, n_pages, deletes, .. } = finished;
        let shape = EntryShape { page_size: self.page_size, before: pinned.n_pages, n_pages, deletes };
        if let Err(flaw) = shape.check(pages) {
            let name = self.name.escape_ascii();
            log::error!("a malformed transaction on database '{name}' was not committed: {flaw}");
            // The writer may have read a schema whose cookie the next change will use again.
            self.schema_epoch.fetch_add(1, Ordering::Release);
            return self.chain().refuse_malformed(&pinned);
        }
        if finished.pages.len() > GROUP_PAGES_MAX {
            finished.prepared = Some(finished.pages.clone());
        }
        let large = finished.pages.len() > IN_PLACE_PAGES_MAX || finished.staged.is_some();
        // Holding both versions also keeps the replaced pages from being freed under the mutex.
        let kept = large.then(|| (self.repinned(&pinned), Arc::clone(&pinned)));
        let built = kept.as_ref().map(|(base, _)| advanced(base, &finished));
        self.chain().publish(who, pinned, finished, built)
    }

    /// A seeded bug: the next transaction of this thread gets a wrong page count.
    #[cfg(test)]
    pub fn spoil_next_transaction() {
        SPOILS_NEXT.set(true);
    }
}

/// Converts the pages that SQLite wrote over `pinned` into the form that is stored and replicated.
fn finish(pinned: &Version, mut changes: Changes) -> Finished {
    changes.truncate(changes.n_pages.max(1));
    changes.remove(pending_page(pinned.page_size));
    changes.stage_rest();
    let Changes { mut pages, staged, n_pages } = changes;
    let written = pages.remove(&PageNo(1));
    let first = pinned.first();
    let stored = match &written {
        Some(written) => page1::normalise(written.as_slice(), first, n_pages),
        // SQLite writes page 1 in each transaction. If it ever does not, the page count must still be
        // replicated.
        None if n_pages != pinned.n_pages => page1::normalise(first, first, n_pages),
        None => None,
    };
    let pages = stored.map(|page| (PageNo(1), page)).into_iter().chain(pages).collect();
    Finished { pages, staged: staged.filter(|staged| staged.count() > 0), n_pages, ..Finished::default() }
}

#[cfg(test)]
thread_local! {
    static SPOILS_NEXT: std::cell::Cell<bool> = const { std::cell::Cell::new(false) };
}
