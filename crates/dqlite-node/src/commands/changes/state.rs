//! The state directory: a replica with its backlog, and the name of its database.
//!
//! On a used directory, a run must say where it starts. One without `--after` may still be a mistake. If it needs a new copy, the previous replica is kept until a run with
//! `--after` shows which one the consumer has followed. A process supervisor may repeat the mistaken run, so the
//! replica that `--after` last used is kept too.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use dqlite_archive::replica::{Replica, ReplicaError, Rewind};
use dqlite_wire::follow::Position;

use super::backlog::{self, LIMITS, Reader, Writer};
use super::{Consumer, PositionLost};
use crate::files;
use crate::terminal::warn;

const REPLICA: &str = "replica";
const PREVIOUS: &str = "replica-previous";
const RESUMED: &str = "replica-resumed";
const DELETED: &str = "replica-deleted";

/// Directories within a replica's, so that they move with it.
const BACKLOG: &str = "backlog";
const SCRATCH: &str = "scratch";

/// An empty file within the directory of the replica that `--after` has used.
const RESUMED_MARK: &str = "resumed";

/// The file with the database's name. The replica holds only that database, so its positions are not valid for another.
const DATABASE: &str = "database";

/// How often to retry the lock, and the pause in between. The previous feed needs a moment to notice that its consumer
/// was killed.
const LOCK_TRIES: u32 = 60;
const LOCK_PAUSE: Duration = Duration::from_millis(50);

/// The remedy for a run that does not say where it starts.
const NAME_THE_START: &str = "pass --after with the last position that the consumer has stored, --initial to print all \
                              rows again, or --from-now to skip the commits since then";

/// Where a run starts.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Origin {
    /// At a position that only the replica has.
    Replica,
    /// Where an option says, with a new copy if necessary.
    Named,
    /// At the present, which would skip commits unless the directory is new.
    Default,
}

/// A consumer's directory. Its open replica locks it.
#[derive(Clone, Copy)]
pub struct State<'a> {
    directory: &'a Path,
    consumer: &'a Consumer,
}

impl<'a> State<'a> {
    pub fn new(directory: &'a Path, consumer: &'a Consumer) -> Self {
        Self { directory, consumer }
    }

    /// The directory's name for error messages.
    pub fn name(self) -> String {
        format!("--state {}", self.directory.display())
    }

    /// Opens or creates the replica. A damaged one is emptied if the run has another origin.
    pub fn open(self, origin: Origin) -> anyhow::Result<Replica> {
        let name_file = self.directory.join(DATABASE);
        let database = self.consumer.database.as_bytes();
        let opened = || {
            let replica = match self.lock(REPLICA) {
                Err(error @ ReplicaError::Damaged) if origin != Origin::Named => {
                    bail!(PositionLost(error.to_string()))
                }
                Err(error @ ReplicaError::Damaged) => {
                    warn(format_args!("{}: {error}; a new copy replaces it", self.name()));
                    files::remove(&self.directory.join(REPLICA))?;
                    self.lock(REPLICA)?
                }
                other => other?,
            };
            match fs::read(&name_file) {
                Ok(name) if name == database => {}
                Ok(name) => {
                    bail!("the directory belongs to the database '{}'", String::from_utf8_lossy(&name))
                }
                Err(error) if error.kind() == ErrorKind::NotFound => {
                    files::replace(&name_file, database, 0o600)?
                }
                Err(error) => bail!(error),
            }
            if origin == Origin::Default {
                self.check_unused(&replica)?;
            }
            let Some(after) = self.consumer.after else { return Ok(replica) };
            self.choose(replica, after)
        };
        opened().with_context(|| self.name())
    }

    /// Returns an empty replica. If the given one has data, it is kept as the previous replica.
    pub fn renew(self, replica: Replica) -> anyhow::Result<Replica> {
        if replica.position().is_none() {
            files::remove(&self.directory.join(REPLICA).join(BACKLOG)).with_context(|| self.name())?;
            return Ok(replica);
        }
        if self.directory.join(PREVIOUS).join(RESUMED_MARK).try_exists().with_context(|| self.name())? {
            self.replace(RESUMED, PREVIOUS).with_context(|| self.name())?;
        }
        self.replace(PREVIOUS, REPLICA).with_context(|| self.name())?;
        files::remove(&self.directory.join(DELETED)).with_context(|| self.name())?;
        self.lock(REPLICA).with_context(|| self.name())
    }

    /// The backlog of the replica, whose newest state is at `position`.
    pub fn backlog(self, position: Position) -> anyhow::Result<(Writer, Reader)> {
        backlog::open(&self.directory.join(REPLICA).join(BACKLOG), position, LIMITS)
            .with_context(|| self.name())
    }

    /// A place for another copy, which the caller deletes.
    pub fn scratch(self) -> PathBuf {
        self.directory.join(REPLICA).join(SCRATCH)
    }

    fn check_unused(self, replica: &Replica) -> anyhow::Result<()> {
        // A run that was killed while it made a new copy leaves only the previous one.
        let is_used = replica.position().is_some() || self.directory.join(PREVIOUS).try_exists()?;
        ensure!(!is_used, "expected a new directory, found one that a feed has used: {NAME_THE_START}");
        Ok(())
    }

    /// The replica that has the consumer's position. If one has it, the others are deleted.
    fn choose(self, mut replica: Replica, after: Position) -> anyhow::Result<Replica> {
        files::remove(&self.scratch())?;
        let has_position = |replica: &Replica| matches!(replica.check_rewind(after), Ok(Rewind::Done));
        if !has_position(&replica) {
            let mut kept = [PREVIOUS, RESUMED].into_iter().filter(|name| self.directory.join(name).exists());
            let found = kept.find(|name| self.lock(name).is_ok_and(|other| has_position(&other)));
            let Some(name) = found else { return Ok(replica) };
            self.replace(REPLICA, name)?;
            replica = self.lock(REPLICA)?;
        }
        for name in [PREVIOUS, RESUMED, DELETED] {
            files::remove(&self.directory.join(name))?;
        }
        fs::write(self.directory.join(REPLICA).join(RESUMED_MARK), [])?;
        Ok(replica)
    }

    /// Replaces the replica `old` with `new`. `old` becomes [`DELETED`], since a half-deleted replica could not be opened.
    /// The caller deletes that once it is closed, which NFS requires.
    fn replace(self, old: &str, new: &str) -> io::Result<()> {
        let [old, new, deleted] = [old, new, DELETED].map(|name| self.directory.join(name));
        files::remove(&deleted)?;
        if old.try_exists()? {
            fs::rename(&old, &deleted)?;
        }
        fs::rename(new, old)
    }

    fn lock(self, name: &str) -> Result<Replica, ReplicaError> {
        let replica = lock(&self.directory.join(name), u64::from(self.consumer.journal) << 20)?;
        check_name(replica, &self.directory.join(DATABASE))
    }
}

/// Checks the replica's database name, which no checksum covers. If that were damaged, the database would seem empty.
fn check_name(replica: Replica, name_file: &Path) -> Result<Replica, ReplicaError> {
    let differs = |stored: Vec<u8>| replica.files().paths().any(|(name, _)| name != stored);
    if fs::read(name_file).is_ok_and(differs) { Err(ReplicaError::Damaged) } else { Ok(replica) }
}

fn lock(place: &Path, journal_bytes: u64) -> Result<Replica, ReplicaError> {
    for _ in 0..LOCK_TRIES {
        match Replica::open(place, journal_bytes) {
            #[expect(
                clippy::disallowed_methods,
                reason = "a lock on a file cannot be waited for with a deadline"
            )]
            Err(ReplicaError::InUse) => std::thread::sleep(LOCK_PAUSE),
            other => return other,
        }
    }
    Err(ReplicaError::InUse)
}
