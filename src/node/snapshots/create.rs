//! Snapshots of this node's databases: starts them, and handles their results. Another thread writes the
//! files.

use std::sync::Arc;

use crate::base::{Event, Index, NodeId, Time};
use crate::codec::membership::SnapshotMeta;
use crate::consensus::membership::Placed;
use crate::engine::DatabaseId;
use crate::node::core::Core;
use crate::node::effect::{Effect, SnapshotForm, SnapshotJob};
use crate::pages::{PageStore, View};

impl Core {
    /// The requested snapshot is installed, or failed.
    pub fn handle_snapshot(&mut self, result: Result<(), String>, now: Time) {
        let Some((meta, trailing)) = self.snapshot_in_flight.take() else { return };
        let (index, term) = (meta.index, meta.term);
        self.recorder.note(now, Event::SnapshotEnded, [index.0, u64::from(result.is_ok())]);
        self.space.handle_snapshot_ended(result.is_ok());
        match result {
            Ok(()) => {
                let keep_from = Index(index.0.saturating_sub(trailing).saturating_add(1));
                self.consensus.compact(meta, keep_from);
                self.schedule.handle_ended(Some((index, term)), now);
                self.counters.snapshots.taken += 1;
                self.consensus.handle_space_available();
            }
            Err(_) if index < self.schedule.covered() => {
                log::info!("the snapshot at {index} is not needed: one of the leader covers more");
                self.schedule.handle_overtaken();
            }
            Err(text) => {
                log::warn!("no snapshot at {index}, the log is not compacted: {text}");
                self.schedule.handle_ended(None, now);
                self.counters.snapshots.failed += 1;
            }
        }
        self.run_until_idle(now);
    }

    /// Number of log entries before the new snapshot that must stay; called right before the snapshot is
    /// installed. Entries after an older snapshot stay while a peer still receives that one.
    pub fn choose_trailing(&mut self) -> u64 {
        let Some((meta, trailing)) = &mut self.snapshot_in_flight else { return u64::MAX };
        if let Some(awaited) = self.consensus.first_awaited() {
            *trailing = (*trailing).max(meta.index.0.saturating_add(1).saturating_sub(awaited.0));
        }
        *trailing
    }

    pub(in crate::node) fn start_snapshot_if_due(&mut self) {
        let (index, term) = self.applied;
        if self.may_begin_snapshot() && self.schedule.is_due(index, term, self.databases.size()) {
            self.start_usual_snapshot();
        }
    }

    /// A peer needs this entry, which is only available in a snapshot.
    pub(in crate::node) fn make_snapshot_covering(&mut self, covering: Index, now: Time) {
        let (index, _) = self.applied;
        if covering <= index && self.wants_snapshot(false, now) {
            log::info!("a peer needs a snapshot from {covering} on: writing one at {index}");
            self.start_usual_snapshot();
        }
    }

    /// A snapshot was not sent, as far as is known. `unreadable`: this node cannot read it; then it writes
    /// another one.
    pub fn handle_snapshot_unsent(&mut self, to: NodeId, unreadable: bool, text: &str, now: Time) {
        if !unreadable {
            self.consensus.handle_snapshot_sent(to, Err(text.to_owned()));
            if self.take_table_damage() && self.wants_snapshot(false, now) {
                self.start_usual_snapshot();
            }
        } else {
            self.consensus.handle_snapshot_unreadable(to, text);
            if self.wants_snapshot(true, now) {
                let index = self.applied_index();
                log::warn!("the newest snapshot cannot be read, writing another one at {index}: {text}");
                self.start_usual_snapshot();
            }
        }
        self.run_until_idle(now);
    }

    /// False within a transaction: a node that starts from such a snapshot would apply its end without its
    /// beginning.
    pub(super) fn may_begin_snapshot(&self) -> bool {
        !self.stops && !self.applier.is_within_transaction()
    }

    /// Whether a snapshot that is not due may begin and would be of use. `again`: even at the index of the
    /// newest one.
    fn wants_snapshot(&self, again: bool, now: Time) -> bool {
        let (index, term) = self.applied;
        self.may_begin_snapshot() && self.schedule.is_wanted(index, term, again, now)
    }

    /// Forgets empty databases that no client of this node would close: other leaders have deleted them, or
    /// they were empty in a snapshot, or a leader's snapshot does not contain them.
    pub(in crate::node) fn forget_all_empty(&mut self) {
        let dbs: Vec<DatabaseId> = self.databases.iter().map(|(db, _)| db).collect();
        dbs.into_iter().for_each(|db| self.forget_if_empty(db));
    }

    fn start_usual_snapshot(&mut self) {
        self.start_snapshot(self.space.form(self.databases.size()));
    }

    pub(super) fn start_snapshot(&mut self, form: SnapshotForm) {
        self.forget_all_empty();
        let (index, term) = self.applied;
        let is_required = |store: &Arc<PageStore>| store.budget().wants_table(self.databases.size().bytes);
        if form == SnapshotForm::Table && !self.databases.page_store().is_some_and(is_required) {
            log::warn!(
                "disk space is short: the snapshot at {index} is a page table, which the C library cannot read"
            );
        }
        let databases = self
            .databases
            .iter()
            .map(|(_, state)| (state.database.name().to_vec(), state.database.pin(View::Committed)));
        let Placed { configuration, index: configuration_index } =
            self.consensus.committed_configuration().clone();
        let meta = SnapshotMeta { index, term, configuration, configuration_index };
        let job = SnapshotJob { meta: meta.clone(), form, databases: databases.collect() };
        let trailing = self.schedule.trailing(self.databases.size().bytes);
        self.space.handle_snapshot_started(form, self.databases.size());
        self.schedule.handle_started();
        self.snapshot_in_flight = Some((meta, trailing));
        self.effects.push_back(Effect::Snapshot(job));
    }
}
