//! The store of a copied directory whose original has the same archive. It refuses all requests while that original
//! may still need the archive.
//!
//! A copy for staging and a move to another disk look the same at first. Only the original tells them apart, by running
//! again or by going away. A verdict lasts until the node stops, so staging never takes the archive over because
//! production has lost its disk meanwhile.

use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use anyhow::bail;
use dqlite_archive::Store;
use dqlite_os::access::caller;

use crate::settings::{LogEnd, Original};

/// What the original has proven about this directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The original runs, or has run since it was copied.
    Copied,
    /// The original is gone.
    Moved,
    /// The original could not be read at the start. It may run unnoticed, so its removal proves no move.
    Unreadable,
}

pub struct WithheldStore {
    store: Arc<dyn Store>,
    original: Original,
    path: PathBuf,
    verdict: OnceLock<Verdict>,
}

impl WithheldStore {
    /// `path` is where the `original` was found.
    pub fn new(store: Arc<dyn Store>, original: Original, path: PathBuf) -> Self {
        let verdict = if LogEnd::of(&path).is_some() { OnceLock::new() } else { Verdict::Unreadable.into() };
        Self { store, original, path, verdict }
    }

    /// Inspects the original, unless there is a verdict already.
    pub fn verdict(&self) -> Option<Verdict> {
        if let Some(known) = self.verdict.get() {
            return Some(*known);
        }
        let found = if self.original.home.is_gone() {
            Verdict::Moved
        } else if self.has_original_run() {
            Verdict::Copied
        } else {
            return None;
        };
        Some(*self.verdict.get_or_init(|| found))
    }

    /// Why the node archives nothing, with both remedies.
    pub fn reason(&self) -> String {
        let restart = match self.verdict() {
            Some(Verdict::Copied | Verdict::Unreadable) => ", and restart the node",
            Some(Verdict::Moved) | None => "",
        };
        format!(
            "its directory is a copy of {}, which has the same archive. Give the copy another archive, or turn it off. \
             If the copy replaces the original, rename or delete that{restart}",
            self.path.display()
        )
    }

    pub fn refuse<T>(&self) -> anyhow::Result<T> {
        bail!("this node archives nothing, since {}", self.reason())
    }

    /// This does not probe the original's lock, which could make its start fail.
    fn has_original_run(&self) -> bool {
        self.original.copied_at.is_some_and(|then| LogEnd::of(&self.path) > Some(then))
            || matches!(caller::open(&self.path), Ok(Some(_)))
    }

    fn released(&self) -> anyhow::Result<&dyn Store> {
        if self.verdict() == Some(Verdict::Moved) { Ok(self.store.as_ref()) } else { self.refuse() }
    }
}

impl Store for WithheldStore {
    fn create(&self, name: &str, bytes: &[u8]) -> anyhow::Result<bool> {
        self.released()?.create(name, bytes)
    }

    fn read(&self, name: &str, limit: usize) -> anyhow::Result<Option<Vec<u8>>> {
        self.released()?.read(name, limit)
    }

    fn list(&self, folder: &str) -> anyhow::Result<Vec<String>> {
        self.released()?.list(folder)
    }

    fn delete(&self, names: &[String]) -> anyhow::Result<()> {
        self.released()?.delete(names)
    }

    fn describe(&self, name: &str) -> String {
        self.store.describe(name)
    }
}
