//! Groups: finished transactions that become one log entry.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::entry_shape::EntryShape;
use super::{Page, StagedPages, pending_page};
use crate::base::{CommitId, PageNo, VersionSeq};

/// The changes of one finished transaction, kept until it is committed or discarded.
#[derive(Clone, Debug)]
pub(super) struct Record {
    pub(super) seq: VersionSeq,
    pub(super) counter: u64,
    /// Ascending, in stored form, none above `n_pages`.
    pub(super) pages: Vec<(PageNo, Page)>,
    /// The pages of a large transaction, of which `pages` has page 1 at most.
    pub(super) staged: Option<Arc<StagedPages>>,
    /// The page count before the transaction.
    pub(super) before: u32,
    pub(super) n_pages: u32,
    pub(super) deletes: bool,
    /// The client's ID for the commit.
    pub(super) id: Option<CommitId>,
    /// A copy of `pages` for the log entry, made in advance if the transaction is too large to share an entry.
    pub(super) prepared: Option<Vec<(PageNo, Page)>>,
}

impl Record {
    /// The number of its pages that are in memory.
    pub(super) fn count_held(&self) -> usize {
        self.pages.len() + self.staged.as_ref().filter(|it| !it.has_store()).map_or(0, |it| it.count())
    }
}

/// The pages of one log entry: one transaction, or several that commit or fail as one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Group {
    /// The newest version when the entry is committed.
    pub last_seq: VersionSeq,
    /// Stored images, ascending. If there are none, and none are staged, no entry is needed.
    pub pages: Vec<(PageNo, Page)>,
    /// The further pages of a large transaction, which is alone in its group and may need several entries.
    pub staged: Option<Arc<StagedPages>>,
    /// The page count afterwards.
    pub n_pages: u32,
    /// The number of its transactions that changed a page.
    pub transactions: u32,
    /// The clients' IDs for its commits.
    pub ids: Vec<CommitId>,
}

/// The group of a single record, which was checked when it was published.
pub(super) fn alone(record: &mut Record) -> Group {
    let pages = record.prepared.take().unwrap_or_else(|| record.pages.clone());
    let ids = record.id.into_iter().collect();
    let staged = record.staged.clone();
    let transactions = u32::from(!pages.is_empty() || staged.is_some());
    Group { last_seq: record.seq, pages, staged, n_pages: record.n_pages, transactions, ids }
}

/// How many pages fit a group.
pub(super) fn pages_max(page_size: u32, max_pages: usize, max_bytes: usize) -> usize {
    max_pages.min(max_bytes / page_size.max(1) as usize)
}

/// Merges as many records as the limits allow, at least one; none when there is none. An error says how the
/// result is malformed.
pub(super) fn merge<'a>(
    records: impl Iterator<Item = &'a Record>,
    page_size: u32,
    max_pages: usize,
) -> Option<Result<Group, String>> {
    let mut records = records.peekable();
    let first = records.next()?;
    let before = first.before;
    let mut floor = first.before.min(first.n_pages);
    let mut last = first;
    let mut pages: BTreeMap<PageNo, Page> = first.pages.iter().cloned().collect();
    let mut transactions = u32::from(!first.pages.is_empty());
    let mut ids = Vec::from_iter(first.id);

    // A deletion is an entry of its own: a node of the C library aborts when it finds it beside other pages.
    while let Some(next) = records.next_if(|next| !first.deletes && !next.deletes && next.staged.is_none()) {
        debug_assert!(next.seq > last.seq, "the newest image of a page must win");
        let added = next.pages.iter().filter(|(no, _)| !pages.contains_key(no)).count();
        if pages.len() + added > max_pages {
            break;
        }
        if next.n_pages < last.n_pages {
            let _above_the_end = pages.split_off(&PageNo(next.n_pages.saturating_add(1)));
        }
        pages.extend(next.pages.iter().cloned());
        floor = floor.min(next.n_pages);
        transactions = transactions.saturating_add(u32::from(!next.pages.is_empty()));
        ids.extend(next.id);
        last = next;
    }

    // A page that one transaction truncated, and that a later one did not write when it grew the database again, is all
    // zeros here. A follower sees only the merged entry, and would keep the old page.
    let regrown = floor.saturating_add(1)..=before.min(last.n_pages);
    for no in regrown.map(PageNo).filter(|no| *no != pending_page(page_size)) {
        pages.entry(no).or_insert_with(|| Page::zeroed(page_size));
    }

    let last_seq = last.seq;
    let n_pages = last.n_pages;
    let group =
        Group { last_seq, pages: pages.into_iter().collect(), staged: None, n_pages, transactions, ids };
    let shape = EntryShape { page_size, before, n_pages, deletes: last.deletes };
    Some(shape.check(&group.pages).map(|()| group))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_malformed_merge_is_an_error() {
        let record = |seq, n_pages| {
            let pages = vec![(PageNo(2), Page::zeroed(512))];
            Record {
                seq,
                counter: 1,
                pages,
                staged: None,
                before: n_pages,
                n_pages,
                deletes: false,
                id: None,
                prepared: None,
            }
        };
        let merged =
            |second| merge([record(VersionSeq(1), 3), record(VersionSeq(2), second)].iter(), 512, 9).unwrap();
        assert_eq!(merged(3).unwrap().transactions, 2);
        assert_eq!(merged(4).unwrap_err(), "expected page 1, since 3 pages became 4");
    }
}
