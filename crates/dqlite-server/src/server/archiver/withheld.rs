//! The store of a copied directory whose original has the same archive. It refuses all requests until the node stops.
//!
//! A copy for a trial and a move to another disk look the same, even after the original has disappeared: it may be
//! unmounted, or put aside for a restore. So only a start takes the archive over.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::bail;
use dqlite::admin::LastWrites;
use dqlite_archive::Store;
use dqlite_archive::ownership::shell_word;
use dqlite_os::access::caller;

use crate::settings::{Home, LogEnd, Original};

pub struct WithheldStore {
    store: Arc<dyn Store>,
    original: Original,
    path: PathBuf,
    /// The original's machine, if that is not this one.
    machine: Option<String>,
    /// The copy's own directory.
    data: PathBuf,
    /// The original runs, or has run since it was copied. So this directory has not replaced it.
    is_proven_copy: AtomicBool,
}

impl WithheldStore {
    /// `path` is where the `original` of the directory `data` was found.
    pub fn new(store: Arc<dyn Store>, original: Original, path: PathBuf, data: &Path) -> Self {
        let machine =
            Home::of(data).and_then(|own| original.home.machine_apart_from(&own).map(str::to_owned));
        let data = std::path::absolute(data).unwrap_or_else(|_| data.to_owned());
        let store = Self { store, original, path, machine, data, is_proven_copy: AtomicBool::new(false) };
        store.inspect_original();
        store
    }

    /// Why the node archives nothing, with both remedies.
    pub fn reason(&self) -> String {
        let origin = match &self.machine {
            Some(machine) => {
                Some(format!("is a copy of {} on the machine {machine}, which has", self.path.display()))
            }
            None => {
                self.original.is_declared.then(|| "was recovered as a copy, and its original has".to_owned())
            }
        };
        if let Some(origin) = origin {
            return format!(
                "its directory {origin} the same archive. Give the copy another archive, or turn it off. If the copy \
                 replaces the original, stop that for good, run dqlite-node confirm --moved {}, and restart the node",
                shell_word(&self.data.to_string_lossy())
            );
        }
        let since = if self.original.is_successor {
            " Another node has run there since the copy was made."
        } else {
            ""
        };
        format!(
            "its directory is a copy of {}, which has the same archive.{since} Give the copy another archive, or turn it \
             off. If the copy replaces the original, rename or delete that, and restart the node",
            self.path.display()
        )
    }

    /// Whether the original has been seen to run since it was copied.
    pub fn is_proven_copy(&self) -> bool {
        self.is_proven_copy.load(Ordering::Relaxed)
    }

    /// Fails if the directory has commits of its own, and may have replaced its original. Those of a proven copy do not
    /// belong in the archive.
    pub fn check_stop(&self, last: LastWrites) -> anyhow::Result<()> {
        self.inspect_original();
        let has_commits = last.has_acknowledged
            || self.original.copied_at.is_some_and(|end| end.is_before(last.newest_entry.0));
        if has_commits && !self.is_proven_copy() { self.refuse() } else { Ok(()) }
    }

    /// Each refusal inspects the original, since the proof may be gone by the time of the stop.
    fn refuse<T>(&self) -> anyhow::Result<T> {
        self.inspect_original();
        bail!("this node archives nothing, since {}", self.reason())
    }

    /// This does not probe the original's lock, which could make its start fail.
    fn inspect_original(&self) {
        if self.is_proven_copy()
            || self.machine.is_some()
            || self.original.is_successor
            || self.original.home.is_gone()
            || Home::of(&self.data).is_some_and(|own| !own.differs_from(&self.original.home))
        {
            return;
        }
        let has_run = self.original.copied_at.is_some_and(|then| LogEnd::of(&self.path) > Some(then))
            || matches!(caller::open(&self.path), Ok(Some(_)));
        self.is_proven_copy.fetch_or(has_run, Ordering::Relaxed);
    }
}

impl Store for WithheldStore {
    fn create(&self, _: &str, _: &[u8]) -> anyhow::Result<bool> {
        self.refuse()
    }

    fn read(&self, _: &str, _: usize) -> anyhow::Result<Option<Vec<u8>>> {
        self.refuse()
    }

    fn list(&self, _: &str) -> anyhow::Result<Vec<String>> {
        self.refuse()
    }

    fn delete(&self, _: &[String]) -> anyhow::Result<()> {
        self.refuse()
    }

    fn describe(&self, name: &str) -> String {
        self.store.describe(name)
    }

    fn can_recover(&self) -> bool {
        false
    }
}
