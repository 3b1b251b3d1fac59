//! Name look-ups with a deadline, which fall back on the last good address. Nodes and clients share them.
//!
//! The system's resolver cannot be interrupted, and needs 5 seconds for each name server that is down. So a look-up runs
//! on a thread of its own, which has the caller's signal mask and ends with it. Callers share the look-up of a name, and
//! one that outlasts its callers serves the next. IP addresses need no thread.

#![forbid(unsafe_code)]

use std::collections::BTreeMap;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::{Arc, Condvar, Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};
use std::{fmt, io, process};

use crate::threads::Builder;

/// How long to wait for a name that has no address yet: glibc's 5 seconds, for each of several search domains.
pub const FIRST_TIMEOUT: Duration = Duration::from_secs(30);

/// How long a look-up may take before the last good address is used.
const REFRESH_TIMEOUT: Duration = Duration::from_millis(200);

/// How long a result is used without another look-up. A machine may come back with another address.
const FRESH: Duration = Duration::from_secs(1);

/// Limit for remembered names, and so for threads: any client may name some. One more replaces the oldest.
const NAMES_MAX: usize = 256;

static SYSTEM: Resolver = Resolver::new(|place| place.to_socket_addrs().map(Iterator::collect), FRESH);

/// The addresses of `HOST:PORT`. Waits up to `patience` if it never had any, and only a moment otherwise.
///
/// # Errors
/// The name never had an address, and the look-up has failed or [is still running](is_pending).
pub fn resolve(place: &str, patience: Duration) -> io::Result<Vec<SocketAddr>> {
    SYSTEM.resolve(place, patience)
}

/// Whether this error of [`resolve`] only says that the look-up needs more time.
pub fn is_pending(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|inner| inner.is::<Pending>())
}

/// For a fork handler: holds the lock that callers of [`resolve`] take briefly, and under which they take no other.
pub fn hold_for_fork() -> impl Sized {
    SYSTEM.names.lock().unwrap_or_else(PoisonError::into_inner)
}

#[derive(Debug)]
struct Pending;

impl fmt::Display for Pending {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("no name server has answered in time")
    }
}

impl std::error::Error for Pending {}

type LookUp = fn(&str) -> io::Result<Vec<SocketAddr>>;

struct Resolver {
    look_up: LookUp,
    fresh: Duration,
    /// The threads of look-ups never lock this, so a program may fork while they run.
    names: Mutex<BTreeMap<String, Name>>,
}

struct Name {
    /// From the last look-up that succeeded before `latest`; empty if none did.
    last_good: Vec<SocketAddr>,
    latest: Arc<Lookup>,
}

/// One call of the system's resolver.
struct Lookup {
    /// The process that has its thread.
    process: u32,
    begun: Instant,
    result: OnceLock<(Instant, io::Result<Vec<SocketAddr>>)>,
    waiting: Mutex<()>,
    ended: Condvar,
}

impl Resolver {
    const fn new(look_up: LookUp, fresh: Duration) -> Self {
        Self { look_up, fresh, names: Mutex::new(BTreeMap::new()) }
    }

    fn resolve(&self, place: &str, patience: Duration) -> io::Result<Vec<SocketAddr>> {
        if let Ok(address) = place.parse() {
            return Ok(vec![address]);
        }
        let (lookup, last_good, is_new) = self.current(place)?;
        if is_new {
            let shared = Arc::clone(&lookup);
            let name = place.to_owned();
            let look_up = self.look_up;
            let builder = Builder::named("dqlite-resolve");
            if builder.spawn(move || shared.finish(look_up(&name))).is_err() {
                // A sandbox may allow no threads.
                lookup.finish(look_up(place));
            }
        }
        let refresh = REFRESH_TIMEOUT.saturating_sub(lookup.begun.elapsed());
        match lookup.wait(if last_good.is_empty() { patience } else { patience.min(refresh) }) {
            Some(Ok(found)) => Ok(found.clone()),
            _ if !last_good.is_empty() => Ok(last_good),
            Some(Err(error)) => Err(io::Error::new(error.kind(), error.to_string())),
            None => Err(io::Error::new(io::ErrorKind::TimedOut, Pending)),
        }
    }

    /// The look-up to wait for, the addresses to fall back on, and whether the caller has to run the look-up.
    fn current(&self, place: &str) -> io::Result<(Arc<Lookup>, Vec<SocketAddr>, bool)> {
        let mut names = self.names.lock().unwrap_or_else(PoisonError::into_inner);
        let last_good = match names.get(place) {
            Some(name) if name.latest.is_usable(self.fresh) => {
                return Ok((Arc::clone(&name.latest), name.last_good.clone(), false));
            }
            Some(name) => match name.latest.result.get() {
                Some((_, Ok(found))) => found.clone(),
                _ => name.last_good.clone(),
            },
            None if names.len() >= NAMES_MAX => {
                let idle = names.iter().filter(|(_, name)| !name.latest.is_usable(Duration::ZERO));
                let oldest = idle.min_by_key(|(_, name)| name.latest.begun).map(|(place, _)| place.clone());
                names.remove(&oldest.ok_or_else(|| io::Error::other("too many names are being looked up"))?);
                Vec::new()
            }
            None => Vec::new(),
        };
        let latest = Arc::new(Lookup::new());
        names.insert(place.to_owned(), Name { last_good: last_good.clone(), latest: Arc::clone(&latest) });
        Ok((latest, last_good, true))
    }
}

impl Lookup {
    fn new() -> Self {
        Self {
            process: process::id(),
            begun: Instant::now(),
            result: OnceLock::new(),
            waiting: Mutex::new(()),
            ended: Condvar::new(),
        }
    }

    /// Whether it runs, or ended less than `fresh` ago. One from before a fork would never end.
    fn is_usable(&self, fresh: Duration) -> bool {
        self.process == process::id() && self.result.get().is_none_or(|(ended, _)| ended.elapsed() < fresh)
    }

    fn finish(&self, result: io::Result<Vec<SocketAddr>>) {
        let _waiting = self.waiting.lock().unwrap_or_else(PoisonError::into_inner);
        self.result.get_or_init(|| (Instant::now(), result));
        self.ended.notify_all();
    }

    fn wait(&self, timeout: Duration) -> Option<&io::Result<Vec<SocketAddr>>> {
        let waiting = self.waiting.lock().unwrap_or_else(PoisonError::into_inner);
        drop(self.ended.wait_timeout_while(waiting, timeout, |()| self.result.get().is_none()));
        self.result.get().map(|(_, result)| result)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU16, Ordering};

    use super::*;

    fn at(port: u16) -> Vec<SocketAddr> {
        vec![([10, 0, 0, 1], port).into()]
    }

    #[test]
    fn the_last_good_address_serves_while_the_name_server_is_silent_or_fails() {
        static CALLS: AtomicU16 = AtomicU16::new(0);
        static SILENCE: Mutex<()> = Mutex::new(());
        let look_up = |_: &str| {
            drop(SILENCE.lock());
            match CALLS.fetch_add(1, Ordering::Relaxed) {
                0 => Ok(at(1)),
                1 => Err(io::Error::other("no name server")),
                _ => Ok(at(2)),
            }
        };
        let resolver = Resolver::new(look_up, Duration::ZERO);
        let resolve = || resolver.resolve("a:1", Duration::MAX).unwrap();
        assert_eq!(resolve(), at(1));
        let silence = SILENCE.lock();
        assert_eq!([resolve(), resolve()], [at(1), at(1)]);
        drop(silence);
        let moved = std::iter::repeat_with(resolve).find(|found| *found != at(1));
        assert_eq!(moved, Some(at(2)));
    }

    #[test]
    fn a_look_up_that_outlasts_its_caller_serves_the_next_one() {
        static CALLS: AtomicU16 = AtomicU16::new(0);
        static SILENCE: Mutex<()> = Mutex::new(());
        let look_up = |_: &str| {
            drop(SILENCE.lock());
            Ok(at(CALLS.fetch_add(1, Ordering::Relaxed)))
        };
        let resolver = Resolver::new(look_up, Duration::MAX);
        let silence = SILENCE.lock();
        for _ in 0..3 {
            assert!(is_pending(&resolver.resolve("a:1", Duration::ZERO).unwrap_err()));
        }
        assert_eq!(resolver.resolve("10.0.0.1:7", Duration::ZERO).unwrap(), at(7));
        drop(silence);
        assert_eq!(resolver.resolve("a:1", FIRST_TIMEOUT).unwrap(), at(0));
        assert_eq!(CALLS.load(Ordering::Relaxed), 1);
    }

    #[test]
    fn a_look_up_from_before_a_fork_is_not_awaited() {
        let resolver = Resolver::new(|_| Ok(at(1)), FRESH);
        let latest = Arc::new(Lookup { process: process::id() + 1, ..Lookup::new() });
        resolver.names.lock().unwrap().insert("a:1".to_owned(), Name { last_good: Vec::new(), latest });
        assert_eq!(resolver.resolve("a:1", FIRST_TIMEOUT).unwrap(), at(1));
    }

    #[test]
    fn unknown_names_fail_with_the_reason_and_do_not_fill_the_memory() {
        let resolver = Resolver::new(|_| Err(io::Error::other("not known")), FRESH);
        for number in 0..NAMES_MAX + 10 {
            let error = resolver.resolve(&format!("a{number}:1"), FIRST_TIMEOUT).unwrap_err();
            assert_eq!((error.to_string().as_str(), is_pending(&error)), ("not known", false));
        }
        assert_eq!(resolver.names.lock().unwrap().len(), NAMES_MAX);
    }
}
