//! Failures of calls of the C API.

use std::fmt;

use crate::runtime::logging;

/// Return code of the call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Code {
    Error,
    /// The call or an argument is not allowed.
    Misuse,
    /// There is not enough memory, or the requested amount is impossible.
    NoMemory,
}

/// A return code, with the text for `dqlite_node_errmsg` if the call sets one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AdminError {
    /// Return code of the call.
    pub code: Code,
    /// The new error message; `None` keeps the old one.
    pub text: Option<String>,
}

impl AdminError {
    /// `DQLITE_ERROR`, with a text.
    pub fn error(text: impl Into<String>) -> Self {
        Self { code: Code::Error, text: Some(text.into()) }
    }

    /// `DQLITE_MISUSE`, with a text.
    pub fn misuse(text: impl Into<String>) -> Self {
        Self { code: Code::Misuse, text: Some(text.into()) }
    }

    /// A code that keeps the old error message, since programs expect that of the call. The text is logged.
    pub fn logged(code: Code, text: impl fmt::Display) -> Self {
        logging::log_refusal(text);
        Self::silent(code)
    }

    /// Logs the text and keeps the old error message, since programs expect that of the call.
    #[must_use]
    pub fn to_log(self) -> Self {
        match self.text {
            Some(text) => Self::logged(self.code, text),
            None => self,
        }
    }

    /// The text without the name of the C function, which says nothing to users of a program.
    pub fn reason(&self) -> String {
        let text = self.to_string();
        let rest = text.split_once("(): ").filter(|(name, _)| !name.contains(' '));
        rest.map_or(&*text, |(_, rest)| rest).to_owned()
    }

    /// A code that keeps the old error message.
    pub fn silent(code: Code) -> Self {
        Self { code, text: None }
    }
}

impl fmt::Display for AdminError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.text {
            Some(text) => f.write_str(text),
            None => write!(f, "{:?}", self.code),
        }
    }
}

impl std::error::Error for AdminError {}
