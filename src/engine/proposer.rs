//! Proposer: turns finished transactions into log entries. All transactions since the last proposal become
//! one FRAMES entry per database, with each page once. Large transactions enter the log one at a time, and entries of
//! other databases go between their parts.
//!
//! Invariant: proposals of one database enter the log in the order of its versions. Versions are committed in
//! log order, only by the very entry (index and term) that was proposed.

mod large;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use super::apply::Known;
use super::databases::{DatabaseId, Databases};
use super::scheduler::ConnectionId;
use crate::base::histogram::{Latencies, Latency};
use crate::base::{BrokenInvariant, Index, Payload, Term, Time, VersionSeq, limits};
use crate::codec::command::{encode_frames, with_commit_ids};
use crate::pages::{Database, PageError};
use large::{LargeTransaction, Next};
pub use large::{PartSizes, Splitting, StagedRead, StagedResult};

/// A group of transactions whose entry is not committed yet.
#[derive(Debug)]
struct InFlight {
    index: Index,
    term: Term,
    db: DatabaseId,
    seq: VersionSeq,
    transactions: u32,
    since: Time,
}

/// Proposals that are not committed yet.
#[derive(Debug, Default)]
pub struct Proposer {
    in_flight: VecDeque<InFlight>,
    /// Number of proposals in flight per database.
    counts: BTreeMap<DatabaseId, usize>,
    /// Time from proposal to commit, and the number of transactions.
    latency: Latency,
    committed: u64,
    /// A series of short statements is running.
    burst: bool,
    /// How often each database's finished transactions have waited for one more.
    waited: BTreeMap<DatabaseId, usize>,
    commit_delay: CommitDelay,
    /// A proposal that the log could not accept yet. It is retried before any other.
    held: Option<Proposal>,
    /// An entry in flight ends a transaction that an earlier leader left incomplete.
    undone: bool,
    /// Large transactions whose last entry is not proposed, in order. Later versions of their databases wait.
    large: VecDeque<LargeTransaction>,
}

/// A payload to propose, with the versions that it commits.
#[derive(Debug)]
pub struct Proposal {
    pub payload: Payload,
    db: DatabaseId,
    seq: VersionSeq,
    /// `None` for a part, which commits nothing.
    transactions: Option<u32>,
}

impl Proposer {
    /// The next payload to propose, if any. Each database may have a few in flight; later transactions share
    /// its next one, and one sync carries those of all databases. Versions that need no entry are committed
    /// here. During a series of short statements, transactions wait while another writer is about to run.
    /// They also wait briefly for a holder of the write lock that `commits_soon`, while others queue behind it.
    ///
    /// # Errors
    /// An invariant is broken, and nothing more may be proposed.
    pub fn next(
        &mut self,
        databases: &mut Databases,
        commits_soon: impl Fn(ConnectionId) -> bool,
        now: Time,
    ) -> Result<Option<Proposal>, BrokenInvariant> {
        let Some(proposal) = self.choose(databases, commits_soon, now)? else { return Ok(None) };
        match self.last_in_flight(proposal.db) {
            Some(last) if last >= proposal.seq => Err(BrokenInvariant::new(
                "entries enter the log in version order",
                format_args!("a version after {last}"),
                proposal.seq,
            )),
            _ => Ok(Some(proposal)),
        }
    }

    fn choose(
        &mut self,
        databases: &mut Databases,
        commits_soon: impl Fn(ConnectionId) -> bool,
        now: Time,
    ) -> Result<Option<Proposal>, BrokenInvariant> {
        // Later versions build on this one's pages, so their entries must not overtake it.
        if let Some(held) = self.held.take() {
            return Ok(Some(held));
        }

        while let Some(db) = databases.unproposed() {
            if self.large.iter().any(|large| large.db == db) {
                databases.note_proposed(db);
                continue;
            }
            if self.burst && databases.get(db).is_some_and(|state| state.queue.is_running()) {
                let waited = self.waited.entry(db).or_default();
                if *waited < limits::BURST_TRANSACTIONS_MAX {
                    *waited += 1;
                    databases.note_proposed(db);
                    continue;
                }
            }
            self.waited.remove(&db);

            let state = databases.get(db).filter(|state| state.queue.holder().is_some_and(&commits_soon));
            let (finished, queued) =
                state.map_or((0, 0), |state| (self.finished(db, &state.database), state.queue.waiting()));
            if self.commit_delay.waits(db, finished, queued, now) {
                databases.note_proposed(db);
                continue;
            }

            // A database with enough proposals in flight is checked again at its next commit.
            let flying = self.counts.get(&db).copied().unwrap_or(0);
            if flying < limits::PROPOSALS_IN_FLIGHT_MAX
                && let Some(proposal) = self.take(databases, db)?
            {
                return Ok(Some(proposal));
            }
            databases.note_proposed(db);
        }
        Ok(self.next_of_large())
    }

    fn next_of_large(&mut self) -> Option<Proposal> {
        let large = self.large.front_mut()?;
        let (db, seq) = (large.db, large.seq);
        Some(match large.next()? {
            Next::Part(payload) => Proposal { payload, db, seq, transactions: None },
            Next::Last(payload) => {
                self.large.pop_front();
                Proposal { payload, db, seq, transactions: Some(1) }
            }
        })
    }

    /// The staged pages to read next, for [`Self::handle_read`].
    pub fn poll_read(&mut self, splitting: impl FnOnce() -> Splitting) -> Option<StagedRead> {
        self.large.front_mut()?.poll_read(splitting)
    }

    /// # Errors
    /// The pages cannot be read, so their transaction can never be committed.
    pub fn handle_read(&mut self, read: StagedResult) -> Result<(), PageError> {
        match self.large.front_mut().filter(|large| (large.db, large.seq) == read.of) {
            Some(large) => read.pages.map(|pages| large.handle_read(pages)),
            None => Ok(()),
        }
    }

    /// Whether a large transaction is on its way into the log.
    pub fn has_large(&self) -> bool {
        !self.large.is_empty()
    }

    /// The database's last version that is proposed and not committed.
    fn last_in_flight(&self, db: DatabaseId) -> Option<VersionSeq> {
        // This avoids a search through the proposals of all other databases.
        self.counts.get(&db)?;
        self.in_flight.iter().rfind(|flying| flying.db == db).map(|flying| flying.seq)
    }

    /// The number of the database's transactions that are finished and not proposed.
    fn finished(&self, db: DatabaseId, database: &Database) -> u64 {
        database
            .head_seq()
            .0
            .saturating_sub(self.last_in_flight(db).unwrap_or_else(|| database.committed_seq()).0)
    }

    /// When transactions have waited long enough for others.
    pub fn poll_timeout(&self) -> Option<Time> {
        self.commit_delay.poll_timeout()
    }

    pub fn handle_timeout(&mut self, databases: &mut Databases, now: Time) {
        self.commit_delay.handle_timeout(now, |db| databases.note_ran(db));
    }

    /// Whether [`Self::next`] may return a proposal. A cheap check for the common idle case.
    pub fn may_have_next(&self, databases: &Databases) -> bool {
        self.held.is_some() || self.has_large() || databases.unproposed().is_some()
    }

    /// A series of short statements begins and lasts until [`Self::end_burst`].
    pub fn begin_burst(&mut self) {
        self.burst = true;
    }

    /// The series ends. Returns whether transactions had waited for this.
    pub fn end_burst(&mut self, databases: &mut Databases) -> bool {
        self.burst = false;
        let waited = !self.waited.is_empty();
        while let Some((db, _)) = self.waited.pop_first() {
            databases.note_ran(db);
        }
        waited
    }

    fn take(
        &mut self,
        databases: &mut Databases,
        db: DatabaseId,
    ) -> Result<Option<Proposal>, BrokenInvariant> {
        while let Some(database) = databases.get(db).map(|state| &state.database) {
            let bytes_max = limits::GROUP_PAGES_MAX * database.page_size() as usize;
            let Some(group) = database.take_group(limits::GROUP_PAGES_MAX, bytes_max) else { break };
            if let Some(staged) = group.staged {
                let pages = (group.pages, staged);
                let large =
                    LargeTransaction::new((db, group.last_seq), Arc::clone(database), pages, group.ids);
                self.large.push_back(large);
                break;
            }
            if !group.pages.is_empty() {
                let seq = group.last_seq;
                let transactions = Some(group.transactions);
                let pages = group.pages.into_iter().map(|(number, page)| (number, page.into_shared()));
                let payload = encode_frames(database.name(), database.page_size(), pages.collect());
                let payload = with_commit_ids(payload, &group.ids);
                return Ok(Some(Proposal { payload, db, seq, transactions }));
            }
            // No page has changed, so there is no entry: the version is committed or lost with the one before
            // it.
            match self.in_flight.iter_mut().rev().find(|flying| flying.db == db) {
                Some(flying) => flying.seq = group.last_seq,
                None => databases.commit_to(db, group.last_seq)?,
            }
        }
        Ok(None)
    }

    /// Whether [`Self::note_undone`] was called during this leadership.
    pub fn has_undone(&self) -> bool {
        self.undone
    }

    /// The log accepted the entry that ends an earlier leader's incomplete transaction.
    pub fn note_undone(&mut self) {
        self.undone = true;
    }

    /// Keeps a proposal that the log cannot accept until other entries are committed. [`Self::next`] returns
    /// it again.
    pub fn put_back(&mut self, proposal: Proposal) {
        self.held = Some(proposal);
    }

    /// The log accepted the proposal at this index and term.
    pub fn handle_proposed(&mut self, proposal: &Proposal, index: Index, term: Term, now: Time) {
        let &Proposal { db, seq, transactions, .. } = proposal;
        let Some(transactions) = transactions else {
            return self.large.front_mut().into_iter().for_each(|large| large.handle_proposed(index, term));
        };
        *self.counts.entry(db).or_default() += 1;
        self.in_flight.push_back(InFlight { index, term, db, seq, transactions, since: now });
    }

    /// The entry at `index` is committed. If it is the oldest in flight, its versions are committed too.
    /// Returns what the applier need not take from the entry's bytes.
    ///
    /// # Errors
    /// An invariant is broken, and the versions are not committed.
    pub fn handle_committed(
        &mut self,
        databases: &mut Databases,
        index: Index,
        term: Term,
        now: Time,
    ) -> Result<Known, BrokenInvariant> {
        let Some(oldest) = self.in_flight.front().filter(|it| it.index == index && it.term == term) else {
            let pages = self.large.front_mut().and_then(|large| large.handle_committed(index, term));
            return Ok(pages.map_or(Known::Nothing, Known::Part));
        };
        let db = oldest.db;
        databases.commit_entry(db, index, oldest.seq)?;
        self.latency.record(now.since(oldest.since));
        self.committed = self.committed.saturating_add(u64::from(oldest.transactions));
        self.in_flight.pop_front();
        if let Some(count) = self.counts.get_mut(&db) {
            *count -= 1;
            if *count == 0 {
                self.counts.remove(&db);
            }
        }
        databases.note_ran(db);
        Ok(Known::Versions)
    }

    /// Number of proposals in flight.
    pub fn in_flight(&self) -> usize {
        self.in_flight.len()
    }

    /// Number of committed transactions, and the time from the proposal of their entries to the commit.
    pub fn committed(&self) -> (u64, Latencies) {
        (self.committed, self.latency.read())
    }

    /// Leadership is lost: forgets the proposals in flight. Raft may still commit their entries. Returns the first
    /// part of a transaction that can never be committed now.
    pub fn clear(&mut self) -> Option<(Index, Term)> {
        self.in_flight.clear();
        self.counts.clear();
        self.waited.clear();
        self.commit_delay = CommitDelay::default();
        self.held = None;
        self.undone = false;
        std::mem::take(&mut self.large).front()?.beginning()
    }
}

/// How long a commit waits for others. The event loop's timers are no finer.
pub const DELAY_MAX: Duration = Duration::from_millis(1);

/// Commit delay: while programs queue for the write lock, their commits wait for each other and share one entry and
/// one sync.
///
/// Programs hold the lock for a round trip each, so their commits arrive one by one. A fast disk would sync nearly each
/// of them, on processor time that the holder of the lock needs. At most half of the writers wait here: the others keep
/// the lock busy during the sync.
///
/// Databases whose finished transactions wait, and until when; `None` once that time has passed.
#[derive(Debug, Default)]
struct CommitDelay(BTreeMap<DatabaseId, Option<Time>>);

impl CommitDelay {
    /// Whether to delay the proposal of the `finished` transactions until the lock holder commits too.
    /// `queued` is the number of writers behind that holder.
    fn waits(&mut self, db: DatabaseId, finished: u64, queued: usize, now: Time) -> bool {
        let waits = (1..=queued as u64).contains(&finished)
            && self.0.entry(db).or_insert(Some(now.after(DELAY_MAX))).is_some_and(|until| now < until);
        if !waits {
            self.0.remove(&db);
        }
        waits
    }

    fn poll_timeout(&self) -> Option<Time> {
        self.0.values().flatten().copied().min()
    }

    /// Calls `due` for each database whose delay is over.
    fn handle_timeout(&mut self, now: Time, mut due: impl FnMut(DatabaseId)) {
        for (db, until) in &mut self.0 {
            if until.take_if(|until| *until <= now).is_some() {
                due(*db);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::PageNo;
    use crate::engine::scheduler::Timeouts;
    use crate::pages::{Changes, Page, View, WriterId};

    /// A database whose only transaction is in flight at index 5 of term 2, and that transaction's version.
    fn proposed() -> (Proposer, Databases, Arc<Database>, VersionSeq) {
        let database = Database::new(b"test", 4096, 3_040_001);
        let pinned = database.pin(View::Head);
        database.reserve(WriterId(1), &pinned).unwrap();
        let pages = [(PageNo(2), Page::from_slice(&[7; 4096]))].into();
        let seq = database.publish(WriterId(1), pinned, Changes::new(pages, 2)).seq();
        database.release(WriterId(1));

        let timeouts = Timeouts { wait: Duration::ZERO, is_wait_set: false, idle: None };
        let mut databases = Databases::new(timeouts, 4096, 3_040_001);
        let db = databases.insert(Arc::clone(&database));
        databases.note_ran(db);
        let mut proposer = Proposer::default();
        let proposal = proposer.next(&mut databases, |_| false, Time(0)).unwrap().unwrap();
        proposer.handle_proposed(&proposal, Index(5), Term(2), Time(0));
        (proposer, databases, database, seq)
    }

    #[test]
    fn a_transaction_is_committed_only_by_the_entry_with_its_index_and_term() {
        let (mut proposer, mut databases, database, seq) = proposed();
        for (index, term, is_own) in [(4, 2, false), (5, 3, false), (5, 2, true)] {
            let commits =
                proposer.handle_committed(&mut databases, Index(index), Term(term), Time(1)).unwrap();
            assert_eq!(
                (matches!(commits, Known::Versions), database.committed_seq() == seq),
                (is_own, is_own),
                "{index} of term {term}"
            );
        }
    }

    #[test]
    fn a_database_whose_entries_are_all_committed_takes_no_memory_here() {
        let (mut proposer, mut databases, ..) = proposed();
        proposer.handle_committed(&mut databases, Index(5), Term(2), Time(1)).unwrap();
        assert_eq!((proposer.in_flight(), proposer.counts.len()), (0, 0));
    }
}
