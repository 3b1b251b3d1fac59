//! An archive as a whole, and the choice of the timeline, the span and the base for a target.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use crate::replica::DatabaseFiles;
use anyhow::{anyhow, bail, ensure};
use dqlite_wire::follow::Position;

use super::dates::Dates;
use super::replay::{DamagedReplay, Plan};
use super::{Replay, Span, Timeline};
use crate::format::header::Base;
use crate::log::{self, Log};
use crate::ownership::{self, Conflict, Ownership, Scope, unclaimed};
use crate::seeded::{self, ArchiveBug};
use crate::{Decrypt, Moment, Store, time};

/// A position, or only its index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    Index(u64),
    Position(Position),
}

impl Place {
    pub fn index(self) -> u64 {
        match self {
            Self::Index(index) | Self::Position(Position { index, .. }) => index,
        }
    }
}

impl FromStr for Place {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Self> {
        match (text.parse(), text.parse()) {
            (Ok(index @ 1..), _) => Ok(Self::Index(index)),
            (_, Ok(position)) => Ok(Self::Position(position)),
            (_, Err(error)) => bail!("{error}, or an index from 1 on"),
        }
    }
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Index(index) => index.fmt(f),
            Self::Position(position) => position.fmt(f),
        }
    }
}

/// The state to restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    Newest,
    /// The state after the last entry that is known to be committed by this time, in microseconds since 1970.
    Time(u64),
    /// The state after an entry.
    At(Place),
    /// The state before an entry.
    Before(Place),
}

impl Target {
    /// Whether this moment is not after the target.
    pub(super) fn includes(self, moment: Moment) -> bool {
        match self {
            Self::Newest => true,
            Self::Time(time_us) => moment.time_us <= time_us,
            Self::At(place) => moment.position.index <= place.index(),
            Self::Before(place) => moment.position.index < place.index(),
        }
    }

    /// Whether no entry after this moment is needed.
    pub(super) fn ends_at(self, moment: Moment) -> bool {
        match self {
            Self::Newest => false,
            Self::Time(time_us) => moment.time_us >= time_us,
            Self::At(place) => moment.position.index >= place.index(),
            Self::Before(place) => moment.position.index.saturating_add(1) >= place.index(),
        }
    }

    /// Fails if the archive has a different entry at the target's index.
    pub(super) fn check(self, found: Position) -> anyhow::Result<()> {
        if let Some(wanted) = self.position().filter(|wanted| wanted.index == found.index) {
            let is_same = wanted.term == found.term
                && (wanted.check == found.check || wanted.check.min(found.check) == 0);
            ensure!(is_same, "the position {wanted} is from another history: the archive has {found}");
        }
        Ok(())
    }

    fn position(self) -> Option<Position> {
        match self {
            Self::At(Place::Position(position)) | Self::Before(Place::Position(position)) => Some(position),
            _ => None,
        }
    }

    fn is_in(self, span: &Span) -> bool {
        self.includes(span.start()) && self.ends_at(span.end())
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Newest => f.write_str("the newest state"),
            Self::Time(time_us) => write!(f, "the state at {}", time::show(*time_us)),
            Self::At(place) => write!(f, "the state at position {place}"),
            Self::Before(place) => write!(f, "the state before position {place}"),
        }
    }
}

/// The error for a target that the archive will never have: it is too old, in a gap, or of another cluster.
#[derive(Debug)]
pub struct NotKept(pub String);

impl fmt::Display for NotKept {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for NotKept {}

/// An archive, as it was when it was opened.
pub struct Archive {
    store: Arc<dyn Store>,
    place: String,
    keys: Option<Arc<dyn Decrypt>>,
    timelines: Vec<Timeline>,
    /// Empty if the caller has chosen a timeline.
    ownership: Ownership,
    /// The caller has named the timeline.
    is_chosen: bool,
}

impl Archive {
    /// Reads what the store has: all timelines, or `only` one. That needs no keys.
    pub fn open(
        store: Arc<dyn Store>,
        keys: Option<Arc<dyn Decrypt>>,
        only: Option<u64>,
    ) -> anyhow::Result<Self> {
        let ownership = if only.is_some() { Ownership::default() } else { ownership::survey(&store)? };
        let place = store.describe("");
        let mut ids = log::timelines(store.as_ref())?;
        ensure!(
            !ids.is_empty() || log::is_archive(store.as_ref())?,
            "{place}: expected an archive, found none"
        );
        if let Some(only) = only {
            ensure!(
                ids.contains(&only),
                "{place} has no timeline {only:016x}: dqlite-node history lists them"
            );
            ids = vec![only];
        }
        let load = |timeline| Timeline::load(Log { store: Arc::clone(&store), timeline });
        let mut timelines = ids.into_iter().map(load).collect::<anyhow::Result<Vec<_>>>()?;
        timelines.retain(|timeline| !timeline.spans().is_empty() || !timeline.damage().is_empty());
        ensure!(!timelines.is_empty(), "{place} has nothing to restore yet: the first copy is not complete");
        timelines.sort_by_key(|timeline| timeline.spans().last().map(|span| span.end().time_us));
        Ok(Self { store, place, keys, timelines, ownership, is_chosen: only.is_some() })
    }

    /// Leaves only this timeline.
    #[must_use]
    pub fn only(mut self, timeline: u64) -> Self {
        self.timelines.retain(|it| it.id() == timeline);
        Self { ownership: Ownership::default(), is_chosen: true, ..self }
    }

    /// Records that the only timeline was selected by this survey for a plain restore, and not by the caller.
    pub(crate) fn chosen_by(self, ownership: Ownership) -> Self {
        Self { ownership, is_chosen: false, ..self }
    }

    /// Whether a restore of this target is a plain one: nobody has chosen its timeline or moment.
    pub fn is_plain(&self, target: Target) -> bool {
        target == Target::Newest && !self.is_chosen
    }

    pub fn ownership(&self) -> &Ownership {
        &self.ownership
    }

    /// `None` if a plain restore takes this timeline of the cluster `history`.
    pub fn conflict(&self, timeline: u64, history: u64) -> Option<Conflict> {
        ownership::conflict(&self.store, &self.ownership, timeline, history)
    }

    /// All timelines. The one with the newest commit comes last.
    pub fn timelines(&self) -> &[Timeline] {
        &self.timelines
    }

    /// The timelines considered without `--timeline`. Unconfirmed branches are left out, since a clone of a cluster
    /// has different commits at the same times and indexes.
    pub fn default_timelines(&self) -> impl Iterator<Item = &Timeline> {
        self.timelines.iter().filter(|it| !self.ownership.is_unconfirmed_branch(it.id()))
    }

    /// A timeline that has replaced this cluster, as that of a restored or recovered one does.
    pub fn successor(&self, timeline: u64) -> Option<&Timeline> {
        let owner = self
            .ownership
            .owner()
            .ok()
            .flatten()
            .and_then(|id| self.timelines.iter().find(|it| it.id() == id));
        let is_owner = owner.is_some_and(|owner| owner.history() == timeline);
        let end = self.default_timelines().find(|it| it.history() == timeline)?.spans().last()?.end();
        let may_follow =
            |it: &&Timeline| it.history() != timeline && !(is_owner && self.ownership.has_replaced(it.id()));
        // A cluster that began empty has no claim, but ends a feed anyway.
        let is_later =
            |it: &&Timeline| it.spans().first().is_some_and(|span| span.start().time_us >= end.time_us);
        let claimant = if !is_owner && self.ownership.has_replaced(timeline) { owner } else { None };
        self.timelines.iter().filter(may_follow).find(is_later).or(claimant)
    }

    /// The owner, if it has the same cluster identity as this timeline and has replaced it.
    pub fn owning_branch(&self, timeline: u64) -> Option<u64> {
        let history = |id| self.timelines.iter().find(|it| it.id() == id).map(Timeline::history);
        let owner = self.ownership.owner().ok().flatten()?;
        (owner != timeline && history(owner) == history(timeline)).then_some(owner)
    }

    /// The replay that produces the target state, for one database or for all.
    pub fn replay(&self, target: Target, database: Option<&[u8]>) -> anyhow::Result<Replay> {
        let (timeline, number, span) = self.select(target)?;
        let anchor = if let Target::Time(time_us) = target { timeline.dates().anchor(time_us) } else { None };
        let start = anchor.map_or(target, |anchor| Target::At(Place::Index(anchor.index)));
        let least_index = anchor.filter(|anchor| anchor.follows_misdated).map_or(0, |anchor| anchor.index);
        let mut bases: Vec<Base> = span.bases().take_while(|base| start.includes(base.moment)).collect();
        let base = bases.pop().ok_or_else(|| self.not_found(target))?;
        let database = database.map(<[u8]>::to_vec);
        let plan = self.plan(timeline, (number, span), base);
        Ok(Replay::new(Plan {
            fallbacks: bases,
            database,
            until: target,
            least_index,
            dates: timeline.dates().clone(),
            ..plan
        }))
    }

    /// The timelines other than `chosen` that the target may refer to. A cluster that has stopped looks like an
    /// idle one.
    pub fn alternatives(&self, target: Target, chosen: u64) -> Vec<u64> {
        let has_begun = |timeline: &&Timeline| match target {
            Target::Newest => true,
            Target::Time(_) => timeline.spans().iter().any(|span| target.includes(span.start())),
            Target::At(_) | Target::Before(_) => false,
        };
        self.timelines.iter().filter(has_begun).map(Timeline::id).filter(|id| *id != chosen).collect()
    }

    /// Replays every base and every entry into `files`, and returns the damage. `progress` gets the stored bytes so far.
    pub fn verify(
        &self,
        files: &mut DatabaseFiles,
        mut progress: impl FnMut(u64),
    ) -> anyhow::Result<Vec<String>> {
        let mut found = Vec::new();
        let mut done = 0u64;
        for timeline in &self.timelines {
            for (number, span) in timeline.spans().iter().enumerate() {
                for last in span.headers() {
                    let plan = self.plan(timeline, (number, span), last.base);
                    let mut replay = Replay::new(Plan { last_record: last.number, after: None, ..plan });
                    loop {
                        match replay.next_event(files) {
                            Ok(Some(event)) => files.apply(&event)?,
                            Ok(None) => break,
                            // The base has expired and is being deleted.
                            Err(error) if error.is::<NotKept>() => break,
                            Err(error) => found.push(error.downcast::<DamagedReplay>()?.0),
                        }
                        progress(done.saturating_add(replay.progress().0));
                    }
                    done = done.saturating_add(replay.progress().1);
                }
            }
            found.extend(timeline.damage().iter().map(ToString::to_string));
        }
        Ok(found)
    }

    fn plan(&self, timeline: &Timeline, (number, span): (usize, &Span), base: Base) -> Plan {
        let neighbour = |number: Option<usize>| timeline.spans().get(number?);
        Plan {
            log: timeline.log.clone(),
            keys: self.keys.clone(),
            span: span.clone(),
            base,
            fallbacks: Vec::new(),
            last_record: span.last().number,
            database: None,
            until: Target::Newest,
            least_index: 0,
            dates: Dates::default(),
            before: neighbour(number.checked_sub(1)).map(Span::end),
            after: neighbour(Some(number + 1)).map(Span::start),
        }
    }

    /// The timelines that may have the target.
    fn candidates(&self, target: Target) -> impl Iterator<Item = &Timeline> {
        let history = target.position().map(|position| position.history);
        let is_claimed = target == Target::Newest && !seeded::has(ArchiveBug::ClocksChooseTheTimeline);
        let owner = if is_claimed { self.ownership.owner().ok().flatten() } else { None };
        self.default_timelines().filter(move |timeline| {
            history.is_none_or(|it| it == timeline.history()) && owner.is_none_or(|it| it == timeline.id())
        })
    }

    /// The timeline of the target, and the span with its number.
    fn select(&self, target: Target) -> anyhow::Result<(&Timeline, usize, &Span)> {
        if let (Target::Newest, Err(ambiguity)) = (target, self.ownership.owner()) {
            bail!("{}: {ambiguity}: choose with --timeline", self.place);
        }
        let newest = self.candidates(target).last();
        let mut found = Vec::new();
        for timeline in self.candidates(target) {
            let mut spans =
                timeline.spans().iter().enumerate().map(|(number, span)| (timeline, number, span));
            match target {
                Target::Newest if timeline.damaged_end().is_some() => return Err(self.not_found(target)),
                // Only an archive without claims has several candidates.
                Target::Newest => {
                    if let Some(span) = spans.next_back()
                        && newest.is_none_or(|it| !unclaimed::precedes(timeline, it))
                    {
                        found.push(span);
                    }
                }
                Target::Time(time_us) => {
                    found.extend(timeline.dates().anchor(time_us).and_then(|it| spans.nth(it.span)))
                }
                Target::At(_) | Target::Before(_) => found.extend(spans.filter(|it| target.is_in(it.2))),
            }
        }
        // A copy made after damage may have the same state as the end of the previous span. Keep only the later
        // span.
        found.reverse();
        found.dedup_by(|earlier, later| {
            earlier.0.id() == later.0.id() && earlier.2.end().position == later.2.start().position
        });
        found.reverse();
        match found.as_slice() {
            [] => Err(self.not_found(target)),
            [only] => Ok(*only),
            [first, ..] => {
                let option =
                    if found.iter().all(|it| it.0.id() == first.0.id()) { "--at" } else { "--timeline" };
                let choice = |(timeline, _, span): &(&Timeline, usize, &Span)| {
                    let start = time::show(span.start().time_us);
                    let end = time::show(span.end().time_us);
                    format!("{:016x} from {start} to {end}", timeline.id())
                };
                let choices: Vec<String> = found.iter().map(choice).collect();
                bail!(
                    "{} has {target} more than once: choose with {option} among {}",
                    self.place,
                    choices.join(" and ")
                )
            }
        }
    }

    /// The error for a target outside all spans, with the nearest moments.
    fn not_found(&self, target: Target) -> anyhow::Error {
        let spans = || self.candidates(target).flat_map(Timeline::spans);
        let before = spans().map(Span::end).filter(|end| target.includes(*end)).max_by_key(|end| end.time_us);
        let after = spans()
            .map(Span::start)
            .filter(|start| !target.includes(*start))
            .min_by_key(|start| start.time_us);
        let nearest = match (before, after) {
            (Some(before), Some(after)) => format!("that is in a gap from {before} to {after}"),
            (Some(before), None) => {
                format!(
                    "the newest moment that can be restored is {before}; on a cluster that has been idle since, that is the present state"
                )
            }
            (None, Some(after)) => format!("the oldest moment that can be restored is {after}"),
            (None, None) => "nothing of that cluster can be restored".to_owned(),
        };
        let text = format!("{} does not have {target}: {nearest}", self.place);
        match self.candidates(target).find_map(|it| it.damaged_end().or(it.damage().first())) {
            Some(damage) => anyhow!("{damage}; {nearest}"),
            None if before.is_some() && after.is_none() => anyhow!(text),
            None => NotKept(text).into(),
        }
    }

    /// Given a finished replay of the newest state, returns one that applies what was archived meanwhile, if
    /// anything. The cluster that a restore replaces may archive its last commits during the download.
    pub fn catch_up(&self, done: &Replay) -> anyhow::Result<Option<Replay>> {
        let Plan { log, keys, last_record, database, .. } = done.plan();
        let known = self.ownership();
        let mut owner = log.timeline;
        // A claimant that was passed over may have received its first record.
        if self.is_plain(Target::Newest)
            && (!known.passed_over().is_empty() || ownership::has_changed(&log.store, known, owner)?)
        {
            let found = ownership::survey_of(&log.store, Scope::Recent(None))?.owner();
            let refusal = |ambiguity| anyhow!("{ambiguity}: choose with dqlite-node restore --timeline");
            owner = found.map_err(refusal)?.unwrap_or(owner);
        }
        if owner == log.timeline && !log.has_record(last_record + 1)? {
            return Ok(None);
        }
        let newer = Self::open(Arc::clone(&log.store), keys.clone(), Some(owner))?;
        newer.replay(Target::Newest, database.as_deref())?.after(done).map(Some)
    }
}
