//! What an archiver reports to the nodes and logs: would a plain restore, with the current key, produce the newest
//! state?
//!
//! The lag is measured with log indexes and the monotonic clock, so a wrong wall clock can neither hide nor fake
//! it.

use std::collections::VecDeque;
use std::fmt::Display;
use std::time::Duration;

use dqlite_formats::cluster::ClusterIdentity;
use dqlite_formats::protocol::archived::{ArchiveHealth, Archived, Branch};

use super::FAILOVER_GRACE;
use super::dispute::Dispute;
use super::remedy::{Commands, Conflict};
use crate::format::header::{Base, RecordHeader};
use crate::seeded::{self, ArchiveBug};
use crate::{Damage, Moment};

/// How far the archive may lag, in addition to two intervals, before it counts as stuck. This allows for an
/// election and a failover.
const LAG_MAX: Duration = Duration::from_secs(30);

/// The minimum time between two log lines about a persistent failure.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Limit for samples of the cluster's progress. Older ones are far beyond the allowed lag.
const SAMPLES_MAX: usize = 4096;

/// A line for the operator.
pub enum Notice {
    Info(String),
    Warning(String),
}

/// A kind of work whose failures are tracked separately.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Activity {
    Follow,
    Store,
    /// Resuming at the end of the existing archive.
    Resume,
    /// Making the newest state restorable again.
    Repair,
    /// Finding out who owns the location.
    Watch,
    Audit,
    ReadBack,
    Base,
    /// Storing one part of a base.
    BasePart,
    Expire,
}

#[derive(Clone, PartialEq, Eq)]
pub enum Phase {
    /// The archiver does not know the state of the archive yet, and reports only problems.
    Preparing,
    /// The cluster has changed nothing since its restore, and the archiver checks the timeline that it came from.
    Reading,
    /// The archiver is uploading a copy, and can store no commit until that is complete.
    Copying,
    Writing,
    /// Another archiver reports. If it has a different name for the same store, this one forwards its report.
    StandingBy(Option<Box<(Archived, ArchiveHealth)>>),
}

/// Whether a node with this identity belongs to the cluster `history`, as far as is known. A member may have been
/// recovered or restored into another cluster, and kept its address.
pub fn is_own_node(history: Option<u64>, node: Option<&ClusterIdentity>) -> bool {
    let theirs = node.filter(|it| it.is_binding() || it.replaces_another()).map(|it| it.id.0);
    history.zip(theirs).is_none_or(|(own, theirs)| own == theirs)
        || seeded::has(ArchiveBug::ReportsReachOtherClusters)
}

/// What does not change while an archiver runs.
pub struct HealthConfig {
    /// A random number that identifies this archiver.
    pub writer: u64,
    /// Where the archiver runs, as shown to the operator.
    pub host: String,
    pub location: String,
    /// The file with the secret key.
    pub identity: Option<String>,
    pub interval: Duration,
    pub keep_for: Duration,
    /// A failure of the store may be a brief outage.
    pub can_recover: bool,
}

struct Failure {
    activity: Activity,
    text: String,
    since: Duration,
    logged: Duration,
}

impl Failure {
    /// The text that `status` shows for this failure, if any. `lasts` means that it is more than a brief outage of
    /// the store.
    fn problem(&self, lasts: bool) -> Option<String> {
        let (counts, effect) = match self.activity {
            // A failure to follow shows up as lag. A failure to expire loses nothing, and some stores forbid
            // deletion on purpose.
            Activity::Follow | Activity::Expire => return None,
            Activity::Store => (lasts, "is stuck"),
            Activity::Resume => (true, "is stuck"),
            Activity::Repair => (true, "cannot restore the newest state"),
            Activity::Watch | Activity::Audit | Activity::ReadBack => (lasts, "cannot be checked"),
            Activity::Base | Activity::BasePart => (lasts, "gets no new base"),
        };
        counts.then(|| format!("the archive {effect}: {}", self.text))
    }
}

/// What one session has found in the store.
#[derive(Default)]
struct Findings {
    last: Option<RecordHeader>,
    restorable_since: Option<Moment>,
    /// While this base is the newest, a restore needs other keys than the current ones.
    foreign_keys: Option<u64>,
    /// `None` until the claims are read.
    ownership: Option<Result<(), Conflict>>,
    /// Another cluster that has claimed the location, and lacks the commits that were stored last.
    replaced_by: Option<u64>,
}

pub struct ArchiverHealth {
    config: HealthConfig,
    phase: Phase,
    /// The identity of the cluster that the archiver follows.
    history: Option<u64>,
    /// When the archiver started, or last stopped standing by.
    active_since: Duration,
    /// This archiver or another has been seen to keep the archive up with the cluster.
    has_begun: bool,
    found: Findings,
    /// The branch for which the claims were last read, and the result.
    archived: Option<(Branch, Option<Conflict>)>,
    /// The last base that could not be restored with its entries. It is kept across sessions, since the next may
    /// take long to find the damage again.
    damaged: Option<(Base, Damage)>,
    /// The archive has every commit made up to this time.
    complete_at: Option<Duration>,
    /// Indexes that the archive has not reached, each with a time at which it was the cluster's latest.
    samples: VecDeque<(u64, Duration)>,
    failing: Vec<Failure>,
    notices: VecDeque<Notice>,
}

impl ArchiverHealth {
    pub fn new(config: HealthConfig) -> Self {
        Self {
            config,
            phase: Phase::Preparing,
            history: None,
            active_since: Duration::ZERO,
            has_begun: false,
            found: Findings::default(),
            archived: None,
            damaged: None,
            complete_at: None,
            samples: VecDeque::new(),
            failing: Vec::new(),
            notices: VecDeque::new(),
        }
    }

    /// The report to send to the nodes, if there is one. `wall` is the time since 1970.
    pub fn report(&self, now: Duration, wall: Duration) -> Option<(Archived, ArchiveHealth)> {
        self.state(now, wall).filter(|(_, health)| match self.phase {
            Phase::StandingBy(_) => true,
            Phase::Preparing => health.seconds_left == 0 && !seeded::has(ArchiveBug::FailedStartIsSilent),
            Phase::Reading | Phase::Copying | Phase::Writing => {
                health.seconds_left == 0 || self.found.ownership.is_some()
            }
        })
    }

    /// Like [`Self::report`], but also returns a state while too little is known for a regular report.
    pub fn state(&self, now: Duration, wall: Duration) -> Option<(Archived, ArchiveHealth)> {
        let HealthConfig { writer, interval, keep_for, .. } = &self.config;
        let found = &self.found;
        let location = if seeded::has(ArchiveBug::LocationIsNotNamed) { "" } else { &self.config.location };
        let writer = *writer;
        let location = location.to_owned();

        // Time on stand-by is no lag, since another archiver was responsible then.
        let lag = now.saturating_sub(self.complete_at.unwrap_or_default().max(self.active_since));
        let in_time = (*interval * 2 + LAG_MAX).saturating_sub(lag).as_secs();
        let problem = self.problem(now);
        let seconds_left = if problem.is_some() { 0 } else { in_time };

        let is_working = match &self.phase {
            Phase::StandingBy(repeated) => {
                let (times, other) = repeated.as_deref()?.clone();
                return Some((times, ArchiveHealth { writer, location, is_storing: false, ..other }));
            }
            Phase::Preparing => false,
            Phase::Copying => true,
            Phase::Reading | Phase::Writing => in_time > 0,
        };

        let times = Archived {
            commit: found.last.map_or(0, |last| last.to.time_us / 1_000_000),
            complete: self.complete_at.map_or(0, |at| wall.saturating_sub(now.saturating_sub(at)).as_secs()),
            due: if seconds_left > 0 {
                wall.as_secs() + seconds_left
            } else {
                wall.saturating_sub(LAG_MAX).as_secs().max(1)
            },
        };

        let since = found.restorable_since.unwrap_or_default();
        let last = if self.phase == Phase::Writing { found.last } else { None };
        let health = ArchiveHealth {
            writer,
            is_storing: is_working && self.failing_since(Activity::Store).is_none(),
            seconds_left,
            keep_for: keep_for.as_secs(),
            // Round up, since an earlier second could not be restored.
            since: since.time_us.div_ceil(1_000_000),
            since_index: since.position.index,
            record: last.map_or(0, |last| last.number),
            upload: last.map_or(0, |last| last.upload),
            problem: problem.or_else(|| (in_time == 0).then(|| self.lag_problem(lag))).unwrap_or_default(),
            location,
            branch: self.branch(),
        };
        Some((times, health))
    }

    pub fn history(&self) -> Option<u64> {
        self.history
    }

    pub fn has_begun(&self) -> bool {
        self.has_begun
    }

    pub fn poll_notice(&mut self) -> Option<Notice> {
        self.notices.pop_front()
    }

    /// The branch that this archiver has archived in its location.
    pub fn branch(&self) -> Option<Branch> {
        self.archived.as_ref().map(|(branch, _)| *branch)
    }

    /// Whether only a new base lets the current keys restore the newest state.
    pub fn needs_new_keys(&self) -> bool {
        self.found.last.is_some_and(|last| Some(last.base.number) == self.found.foreign_keys)
    }

    /// The number of the newest base and its damage, if it or its entries are known to be damaged.
    pub fn known_damage(&self) -> Option<(u64, Damage)> {
        let (base, damage) = self.damaged.as_ref()?;
        (self.found.last?.base == *base).then(|| (base.number, damage.clone()))
    }

    /// Why a restore might miss the last commits even though they were stored.
    pub fn loss(&self) -> Option<String> {
        let dispute = self.archived.as_ref().and_then(|(_, conflict)| Some(&conflict.as_ref()?.dispute));
        let elsewhere = dispute.filter(|it| **it == Dispute::ClaimMissing).map(ToString::to_string);
        let foreign =
            || self.failing.iter().find(|it| it.activity == Activity::Resume).map(|it| it.text.clone());
        let replaced =
            self.found.replaced_by.map(|other| format!("{} without them", Dispute::ClaimedBy(other)));
        elsewhere.or(replaced).or_else(foreign).or_else(|| Some(self.known_damage()?.1.to_string()))
    }

    pub fn failing_since(&self, activity: Activity) -> Option<Duration> {
        self.failing.iter().find(|it| it.activity == activity).map(|it| it.since)
    }

    /// Why no commit is stored, if that is known.
    pub fn obstacle(&self) -> Option<String> {
        let text =
            |activity| self.failing.iter().find(|it| it.activity == activity).map(|it| it.text.clone());
        text(Activity::Store).or_else(|| text(Activity::Follow))
    }

    /// Records which cluster the archiver follows, and discards any findings about a previous one.
    pub fn handle_history(&mut self, history: u64) {
        if self.history.replace(history) != Some(history) {
            self.found = Findings::default();
        }
    }

    /// Records the state of the timeline from which an unchanged cluster was restored. `source` is `None` if the
    /// location has no claims, so that the nodes do not expect to find one later.
    pub fn handle_source(
        &mut self,
        source: Option<Branch>,
        last: Option<RecordHeader>,
        conflict: Option<Conflict>,
    ) {
        let before = self.dispute();
        self.found.last = last;
        self.found.ownership = Some(conflict.map_or(Ok(()), Err));
        self.archived = source.map(|source| (source, None));
        if let Some(problem) = self.dispute().filter(|new| Some(new) != before.as_ref()) {
            self.warn(problem);
        }
    }

    pub fn handle_replacement(&mut self, claimant: Option<u64>) {
        self.found.replaced_by = claimant;
    }

    pub fn handle_phase(&mut self, phase: Phase, now: Duration) {
        if matches!(self.phase, Phase::StandingBy(_)) && !matches!(phase, Phase::StandingBy(_)) {
            self.active_since = now;
            self.failing.clear();
        }
        if phase == Phase::Reading {
            // Forget the failures of a timeline that this location lacks. A reader never repeats that work, and so would
            // never clear them.
            let writing =
                [Activity::Resume, Activity::Repair, Activity::Base, Activity::BasePart, Activity::Expire];
            self.failing.retain(|it| !writing.contains(&it.activity));
            self.damaged = None;
            self.found.foreign_keys = None;
        }
        self.has_begun |= matches!(phase, Phase::Reading | Phase::Writing);
        self.phase = phase;
    }

    /// Records that another archiver stores the cluster's commits in this location.
    pub fn handle_other_writer(&mut self) {
        self.has_begun = true;
    }

    /// Records the end of the archive, as a new session finds it.
    pub fn handle_end(&mut self, last: Option<RecordHeader>, has_foreign_keys: bool) {
        let foreign_keys = if has_foreign_keys { last.map(|last| last.base.number) } else { None };
        self.found = Findings { last, foreign_keys, ..Findings::default() };
        // Forget failures of upkeep: the new session may never repeat that work, and so never clear them.
        let upkeep =
            [Activity::Watch, Activity::ReadBack, Activity::Base, Activity::BasePart, Activity::Expire];
        self.failing.retain(|it| !upkeep.contains(&it.activity));
    }

    pub fn handle_stored(&mut self, record: RecordHeader) {
        self.found.last = Some(record);
        self.phase = Phase::Writing;
        self.has_begun = true;
        self.settle_samples();
    }

    /// Records that the cluster had committed nothing after `index` at the time `at`.
    pub fn handle_committed(&mut self, index: u64, at: Duration) {
        if self.samples.len() >= SAMPLES_MAX {
            self.samples.pop_front();
        }
        self.samples.push_back((index, at));
        self.settle_samples();
    }

    /// Records that the archive has everything that the cluster has committed.
    pub fn handle_complete(&mut self, now: Duration) {
        self.complete_at = Some(now);
    }

    pub fn handle_ownership(&mut self, branch: Branch, conflict: Option<Conflict>) {
        self.found.ownership = Some(conflict.clone().map_or(Ok(()), Err));
        let before = self.archived.replace((branch, conflict));
        if before != self.archived
            && let Some(problem) = self.dispute()
        {
            self.warn(problem);
        }
    }

    /// Records that an object needed by this base or its entries is missing or corrupt.
    pub fn handle_damage(&mut self, base: Base, damage: &Damage, now: Duration) {
        self.damaged = Some((base, damage.clone()));
        self.handle_failure(Activity::Repair, &damage.to_string(), now);
    }

    /// Records that an audit has found every object that the newest state needs.
    pub fn handle_restorable(&mut self) {
        self.damaged = None;
        self.handle_success(Activity::Repair);
    }

    pub fn handle_restorable_since(&mut self, moment: Option<Moment>) {
        self.found.restorable_since = moment;
    }

    /// Records a failure, and logs it unless one of the same activity was logged recently.
    pub fn handle_failure(&mut self, activity: Activity, error: &str, now: Duration) {
        let text = error.to_owned();
        match self.failing.iter_mut().find(|known| known.activity == activity) {
            Some(known) if now.saturating_sub(known.logged) < LOG_INTERVAL => return,
            Some(known) => {
                known.text = text;
                known.logged = now;
            }
            None => self.failing.push(Failure { activity, text, since: now, logged: now }),
        }
        if activity == Activity::Repair {
            self.warn(format_args!("{error}: the archiver stores the newest state again"));
        } else {
            self.warn(format_args!("the archiver will try again: {error}"));
        }
    }

    pub fn handle_success(&mut self, activity: Activity) {
        let failures = self.failing.len();
        self.failing.retain(|known| known.activity != activity);
        if failures > 0 && self.failing.is_empty() {
            self.notices.push_back(Notice::Info("the archiver works again".to_owned()));
        }
    }

    fn problem(&self, now: Duration) -> Option<String> {
        let lasts = |it: &Failure| {
            !self.config.can_recover || now.saturating_sub(it.since) >= self.config.interval + FAILOVER_GRACE
        };
        // A failure to store commits comes first, since it explains all others.
        let stuck = self.failing.iter().filter(|it| it.activity == Activity::Store);
        let failure = stuck.chain(&self.failing).find_map(|it| it.problem(lasts(it)));
        let keys = "the archive needs the previous key until a new base is complete";
        let own = failure.or_else(|| self.needs_new_keys().then(|| keys.to_owned()));
        // Do not suggest `confirm` yet: it refuses a timeline without objects.
        let early = match (&self.found.ownership, self.found.last) {
            (
                Some(Err(Conflict {
                    dispute: dispute @ (Dispute::ClaimMissing | Dispute::Diverged), ..
                })),
                None,
            ) => Some(format!("{dispute}, and the first copy is not complete")),
            _ => None,
        };
        own.or(early).map(|text| self.located(text)).or_else(|| self.reported_dispute())
    }

    fn dispute(&self) -> Option<String> {
        self.dispute_with(Conflict::remedy)
    }

    /// Nodes truncate a long problem, so it gets the short remedy. Only the log then has all commands.
    fn reported_dispute(&self) -> Option<String> {
        let fits = |text: &String| ArchiveHealth::clean(text).len() == text.len();
        self.dispute().filter(fits).or_else(|| self.dispute_with(Conflict::short_remedy))
    }

    fn dispute_with(&self, remedy: fn(&Conflict, Commands<'_>) -> String) -> Option<String> {
        let conflict = self.found.ownership.as_ref()?.as_ref().err()?;
        let commands =
            Commands { location: &self.config.location, identity: self.config.identity.as_deref() };
        Some(format!("{}: {}", self.located(&conflict.dispute), remedy(conflict, commands)))
    }

    fn lag_problem(&self, lag: Duration) -> String {
        let cause = match self.failing.first() {
            Some(failure) => &failure.text,
            None if self.phase == Phase::Copying => "its first copy is not complete",
            None => "the store or the node is slow",
        };
        self.located(format_args!("the archive is stuck for {} s: {cause}", lag.as_secs()))
    }

    fn located(&self, problem: impl Display) -> String {
        let host = if seeded::has(ArchiveBug::NodeIsNotNamed) { "" } else { &self.config.host };
        format!("{problem} ({host}, archive {})", self.config.location)
    }

    fn settle_samples(&mut self) {
        // Before a session, the last record proves nothing: it may be from a clone of this cluster, or lack its
        // base.
        if self.phase != Phase::Writing {
            return;
        }
        let Some(last) = self.found.last else { return };
        let reached = self.samples.iter().filter(|(index, _)| *index <= last.to.position.index);
        self.complete_at = self.complete_at.max(reached.map(|(_, at)| *at).max());
        self.samples.retain(|(_, at)| Some(*at) > self.complete_at);
    }

    fn warn(&mut self, text: impl Display) {
        self.notices.push_back(Notice::Warning(text.to_string()));
    }
}
