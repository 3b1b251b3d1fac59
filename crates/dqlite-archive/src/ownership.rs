//! Reads and writes the claims of a location. `decisions::claims` has their rules, and `unclaimed` those for archives of
//! releases 4 and 5. `survey` reads the location, `settle` claims it for a running cluster, and `choices` finds what
//! an operator must export.
//!
//! Claims and marks are only ever created, so they need no permission to delete.

mod choices;
mod settle;
mod survey;
pub(crate) mod unclaimed;

use std::path::Path;
use std::sync::Arc;

use anyhow::{bail, ensure};

use crate::replica::DatabaseFiles;
use dqlite_wire::follow::FollowEvent;

pub(crate) use self::choices::{conflict, export_of, given_up};
pub(crate) use self::settle::{Ancestry, Claimant, settle};
pub use self::survey::survey;
pub(crate) use self::survey::{Scope, survey_of};
pub use crate::decisions::claims::Ownership;
pub use crate::decisions::dispute::{Ambiguity, Dispute};
pub use crate::decisions::remedy::{Commands, Conflict, Export};
use crate::format::body::OBJECT_BYTES_MAX;
use crate::format::claim::Claim;
use crate::log::{self, Log};
use crate::{Archive, Decrypt, RestoreOrigin, Store, Target};
pub use dqlite_formats::protocol::health::shell_word;

const CLAIMS: &str = "claims";
const UNCONFIRMED: &str = "unconfirmed";
const CONFIRMED: &str = "confirmed";

const CHOOSE: &str = "choose with dqlite-node restore --timeline, or with that option of confirm, which also prints how to \
    save the commits of the others";

/// Makes the `chosen` timeline the owner, or by default the only one that awaits confirmation. Returns that
/// timeline, or `None` if none awaits it. Before any change, `announce` is called for each timeline that will be
/// abandoned.
pub fn confirm(
    store: &Arc<dyn Store>,
    chosen: Option<u64>,
    announce: impl FnMut(Export),
) -> anyhow::Result<Option<u64>> {
    let place = store.describe("");
    let ownership = survey(store)?;
    ensure!(ownership.timelines().len() > 0, "{place}: expected an archive, found none");

    let mut waiting = ownership.awaiting_confirmation();
    // Never choose a clone's branch by default: the operator may not know that the clone exists.
    waiting.retain(|id| !ownership.is_unconfirmed_branch(*id));
    let id = match (chosen, waiting.as_slice()) {
        (Some(id), _) | (None, &[id]) => id,
        (None, []) => return Ok(None),
        (None, all) => {
            bail!("{place} has several unconfirmed clusters: choose with --timeline among {all:016x?}")
        }
    };
    ensure!(
        ownership.timelines().any(|it| it == id),
        "{place} has no such timeline: dqlite-node history lists them"
    );

    // Announce first. The new claim accounts for these commits, so a later survey no longer finds that they
    // need an export.
    given_up(store, &ownership, id).into_iter().for_each(announce);
    // A retried request may have conflicted with its own first attempt.
    let is_owner = store_claim(store, &ownership, &ownership.claim_for(id, true))?
        || survey(store)?.dispute(id, id).is_none();
    ensure!(is_owner, "another cluster has claimed {place} just now: see dqlite-node history");

    if ownership.is_unconfirmed(id) {
        // Later claims would otherwise list the timeline as unconfirmed.
        store.create(&format!("{id:016x}/{CONFIRMED}"), &[])?;
    }
    Ok(Some(id))
}

/// Chooses the timeline for an unattended restore. Returns `None` only if the store has answered that there is
/// nothing to restore; any doubt about that is an error. `scratch` is a directory for temporary files, and `identity`
/// the key file.
pub fn to_continue(
    store: &Arc<dyn Store>,
    keys: Option<&Arc<dyn Decrypt>>,
    identity: Option<&str>,
    scratch: &Path,
) -> anyhow::Result<Option<Archive>> {
    let ownership = survey_of(store, Scope::Start)?;
    let is_empty = ownership.written().next().is_none();
    let owner = match ownership.owner() {
        Ok(Some(owner)) => owner,
        Ok(None) if is_empty => return Ok(None),
        Ok(None) => {
            return Ok(unclaimed::to_continue(store, keys, scratch)?.map(|it| it.chosen_by(ownership)));
        }
        Err(ambiguity) if is_empty => bail!("{ambiguity}: to begin empty, delete {}", store.describe(CLAIMS)),
        Err(ambiguity @ Ambiguity::BothAlive { owner, .. }) => {
            let commands = Commands { location: &store.describe(""), identity };
            bail!("{ambiguity}: {}", choices::for_start(store, &ownership, owner, commands));
        }
        Err(ambiguity) => bail!("{ambiguity}: {CHOOSE}"),
    };
    let archive = match open_with_tables(store, keys, owner, scratch)? {
        None => without_tables(store, keys, &ownership, owner, scratch)?,
        archive => archive,
    };
    Ok(archive.map(|it| it.chosen_by(ownership)))
}

/// Chooses what to restore if the owner has no tables. That is a valid state if the owner was restored from this
/// archive, or confirmed. Any other cluster may be empty because it lost its disks.
fn without_tables(
    store: &Arc<dyn Store>,
    keys: Option<&Arc<dyn Decrypt>>,
    ownership: &Ownership,
    owner: u64,
    scratch: &Path,
) -> anyhow::Result<Option<Archive>> {
    let others: Vec<u64> = ownership.written().filter(|id| *id != owner).collect();
    if others.is_empty() {
        return Ok(None);
    }
    let is_intended = ownership.is_confirmed(owner) || RestoreOrigin::fetch(store.as_ref(), owner)?.is_some();
    let waiting = ownership.awaiting_confirmation();
    for other in others.into_iter().filter(|id| !is_intended || waiting.contains(id)) {
        let has_tables = open_with_tables(store, keys, other, scratch)?.is_some();
        ensure!(!has_tables, "the owner, {owner:016x}, has no tables, but {other:016x} has: {CHOOSE}");
    }
    // Restore the empty state: a cluster that began empty could not claim a location with older tables.
    if is_intended {
        Archive::open(Arc::clone(store), keys.cloned(), Some(owner)).map(Some)
    } else {
        Ok(None)
    }
}

/// Probes for the objects that would most likely signal a change of ownership. It uses reads, because on S3 a
/// listing costs as much as twelve of them.
pub(crate) fn has_changed(store: &Arc<dyn Store>, known: &Ownership, own: u64) -> anyhow::Result<bool> {
    let record = |(timeline, number)| Log { store: Arc::clone(store), timeline }.record_name(number);
    let mut names = vec![claim_name(known.claim_number() + 1)];
    if let Some(next) = known.sign_of_life()
        && known.dispute(own, own).is_none()
    {
        names.push(record(next));
    }
    if known.is_unconfirmed(own) {
        names.push(format!("{own:016x}/{CONFIRMED}"));
    }
    for name in names {
        if store.read(&name, OBJECT_BYTES_MAX)?.is_some() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The number of the newest claim. That takes one request.
pub(crate) fn newest_claim(store: &dyn Store) -> anyhow::Result<Option<u64>> {
    Ok(log::numbered(&store.list(CLAIMS)?, 12).pop())
}

/// Keeps restores from considering a timeline. This must precede its first record.
pub(crate) fn mark_unconfirmed(store: &dyn Store, timeline: u64) -> anyhow::Result<()> {
    store.create(&format!("{timeline:016x}/{UNCONFIRMED}"), &[]).map(drop)
}

/// Returns false if another claim was made since `known` was read.
fn store_claim(store: &Arc<dyn Store>, known: &Ownership, claim: &Claim) -> anyhow::Result<bool> {
    debug_assert!(claim.end_of(claim.timeline).is_some(), "a claimant without an end would claim again");
    debug_assert_ne!(claim.previous, Some(claim.timeline), "a timeline does not succeed itself");
    if !claim.is_confirmed {
        survey::mark_overtaken_claimant(store.as_ref(), known)?;
    }
    store.create(&claim_name(known.claim_number() + 1), &claim.encode())
}

/// Whether the owner's newest base is encrypted. Without a clear owner, that of any timeline counts.
pub(crate) fn is_encrypted(store: &Arc<dyn Store>, known: &Ownership) -> anyhow::Result<bool> {
    let owner = known.owner().ok().flatten();
    for timeline in known.written().filter(|id| owner.is_none_or(|owner| owner == *id)) {
        let last =
            Log { store: Arc::clone(store), timeline }.header_below(known.end(timeline).next_record)?;
        if last.is_some_and(|last| last.base.keys != 0) {
            return Ok(true);
        }
    }
    Ok(false)
}

fn claim_name(number: u64) -> String {
    format!("{CLAIMS}/{number:012}")
}

/// A timeline that cannot be read is assumed to have tables.
fn may_have_tables(store: &Arc<dyn Store>, keys: Option<&Arc<dyn Decrypt>>, timeline: u64) -> bool {
    !matches!(open_with_tables(store, keys, timeline, &std::env::temp_dir()), Ok(None))
}

/// Opens one timeline, if a database has had more than its first page since the newest base. It reads only that far.
fn open_with_tables(
    store: &Arc<dyn Store>,
    keys: Option<&Arc<dyn Decrypt>>,
    timeline: u64,
    scratch: &Path,
) -> anyhow::Result<Option<Archive>> {
    let archive = Archive::open(Arc::clone(store), keys.cloned(), Some(timeline))?;
    let scratch = tempfile::Builder::new().prefix("dqlite-archive.").tempdir_in(scratch)?;
    let mut files = DatabaseFiles::open(&scratch.path().join("databases"))?;
    let mut replay = archive.replay(Target::Newest, None)?;
    while let Some(event) = replay.next_event(&files)? {
        if matches!(&event, FollowEvent::Pages(pages) if pages.iter().any(|(number, _)| number > 1)) {
            return Ok(Some(archive));
        }
        files.apply(&event)?;
    }
    Ok(None)
}
