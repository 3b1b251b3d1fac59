//! Lineage: which state of which archive a cluster was restored from.
//!
//! Only a plain restore has one. An operator who chooses a moment or a timeline leaves the other commits out on purpose.

use std::fmt;
use std::path::Path;

use dqlite_wire::follow::Position;

use crate::Store;

/// Limit for the length of a stored lineage.
const BYTES_MAX: usize = 8192;

/// The archived state from which a cluster was restored. Files and objects call it the *lineage*.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestoreOrigin {
    /// The identity of the restored cluster.
    pub cluster: u64,
    /// The timeline that was restored, and the position that the restore reached in it.
    pub source: u64,
    pub position: Position,
    /// The archive's URL or absolute path.
    pub location: String,
}

impl RestoreOrigin {
    /// The name of the lineage file in the restored node's directory.
    pub const FILE: &str = "archive-lineage";

    /// `None` if the node was not restored in this way, or its file cannot be read.
    pub fn of_directory(directory: &Path) -> Option<Self> {
        Self::parse(&dqlite_wire::read_small_file(&directory.join(Self::FILE)).ok()?)
    }

    /// What [`Self::publish`] has stored for this cluster.
    pub(crate) fn fetch(store: &dyn Store, cluster: u64) -> anyhow::Result<Option<Self>> {
        let found = store.read(&object_name(cluster), BYTES_MAX)?;
        Ok(found.and_then(|bytes| Self::parse(&bytes)).filter(|it| it.cluster == cluster))
    }

    /// Writes the lineage to the store. It is needed by the archivers of nodes that joined later and lack the file,
    /// and by a restore that finds no tables.
    pub(crate) fn publish(&self, store: &dyn Store) -> anyhow::Result<()> {
        store.create(&object_name(self.cluster), self.to_string().as_bytes()).map(drop)
    }

    /// The position of the restored state in the new cluster's log, which is the position of every restored node's
    /// first snapshot.
    pub(crate) fn start(&self) -> Position {
        Position::new(self.cluster, 1, 2)
    }

    /// Whether the restored state includes this entry of the source.
    pub(crate) fn includes(&self, entry: Position) -> bool {
        entry.index < self.position.index
            || (entry == self.position
                && (entry.check == self.position.check || entry.check.min(self.position.check) == 0))
    }

    fn parse(bytes: &[u8]) -> Option<Self> {
        let mut lines = std::str::from_utf8(bytes).ok()?.lines();
        let mut id = || u64::from_str_radix(lines.next()?, 16).ok();
        let cluster = id()?;
        let source = id()?;
        Some(Self {
            cluster,
            source,
            position: lines.next()?.parse().ok()?,
            location: lines.next()?.to_owned(),
        })
    }
}

/// The text of its file. Later releases may add lines.
impl fmt::Display for RestoreOrigin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{:016x}\n{:016x}\n{}\n{}", self.cluster, self.source, self.position, self.location)
    }
}

fn object_name(cluster: u64) -> String {
    format!("lineage/{cluster:016x}")
}
