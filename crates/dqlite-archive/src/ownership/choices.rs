//! Reads what the commands of `decisions::remedy` need to know about the timelines that a choice gives up.

use std::sync::Arc;

use super::{Commands, Conflict, Dispute, Export, Ownership};
use crate::format::header::RecordHeader;
use crate::log::Log;
use crate::{Store, time};

/// Describes the conflict over this timeline. Returns `None`, without any request, if a plain restore uses it.
pub fn conflict(store: &Arc<dyn Store>, known: &Ownership, timeline: u64, history: u64) -> Option<Conflict> {
    let dispute = known.dispute(timeline, history)?;
    let mut by_restore = match dispute {
        Dispute::BeganEmpty(owner) => given_up(store, known, owner.unwrap_or(timeline)),
        _ => Vec::new(),
    };
    // List this timeline even if it is empty: its first record may be stored before the next check.
    if matches!(dispute, Dispute::BeganEmpty(_)) && by_restore.iter().all(|it| it.timeline != timeline) {
        by_restore.push(export_of(store, known, timeline));
    }
    Some(Conflict {
        dispute,
        timeline,
        given_up: given_up(store, known, timeline),
        given_up_by_restore: by_restore,
    })
}

/// The exports for [`Ownership::given_up`].
pub fn given_up(store: &Arc<dyn Store>, known: &Ownership, owner: u64) -> Vec<Export> {
    known.given_up(owner).into_iter().map(|timeline| export_of(store, known, timeline)).collect()
}

/// A timeline that cannot be read now is listed anyway. Its export asks for the key if it needs one.
pub fn export_of(store: &Arc<dyn Store>, known: &Ownership, timeline: u64) -> Export {
    let log = Log { store: Arc::clone(store), timeline };
    let is_encrypted = last_record(&log, known)
        .is_some_and(|last| last.base.keys != 0 || log.has_mixed_keys(last.base.number).unwrap_or(false));
    Export { timeline, is_encrypted }
}

/// The advice to print when a starting node finds that other timelines have grown since the `owner` made its claim.
pub(super) fn for_start(
    store: &Arc<dyn Store>,
    known: &Ownership,
    owner: u64,
    commands: Commands<'_>,
) -> String {
    let choice = |timeline: u64| {
        commands.choice(timeline, &format!("{timeline:016x}"), &given_up(store, known, timeline))
    };
    let rivals = known.rivals(owner);
    if rivals.is_empty() {
        return format!("{owner:016x} is the later one: {}", choice(owner));
    }
    // The order of claims does not show which container started last, because a cluster claims when it first
    // writes.
    let mut text = "none continues the others, so choose one:".to_owned();
    for (number, timeline) in (1..).zip(rivals.into_iter().chain([owner])) {
        let last = last_record(&Log { store: Arc::clone(store), timeline }, known);
        let time = last.map_or("an unknown time".to_owned(), |last| time::show(last.to.time_us));
        text += &format!(" ({number}) {timeline:016x}, last written at {time}: {}", choice(timeline));
    }
    text
}

fn last_record(log: &Log, known: &Ownership) -> Option<RecordHeader> {
    log.header_below(known.end(log.timeline).next_record).ok()?
}
