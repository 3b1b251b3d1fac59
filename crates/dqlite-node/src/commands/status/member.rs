//! One member of the cluster, as it answers for itself.

use std::collections::BTreeMap;

use dqlite_cluster::{ClusterIdentity, REPORT_ITEM};
use dqlite_protocol::activity::ActiveConnection;
use dqlite_wire::{Connection, Error, Role, Server};
use serde_json::{Value, json};

use super::statements;
use crate::connect::{CATCHING_UP, ids};

/// Room that a node needs beside that for its next snapshot.
const SPARE_BYTES: u64 = 64 << 20;

pub struct Member {
    pub server: Server,
    /// What the member reports; nothing from one of the C library. The error says why there is no answer.
    pub answer: Result<BTreeMap<String, String>, String>,
    /// What it knows of its cluster, if it answers.
    pub view: Option<View>,
    /// Why the node that answers is not this member.
    pub foreign: Option<String>,
    /// Committed entries that it has not applied.
    pub lag: Option<u64>,
    /// The leader promotes it, or sends it a snapshot.
    pub catches_up: bool,
    /// Its clients that have a request or a transaction.
    pub connections: Vec<ActiveConnection>,
}

/// What nodes of all libraries tell.
pub struct View {
    /// The id of the leader; only voters name one.
    pub leader: Option<u64>,
    pub servers: Vec<Server>,
}

impl Member {
    /// Asks the member over its connection.
    pub fn of(server: Server, connection: Result<Connection, Error>) -> Self {
        let mut connections = Vec::new();
        let ask = |mut connection: Connection| {
            let report = connection.report_if_offered()?;
            connections = statements::ask(&mut connection)?;
            Ok((
                report,
                View { leader: connection.leader()?.map(|(id, _)| id), servers: connection.servers()? },
            ))
        };
        let (answer, view) = match connection.and_then(ask) {
            Ok((report, view)) => (Ok(report.into_iter().collect()), Some(view)),
            Err(error) => (Err(error.to_string()), None),
        };
        Self { server, answer, view, foreign: None, lag: None, catches_up: false, connections }
    }

    /// The identity of its cluster, if it has one.
    pub fn cluster(&self) -> Option<ClusterIdentity> {
        ClusterIdentity::decode(self.value(REPORT_ITEM)?.as_bytes())
    }

    /// Whether its vote can count.
    pub fn serves(&self) -> bool {
        self.answer.is_ok() && self.foreign.is_none() && self.value("available") != Some("0")
    }

    pub fn value(&self, name: &str) -> Option<&str> {
        self.answer.as_ref().ok()?.get(name).map(String::as_str)
    }

    /// A number of the report.
    pub fn number(&self, name: &str) -> Option<u64> {
        self.value(name)?.parse().ok()
    }

    /// The ids of those that this leader promotes, or sends a snapshot.
    pub fn catching_up(&self) -> Vec<u64> {
        ids(self.value(CATCHING_UP).unwrap_or_default())
    }

    /// The ids of those that answer this leader.
    pub fn in_contact(&self) -> Vec<u64> {
        ids(self.value("in_contact").unwrap_or_default())
    }

    /// Sets the lag behind a leader that has committed so many entries. A spare gets none, and cannot lag.
    pub fn compare(&mut self, committed: Option<u64>) {
        let committed = committed.filter(|_| self.server.role != Role::Spare && self.foreign.is_none());
        self.lag = committed.zip(self.number("applied_index")).map(|(all, has)| all.saturating_sub(has));
    }

    /// What needs care.
    pub fn problems(&self, lag_max: u64) -> Vec<String> {
        let address = &self.server.address;
        if let Some(foreign) = &self.foreign {
            return vec![format!("{address} {foreign}")];
        }
        let mut problems = Vec::new();
        if let Err(error) = &self.answer {
            problems.push(format!(
                "{address} does not answer: {}",
                error.trim_start_matches(&format!("{address}: "))
            ));
        }
        if self.value("available") == Some("0") {
            problems.push(format!("{address} has given up after an error: see its log, and start it again"));
        }
        if let Some(index) = self.number("lost_index") {
            problems.push(format!(
                "{address} has lost its log entries up to {index}, and votes only for a node that has them"
            ));
        }
        if self.catches_up && self.answer.is_ok() {
            problems.push(format!("{address} is getting the databases"));
        } else if let Some(lag) = self.lag.filter(|lag| *lag > lag_max) {
            problems.push(format!("{address} is {lag} entries behind the leader"));
        }
        if let (Some(free), Some(needed)) = (self.number("free_bytes"), self.number("snapshot_bytes_max"))
            && free < needed.saturating_add(SPARE_BYTES)
        {
            problems.push(format!("{address} has {} free, too little for the next snapshot", bytes(free)));
        }
        problems
    }

    /// The member's line of the table.
    pub fn cells(&self, leader: Option<&str>) -> [String; 8] {
        let state = match &self.answer {
            Err(_) => "unreachable",
            Ok(_) if self.foreign.is_some() => "foreign",
            Ok(_) if leader == Some(&self.server.address) => "leader",
            Ok(_) => "running",
        };
        let text = |name| self.value(name).unwrap_or("-").to_owned();
        let size = |name| self.number(name).map_or_else(|| "-".to_owned(), bytes);
        let lag = self.lag.map_or_else(|| "-".to_owned(), |lag| lag.to_string());
        let (address, role) = (self.server.address.clone(), self.server.role.name().to_owned());
        let (version, sqlite) = (text("version"), text("sqlite"));
        [address, role, state.to_owned(), lag, version, sqlite, size("directory_bytes"), size("free_bytes")]
    }

    /// The member for programs, with all that it reports.
    pub fn json(&self) -> Value {
        let report: BTreeMap<&String, Value> = self
            .answer
            .iter()
            .flatten()
            .map(|(name, text)| {
                // An identity or a database's name may happen to have no letters.
                let number =
                    text.parse::<u64>().ok().filter(|_| !matches!(name.as_str(), "cluster" | "databases"));
                let plain = || number.map_or_else(|| Value::from(text.as_str()), Value::from);
                (name, if name == CATCHING_UP || name == "in_contact" { ids(text).into() } else { plain() })
            })
            .collect();
        json!({
            "id": self.server.id,
            "address": self.server.address,
            "role": self.server.role.name(),
            "error": self.answer.as_ref().err(),
            "lag": self.lag,
            "report": report,
        })
    }
}

/// A size for people.
fn bytes(count: u64) -> String {
    match count {
        0..1024 => format!("{count} bytes"),
        1024..1_048_576 => format!("{} KiB", count >> 10),
        1_048_576..1_073_741_824 => format!("{} MiB", count >> 20),
        _ => format!("{:.1} GiB", (count >> 20) as f64 / 1024.0),
    }
}
