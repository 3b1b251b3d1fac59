//! Decides when a worker asks for a turn, and holds the state that its connections share.
//!
//! A turn costs calls to the node, and only pays off with several writers. So a worker asks only after
//! contention with another writer, and pauses when the node declines. A wrong choice costs time, but changes
//! no result.
//!
//! Invariant: a forked process takes no mutex that a thread of its parent may have held.

use std::io::ErrorKind;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use super::link::Link;
use super::proxy;
use crate::base::lock;
use crate::group_commit::KeptPages;
use crate::pages::cache::Cache;
use crate::stubs::target::Target;

/// How long a worker keeps asking for turns after contention with another writer.
pub const CONTENTION_MEMORY: Duration = Duration::from_secs(1);

/// Pauses before a worker asks again. The first is shorter than the time for which the node remembers a
/// writer, so that it notices two workers writing at once.
pub const AFTER_DECLINE: Duration = Duration::from_millis(100);
pub const AFTER_FAILURE: Duration = Duration::from_secs(1);

/// The pause after a timeout. It is long because each attempt to connect to a frozen node delays a write.
const AFTER_SILENCE: Duration = Duration::from_secs(10);

/// Limits for the process's idle links, and for the databases that it remembers. The oldest leave first.
const IDLE_MAX: usize = 16;
const DATABASES_MAX: usize = 64;

/// Limit for the process's turns at once. Each takes a link, and a thread of the node's process.
const TURNS_MAX: usize = IDLE_MAX;

/// Limit for the idle caches of all databases. The oldest leave first. Their images count towards the limit of the
/// process's pool.
const CACHES_MAX: usize = 64;

static PROCESS: Mutex<Option<Arc<ProcessTurns>>> = Mutex::new(None);

/// The choice for one database.
#[derive(Debug)]
pub struct Choice {
    contended_until: Instant,
    paused_until: Instant,
    /// The last write was a turn, so the worker's own session is out of date, and would fetch each page while it
    /// holds the write lock. Only the node knows whether that would delay other writers.
    has_had_turn: bool,
    /// What the last turn has read.
    pages: Vec<u32>,
}

impl Choice {
    pub fn new(now: Instant) -> Self {
        Self { contended_until: now, paused_until: now, has_had_turn: false, pages: Vec::new() }
    }

    pub fn handle_contention(&mut self, now: Instant) {
        self.contended_until = now + CONTENTION_MEMORY;
    }

    pub fn handle_turn_end(&mut self, pages: Vec<u32>, now: Instant) {
        self.pages = pages;
        self.has_had_turn = true;
        self.handle_contention(now);
    }

    pub fn pause(&mut self, time: Duration, now: Instant) {
        self.paused_until = self.paused_until.max(now + time);
        self.has_had_turn = false;
    }

    /// The pages to ask for along with a turn. `None`: the next write uses the worker's own session.
    pub fn next_turn(&self, now: Instant) -> Option<Vec<u32>> {
        let expects_writers = self.has_had_turn || now < self.contended_until;
        (expects_writers && now >= self.paused_until).then(|| self.pages.clone())
    }
}

/// The state of one process.
pub struct ProcessTurns {
    pid: u32,
    /// A non-zero number that identifies the process to the node. Process IDs are not unique across
    /// containers.
    number: u64,
    state: Mutex<State>,
    /// Each turn that is open or asked for has a clone.
    turns: Arc<()>,
}

#[derive(Default)]
struct State {
    choices: Vec<(Target, Choice)>,
    /// Idle links with the time of their last use, oldest first.
    idle: Vec<(Link, Instant)>,
    /// The caches that no turn uses, oldest first.
    kept: Vec<(Target, KeptPages)>,
    /// When connecting to a node last timed out.
    silence: Option<Instant>,
}

impl ProcessTurns {
    /// Finds or creates this process's state. Returns `None` instead of waiting if it is locked.
    pub fn find() -> Option<Arc<Self>> {
        let mut process = PROCESS.try_lock().ok()?;
        if !process.as_ref().is_some_and(|process| process.is_own()) {
            let number = getrandom::u64().ok()?.max(1);
            *process = Some(Arc::new(Self {
                pid: std::process::id(),
                number,
                state: Mutex::default(),
                turns: Arc::default(),
            }));
        }
        process.clone()
    }

    pub fn is_own(&self) -> bool {
        self.pid == std::process::id()
    }

    pub fn number(&self) -> u64 {
        self.number
    }

    /// Counts a turn until the result is dropped. `None` if there are so many that the process's own groups are faster.
    pub fn count_turn(&self) -> Option<Arc<()>> {
        Some(Arc::clone(&self.turns)).filter(|turns| Arc::strong_count(turns) <= TURNS_MAX + 1)
    }

    /// See [`Choice::next_turn`].
    pub fn next_turn(&self, target: &Target) -> Option<Vec<u32>> {
        let now = Instant::now();
        let mut state = lock(&self.state);
        // The node is about to close these.
        state.idle.retain(|(_, used)| now < *used + proxy::IDLE_MAX / 2);
        if state.silence.is_some_and(|at| now < at + AFTER_SILENCE) {
            return None;
        }
        state.choices.iter().find(|(known, _)| known == target)?.1.next_turn(now)
    }

    /// Passes an event to the choice for a database.
    pub fn handle(&self, target: &Target, event: impl FnOnce(&mut Choice, Instant)) {
        let now = Instant::now();
        let choices = &mut lock(&self.state).choices;
        let mut entry = match choices.iter().position(|(known, _)| known == target) {
            Some(at) => choices.remove(at),
            None => (target.clone(), Choice::new(now)),
        };
        event(&mut entry.1, now);
        if choices.len() == DATABASES_MAX {
            choices.remove(0);
        }
        choices.push(entry);
    }

    /// The newest idle cache of a database, or else an empty one. Threads do not share one, since its version must
    /// not change while a turn is asked for.
    pub fn take_pages(&self, target: &Target) -> KeptPages {
        let kept = &mut lock(&self.state).kept;
        match kept.iter().rposition(|(known, _)| known == target) {
            Some(at) => kept.remove(at).1,
            None => KeptPages::new(Cache::of_process()),
        }
    }

    pub fn keep_pages(&self, target: &Target, pages: KeptPages) {
        if !pages.has_version() {
            return;
        }
        let kept = &mut lock(&self.state).kept;
        if kept.len() == CACHES_MAX {
            kept.remove(0);
        }
        kept.push((target.clone(), pages));
    }

    /// An idle link to the directory's node, or else a new one.
    pub fn take_link(&self, directory: &Path) -> Option<Link> {
        let mut state = lock(&self.state);
        if let Some(at) = state.idle.iter().rposition(|(link, _)| link.directory() == directory) {
            return Some(state.idle.remove(at).0);
        }
        drop(state);
        let connected = Link::connect(directory);
        if connected.as_ref().is_err_and(|error| error.kind() == ErrorKind::TimedOut) {
            lock(&self.state).silence = Some(Instant::now());
        }
        connected.ok()
    }

    pub fn put_back(&self, link: Link) {
        let idle = &mut lock(&self.state).idle;
        if idle.len() == IDLE_MAX {
            idle.remove(0);
        }
        idle.push((link, Instant::now()));
    }
}
