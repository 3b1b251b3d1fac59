//! Typed options for a database's path.

use std::time::Duration;

/// Options for the connections that open a path from [`Node::database_with_options`](super::Node::database_with_options).
///
/// Times are rounded down to milliseconds. A later call for an option replaces an earlier one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[must_use = "each call returns the changed options"]
pub struct DatabaseOptions {
    is_provisional: bool,
    stale: Option<Limit>,
    wait: Option<Limit>,
    connect: Option<Limit>,
    is_read_only: bool,
}

impl DatabaseOptions {
    /// The default options, as used by [`Node::database`](super::Node::database).
    pub fn new() -> Self {
        Self::default()
    }

    /// Lets writes build on commits that are still being replicated. That is faster with many writers, but only a
    /// successful commit is certain.
    pub fn provisional(self, is_provisional: bool) -> Self {
        Self { is_provisional, ..self }
    }

    /// Lets reads be this old, so that they need no message to the leader. A process still sees its own writes.
    pub fn stale(self, age: Duration) -> Self {
        Self { stale: Some(Limit::of(age)), ..self }
    }

    /// Lets reads use this node's newest committed state, even while it is cut off. That state can go back by about two
    /// seconds after the node has crashed.
    pub fn stale_forever(self) -> Self {
        Self { stale: Some(Limit::Forever), ..self }
    }

    /// How long to wait for the write lock without a busy handler; 10 seconds by default.
    pub fn wait(self, timeout: Duration) -> Self {
        Self { wait: Some(Limit::of(timeout)), ..self }
    }

    /// How long to look for a leader; 15 seconds by default.
    pub fn connect(self, timeout: Duration) -> Self {
        Self { connect: Some(Limit::of(timeout)), ..self }
    }

    /// Looks for a leader until there is one.
    pub fn connect_forever(self) -> Self {
        Self { connect: Some(Limit::Forever), ..self }
    }

    /// Makes every write fail.
    pub fn read_only(self, is_read_only: bool) -> Self {
        Self { is_read_only, ..self }
    }

    /// The path depends on this text, and programs may store paths: keep its order and spelling.
    pub(super) fn text(&self) -> String {
        let options = [
            self.is_provisional.then(|| "provisional".to_owned()),
            self.stale.map(|limit| limit.option("stale")),
            self.wait.map(|limit| limit.option("wait")),
            self.connect.map(|limit| limit.option("connect")),
            self.is_read_only.then(|| "mode=ro".to_owned()),
        ];
        options.into_iter().flatten().collect::<Vec<_>>().join("&")
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Limit {
    Milliseconds(u64),
    Forever,
}

impl Limit {
    fn of(time: Duration) -> Self {
        Self::Milliseconds(time.as_millis().try_into().unwrap_or(u64::MAX))
    }

    fn option(self, name: &str) -> String {
        match self {
            Self::Milliseconds(count) => format!("{name}={count}ms"),
            Self::Forever => format!("{name}=forever"),
        }
    }
}
