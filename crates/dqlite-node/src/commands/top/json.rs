//! A sample for programs.

use dqlite_formats::protocol::activity::{ActiveConnection, StatementTotals};
use serde_json::{Value, json};

use super::Sample;
use super::tables::Column;

pub fn of(Sample { node, activity }: &Sample) -> Value {
    json!({
        "node": node,
        "statistics": activity.has_statistics,
        "connections": activity.connections.iter().map(connection).collect::<Value>(),
        "connections_omitted": activity.connections_omitted,
        "statements": activity.statements.iter().map(statement).collect::<Value>(),
        "statements_dropped": activity.statements_dropped,
    })
}

fn seconds(ns: u64) -> f64 {
    ns as f64 / 1e9
}

fn connection(it: &ActiveConnection) -> Value {
    json!({
        "id": it.id,
        "database": String::from_utf8_lossy(&it.database),
        "state": it.state.name(),
        "age_seconds": seconds(it.age_ns),
        "transaction_seconds": it.transaction_ns.map(seconds),
        "holds_lock": it.lock_ns.is_some(),
        "lock_seconds": it.lock_ns.map(seconds),
        "blocking_seconds": it.blocking_ns.map(seconds),
        "sql": (!it.sql.is_empty()).then_some(&it.sql),
        "lock_sql": (!it.lock_sql.is_empty()).then_some(&it.lock_sql),
    })
}

fn statement(StatementTotals { database, sql, totals }: &StatementTotals) -> Value {
    json!({
        "database": String::from_utf8_lossy(database),
        "sql": sql,
        "calls": totals.calls,
        "total_seconds": seconds(totals.total_ns),
        "mean_seconds": seconds(Column::Mean.value(totals)),
        "max_seconds": seconds(totals.max_ns),
        "rows": totals.rows,
        "lock_wait_seconds": seconds(totals.lock_wait_ns),
        "lock_held_seconds": seconds(totals.lock_held_ns),
        "conflicts": totals.conflicts,
        "errors": totals.errors,
        "pages_written": totals.pages_written,
        "full_scan_steps": totals.full_scan_steps,
        "sorts": totals.sorts,
        "auto_index_rows": totals.auto_index_rows,
    })
}
