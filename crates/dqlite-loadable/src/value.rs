//! Arguments, results and errors of the SQL functions.

use std::fmt::{self, Display, Formatter};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use dqlite_embed::{Error, ErrorKind};

pub enum Argument {
    Null,
    /// JavaScript binds whole numbers as REAL too.
    Number(f64),
    /// TEXT or a BLOB: a path need not be UTF-8.
    Bytes(Vec<u8>),
}

impl Argument {
    pub fn bytes(&self, name: &str) -> Result<&[u8], Failure> {
        match self {
            Self::Bytes(bytes) => Ok(bytes),
            Self::Null | Self::Number(_) => Err(self.unexpected(name, "text")),
        }
    }

    pub fn text(&self, name: &str) -> Result<&str, Failure> {
        str::from_utf8(self.bytes(name)?).map_err(|_| self.unexpected(name, "UTF-8"))
    }

    /// Parses the ID of a node or a call.
    pub fn id(&self, name: &str) -> Result<i64, Failure> {
        let id = self.number().and_then(|number| number.to_string().parse().ok());
        id.ok_or_else(|| self.unexpected(name, "a whole number"))
    }

    pub fn seconds(&self) -> Result<Duration, Failure> {
        self.number().and_then(duration).ok_or_else(|| self.unexpected("seconds", "a number from 0"))
    }

    fn number(&self) -> Option<f64> {
        match self {
            Self::Null => None,
            Self::Number(number) => Some(*number),
            // Perl and PHP bind numbers as text.
            Self::Bytes(bytes) => str::from_utf8(bytes).ok()?.parse().ok(),
        }
    }

    fn unexpected(&self, name: &str, expected: &str) -> Failure {
        let found = match self {
            Self::Null => "NULL".to_owned(),
            Self::Number(number) => number.to_string(),
            Self::Bytes(bytes) => format!("'{}'", bytes.escape_ascii()),
        };
        Failure::Misuse(format!("{name}: expected {expected}, found {found}"))
    }
}

/// `None` for a negative number. One that is too large means no limit.
pub fn duration(seconds: f64) -> Option<Duration> {
    (seconds >= 0.0).then(|| Duration::try_from_secs_f64(seconds).unwrap_or(Duration::MAX))
}

pub enum Answer {
    Null,
    Integer(i64),
    /// The number of a node that has just started.
    Node(i64),
    Text(Vec<u8>),
}

impl From<bool> for Answer {
    fn from(value: bool) -> Self {
        Self::Integer(value.into())
    }
}

impl From<serde_json::Value> for Answer {
    fn from(value: serde_json::Value) -> Self {
        Self::Text(value.to_string().into_bytes())
    }
}

/// Shown as `KIND: text`, since most bindings hide result codes.
pub enum Failure {
    Node(ErrorKind, String),
    Stopped,
    Misuse(String),
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self::Node(error.kind(), error.to_string())
    }
}

impl Display for Failure {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Self::Node(kind, text) => write!(f, "{}: {text}", name_of(*kind)),
            Self::Stopped => f.write_str("stopped: the node was stopped"),
            Self::Misuse(text) => write!(f, "misuse: {text}"),
        }
    }
}

fn name_of(kind: ErrorKind) -> &'static str {
    match kind {
        ErrorKind::InvalidOption => "invalid-option",
        ErrorKind::InvalidName => "invalid-name",
        ErrorKind::Directory => "directory",
        ErrorKind::Listen => "listen",
        ErrorKind::Removed => "removed",
        ErrorKind::TimedOut => "timed-out",
        ErrorKind::Cancelled => "cancelled",
        ErrorKind::Unavailable => "unavailable",
        _ => "failed",
    }
}

/// Turns a panic into a failure.
pub fn guarded<T>(body: impl FnOnce() -> Result<T, Failure>) -> Result<T, Failure> {
    catch_unwind(AssertUnwindSafe(body))
        .unwrap_or_else(|_| Err(Failure::Node(ErrorKind::Failed, "internal error, see the log".to_owned())))
}
