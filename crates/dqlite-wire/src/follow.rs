//! Follows a cluster: its committed pages in the order of the log, across failures of servers.
//!
//! The events of a [`Follower`] keep a copy of the databases in step. They have this order, which is checked:
//!
//! ```text
//! stream = (copy | entry | Heartbeat)*
//! copy   = CopyBegin change* (CopyEnd | Abandoned)
//! entry  = change (EntryEnd | Abandoned)
//! change = Deleted | Database Pages*
//! ```
//!
//! An event has at most 256 KiB, whatever the size of its entry or copy.

mod order;
mod search;
mod stream;

use std::fmt;
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::{Duration, Instant};

use dqlite_os::threads::Builder;

pub use dqlite_formats::protocol::Position;
pub use dqlite_formats::protocol::follow::CommitTime;
use dqlite_formats::protocol::follow::{DATABASES_MAX, PACE_MS_MAX, Subscription};

use self::order::Order;
use self::search::{GREETING_TIMEOUT, Servers};
use self::stream::RecordStream;
use crate::{Cluster, Error};

/// The minimum time between two searches for a server.
const SEARCH_PAUSE: Duration = Duration::from_millis(100);

/// The time between searches while waiting for an unavailable member whose log may still have the position.
const MEMBER_PAUSE: Duration = Duration::from_millis(500);

/// The longest wait for an event: the clock cannot represent an unlimited one.
const TIMEOUT_MAX: Duration = Duration::from_secs(1 << 32);

/// What to follow, and from where.
#[derive(Clone, Debug, Default)]
pub struct FollowOptions {
    /// The position of the caller's copy. Without one, the first event is [`FollowEvent::CopyBegin`].
    pub after: Option<Position>,
    /// At most 256 names, which need not exist yet. Empty for all that the certificate may read. A copy of named
    /// databases has their free pages blanked.
    pub databases: Vec<Vec<u8>>,
    /// Start again with a copy, instead of failing with [`FollowError::TooOld`] or [`FollowError::OtherHistory`].
    pub copy_after_gap: bool,
    /// The minimum time between two batches of entries, up to a second. A commit after an idle period is sent
    /// immediately.
    pub pace: Duration,
}

/// Why a copy is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CopyReason {
    /// The caller had no position.
    NoPosition,
    /// No server's log reaches back to the caller's position: entries are skipped.
    TooOld,
    /// The caller's position is from before a restore or recovery, or from another cluster.
    OtherHistory,
}

/// One step of the stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FollowEvent {
    /// A full copy begins, starting from an empty set of databases. `bytes` estimates its size.
    ///
    /// Commits continue during the copy, so databases and pages may be sent several times. The last image wins.
    CopyBegin { reason: CopyReason, history: u64, bytes: u64 },
    /// The copy is the state at `position`. Before this event it is not consistent.
    CopyEnd { position: Position, time: CommitTime },
    /// The next pages belong to this database, which is created if it is new. With a page count, it is cut or extended
    /// with zeros to that size. Without one it keeps its size, unless a page lies beyond its end.
    Database { name: Vec<u8>, page_size: u32, page_count: Option<u32> },
    /// Pages of the database that was named last.
    Pages(PageImages),
    /// The database is gone. The caller may never have had it.
    Deleted { name: Vec<u8> },
    /// The change is complete: one log entry, with one or more whole transactions.
    EntryEnd { position: Position, time: CommitTime },
    /// The caller's state is also that at `position`: entries in between did not change its databases. `now_us` is the
    /// server's time. With `is_newest`, the server has applied nothing later.
    Heartbeat { position: Position, now_us: u64, is_newest: bool },
    /// The connection broke within a copy or an entry. The caller must discard everything since the last position.
    Abandoned,
}

/// Some pages of one database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PageImages {
    /// Ascending, and counted from 1.
    pub numbers: Vec<u32>,
    /// The images, one after the other.
    pub images: Vec<u8>,
}

impl PageImages {
    /// Each number with its image.
    pub fn iter(&self) -> impl Iterator<Item = (u32, &[u8])> {
        let page_size = self.images.len().checked_div(self.numbers.len()).unwrap_or(0).max(1);
        self.numbers.iter().copied().zip(self.images.chunks_exact(page_size))
    }
}

/// Why there is no event.
#[derive(Debug)]
pub enum FollowError {
    /// No server can be followed now, with the reason of each. The next call tries again.
    Unavailable(Vec<String>),
    /// No server's log reaches back to the position.
    TooOld(String),
    /// The position is from before a restore or recovery, or from another cluster.
    OtherHistory(String),
    /// All servers run the C library, or a release before 4.
    Unsupported,
    /// The servers refuse the certificate or its access to a database, or the options are invalid.
    Refused(Error),
}

impl fmt::Display for FollowError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unavailable(reasons) => write!(f, "no server can be followed: {}", reasons.join("; ")),
            Self::TooOld(text) | Self::OtherHistory(text) => f.write_str(text),
            Self::Unsupported => f.write_str(
                "no server can be followed: one voter or stand-by needs release 4 of this library",
            ),
            Self::Refused(error) => error.fmt(f),
        }
    }
}

impl std::error::Error for FollowError {}

/// A stream of committed pages that finds a server, and resumes on another when that one fails.
pub struct Follower {
    servers: Servers,
    options: FollowOptions,
    order: Order,
    stream: Option<RecordStream>,
    next_search: Instant,
    slow_search: Option<SlowSearch>,
    /// Why no server was available in the last search that failed.
    reasons: Vec<String>,
}

/// A search that waits for a slow server. It has its own thread, since it outlasts the timeouts of callers.
struct SlowSearch {
    /// The process with the thread. A forked child would never get the result.
    process: u32,
    result: Receiver<(Servers, Found)>,
}

/// A stream, with the reason if it begins with a copy. `None` while an unavailable member may have the position.
type Found = Result<Option<(RecordStream, Option<CopyReason>)>, FollowError>;

impl Follower {
    /// Connects with the first call of [`Self::next_event`].
    pub fn new(cluster: Cluster, options: FollowOptions) -> Self {
        let servers = Servers::new(cluster);
        let order = Order::new(options.after);
        Self {
            servers,
            options,
            order,
            stream: None,
            next_search: Instant::now(),
            slow_search: None,
            reasons: Vec::new(),
        }
    }

    /// The position of the last complete copy, entry or heartbeat.
    pub fn position(&self) -> Option<Position> {
        self.order.position()
    }

    /// The address of the server that is being followed.
    pub fn server(&self) -> Option<&str> {
        self.stream.as_ref().map(RecordStream::address)
    }

    /// The address of a server that has recently ended a copy because it could not read a page from its disk.
    pub fn damaged_server(&self) -> Option<&str> {
        self.servers.damaged()
    }

    /// The next event, or `None` if none comes within `timeout`. A search for a server may take some seconds longer.
    /// After all servers have failed, the search for a slow one continues on a thread between calls.
    pub fn next_event(&mut self, timeout: Duration) -> Result<Option<FollowEvent>, FollowError> {
        let deadline = Instant::now() + timeout.min(TIMEOUT_MAX);
        loop {
            let Some(stream) = &mut self.stream else {
                if !self.wait_for_search(deadline) {
                    return Ok(None);
                }
                self.connect(deadline)?;
                continue;
            };
            let event = match stream.next_record(deadline) {
                Ok(None) => return Ok(None),
                Ok(Some(record)) => self.order.accept(record).map_err(|text| stream.malformed(text)),
                Err(error) => Err(error),
            };
            match event {
                Ok(Some(event)) => return Ok(Some(event)),
                Ok(None) => {}
                Err(error) => {
                    self.servers.note_failure(stream.address(), self.order.position(), &error);
                    self.stream = None;
                    if self.order.abandon() {
                        return Ok(Some(FollowEvent::Abandoned));
                    }
                }
            }
        }
    }

    /// Whether the next search is due by the deadline. Sleeps until the earlier of the two.
    fn wait_for_search(&self, deadline: Instant) -> bool {
        #[expect(clippy::disallowed_methods, reason = "no server tells a client when it is back")]
        std::thread::sleep(self.next_search.min(deadline).saturating_duration_since(Instant::now()));
        self.next_search <= Instant::now()
    }

    fn connect(&mut self, deadline: Instant) -> Result<(), FollowError> {
        let subscription = self.subscription().map_err(FollowError::Refused)?;
        let found = self
            .search_slowly(&subscription, deadline)
            .unwrap_or_else(|| find_stream(&mut self.servers, subscription, self.options.copy_after_gap));
        self.next_search =
            Instant::now() + if matches!(found, Ok(None)) { MEMBER_PAUSE } else { SEARCH_PAUSE };
        if let Err(FollowError::Unavailable(reasons)) = &found {
            self.reasons.clone_from(reasons);
        }
        if let Some((stream, copy)) = found? {
            self.stream = Some(stream);
            self.order.expect_copy(copy);
        }
        Ok(())
    }

    /// Begins or continues a slow search, and repeats the last failure while it runs. `None` if no server is slow, or
    /// if there is no thread.
    fn search_slowly(&mut self, subscription: &Subscription, deadline: Instant) -> Option<Found> {
        let running = self.slow_search.take().filter(|search| search.process == std::process::id());
        let search = running.or_else(|| self.start_slow_search(subscription.clone()))?;
        let timeout = deadline.saturating_duration_since(Instant::now()).min(GREETING_TIMEOUT);
        match search.result.recv_timeout(timeout) {
            Ok((servers, found)) => {
                self.servers = servers;
                Some(found)
            }
            Err(RecvTimeoutError::Timeout) => {
                self.slow_search = Some(search);
                Some(Err(FollowError::Unavailable(self.reasons.clone())))
            }
            Err(RecvTimeoutError::Disconnected) => None,
        }
    }

    fn start_slow_search(&self, subscription: Subscription) -> Option<SlowSearch> {
        if !self.servers.has_slow() {
            return None;
        }
        let mut servers = self.servers.clone();
        let copy_after_gap = self.options.copy_after_gap;
        let (sender, result) = channel();
        let search = move || {
            let found = find_stream(&mut servers, subscription, copy_after_gap);
            // The follower may have been dropped.
            let _ = sender.send((servers, found));
        };
        Builder::named("dqlite-search").spawn(search).ok()?;
        Some(SlowSearch { process: std::process::id(), result })
    }

    fn subscription(&self) -> Result<Subscription, Error> {
        let databases = self.options.databases.clone();
        if databases.len() > DATABASES_MAX {
            let found = databases.len();
            return Err(Error::Invalid(format!("expected at most {DATABASES_MAX} databases, found {found}")));
        }
        if databases.iter().any(|name| name.is_empty() || name.contains(&0)) {
            return Err(Error::Invalid(
                "expected database names that are not empty and have no NUL".to_owned(),
            ));
        }
        let pace_ms = u64::try_from(self.options.pace.as_millis()).unwrap_or(u64::MAX).min(PACE_MS_MAX);
        Ok(Subscription { after: self.order.position(), pace_ms, databases })
    }
}

fn find_stream(servers: &mut Servers, mut subscription: Subscription, copy_after_gap: bool) -> Found {
    let mut found = servers.subscribe(&subscription);
    let reason = match &found {
        Err(FollowError::TooOld(_)) if servers.awaits_member() => return Ok(None),
        Err(FollowError::TooOld(_)) if copy_after_gap => CopyReason::TooOld,
        Err(FollowError::OtherHistory(_)) if copy_after_gap => CopyReason::OtherHistory,
        _ => CopyReason::NoPosition,
    };
    if reason != CopyReason::NoPosition {
        subscription.after = None;
        found = servers.subscribe(&subscription);
    }
    Ok(Some((found?, subscription.after.is_none().then_some(reason))))
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::sync::Arc;

    use super::{Cluster, Duration, FollowOptions, Follower, SlowSearch, channel};
    use crate::{Connector, Stream};

    struct Refusing;

    impl Connector for Refusing {
        fn connect(&self, _: &str, _: Duration) -> io::Result<Box<dyn Stream>> {
            Err(io::Error::other("a new dial"))
        }
    }

    #[test]
    fn a_search_from_before_a_fork_is_not_awaited() {
        for (forked, dials) in [(0, false), (1, true)] {
            let cluster = Cluster::new(Arc::new(Refusing), &["a".to_owned()]);
            let mut follower = Follower::new(cluster, FollowOptions::default());
            let (_sender, result) = channel();
            follower.slow_search = Some(SlowSearch { process: std::process::id() + forked, result });
            let error = follower.next_event(Duration::ZERO).unwrap_err();
            assert_eq!(error.to_string().contains("a new dial"), dials, "{error}");
        }
    }
}
