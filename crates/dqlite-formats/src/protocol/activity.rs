//! The requests ACTIVITY, which shows what a node's clients run, and CANCEL, which stops one of them.

use std::fmt;

use crate::protocol::frame::{begin, finish};
use crate::protocol::health::size;
use crate::protocol::request::{ACTIVITY, CANCEL};
use crate::protocol::{DecodeError, Reader, Writer};

/// The bit of the welcome's second word that offers both requests.
pub const OFFERED: u64 = 32;

/// The flag of ACTIVITY that asks for the statistics of statements too.
pub const WITH_STATEMENTS: u64 = 1;

/// An OPEN whose VFS name begins with this names the client's process in the rest.
pub const PROCESS_PREFIX: &str = "process ";

/// How much of a process's name a node keeps.
const PROCESS_BYTES_MAX: usize = 128;

/// The process that the VFS name of an OPEN names. Bytes other than printable ASCII become `?`.
pub fn process_of(vfs: &[u8]) -> Option<String> {
    let name = vfs.strip_prefix(PROCESS_PREFIX.as_bytes())?;
    let printable = |byte: &u8| if matches!(byte, b' '..=b'~') { char::from(*byte) } else { '?' };
    Some(name.iter().take(PROCESS_BYTES_MAX).map(printable).collect())
}

/// The encoding of a duration that does not apply.
const NONE: u64 = u64::MAX;

/// What a connection is doing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    Running,
    /// It waits for the write lock.
    Waiting,
    /// Its response waits for the other nodes or the disk.
    Committing,
    /// Its client has rows to read.
    Sending,
    /// It has an open transaction, and no request.
    Idle,
    /// Its request waits for a change of leader to end.
    Queued,
    /// It is in `PRAGMA dqlite_wait`.
    Watching,
}

impl State {
    const ALL: [Self; 7] = [
        Self::Running,
        Self::Waiting,
        Self::Committing,
        Self::Sending,
        Self::Idle,
        Self::Queued,
        Self::Watching,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Waiting => "waiting",
            Self::Committing => "committing",
            Self::Sending => "sending",
            Self::Idle => "idle",
            Self::Queued => "queued",
            Self::Watching => "watching",
        }
    }
}

/// A connection that has a request or a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ActiveConnection {
    pub id: u64,
    pub state: State,
    /// The age of its request, or the time since its last one.
    pub age_ns: u64,
    pub transaction_ns: Option<u64>,
    /// How long it has held the write lock.
    pub lock_ns: Option<u64>,
    /// How long it has blocked other writers, counted from the first one that still waits or was refused.
    pub blocking_ns: Option<u64>,
    pub database: Vec<u8>,
    /// The normalised SQL of its current or last statement; empty if unknown.
    pub sql: String,
    /// The normalised SQL of its first statement with the write lock.
    pub lock_sql: String,
    /// The client's process as it names itself, such as `4711 on web1`; empty if unknown.
    pub process: String,
}

impl ActiveConnection {
    fn encode(&self, w: &mut Writer) {
        w.u64(self.id).u64(self.state as u64).u64(self.age_ns);
        for time in [self.transaction_ns, self.lock_ns, self.blocking_ns] {
            w.u64(time.unwrap_or(NONE));
        }
        w.text(&self.database).text(self.sql.as_bytes()).text(self.lock_sql.as_bytes());
    }

    fn decode(r: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let id = r.u64("connection")?;
        let found = r.u64("state")?;
        let state = State::ALL.into_iter().find(|state| *state as u64 == found);
        let time = |r: &mut Reader<'_>| r.u64("duration").map(|ns| (ns != NONE).then_some(ns));
        Ok(Self {
            id,
            state: state.ok_or(DecodeError::Range { field: "state", max: State::Watching as u64, found })?,
            age_ns: r.u64("age")?,
            transaction_ns: time(r)?,
            lock_ns: time(r)?,
            blocking_ns: time(r)?,
            database: r.text("database")?.to_vec(),
            sql: read_sql(r)?,
            lock_sql: read_sql(r)?,
            process: String::new(),
        })
    }
}

macro_rules! totals {
    ($($name:ident: $merge:ident,)*) => {
        /// The counters of a statement, in their order on the wire. `docs/reference/top.md` defines each.
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
        pub struct Totals {
            $(pub $name: u64,)*
        }

        impl Totals {
            /// Includes the calls that `other` has counted.
            #[inline]
            pub fn merge(&mut self, other: &Self) {
                $(self.$name = self.$name.$merge(other.$name);)*
            }

            fn encode(&self, w: &mut Writer) {
                $(w.u64(self.$name);)*
            }

            fn decode(r: &mut Reader<'_>) -> Result<Self, DecodeError> {
                Ok(Self { $($name: r.u64(stringify!($name))?,)* })
            }
        }
    };
}

totals! {
    calls: saturating_add,
    total_ns: saturating_add,
    max_ns: max,
    rows: saturating_add,
    lock_wait_ns: saturating_add,
    lock_held_ns: saturating_add,
    conflicts: saturating_add,
    errors: saturating_add,
    pages_written: saturating_add,
    full_scan_steps: saturating_add,
    sorts: saturating_add,
    auto_index_rows: saturating_add,
}

/// The totals of one normalised statement on one database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StatementTotals {
    pub database: Vec<u8>,
    pub sql: String,
    pub totals: Totals,
}

/// A transaction that has changed too many pages to hold them in one piece.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LargeTransaction {
    pub database: Vec<u8>,
    /// The bytes of the pages that it has changed so far.
    pub changed: u64,
    /// How many of them a majority has stored. That begins with the commit.
    pub stored: u64,
}

impl fmt::Display for LargeTransaction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (database, changed) = (String::from_utf8_lossy(&self.database), size(self.changed));
        match self.stored {
            0 => write!(f, "{database}: a transaction has changed {changed}"),
            stored => write!(f, "{database}: a commit has stored {} of {changed}", size(stored)),
        }
    }
}

/// The response to ACTIVITY.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Activity {
    /// Whether the node keeps texts and statistics.
    pub has_statistics: bool,
    /// Active connections beyond the limit of the list.
    pub connections_omitted: u64,
    /// Statements that were evicted from the statistics.
    pub statements_dropped: u64,
    /// Holders of a write lock first, then by age.
    pub connections: Vec<ActiveConnection>,
    pub statements: Vec<StatementTotals>,
    pub large: Vec<LargeTransaction>,
}

impl Activity {
    /// Encodes the whole message.
    pub fn encode(&self) -> Vec<u8> {
        let mut w = begin();
        w.u64(self.has_statistics.into()).u64(self.connections_omitted).u64(self.statements_dropped);
        w.u64(self.connections.len() as u64);
        self.connections.iter().for_each(|connection| connection.encode(&mut w));
        w.u64(self.statements.len() as u64);
        for StatementTotals { database, sql, totals } in &self.statements {
            totals.encode(w.text(database).text(sql.as_bytes()));
        }
        for connection in &self.connections {
            w.text(connection.process.as_bytes());
        }
        w.u64(self.large.len() as u64);
        for LargeTransaction { database, changed, stored } in &self.large {
            w.text(database).u64(*changed).u64(*stored);
        }
        finish(w, ACTIVITY, 0).unwrap_or_default()
    }

    pub fn decode(body: &[u8]) -> Result<Self, DecodeError> {
        let r = &mut Reader::new(body);
        let statement = |r: &mut Reader<'_>| {
            Ok(StatementTotals {
                database: r.text("database")?.to_vec(),
                sql: read_sql(r)?,
                totals: Totals::decode(r)?,
            })
        };
        let mut activity = Self {
            has_statistics: r.u64("flags")? & 1 != 0,
            connections_omitted: r.u64("omitted connections")?,
            statements_dropped: r.u64("dropped statements")?,
            connections: (0..r.count("connections", u64::MAX, 8)?)
                .map(|_| ActiveConnection::decode(r))
                .collect::<Result<_, _>>()?,
            statements: (0..r.count("statements", u64::MAX, 8)?)
                .map(|_| statement(r))
                .collect::<Result<_, DecodeError>>()?,
            large: Vec::new(),
        };
        // The response of release 11 ends before one of the next two lists.
        if !r.is_empty() {
            for connection in &mut activity.connections {
                connection.process = String::from_utf8_lossy(r.text("process")?).into_owned();
            }
        }
        if !r.is_empty() {
            for _ in 0..r.count("large transactions", u64::MAX, 24)? {
                let database = r.text("database")?.to_vec();
                activity.large.push(LargeTransaction {
                    database,
                    changed: r.u64("changed")?,
                    stored: r.u64("stored")?,
                });
            }
        }
        Ok(activity)
    }
}

fn read_sql(r: &mut Reader<'_>) -> Result<String, DecodeError> {
    Ok(String::from_utf8_lossy(r.text("sql")?).into_owned())
}

/// The response to CANCEL. Nothing is set for a connection that had nothing to cancel.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CancelOutcome {
    /// Its request has failed.
    pub stopped: bool,
    /// The transaction that its client had open was rolled back.
    pub rolled_back: bool,
    /// Its request had already reached a commit, which was not undone.
    pub reached_commit: bool,
    /// Its database was closed meanwhile, so the other fields may be incomplete.
    pub closed: bool,
}

impl CancelOutcome {
    /// Encodes the whole message.
    pub fn encode(self) -> Vec<u8> {
        let bits = [self.closed, self.reached_commit, self.rolled_back, self.stopped];
        let mut w = begin();
        w.u64(bits.into_iter().fold(0, |word, bit| (word << 1) | u64::from(bit)));
        finish(w, CANCEL, 0).unwrap_or_default()
    }

    pub fn decode(body: &[u8]) -> Result<Self, DecodeError> {
        let word = Reader::new(body).u64("outcome")?;
        let [stopped, rolled_back, reached_commit, closed] = [1, 2, 4, 8].map(|bit| word & bit != 0);
        Ok(Self { stopped, rolled_back, reached_commit, closed })
    }
}

#[cfg(test)]
mod tests {
    use super::{PROCESS_BYTES_MAX, process_of};

    #[test]
    fn the_name_of_a_process_is_short_and_printable() {
        assert_eq!(process_of(b"volatile"), None);
        assert_eq!(process_of(b"process 7 on \x1b\xffa").unwrap(), "7 on ??a");
        assert_eq!(process_of(&b"process ".repeat(100)).unwrap().len(), PROCESS_BYTES_MAX);
    }
}
