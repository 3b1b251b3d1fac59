//! The transaction in parts that is being applied: its pages are staged until the entry that commits them.
//!
//! A leader proposes one such transaction at a time, and within its own term. So an entry of another term shows that
//! the transaction will never be committed.

use std::sync::Arc;

use crate::base::{Entry, Index, PageNo, Payload, Term};
use crate::codec::command::commits_parts;
use crate::engine::Databases;
use crate::pages::{ApplyError, Garbage, Page, StagedPages};

/// How far a transaction in parts has come.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartsProgress {
    pub database: Vec<u8>,
    /// Bytes of pages in the parts that are applied, and in all.
    pub done: u64,
    pub total: u64,
}

/// The content of one part.
pub(super) struct Part<'a> {
    pub(super) name: &'a [u8],
    /// The first part, unless it is this one.
    pub(super) first: Option<Index>,
    /// The number of pages in all parts.
    pub(super) count: u32,
    pub(super) pages: Vec<(PageNo, Page)>,
    /// The pages of all parts, if this node has proposed them.
    pub(super) own: Option<Arc<StagedPages>>,
}

#[derive(Debug, Default)]
pub(super) struct Parts {
    staging: Option<Staging>,
    /// The first part of the last transaction that this node gave up as the leader.
    abandoned: Option<(Index, Term)>,
}

#[derive(Debug)]
struct Staging {
    term: Term,
    indexes: Vec<Index>,
    pages: Arc<StagedPages>,
    /// `pages` is the leader's own set, which is complete and must not change.
    is_own: bool,
    progress: PartsProgress,
}

impl Parts {
    pub(super) fn is_staging(&self) -> bool {
        self.staging.is_some()
    }

    pub(super) fn progress(&self) -> Option<PartsProgress> {
        self.staging.as_ref().map(|staging| staging.progress.clone())
    }

    /// An entry of this term is about to be applied.
    pub(super) fn handle_term(&mut self, term: Term, databases: &mut Databases) {
        if self.staging.as_ref().is_some_and(|staging| staging.term != term) {
            self.end(databases);
        }
    }

    /// The leader has committed the versions of this entry itself.
    pub(super) fn handle_own_entry(&mut self, payload: &Payload, databases: &mut Databases) {
        if self.is_staging() && commits_parts(payload) {
            self.end(databases);
        }
    }

    pub(super) fn abandon(&mut self, first: (Index, Term), databases: &mut Databases) {
        self.abandoned = Some(first);
        if self.staging.as_ref().is_some_and(|it| (it.indexes.first(), it.term) == (Some(&first.0), first.1))
        {
            self.end(databases);
        }
    }

    fn end(&mut self, databases: &mut Databases) {
        let mut garbage = Garbage::default();
        self.staging.take().into_iter().for_each(|staging| garbage.note_staged(staging.pages));
        databases.note_garbage(garbage);
    }

    pub(super) fn stage(
        &mut self,
        entry: &Entry,
        part: Part<'_>,
        databases: &mut Databases,
    ) -> Result<(), ApplyError> {
        let Part { name, first, count, pages, own } = part;
        let db = databases.open(name);
        let Some(database) = databases.get(db).map(|state| Arc::clone(&state.database)) else {
            return Ok(());
        };
        let bytes = |pages: u64| pages * u64::from(database.page_size());
        if first.is_none() && self.abandoned != Some((entry.index, entry.term)) {
            self.end(databases);
            self.staging = Some(Staging {
                term: entry.term,
                indexes: Vec::new(),
                is_own: own.is_some(),
                pages: own.unwrap_or_else(|| database.stage()),
                progress: PartsProgress { database: name.to_vec(), done: 0, total: bytes(count.into()) },
            });
        }
        // A leader that has given a transaction up may take a snapshot between its parts. The later ones then have no
        // beginning here, and no commit follows them.
        let is_next =
            |it: &&mut Staging| it.indexes.first() == first.as_ref() && it.progress.database == name;
        let Some(staging) = self.staging.as_mut().filter(is_next) else { return Ok(()) };
        staging.indexes.push(entry.index);
        staging.progress.done += bytes(pages.len() as u64);
        if staging.is_own { Ok(()) } else { database.stage_pages(&staging.pages, pages) }
    }

    /// Returns the pages that a commit of the database `name` lists: `count` of them, in the parts at `indexes`.
    ///
    /// # Errors
    /// Other pages are staged. The text says what was expected and found.
    pub(super) fn finish(
        &mut self,
        name: &[u8],
        indexes: &[Index],
        count: u32,
    ) -> Result<Arc<StagedPages>, String> {
        let staging = self.staging.take().filter(|staging| staging.progress.database == name);
        let found = staging.as_ref().map_or((&[][..], 0), |it| (&it.indexes[..], it.pages.count()));
        let words = |(indexes, count): (&[Index], usize)| {
            let first = indexes.first().copied().unwrap_or_default();
            format!("{count} pages in {} parts from entry {first} on", indexes.len())
        };
        let expected = (indexes, count as usize);
        match &staging {
            Some(staging) if found == expected => Ok(Arc::clone(&staging.pages)),
            _ => Err(format!("expected {}, found {}", words(expected), words(found))),
        }
    }
}
