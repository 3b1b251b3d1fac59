//! Pages for clients that run SQLite themselves: begin, read, commit and end of their transactions.

use std::sync::Arc;

use super::{Job, SqlConn, StepOutcome, load};
use crate::base::{Index, PageNo, VersionSeq};
use crate::codec::client::delta::{ALL_BLOCKS, BLOCKS, Delta};
use crate::codec::client::pages::{Access, COMMIT_LOST, Leadership, PageSet, PagesRequest};
use crate::codec::client::{Failure, failure};
use crate::pages::{CommitDenied, CommitOutcome, Database, Page, Version, View, WriteLockError};
use crate::session::Reply;
use crate::vfs::{ClientFile, CommitError};

pub(super) fn denied(denied: CommitDenied) -> Failure {
    match denied {
        // Nothing of the transaction is in the log.
        CommitDenied::NotLeader | CommitDenied::LeadershipLost => failure::NOT_LEADER,
        CommitDenied::Full => failure::FULL,
        CommitDenied::FollowersFull
        | CommitDenied::NoDescriptors
        | CommitDenied::Damaged
        | CommitDenied::TooLarge { .. }
        | CommitDenied::Unwritten { .. }
        | CommitDenied::PageSize => Failure::new(u64::from(denied.code().unsigned_abs()), denied.to_string()),
    }
}

pub(super) fn commit_failure(error: CommitError) -> Failure {
    match error {
        CommitError::NoWriteLock => Failure::new(failure::EXEC_FAILED.code, "no write transaction is open"),
        CommitError::Denied(reason) => denied(reason),
        CommitError::Lost => COMMIT_LOST,
        CommitError::NoMemory => failure::NO_MEMORY,
        CommitError::Invalid(text) => Failure::new(failure::REQUEST_TYPE.code, format!("pages: {text}")),
    }
}

impl SqlConn {
    /// Runs a request for pages.
    pub(super) fn pages(&mut self, request: PagesRequest) -> StepOutcome {
        if self.conn.in_transaction() {
            let text = "pages: a transaction of SQL is open on this connection";
            return StepOutcome::Reply(Reply::Failure(Failure::new(failure::REQUEST_TYPE.code, text)));
        }
        let database = self.control.database();
        let who = self.control.who();
        let file = self.pages.get_or_insert_with(|| ClientFile::new(Arc::clone(database), who));
        let outcome = match request {
            PagesRequest::Begin { access, known, images_max, deltas, .. } => {
                let hidden = access == Access::Write { provisional: true };
                match begin(file, access) {
                    // The client accepts a version that may be lost: the reply need not wait.
                    // But it compiles statements for the committed schema, and cannot run them on another one.
                    Ok(()) if hidden && has_committed_schema(file) => {
                        file.control().take_read_seq();
                    }
                    Ok(()) => {}
                    Err(error) => return without_lock(error, request),
                }
                let known = known.map(|(instance, seq)| (instance, VersionSeq(seq)));
                let known = if access == Access::Upgrade { file.current() } else { known };
                // End the transaction on failure: the client considers it not begun, so it will not end it.
                begun(file, known, images_max, deltas).inspect_err(|_| file.end())
            }
            PagesRequest::Load(load) => {
                let writes = Access::Write { provisional: false };
                if let Err(error) = begin(file, if load.is_last() { writes } else { Access::Read }) {
                    return without_lock(error, PagesRequest::Load(load));
                }
                load::load(file, &mut self.loading, load, self.defensive)
            }
            PagesRequest::Read { pages } => read(file, &pages),
            PagesRequest::Stage { pages, images } => file
                .stage(&pages, &images)
                .map_err(commit_failure)
                .inspect(|()| self.work.pages_written += pages.len() as u64)
                .map(|()| Reply::Empty),
            PagesRequest::Commit { n_pages: 0, pages, keeps_lock: false, .. } if pages.is_empty() => {
                file.delete().map_err(commit_failure).and_then(|()| read(file, &[]))
            }
            PagesRequest::Commit { id, n_pages, pages, images, keeps_lock } => {
                let commit = if keeps_lock { ClientFile::flush } else { ClientFile::commit };
                commit(file, id, n_pages, &pages, &images)
                    .map_err(commit_failure)
                    .inspect(|()| self.work.pages_written += pages.len() as u64)
                    .and_then(|()| read(file, &[]))
            }
            PagesRequest::End => {
                // The reply waits for this version, since the client may report what it found there: for
                // example, that it had nothing to change.
                self.read = file.current().map(|(_, seq)| seq);
                file.end();
                Ok(Reply::Empty)
            }
            PagesRequest::Outcome { id, entry, .. } => match database.commit_outcome(id, Index(entry)) {
                CommitOutcome::Committed => Ok(Reply::Empty),
                // The reply waits for that version.
                CommitOutcome::UnderWay(version) => {
                    self.read = Some(version);
                    Ok(Reply::Empty)
                }
                CommitOutcome::Lost => Err(COMMIT_LOST),
                CommitOutcome::Unknown => {
                    let text = "the outcome of this commit is not known here: the node got a snapshot since";
                    Err(Failure::new(failure::BAD_ID.code, text))
                }
            },
        };
        StepOutcome::Reply(outcome.unwrap_or_else(Reply::Failure))
    }
}

/// The next step of a request that did not get the write lock.
fn without_lock(error: WriteLockError, request: PagesRequest) -> StepOutcome {
    match error {
        WriteLockError::Busy => StepOutcome::NeedsLock(Job::Pages(request)),
        WriteLockError::Stale => StepOutcome::Reply(Reply::Failure(failure::STALE_SNAPSHOT)),
        WriteLockError::Denied(reason) => StepOutcome::Reply(Reply::Failure(denied(reason))),
    }
}

fn begin(file: &mut ClientFile, access: Access) -> Result<(), WriteLockError> {
    match access {
        Access::Read => {
            file.read();
            Ok(())
        }
        Access::Write { .. } => file.write(),
        Access::Upgrade => file.upgrade(),
    }
}

/// Whether the current version has the schema of the newest committed one.
fn has_committed_schema(file: &mut ClientFile) -> bool {
    let committed = file.control().database().pin(View::Committed);
    file.version().is_some_and(|version| version.schema_cookie() == committed.schema_cookie())
}

pub(super) fn no_version() -> Failure {
    Failure::new(failure::INTERRUPTED.code, "interrupted: the version that was read is no longer kept")
}

/// The response to a begun transaction: what has changed since the client's version, with some images or deltas.
fn begun(
    file: &mut ClientFile,
    known: Option<(u64, VersionSeq)>,
    images_max: u64,
    takes_deltas: bool,
) -> Result<Reply, Failure> {
    let version = file.version().ok_or_else(no_version)?;
    let database = file.control().database();
    let known = known.filter(|(instance, _)| *instance == database.instance());
    // Ask even if the client knows no version: the first call makes the database record its changes.
    let from = known.map_or(version.seq(), |(_, seq)| seq);
    let changed = database.changed_between(from, version.seq());
    let changed = if known.is_some() { changed } else { None };
    if takes_deltas
        && let Some(pages) = &changed
        && let Some((images, deltas)) = as_deltas(database, from, &version, pages, images_max)
    {
        return send(file, &version, changed, images, deltas);
    }
    let fits = |pages: usize| pages as u64 <= images_max;
    let images = match &changed {
        Some(changed) if fits(changed.len()) => {
            changed.iter().copied().filter(|no| no.0 <= version.n_pages()).collect()
        }
        None if fits(version.n_pages() as usize) => (1..=version.n_pages()).map(PageNo).collect(),
        // Each commit changes page 1, and each transaction reads it.
        _ => Vec::from_iter((images_max > 0).then_some(PageNo(1))),
    };
    send(file, &version, changed, images, Vec::new())
}

/// Splits the pages that changed since version `from` into those that are sent whole, and deltas. `None` if together
/// they are larger than `images_max` images.
fn as_deltas(
    database: &Database,
    from: VersionSeq,
    version: &Version,
    changed: &[PageNo],
    images_max: u64,
) -> Option<(Vec<PageNo>, Vec<Delta>)> {
    let masks = database.changed_blocks(from, version.seq());
    let mut images = Vec::new();
    let mut deltas = Vec::new();
    let mut room = images_max * BLOCKS as u64;
    for &no in changed.iter().filter(|no| no.0 <= version.n_pages()) {
        let partly = masks.get(&no).copied().filter(|mask| *mask != ALL_BLOCKS).zip(version.held(no));
        // A delta's header counts as a block.
        let blocks = partly.map_or(ALL_BLOCKS.count_ones(), |(mask, _)| mask.count_ones() + 1);
        room = room.checked_sub(blocks.into())?;
        match partly {
            Some((mask, image)) => deltas.push(Delta::new(no, mask, image.as_slice())),
            None => images.push(no),
        }
    }
    Some((images, deltas))
}

/// Pages of the current version.
pub(super) fn read(file: &mut ClientFile, pages: &[PageNo]) -> Result<Reply, Failure> {
    let version = file.version().ok_or_else(no_version)?;
    let exists = |no: &PageNo| (1..=version.n_pages()).contains(&no.0);
    if let Some(missing) = pages.iter().find(|no| !exists(no)) {
        let text = format!("pages: expected a page from 1 to {}, found {}", version.n_pages(), missing.0);
        return Err(Failure::new(failure::REQUEST_TYPE.code, text));
    }
    send(file, &version, Some(Vec::new()), pages.to_vec(), Vec::new())
}

fn send(
    file: &ClientFile,
    version: &Version,
    changed: Option<Vec<PageNo>>,
    images: Vec<PageNo>,
    deltas: Vec<Delta>,
) -> Result<Reply, Failure> {
    let set = PageSet {
        instance: file.control().database().instance(),
        version: version.seq().0,
        // The node fills these in when the reply is sent: only then is the version committed.
        entry: 0,
        applied: 0,
        leader: Leadership::default(),
        digest: version.digest(),
        n_pages: version.n_pages(),
        page_size: version.page_size(),
        changed,
        images,
        deltas,
    };
    let image = |no: &PageNo| -> Result<Arc<[u8]>, Failure> {
        let page = version.read(*no).map_err(|_| failure::UNREADABLE)?;
        Ok(page.map_or_else(|| Page::zeroed(version.page_size()).shared(), |page| page.shared()))
    };
    let images = set.images.iter().map(image).collect::<Result<_, _>>()?;
    Ok(Reply::Pages { set: Box::new(set), images })
}
