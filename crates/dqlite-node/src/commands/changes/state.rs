//! The state directory: a replica, and the name of its database.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, bail};
use dqlite_replica::{Replica, ReplicaError};

use super::{Consumer, PositionLost};
use crate::files;

const REPLICA: &str = "replica";

/// The replica has only this database, so the positions of the replica say nothing about another.
const DATABASE: &str = "database";

/// The feed of a consumer that was killed needs a moment to notice. The next feed waits for the lock so often and so long.
const LOCK_TRIES: u32 = 60;
const LOCK_PAUSE: Duration = Duration::from_millis(50);

/// Opens or creates the directory. Its content matters only with `resumes`: otherwise a copy will replace that content.
pub fn open(directory: &Path, consumer: &Consumer, resumes: bool) -> anyhow::Result<Replica> {
    let (place, name_file) = (directory.join(REPLICA), directory.join(DATABASE));
    let opened = || {
        let journal_bytes = u64::from(consumer.journal) << 20;
        let replica = match lock(&place, journal_bytes).and_then(|replica| check_name(replica, &name_file)) {
            Err(error @ ReplicaError::Damaged) if resumes => bail!(PositionLost(error.to_string())),
            Err(ReplicaError::Damaged) => {
                files::remove(&place)?;
                lock(&place, journal_bytes)?
            }
            other => other?,
        };
        match fs::read(&name_file) {
            Ok(name) if name == consumer.database.as_bytes() => {}
            Ok(name) => bail!("the directory belongs to the database '{}'", String::from_utf8_lossy(&name)),
            Err(error) if error.kind() == ErrorKind::NotFound => {
                files::replace(&name_file, consumer.database.as_bytes(), 0o600)?;
            }
            Err(error) => bail!(error),
        }
        Ok(replica)
    };
    opened().with_context(|| format!("--state {}", directory.display()))
}

/// No checksum covers the name in the replica. With a damaged one the database would seem empty.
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
