//! Fork-safe statics. A forked child inherits every mutex, but not the thread that would unlock it. So the mutexes that
//! a child may need are registered here, and the forking thread holds them all across the fork.

use std::any::Any;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, OnceLock};

use super::{lock, try_lock};

/// The mutexes that were ever locked.
static LISTED: Mutex<Vec<&'static dyn Lockable>> = Mutex::new(Vec::new());

trait Lockable: Sync {
    fn try_hold(&'static self) -> Option<Box<dyn Any>>;
}

impl<T: Send> Lockable for Mutex<T> {
    fn try_hold(&'static self) -> Option<Box<dyn Any>> {
        Some(Box::new(try_lock(self)?))
    }
}

/// A static mutex that a forked child can lock. Forks wait for it, so hold it briefly.
#[derive(Debug)]
pub struct ProcessMutex<T> {
    mutex: Mutex<T>,
    is_listed: AtomicBool,
}

impl<T: Send> ProcessMutex<T> {
    pub const fn new(value: T) -> Self {
        Self { mutex: Mutex::new(value), is_listed: AtomicBool::new(false) }
    }

    /// Locks the mutex, ignoring poisoning.
    pub fn lock(&'static self) -> MutexGuard<'static, T> {
        if !self.is_listed.load(Ordering::Acquire) {
            let mut listed = lock(&LISTED);
            if !self.is_listed.swap(true, Ordering::AcqRel) {
                listed.push(&self.mutex);
            }
        }
        lock(&self.mutex)
    }
}

/// A static `OnceLock` that a forked child never sees half initialised.
#[derive(Debug)]
pub struct ProcessOnce<T> {
    value: OnceLock<T>,
    initialising: ProcessMutex<()>,
}

impl<T> ProcessOnce<T> {
    pub const fn empty() -> Self {
        Self { value: OnceLock::new(), initialising: ProcessMutex::new(()) }
    }

    pub fn get_or_init(&'static self, make: impl FnOnce() -> T) -> &'static T {
        self.value.get().unwrap_or_else(|| {
            let _held = self.initialising.lock();
            self.value.get_or_init(make)
        })
    }
}

/// Locks all registered mutexes, or none if one is in use. It never blocks, so lock order does not matter.
pub fn try_hold_all() -> Option<impl Any> {
    let listed = try_lock(&LISTED)?;
    let held = listed.iter().map(|mutex| mutex.try_hold()).collect::<Option<Vec<_>>>()?;
    Some((held, listed))
}
