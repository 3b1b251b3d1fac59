//! Where an archive's objects are. Their names are relative paths, with `/` between folders.

mod directory;
#[cfg(feature = "s3")]
mod s3;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use anyhow::ensure;

pub use directory::Directory;
#[cfg(feature = "s3")]
pub use s3::S3;

/// Objects that are written once. An error means that the store does not work now, and names the object.
pub trait Store: Send + Sync {
    /// Creates an object, whole and durably, unless one has this name. Returns whether it did. After an error the object
    /// may exist.
    fn create(&self, name: &str, bytes: &[u8]) -> anyhow::Result<bool>;

    /// The first `limit` bytes of an object, or `None` if it does not exist.
    fn read(&self, name: &str, limit: usize) -> anyhow::Result<Option<Vec<u8>>>;

    /// The objects and folders directly in a folder, by their last component. The top folder is `""`.
    fn list(&self, folder: &str) -> anyhow::Result<Vec<String>>;

    /// Deletes objects, which need not exist.
    fn delete(&self, names: &[String]) -> anyhow::Result<()>;

    /// The path or URL of an object or folder, for messages.
    fn describe(&self, name: &str) -> String;

    /// Whether a failed request may succeed later. If not, the first failure is reported as a problem.
    fn can_recover(&self) -> bool {
        true
    }
}

/// How long a remote store may fail before its caller learns of it.
#[derive(Clone, Copy)]
pub struct Patience {
    /// How long a request is repeated while the store is busy or unreachable.
    pub retry_for: Duration,
    /// How long a connection may be silent before its request counts as failed.
    pub silence: Duration,
    /// Warns the operator about a long wait, or an ignored setting.
    pub warn: fn(&str),
}

impl Patience {
    const BRIEF: Duration = Duration::from_secs(3);

    /// Short retries: an archiver must report an outage, and retries by itself.
    pub fn of_archiver(warn: fn(&str)) -> Self {
        Self { retry_for: Self::BRIEF, silence: Duration::from_secs(15), warn }
    }

    /// Long retries: a restore makes thousands of requests, and cannot resume.
    pub fn of_reader(warn: fn(&str)) -> Self {
        Self { retry_for: Duration::from_secs(120), ..Self::of_archiver(warn) }
    }
}

/// The error of a store that refuses conditional writes, with its location.
#[derive(Debug)]
pub struct Unconditional(pub String);

impl fmt::Display for Unconditional {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}: expected a store with conditional writes (If-None-Match), found one that refuses them",
            self.0
        )
    }
}

/// A store for work that can be interrupted between any two requests. Every request fails while `must_yield`
/// returns true, so the caller checks that condition before it reports an error.
pub(crate) struct Yielding<F> {
    store: Arc<dyn Store>,
    must_yield: F,
}

impl<F: Fn() -> bool + Send + Sync + 'static> Yielding<F> {
    pub fn wrap(store: &Arc<dyn Store>, must_yield: F) -> Arc<dyn Store> {
        Arc::new(Self { store: Arc::clone(store), must_yield })
    }

    fn store(&self) -> anyhow::Result<&dyn Store> {
        ensure!(!(self.must_yield)(), "the check was interrupted");
        Ok(self.store.as_ref())
    }
}

impl<F: Fn() -> bool + Send + Sync + 'static> Store for Yielding<F> {
    fn create(&self, name: &str, bytes: &[u8]) -> anyhow::Result<bool> {
        self.store()?.create(name, bytes)
    }

    fn read(&self, name: &str, limit: usize) -> anyhow::Result<Option<Vec<u8>>> {
        self.store()?.read(name, limit)
    }

    fn list(&self, folder: &str) -> anyhow::Result<Vec<String>> {
        self.store()?.list(folder)
    }

    fn delete(&self, names: &[String]) -> anyhow::Result<()> {
        self.store()?.delete(names)
    }

    fn describe(&self, name: &str) -> String {
        self.store.describe(name)
    }
}
