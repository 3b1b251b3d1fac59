//! Shortage: what the log lacks while writes are refused. The node treats a lack of file descriptors, or of
//! space on its followers, like a full disk, but each needs a different action by the operator.

use std::fmt;

use super::logged::Logged;
use crate::base::{Resource, Time};
use crate::pages::CommitDenied;

/// The reason why the log refuses writes.
#[derive(Debug, Default)]
pub(super) struct Shortage {
    /// What the last refused write lacked.
    lacks: Resource,
    /// This node leads, and too many followers store no entries.
    of_followers: bool,
    logged: Logged,
}

impl Shortage {
    /// Notes whether the followers are short of disk space. Returns whether they were.
    pub fn replace_of_followers(&mut self, are_full: bool) -> bool {
        std::mem::replace(&mut self.of_followers, are_full)
    }

    /// A write of the log was refused with this text, and may succeed later.
    pub fn handle_refused(&mut self, lacks: Resource, text: &str, now: Time) {
        self.lacks = lacks;
        if self.logged.should_log("", now) {
            log::error!("{self}, the node tries again: {text}");
        }
    }

    /// The cause to give writers that are refused.
    pub fn cause(&self) -> CommitDenied {
        match self.lacks {
            _ if self.of_followers => CommitDenied::FollowersFull,
            Resource::FileDescriptors => CommitDenied::NoDescriptors,
            Resource::DiskSpace => CommitDenied::Full,
        }
    }
}

impl fmt::Display for Shortage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.lacks {
            Resource::FileDescriptors => CommitDenied::NoDescriptors.fmt(f),
            Resource::DiskSpace => f.write_str("the disk is full"),
        }
    }
}
