//! The lines that the server adds to the library's log.

use std::fmt::Display;

use super::{MessageKind, sink};

pub fn configure(level: Option<u64>) {
    sink().configure(level);
}

pub fn info(text: impl Display) {
    sink().write(MessageKind::LogInfo, &text);
}

pub fn warn(text: impl Display) {
    sink().write(MessageKind::LogWarning, &text);
}

pub fn error(text: impl Display) {
    sink().write(MessageKind::LogError, &text);
}
