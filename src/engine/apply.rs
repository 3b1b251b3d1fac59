//! Applier: turns committed entries of other leaders, or from before a restart, into versions of the page
//! stores.
//!
//! It needs no connection and no SQLite call, and never waits for a client.

mod parts;

use std::fmt;
use std::sync::Arc;

use super::databases::Databases;
use crate::base::{CommitId, DecodeError, Entry, EntryKind, Index, PageNo, Term};
use crate::codec::command::{Command, Step, commit_ids, shared_frames};
use crate::pages::{Page, StagedPages};
use parts::Parts;
pub use parts::PartsProgress;

/// A committed command that could not be applied: the node must not continue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ApplyFailure {
    pub index: Index,
    /// The expected and the found value.
    pub reason: String,
}

impl fmt::Display for ApplyFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "cannot apply log entry {}: {}", self.index, self.reason)
    }
}

/// What this node has of an entry without reading it, since it has proposed the entry.
#[derive(Debug)]
pub enum Known {
    Nothing,
    /// The entry is a part of a transaction with these pages.
    Part(Arc<StagedPages>),
    /// The entry's versions are committed already.
    Versions,
}

/// Applies entries in log order, and collects the pages of a transaction that consists of several commands.
#[derive(Debug, Default)]
pub struct Applier {
    /// Pages of FRAMES commands without the commit flag, as very old releases wrote them; one list for all
    /// databases.
    unfinished: Vec<(PageNo, Page)>,
    parts: Parts,
}

impl Applier {
    /// Whether a transaction has begun and not ended: the databases then lack the pages of its applied
    /// entries.
    pub fn is_within_transaction(&self) -> bool {
        self.has_unfinished_frames() || self.parts.is_staging()
    }

    /// Whether the next FRAMES command would take pages of earlier ones.
    pub fn has_unfinished_frames(&self) -> bool {
        !self.unfinished.is_empty()
    }

    /// How far the transaction in parts has come, if there is one.
    pub fn progress(&self) -> Option<PartsProgress> {
        self.parts.progress()
    }

    /// Applies an entry of any kind. Pages that are parts of its payload are shared with the database, not copied.
    ///
    /// # Errors
    /// The command does not decode, or does not fit its database or the parts before it.
    pub fn apply(
        &mut self,
        databases: &mut Databases,
        entry: &Entry,
        known: Known,
    ) -> Result<(), ApplyFailure> {
        self.parts.handle_term(entry.term, databases);
        let own = match known {
            _ if entry.kind != EntryKind::Command => return Ok(()),
            Known::Versions => {
                self.parts.handle_own_entry(&entry.payload, databases);
                return Ok(());
            }
            Known::Part(pages) => Some(pages),
            Known::Nothing => None,
        };
        let payload = &entry.payload;
        if let Some(frames) = shared_frames(payload) {
            let shared = |(number, page): (PageNo, &Arc<[u8]>)| (number, Page::from(Arc::clone(page)));
            let pages = frames.pages.into_iter().map(shared).collect();
            let command = Pages { name: frames.filename, step: frames.step, pages, ids: commit_ids(payload) };
            return self.take(databases, entry, command, own);
        }
        let reason = |error: DecodeError| ApplyFailure { index: entry.index, reason: error.to_string() };
        match Command::decode(&payload.contiguous()).map_err(reason)? {
            Command::Open { .. } | Command::Checkpoint { .. } => Ok(()),
            Command::Undo { .. } => {
                self.unfinished.clear();
                Ok(())
            }
            Command::Frames(frames) => {
                let pages = frames.pages.iter().map(|(no, page)| (*no, Page::from_slice(page))).collect();
                let command = Pages { name: frames.filename, step: frames.step, pages, ids: Vec::new() };
                self.take(databases, entry, command, own)
            }
        }
    }

    /// The transaction whose first part is this entry will never be committed: its leader has given it up.
    pub fn abandon(&mut self, first: (Index, Term), databases: &mut Databases) {
        self.parts.abandon(first, databases);
    }

    fn take(
        &mut self,
        databases: &mut Databases,
        entry: &Entry,
        Pages { name, step, mut pages, ids }: Pages<'_>,
        own: Option<Arc<StagedPages>>,
    ) -> Result<(), ApplyFailure> {
        let failed = |error: &dyn fmt::Display| ApplyFailure {
            index: entry.index,
            reason: format!("database '{}': {error}", String::from_utf8_lossy(name)),
        };
        let staged = match step {
            Step::Unfinished => {
                self.unfinished.extend(pages);
                return Ok(());
            }
            Step::Part { first, count } => {
                let part = parts::Part { name, first, count, pages, own };
                return self.parts.stage(entry, part, databases).map_err(|error| failed(&error));
            }
            Step::Whole => {
                if self.has_unfinished_frames() {
                    pages = self.unfinished.drain(..).chain(pages).collect();
                }
                None
            }
            Step::Commit { parts, count } => {
                Some(self.parts.finish(name, &parts, count).map_err(|it| failed(&it))?)
            }
        };
        let db = databases.open(name);
        let Some(state) = databases.get(db) else { return Ok(()) };
        // Record the entry first: another thread must never see the new version paired with the old version's
        // entry.
        state.database.note_applied(entry.index, ids);
        let garbage = state.database.apply_staged(staged, pages).map_err(|error| failed(&error))?;
        databases.note_size(db);
        databases.note_garbage(garbage);
        Ok(())
    }
}

/// A command with pages.
struct Pages<'a> {
    name: &'a [u8],
    step: Step,
    pages: Vec<(PageNo, Page)>,
    ids: Vec<CommitId>,
}

#[cfg(test)]
mod tests;
