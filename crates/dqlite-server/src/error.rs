//! The errors of the API of `dqlite-embed`. The server assigns their kinds.

use std::fmt::{self, Display, Formatter};
use std::io;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::Arc;

use crate::directory::Removed;
use crate::refusal::Refusal;
use crate::settings::NamedOptions;

/// The cause of an [`Error`], for programs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorKind {
    /// An option, the configuration file or a certificate is invalid, or does not fit the node in the directory.
    InvalidOption,
    /// No database can have this name.
    InvalidName,
    /// The data directory cannot be used, for example because it has other files or another owner.
    Directory,
    /// The address is in use, or is not one of this machine.
    Listen,
    /// The node was removed from its cluster. It can join again with an empty directory.
    Removed,
    /// The time limit has passed. The message says what was awaited.
    TimedOut,
    /// The start was cancelled through its `Cancellation`.
    Cancelled,
    /// The node does not answer now, as during a takeover.
    Unavailable,
    /// The node could not load its data, join its cluster, keep running or stop cleanly.
    Failed,
}

/// A failure of a node. Its message is for people, and includes the cause.
///
/// [`source`](std::error::Error::source) returns that cause alone, where it is known. If the operating system has
/// reported it, it is an [`io::Error`].
#[derive(Clone, Debug)]
pub struct Error {
    kind: ErrorKind,
    message: String,
    source: Option<Source>,
    /// The refusal behind the message, if the start was refused.
    refusal: Option<Arc<Refusal>>,
}

type Source = Arc<dyn std::error::Error + Send + Sync>;

// Programs may rely on these, and a source never changes.
impl UnwindSafe for Error {}
impl RefUnwindSafe for Error {}

impl Error {
    /// The category of this error.
    pub fn kind(&self) -> ErrorKind {
        self.kind
    }

    #[doc(hidden)]
    pub fn new(kind: ErrorKind, message: impl Display) -> Self {
        Self { kind, message: format!("{message:#}"), source: None, refusal: None }
    }

    /// Converts an error of the server. `kind` applies unless it has one already.
    #[doc(hidden)]
    pub fn of(error: &anyhow::Error, kind: ErrorKind) -> Self {
        Self {
            source: source_of(error),
            refusal: refusal_of(error),
            ..Self::new(kind_of(error).unwrap_or(kind), error)
        }
    }

    /// The same failure, with the options named as the program has given them.
    #[doc(hidden)]
    pub fn for_program(self, options: &NamedOptions) -> Self {
        let message = match &self.refusal {
            Some(refusal) => refusal.for_program(options),
            None => options.respell(&self.message),
        };
        Self { message, ..self }
    }
}

impl Display for Error {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for Error {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        Some(self.source.as_deref()?)
    }
}

impl Refusal {
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::OtherFiles { .. }
            | Self::UnfinishedRestore { .. }
            | Self::ExpectsData { .. }
            | Self::OriginalRuns { .. }
            | Self::CannotMerge { .. } => ErrorKind::Directory,
            Self::StrayLog { .. }
            | Self::LostIdentity { .. }
            | Self::JoinsSeveralClusters { .. }
            | Self::JoinsOtherCluster { .. }
            | Self::AddressTaken { .. }
            | Self::NoLeader
            | Self::OnlyItselfAnswers { .. }
            | Self::NobodyAnswers { .. } => ErrorKind::Failed,
            _ => ErrorKind::InvalidOption,
        }
    }
}

pub trait Classify {
    /// Gives an error a kind unless it has one, and keeps its text.
    fn classify(self, kind: ErrorKind) -> Self;
}

impl<T> Classify for anyhow::Result<T> {
    fn classify(self, kind: ErrorKind) -> Self {
        self.map_err(|error| match kind_of(&error) {
            Some(_) => error,
            // Wrapping it as a message hides its source, which `{:#}` would otherwise print twice.
            None => anyhow::Error::msg(Error::of(&error, kind)),
        })
    }
}

fn kind_of(error: &anyhow::Error) -> Option<ErrorKind> {
    if error.is::<Removed>() {
        return Some(ErrorKind::Removed);
    }
    error.downcast_ref().map(Error::kind).or_else(|| error.downcast_ref().map(Refusal::kind))
}

/// The refusal in this error. `None` if it has added context, which a message rebuilt from the refusal would lose.
fn refusal_of(error: &anyhow::Error) -> Option<Arc<Refusal>> {
    if error.chain().count() > 1 {
        return None;
    }
    match error.downcast_ref::<Error>() {
        Some(classified) => classified.refusal.clone(),
        None => error.downcast_ref().cloned().map(Arc::new),
    }
}

/// A copy of the innermost cause, since the server may keep the error.
fn source_of(error: &anyhow::Error) -> Option<Source> {
    if let Some(classified) = error.downcast_ref::<Error>() {
        return classified.source.clone();
    }
    let of_system = error.chain().rev().find_map(|cause| match cause.downcast_ref() {
        Some(dqlite_wire::Error::Io { error, .. }) => Some(error),
        _ => cause.downcast_ref::<io::Error>(),
    });
    let Some(cause) = of_system else {
        let text = error.chain().skip(1).last()?.to_string();
        return Some(Box::<dyn std::error::Error + Send + Sync>::from(text).into());
    };
    let without_code = || io::Error::new(cause.kind(), cause.to_string());
    Some(Arc::new(cause.raw_os_error().map_or_else(without_code, io::Error::from_raw_os_error)))
}

#[cfg(test)]
mod tests {
    use std::error::Error as _;

    use anyhow::{Context, anyhow};

    use super::*;

    #[test]
    fn a_classified_error_keeps_its_source_and_prints_it_once() {
        let cause = || io::Error::from_raw_os_error(libc::EADDRINUSE);
        let failed = Err::<(), _>(cause()).context("--bind").classify(ErrorKind::Listen).context("start");
        let failed = failed.classify(ErrorKind::Directory).unwrap_err();
        assert_eq!(format!("{failed:#}"), format!("start: --bind: {}", cause()));

        let error = Error::of(&failed, ErrorKind::Failed).for_program(&NamedOptions::default());
        assert_eq!(
            (error.kind(), error.to_string()),
            (ErrorKind::Listen, format!("start: bind: {}", cause()))
        );
        let code = std::panic::catch_unwind(|| error.source()?.downcast_ref::<io::Error>()?.raw_os_error());
        assert_eq!(code.unwrap(), Some(libc::EADDRINUSE));
    }

    #[test]
    fn a_refusal_names_options_as_the_program_does_and_leaves_paths_alone() {
        let refusal =
            Refusal::RestoreWithoutPeers { directory: "a --peers".to_owned(), option: "restore-from" };
        let mut options = NamedOptions::default();
        options.set("restoreFrom", "backups".into());
        let error = Error::of(&refusal.into(), ErrorKind::Failed).for_program(&options);
        assert_eq!(error.kind(), ErrorKind::InvalidOption);
        let expected = "a --peers has no node, and its cluster may still run: give restoreFrom with peers (";
        assert!(error.to_string().starts_with(expected), "{error}");
    }

    #[test]
    fn the_source_is_the_innermost_cause_if_there_is_one() {
        let source = |error| Error::of(&error, ErrorKind::Failed).source().map(ToString::to_string);
        assert_eq!(source(anyhow!("alone")), None);
        assert_eq!(source(anyhow!("inner").context("middle").context("outer")).as_deref(), Some("inner"));
        let of_client =
            dqlite_wire::Error::Io { address: "a:1".to_owned(), error: io::Error::other("reset") };
        assert_eq!(source(of_client.into()).as_deref(), Some("reset"));
    }
}
