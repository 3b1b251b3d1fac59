//! Shortage: what the log lacks while writes are refused. The node treats a lack of file descriptors like a full disk,
//! but the operator has to do something else about it.

use std::fmt;

use super::core::Core;
use super::logged::Logged;
use crate::base::{Resource, Time};
use crate::codec::client::{Failure, failure};

/// See the module's description.
#[derive(Debug, Default)]
pub(super) struct Shortage {
    /// What the last refused write lacked.
    lacks: Resource,
    /// This node leads, and too many followers store no entries.
    of_followers: bool,
    logged: Logged,
}

impl Shortage {
    pub(super) fn is_of_descriptors(&self) -> bool {
        self.lacks == Resource::FileDescriptors
    }

    /// Notes whether the followers are short of disk space. Returns whether they were.
    pub(super) fn replace_of_followers(&mut self, are_full: bool) -> bool {
        std::mem::replace(&mut self.of_followers, are_full)
    }

    /// A write of the log was refused with this text, and may succeed later.
    pub(super) fn handle_refused(&mut self, lacks: Resource, text: &str, now: Time) {
        self.lacks = lacks;
        if self.logged.is_news("", now) {
            log::error!("{self}, the node tries again: {text}");
        }
    }
}

impl Core {
    /// Replaces the text for a full disk where this node's disk is not the cause. The code stays: the write may be
    /// repeated later.
    pub(super) fn explain_refusal(&self, found: &mut Failure) {
        if ((self.full && self.shortage.is_of_descriptors()) || self.shortage.of_followers)
            && found.code == failure::FULL.code
            && let Some(rest) = found.text.strip_prefix(&*failure::FULL.text)
        {
            let cause = match self.shortage.of_followers {
                true => "database or disk is full on other nodes".to_owned(),
                false => self.shortage.to_string(),
            };
            found.text = [cause.as_bytes(), rest].concat().into();
        }
    }
}

impl fmt::Display for Shortage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.is_of_descriptors() {
            "the node's process has no free file descriptors"
        } else {
            "the disk is full"
        })
    }
}
