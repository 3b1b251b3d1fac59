//! Shortage: what the log lacks while writes are refused. The node treats a lack of file descriptors like a full disk,
//! but the operator has to do something else about it.

use std::fmt;

use super::core::Core;
use super::logged::Logged;
use crate::base::Time;
use crate::codec::client::{Failure, failure};

/// ENFILE and EMFILE as `std::io::Error` prints them, in any language and on all architectures of Linux.
const DESCRIPTOR_ERRORS: [&str; 2] = ["(os error 23)", "(os error 24)"];

/// See the module's description.
#[derive(Debug, Default)]
pub(super) struct Shortage {
    /// The last refused write found no file descriptor.
    of_descriptors: bool,
    logged: Logged,
}

impl Shortage {
    pub(super) fn is_of_descriptors(&self) -> bool {
        self.of_descriptors
    }

    /// A write of the log was refused with this text, and may succeed later.
    pub(super) fn handle_refused(&mut self, text: &str, now: Time) {
        self.of_descriptors = DESCRIPTOR_ERRORS.iter().any(|error| text.contains(error));
        if self.logged.is_news("", now) {
            log::error!("{self}, the node tries again: {text}");
        }
    }
}

impl Core {
    /// Replaces the text for a full disk where that is not the cause. The code stays: the write may be repeated later.
    pub(super) fn explain_refusal(&self, found: &mut Failure) {
        if self.full
            && self.shortage.of_descriptors
            && found.code == failure::FULL.code
            && let Some(rest) = found.text.strip_prefix(&*failure::FULL.text)
        {
            found.text = [self.shortage.to_string().as_bytes(), rest].concat().into();
        }
    }
}

impl fmt::Display for Shortage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.of_descriptors {
            "the node's process has no free file descriptors"
        } else {
            "the disk is full"
        })
    }
}
