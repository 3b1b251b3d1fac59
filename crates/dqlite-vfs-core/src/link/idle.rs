//! Idle links: those of closed databases, kept with their pages for the next open in the same process.

use std::cell::LazyCell;
use std::sync::{Mutex, MutexGuard, PoisonError};

use super::{Link, NodeRun};
use crate::target::Target;

/// Links that a process keeps for later connections.
pub(super) const IDLE_MAX: usize = 16;

pub(super) static IDLE: Mutex<Vec<Link>> = Mutex::new(Vec::new());

/// The idle links of this process. Copies that it got when it was forked are closed here: while one is open, the leader
/// does not notice that the other process has ended.
pub(super) fn links() -> MutexGuard<'static, Vec<Link>> {
    let mut idle = IDLE.lock().unwrap_or_else(PoisonError::into_inner);
    idle.retain(Link::is_own);
    idle
}

impl Link {
    /// The idle link to the target that was closed last: older ones may have given up their pages.
    pub(super) fn take_from(idle: &mut Vec<Self>, target: &Target) -> Option<Self> {
        let run = LazyCell::new(|| NodeRun::of(target));
        idle.retain(|link| link.target != *target || link.run.is_same_as(&run));
        let at = idle.iter().rposition(|link| link.target == *target)?;
        Some(idle.remove(at))
    }

    /// Keeps the link for a later connection of this process.
    pub fn close(mut self) {
        // First: this may close the links of turns.
        self.turns.handle_close();
        let mut idle = links();
        if self.is_connected() && self.is_own() {
            Self { trouble: String::new(), ..self }.keep_in(&mut idle);
        }
    }

    /// Adds the link. All idle ones together keep as many pages as one that is open: the oldest give theirs up.
    pub(super) fn keep_in(self, idle: &mut Vec<Self>) {
        let mut room = self.cache.bytes_max();
        if idle.len() == IDLE_MAX {
            idle.remove(0);
        }
        idle.push(self);
        for link in idle.iter_mut().rev() {
            match room.checked_sub(link.cache.bytes()) {
                Some(rest) => room = rest,
                None => link.forget(),
            }
        }
    }
}
