//! Periodic check of the disk space while old log is kept. Other programs may fill the disk, and a quiet node has no other
//! reason to measure it.

use std::time::Duration;

use crate::base::{FileUsage, Time};

const INTERVAL: Duration = Duration::from_secs(5);

/// With no more to give back than this, an idle node does not wake up.
const WATCHED_BYTES_MIN: u64 = 16 << 20;

/// See the module's description.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum SpaceWatch {
    #[default]
    Off,
    Until(Time),
    Measuring,
}

impl SpaceWatch {
    pub fn poll_timeout(self) -> Option<Time> {
        if let Self::Until(time) = self { Some(time) } else { None }
    }

    /// Returns whether to measure now.
    pub fn handle_timeout(&mut self, now: Time) -> bool {
        let is_due = self.poll_timeout().is_some_and(|time| time <= now);
        if is_due {
            *self = Self::Measuring;
        }
        is_due
    }

    /// Returns whether the check has waited for this measurement.
    pub fn handle_files(&mut self, files: FileUsage, now: Time) -> bool {
        let next = self.poll_timeout().unwrap_or(now.after(INTERVAL));
        let next = if files.obsolete > WATCHED_BYTES_MIN { Self::Until(next) } else { Self::Off };
        std::mem::replace(self, next) == Self::Measuring
    }
}
