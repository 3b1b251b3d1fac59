//! Messages for people. They go to the `log` crate, unless the program has installed a [`Sink`].

pub mod elapsed;
pub mod log;
pub mod progress;

use std::fmt::{Display, Write as _};
use std::sync::OnceLock;

use ::log::Level;
use dqlite::admin::controls_display;

use progress::{Progress, Unshown};

static SINK: OnceLock<&'static dyn Sink> = OnceLock::new();

#[derive(Clone, Copy, Debug)]
pub enum MessageKind {
    LogInfo,
    LogWarning,
    LogError,
    /// `Warning` and `Remark` come from code that is shared with commands, so `--log-level` does not apply.
    Warning,
    Remark,
}

impl From<MessageKind> for Level {
    fn from(kind: MessageKind) -> Self {
        match kind {
            MessageKind::LogInfo => Self::Info,
            MessageKind::LogWarning | MessageKind::Warning | MessageKind::Remark => Self::Warn,
            MessageKind::LogError => Self::Error,
        }
    }
}

/// Receives the messages of all nodes in the process.
pub trait Sink: Sync {
    /// Applies `--log-level`.
    fn configure(&self, level: Option<u64>);

    fn write(&self, kind: MessageKind, text: &dyn Display);

    /// Starts showing the progress of a long operation. `what` names the first stage.
    fn progress(&self, what: &'static str) -> Box<dyn Progress>;
}

/// Installs the sink for the process. Only the first call has an effect.
pub fn install(sink: &'static dyn Sink) {
    SINK.get_or_init(|| sink);
}

/// Warns that the work continues, though not quite as the user may expect.
pub fn warn(text: impl Display) {
    sink().write(MessageKind::Warning, &text);
}

/// As [`warn()`], for a text that needs no label.
pub fn remark(text: impl Display) {
    sink().write(MessageKind::Remark, &text);
}

fn sink() -> &'static dyn Sink {
    SINK.get().copied().unwrap_or(&LogCrate)
}

struct LogCrate;

impl Sink for LogCrate {
    /// The program's logger has its own filter.
    fn configure(&self, _level: Option<u64>) {}

    fn write(&self, kind: MessageKind, text: &dyn Display) {
        ::log::log!(target: "dqlite_embed", Level::from(kind), "{}", escape(text.to_string().as_bytes(), &[]));
    }

    fn progress(&self, _what: &'static str) -> Box<dyn Progress> {
        Box::new(Unshown)
    }
}

/// The text with escapes for bytes that are not UTF-8, and for characters that control the display, except those `kept`.
pub fn escape(text: &[u8], kept: &[char]) -> String {
    let mut shown = String::with_capacity(text.len());
    for chunk in text.utf8_chunks() {
        for found in chunk.valid().chars() {
            if controls_display(found) && !kept.contains(&found) {
                shown.extend(found.escape_default());
            } else {
                shown.push(found);
            }
        }
        for byte in chunk.invalid() {
            // Writing to a string cannot fail.
            let _ = write!(shown, "\\x{byte:02x}");
        }
    }
    shown
}
