//! What the host programs share: the loads, and the commands that `run` sends.
//!
//! Each line of the standard input is a command, and gets a line of numbers as its answer:
//!
//! | Command | Answer |
//! |---|---|
//! | `leads` | 1 on the leader and 0 on a follower, or -1 until the cluster has three voters and a leader |
//! | `fill ROWS` | the number of inserted rows |
//! | `OPERATION CLIENTS SECONDS ROWS` | operations per second, followed by their number including the warm-up |
//!
//! A failed statement or a wrong result ends the program.

use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};

pub const VOTERS: usize = 3;

const VALUE_BYTES: i64 = 100;
const ROWS_PER_INSERT: i64 = 10_000;

/// A database under test.
pub trait Contender {
    /// Whether this node leads, once the cluster is complete.
    fn leads(&self) -> Result<Option<bool>>;

    /// Returns the number of changed rows.
    fn execute(&self, sql: String) -> Result<usize>;

    /// Runs the clients concurrently, and returns them when all have finished.
    fn run(&self, clients: Vec<Client>) -> Result<Vec<Client>>;
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    Read,
    StaleRead,
    Scan,
    ScanOnNewConnection,
    Write,
    /// The same as `Write` for contenders without that option.
    ProvisionalWrite,
}

impl Operation {
    fn parse(name: &str) -> Result<Self> {
        Ok(match name {
            "read" => Self::Read,
            "stale-read" => Self::StaleRead,
            "scan" => Self::Scan,
            "new-scan" => Self::ScanOnNewConnection,
            "write" => Self::Write,
            "provisional-write" => Self::ProvisionalWrite,
            _ => bail!("an operation expected, found {name:?}"),
        })
    }

    /// The parameter is a key. A query has one row, with the integer `result`.
    pub fn sql(self) -> &'static str {
        match self {
            Self::Read | Self::StaleRead => "SELECT length(value) AS result FROM t WHERE key = ?1",
            Self::Scan | Self::ScanOnNewConnection => "SELECT count(value) AS result FROM t WHERE key <> ?1",
            Self::Write | Self::ProvisionalWrite => "UPDATE t SET version = version + 1 WHERE key = ?1",
        }
    }
}

/// The keys, the schedule and the counts of one thread or task.
pub struct Client {
    operation: Operation,
    rows: i64,
    random: u64,
    /// The measured interval, which follows the warm-up.
    interval: (Instant, Instant),
    last_answer: Instant,
    finished: u64,
    /// An operation counts with the share of its duration that is in the interval, so slow ones need no long runs.
    measured: f64,
}

impl Client {
    pub fn operation(&self) -> Operation {
        self.operation
    }

    /// The key for the next operation, until the time is up.
    pub fn next_key(&mut self) -> Option<i64> {
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (self.last_answer < self.interval.1).then_some((self.random >> 33).cast_signed() % self.rows)
    }

    /// Checks and counts the result of a query, or the number of changed rows.
    pub fn handle_result(&mut self, found: i64) -> Result<()> {
        let expected = match self.operation {
            Operation::Read | Operation::StaleRead => VALUE_BYTES,
            Operation::Scan | Operation::ScanOnNewConnection => self.rows - 1,
            Operation::Write | Operation::ProvisionalWrite => 1,
        };
        ensure!(found == expected, "{:?}: {expected} expected, found {found}", self.operation);
        let begun = self.last_answer;
        let now = Instant::now();
        let overlap = now.min(self.interval.1).saturating_duration_since(begun.max(self.interval.0));
        self.measured += overlap.div_duration_f64(now - begun);
        self.finished += 1;
        self.last_answer = now;
        Ok(())
    }
}

/// Answers commands until the standard input ends.
pub fn serve(contender: &impl Contender) -> Result<()> {
    for (number, line) in (0_u64..).zip(std::io::stdin().lines()) {
        match line?.split(' ').collect::<Vec<_>>()[..] {
            ["leads"] => println!("{}", contender.leads()?.map_or(-1, i8::from)),
            ["fill", rows] => println!("{}", fill(contender, rows.parse()?)?),
            [operation, clients, seconds, rows] => {
                let operation = Operation::parse(operation)?;
                let rows = rows.parse()?;
                let now = Instant::now();
                let length = Duration::try_from_secs_f64(seconds.parse()?)?;
                let warm = now + length / 3;
                let client = |index: u64| Client {
                    operation,
                    rows,
                    random: number << 16 | index,
                    interval: (warm, warm + length),
                    last_answer: now,
                    finished: 0,
                    measured: 0.0,
                };
                let clients = contender.run((0..clients.parse()?).map(client).collect())?;
                let rate = clients.iter().map(|it| it.measured).sum::<f64>() / length.as_secs_f64();
                println!("{rate} {}", clients.iter().map(|it| it.finished).sum::<u64>());
            }
            ref words => bail!("a command expected, found {words:?}"),
        }
    }
    Ok(())
}

/// A row takes 110 bytes. The values are not random, since hiqlite replicates statements.
fn fill(contender: &impl Contender, rows: i64) -> Result<usize> {
    contender.execute("CREATE TABLE t(key INTEGER PRIMARY KEY, version INTEGER, value TEXT)".to_owned())?;
    let insert = |batch| {
        let first = batch * ROWS_PER_INSERT;
        let end = (batch + 1) * ROWS_PER_INSERT;
        contender.execute(format!(
            "WITH RECURSIVE n(i) AS (SELECT {first} UNION ALL SELECT i + 1 FROM n WHERE i + 1 < {end}) \
             INSERT INTO t SELECT i, 2, printf('%0{VALUE_BYTES}d', i * 2654435761) FROM n"
        ))
    };
    (0..rows / ROWS_PER_INSERT).map(insert).sum()
}
