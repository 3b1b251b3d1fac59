//! A sample as lines of text, for printing and for the screen.

use std::cmp::Reverse;

use clap::ValueEnum;
use dqlite_formats::protocol::activity::{ActiveConnection, StatementTotals, Totals};

use super::Sample;
use crate::terminal::elapsed::elapsed;
use crate::terminal::{table, visible};

/// A numeric column of the statements.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Column {
    Total,
    Calls,
    Mean,
    Max,
    Rows,
    Wait,
    Held,
    Conflicts,
    Pages,
    Scan,
}

impl Column {
    pub const ALL: [Self; 10] = [
        Self::Total,
        Self::Calls,
        Self::Mean,
        Self::Max,
        Self::Rows,
        Self::Wait,
        Self::Held,
        Self::Conflicts,
        Self::Pages,
        Self::Scan,
    ];

    pub fn name(self) -> String {
        self.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
    }

    pub fn value(self, totals: &Totals) -> u64 {
        match self {
            Self::Total => totals.total_ns,
            Self::Calls => totals.calls,
            Self::Mean => totals.total_ns.checked_div(totals.calls).unwrap_or(0),
            Self::Max => totals.max_ns,
            Self::Rows => totals.rows,
            Self::Wait => totals.lock_wait_ns,
            Self::Held => totals.lock_held_ns,
            Self::Conflicts => totals.conflicts,
            Self::Pages => totals.pages_written,
            Self::Scan => totals.full_scan_steps,
        }
    }

    pub fn cell(self, totals: &Totals) -> String {
        match (self, self.value(totals)) {
            (Self::Total | Self::Mean | Self::Max | Self::Wait | Self::Held, ns) => elapsed(ns),
            (_, count @ 0..100_000) => count.to_string(),
            (_, count @ 100_000..10_000_000) => format!("{}k", count / 1000),
            (_, count) => format!("{}M", count / 1_000_000),
        }
    }

    /// Puts the largest values first.
    pub fn sort(self, statements: &mut [StatementTotals]) {
        statements.sort_by_key(|it| Reverse((self.value(&it.totals), it.totals.total_ns)));
    }
}

pub fn summary(Sample { node, activity }: &Sample, order: Column) -> String {
    let extra =
        |count: u64, what: &str| if count == 0 { String::new() } else { format!(" (+{count} {what})") };
    let statements = if activity.has_statistics {
        format!(
            "{}{}, by {}",
            activity.statements.len(),
            extra(activity.statements_dropped, "dropped"),
            order.name()
        )
    } else {
        "off (LIBDQLITE_STATEMENT_STATISTICS=0)".to_owned()
    };
    let active = activity.connections.len();
    let omitted = extra(activity.connections_omitted, "omitted");
    let large: Vec<_> = activity.large.iter().map(|it| ["  ", &visible(it.to_string())].concat()).collect();
    format!(
        "{}{}  active connections: {active}{omitted}  statements: {statements}",
        visible(node),
        large.concat()
    )
}

/// The heading, and a line for each connection.
pub fn connections(connections: &[ActiveConnection]) -> Vec<String> {
    let head = ["ID", "AGE", "TXN", "LOCK", "STATE", "DATABASE", "STATEMENT"].map(str::to_owned).to_vec();
    let row = |it: &ActiveConnection| {
        let time = |ns: Option<u64>| ns.map_or_else(|| "-".to_owned(), elapsed);
        vec![
            it.id.to_string(),
            elapsed(it.age_ns),
            time(it.transaction_ns),
            time(it.lock_ns),
            it.state.name().to_owned(),
            visible(&it.database),
            statement_of(it),
        ]
    };
    table::lines(&[head].into_iter().chain(connections.iter().map(row)).collect::<Vec<_>>(), 4)
}

/// The connection's statement, and the one that took the write lock if that is another. A program that runs
/// SQLite itself sends no statements, so its process stands for them.
pub fn statement_of(ActiveConnection { sql, lock_sql, process, .. }: &ActiveConnection) -> String {
    if !process.is_empty() {
        visible(format!("(process {process})"))
    } else if lock_sql.is_empty() || lock_sql == sql {
        visible(sql)
    } else {
        visible(format!("{sql} [lock: {lock_sql}]"))
    }
}

/// The heading, and a line for each statement.
pub fn statements(statements: &[StatementTotals], columns: &[Column]) -> Vec<String> {
    let names = columns.iter().map(|column| column.name().to_uppercase());
    let head: Vec<_> = names.chain(["DATABASE", "STATEMENT"].map(str::to_owned)).collect();
    let row = |it: &StatementTotals| {
        columns
            .iter()
            .map(|column| column.cell(&it.totals))
            .chain([visible(&it.database), visible(&it.sql)])
            .collect()
    };
    table::lines(&[head].into_iter().chain(statements.iter().map(row)).collect::<Vec<_>>(), columns.len())
}
