//! Log scrub: reads every batch of a running node's segments, and compares it with its checksums.

use std::collections::BTreeMap;

use super::{Found, Segments, TRIES};
use crate::base::{Index, LogReadError};
use crate::disk::Disk;
use crate::storage::snapshots::complete_snapshots;

/// Returns the damage among the entries up to `durable`, which are committed and on disk. Entries up to `snapshot` may
/// have been deleted. But from `oldest` on, where the node's log began, that must not leave a gap.
///
/// # Errors
/// The log could not be checked.
pub fn scrub_log<D: Disk>(
    disk: &mut D,
    oldest: Index,
    snapshot: Index,
    durable: Index,
) -> Result<Vec<String>, LogReadError> {
    // Closed segments never change, so each is read once.
    let mut read = BTreeMap::new();
    for _ in 0..TRIES {
        let before = Segments::list(disk)?;
        let mut damage = Vec::new();
        let listing = disk.list().map_err(|error| super::failed("list the data directory", &error))?;
        let mut next =
            complete_snapshots(&listing).iter().map(|it| it.index).fold(snapshot, Index::max).next();

        let mut after_previous = None;
        for (first, last, name) in before.closed.iter().filter(|(first, ..)| *first <= durable) {
            let expected = after_previous.unwrap_or(next);
            if *first > expected {
                damage.push(format!("log entries {expected} to {} are missing", first.prev()));
            }
            if *last >= oldest {
                after_previous = after_previous.max(Some(last.next()));
            }
            next = next.max(last.next());
            if !read.contains_key(name) {
                read.insert(name.clone(), check_segments(disk, [name], (*first, durable.min(*last)))?);
            }
            damage.extend(read.get(name).cloned().flatten());
        }

        // Without a closed segment, the open ones follow the snapshot.
        let open_from = if before.closed.is_empty() { next } else { before.open_from };
        if open_from > next && next <= durable {
            damage.push(format!("log entries {next} to {durable} are missing"));
        } else if !before.open.is_empty() || next <= durable {
            damage.extend(check_segments(
                disk,
                before.open.iter().map(|(_, name)| name),
                (open_from, durable),
            )?);
        }

        // What the writer has renamed or deleted meanwhile looks like damage.
        if damage.is_empty() || Segments::list(disk)? == before {
            return Ok(damage);
        }
    }
    Err(LogReadError {
        text: format!("the segments changed {TRIES} times while they were read"),
        is_transient: true,
    })
}

/// The first damage in consecutive segments that must have the entries from `next` to `last`.
fn check_segments<'a, D: Disk>(
    disk: &mut D,
    names: impl IntoIterator<Item = &'a String>,
    (mut next, last): (Index, Index),
) -> Result<Option<String>, LogReadError> {
    // This reader wants no entry, so it only verifies all batches.
    let mut reader = Found { entries: Vec::new(), next: Index(u64::MAX), last: Index(u64::MAX), part: None };
    for name in names {
        if next > last {
            break;
        }
        next = match reader.take(disk, name, next, true) {
            Ok((at, false)) if at <= last => {
                return Ok(Some(format!("log segment {name} is damaged at entry {at}")));
            }
            Ok((after, _)) => after,
            Err(unread) if unread.is_transient => return Err(unread),
            Err(unread) => return Ok(Some(format!("the log cannot be read: {}", unread.text))),
        };
    }
    Ok((next <= last).then(|| format!("log entries {next} to {last} are missing")))
}
