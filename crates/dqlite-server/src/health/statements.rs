//! Statements that block writers or run for a long time.

use dqlite_formats::protocol::activity::{ActiveConnection, State};
use dqlite_wire::{Connection, Error, code};

use super::member::Member;
use crate::messages::elapsed::elapsed;
use crate::messages::escape;

const LONG_NS: u64 = 5_000_000_000;

/// Limits for the lines of each kind, and for the characters of a statement: `top` shows the rest.
const LINES_MAX: usize = 5;
const SQL_CHARS_MAX: usize = 300;

/// A member's active connections; empty if it does not support the request, or refuses it for this certificate.
pub fn ask(member: &mut Connection) -> Result<Vec<ActiveConnection>, Error> {
    if !member.offers_activity()? {
        return Ok(Vec::new());
    }
    match member.activity(0) {
        Err(Error::Refused { code: code::NOT_AUTHORIZED, .. }) => Ok(Vec::new()),
        activity => Ok(activity?.connections),
    }
}

/// The connections that have blocked writers for a long time.
pub fn problems(members: &[Member]) -> Vec<String> {
    lines(members, |it| {
        let time = elapsed(it.blocking_ns.filter(|ns| *ns > LONG_NS)?);
        let database = escape(&it.database, &[]);
        let state = it.state.name();
        let holder =
            if it.process.is_empty() { quoted(&it.lock_sql) } else { format!(": (process {})", it.process) };
        Some(format!("({state}) has blocked writers of {database} for {time}{holder}"))
    })
}

/// The statements that have run for a long time. By itself that does not make the cluster unhealthy.
pub fn slow(members: &[Member]) -> Vec<String> {
    lines(members, |it| {
        (matches!(it.state, State::Running | State::Sending) && it.age_ns > LONG_NS).then(|| {
            format!(
                "has run a statement on {} for {}{}",
                escape(&it.database, &[]),
                elapsed(it.age_ns),
                quoted(&it.sql)
            )
        })
    })
}

fn lines(members: &[Member], describe: impl Fn(&ActiveConnection) -> Option<String>) -> Vec<String> {
    let connections = members.iter().filter(|it| it.foreign.is_none()).flat_map(|it| &it.connections);
    let mut all = connections.filter_map(|it| Some(format!("connection {} {}", it.id, describe(it)?)));
    let mut lines: Vec<_> = all.by_ref().take(LINES_MAX).collect();
    let more = all.count();
    if more > 0 {
        lines.push(format!("and {more} more: see dqlite-node top"));
    }
    lines
}

fn quoted(sql: &str) -> String {
    let head: String = sql.chars().take(SQL_CHARS_MAX).collect();
    let cut = if head.len() < sql.len() { " ..." } else { "" };
    if sql.is_empty() { head } else { format!(": {head}{cut}") }
}

#[cfg(test)]
mod tests {
    use dqlite_wire::{Role, Server};

    use super::*;

    #[test]
    fn long_reads_are_named_and_are_no_problem() {
        let server = Server { id: 1, address: "a:1".to_owned(), role: Role::Voter };
        let running = |id| ActiveConnection {
            id,
            state: State::Running,
            age_ns: id * 1_000_000_000,
            transaction_ns: None,
            lock_ns: None,
            blocking_ns: None,
            database: b"app".to_vec(),
            sql: "SELECT ?".to_owned(),
            lock_sql: String::new(),
            process: String::new(),
        };
        let mut members = [Member::new(server, Err(String::new()))];
        members[0].connections = (1..=12).map(running).collect();
        let lines = slow(&members);
        assert_eq!(lines[0], "connection 6 has run a statement on app for 6.0s: SELECT ?");
        assert_eq!(lines[LINES_MAX..], ["and 2 more: see dqlite-node top"]);
        assert!(problems(&members).is_empty());
    }
}
