//! Finds a server to follow. The leader is asked first, since it learns of commits first.
//!
//! A position counts as lost only when no server can resume from it: logs differ in length, and a server that has
//! received a snapshot has no entries before that snapshot.

use std::collections::VecDeque;
use std::io::ErrorKind;
use std::time::{Duration, Instant};

use dqlite_formats::protocol::follow::{OTHER_HISTORY, Subscription, TOO_OLD};
use dqlite_formats::protocol::{Position, code, failure};

use super::FollowError;
use super::stream::RecordStream;
use crate::{Cluster, Connection, Error, Role};

/// The most servers that a search asks. It exceeds any real cluster, but bounds the work that a member list can cause.
const SERVERS_MAX: usize = 64;

/// How long a server may take to connect and to name the members.
pub(super) const GREETING_TIMEOUT: Duration = Duration::from_secs(2);

/// The same for one server of a round, after none has answered in time. If all got it, a search among silent servers
/// would be late to notice one that is back.
const SLOW_GREETING_TIMEOUT: Duration = Duration::from_secs(12);

/// How long to skip a server that could not read a page. It would accept the subscription again, and fail at the same
/// page.
const DAMAGE_PAUSE: Duration = Duration::from_secs(15);

/// How long to wait for an unavailable voter or stand-by whose log may still have a position that the others have
/// discarded.
const RETURN_TIMEOUT: Duration = Duration::from_secs(15);

/// The servers that were given, and the members that they named.
#[derive(Clone)]
pub(super) struct Servers {
    cluster: Cluster,
    members: Vec<String>,
    /// The members that receive the log.
    replicas: Vec<String>,
    /// When the position was first found too old for all reachable replicas, while some other replica was unavailable.
    doubted_since: Option<Instant>,
    /// The server whose stream broke last. It is asked last, because it may be frozen.
    suspect: Option<String>,
    /// Servers that accepted a position but could not continue from it, with their reasons.
    dead_ends: Vec<(String, Position, String)>,
    /// Servers that could not read a page, and when.
    damaged: Vec<(String, Instant)>,
    /// The server that gets [`SLOW_GREETING_TIMEOUT`] in the next round.
    slow: Option<String>,
}

/// One attempt at each server.
struct Round {
    waiting: VecDeque<String>,
    /// The servers that were connected to.
    asked: Vec<String>,
    /// Followers that wait until the leader has been asked.
    deferred: VecDeque<Connection>,
    failures: Vec<(String, Error)>,
}

impl Servers {
    pub(super) fn new(cluster: Cluster) -> Self {
        Self {
            cluster,
            members: Vec::new(),
            replicas: Vec::new(),
            doubted_since: None,
            suspect: None,
            dead_ends: Vec::new(),
            damaged: Vec::new(),
            slow: None,
        }
    }

    pub(super) fn note_failure(&mut self, address: &str, position: Option<Position>, error: &Error) {
        self.suspect = (!matches!(error, Error::Refused { .. })).then(|| address.to_owned());
        self.dead_ends.retain(|(_, at, _)| Some(*at) == position);
        if let (Error::Refused { code: TOO_OLD, text }, Some(position)) = (error, position)
            && self.dead_ends.len() < SERVERS_MAX
        {
            self.dead_ends.push((address.to_owned(), position, text.clone()));
        }
        if matches!(error, Error::Refused { code, .. } if *code == failure::UNREADABLE.code) {
            self.damaged.push((address.to_owned(), Instant::now()));
        }
    }

    pub(super) fn damaged(&self) -> Option<&str> {
        self.damaged.last().map(|(server, _)| server.as_str())
    }

    /// Whether a position that was just found too old may still be in the log of a member that is restarting.
    pub(super) fn awaits_member(&self) -> bool {
        self.doubted_since.is_some_and(|since| since.elapsed() < RETURN_TIMEOUT)
    }

    /// Whether a server gets more time in the next round.
    pub(super) fn has_slow(&self) -> bool {
        self.slow.is_some()
    }

    /// Asks each server once, until one accepts.
    pub(super) fn subscribe(&mut self, subscription: &Subscription) -> Result<RecordStream, FollowError> {
        let doubted_since = self.doubted_since.take();
        self.damaged.retain(|(_, since)| since.elapsed() < DAMAGE_PAUSE);
        let mut waiting: VecDeque<String> =
            self.cluster.servers().iter().chain(&self.members).cloned().collect();
        waiting.make_contiguous().sort_by_key(|address| Some(address) == self.suspect.as_ref());
        let mut round = Round { waiting, asked: Vec::new(), deferred: VecDeque::new(), failures: Vec::new() };
        while let Some(mut connection) = self.next_connection(&mut round) {
            let address = connection.address().to_owned();
            let is_here =
                |(server, at, _): &&(_, _, _)| *server == address && Some(*at) == subscription.after;
            let opened = match self.dead_ends.iter().find(is_here) {
                Some((.., text)) => Err(Error::Refused { code: TOO_OLD, text: text.clone() }),
                None if self.damaged.iter().any(|(server, _)| *server == address) => Err(Error::Refused {
                    code: failure::UNREADABLE.code,
                    text: "it cannot read a page from its disk".to_owned(),
                }),
                None => {
                    connection.set_deadline(self.deadline(&address));
                    match self.cluster.foreign_to(&mut connection) {
                        Ok(None) => open(connection, subscription, self.deadline(&address)),
                        // Report this as temporary, so that an archiver continues once the other cluster's node is
                        // stopped.
                        Ok(Some(foreign)) => return Err(FollowError::Unavailable(vec![foreign.to_string()])),
                        Err(error) => Err(error),
                    }
                }
            };
            match opened {
                Ok(stream) => {
                    self.slow = None;
                    return Ok(stream);
                }
                Err(error) => round.failures.push((address, error)),
            }
        }
        self.slow = self.next_slow(&round.failures);
        let is_one_away = round
            .failures
            .iter()
            .any(|(address, error)| self.replicas.contains(address) && is_transient(error));
        let error = verdict(round.failures);
        if is_one_away && matches!(error, FollowError::TooOld(_)) {
            self.doubted_since = doubted_since.or_else(|| Some(Instant::now()));
        }
        Err(error)
    }

    fn deadline(&self, address: &str) -> Instant {
        Instant::now()
            + if self.slow.as_deref() == Some(address) { SLOW_GREETING_TIMEOUT } else { GREETING_TIMEOUT }
    }

    /// Servers that need more time take turns, unless another one has answered without it.
    fn next_slow(&self, failures: &[(String, Error)]) -> Option<String> {
        let slow = self.slow.as_ref();
        let mut late = Vec::new();
        for (address, error) in failures {
            match error {
                Error::Refused { .. } if slow == Some(address) => late.push(address),
                Error::Refused { .. } => return None,
                Error::Io { error, .. } if error.kind() == ErrorKind::TimedOut => late.push(address),
                _ => {}
            }
        }
        late.into_iter().min_by_key(|address| (Some(*address) <= slow, *address)).cloned()
    }

    fn next_connection(&mut self, round: &mut Round) -> Option<Connection> {
        loop {
            let Some(address) = round.waiting.pop_front() else { return round.deferred.pop_front() };
            if round.asked.contains(&address) || round.asked.len() >= SERVERS_MAX {
                continue;
            }
            round.asked.push(address.clone());
            match self.greet(&address) {
                Ok((connection, leader)) => {
                    round.waiting.extend(self.members.iter().cloned());
                    let is_new = |leader: &String| {
                        !round.asked.contains(leader) && self.suspect.as_ref() != Some(leader)
                    };
                    let Some(leader) = leader.filter(is_new) else { return Some(connection) };
                    round.waiting.push_front(leader);
                    round.deferred.push_back(connection);
                }
                Err(error) => {
                    round.failures.push((address, error));
                    if let Some(connection) = round.deferred.pop_front() {
                        return Some(connection);
                    }
                }
            }
        }
    }

    /// Connects, and learns the members, and the leader's address if that is another server.
    fn greet(&mut self, address: &str) -> Result<(Connection, Option<String>), Error> {
        let mut connection = self.cluster.connect_until(address, self.deadline(address))?;
        let leader = connection.leader()?;
        let members = connection.servers()?;
        if leader.is_some() {
            let replicas = members.iter().take(SERVERS_MAX).filter(|server| server.role != Role::Spare);
            self.replicas = replicas.map(|server| server.address.clone()).collect();
            self.members = members.into_iter().take(SERVERS_MAX).map(|server| server.address).collect();
        }
        let Some((id, leader)) = leader else { return Ok((connection, None)) };
        connection.set_deadline(self.deadline(address));
        let leads = connection.recognise(id, &leader)?;
        Ok((connection, (!leads).then_some(leader)))
    }
}

fn open(
    mut connection: Connection,
    subscription: &Subscription,
    deadline: Instant,
) -> Result<RecordStream, Error> {
    connection.set_deadline(deadline);
    if !connection.has_extensions()? {
        return Err(Error::Refused {
            code: code::PARSE,
            text: "the C library cannot be followed".to_owned(),
        });
    }
    RecordStream::open(connection, subscription)
}

fn is_transient(error: &Error) -> bool {
    match error {
        Error::Refused { code, .. } => [failure::NOT_LEADER.code, failure::LOCKED.code].contains(code),
        other => !other.is_refusal_for_good(),
    }
}

/// The error for a round in which no server accepted.
fn verdict(mut failures: Vec<(String, Error)>) -> FollowError {
    let code_of = |error: &Error| if let Error::Refused { code, .. } = error { Some(*code) } else { None };
    let find = |wanted: u64| failures.iter().position(|(_, error)| code_of(error) == Some(wanted));
    let has_answer = failures.iter().any(|(_, error)| code_of(error).is_some());
    let is_final = !failures.iter().any(|(_, error)| error.may_yet_answer());
    let for_good = failures.iter().position(|(_, error)| is_final && error.is_refusal_for_good());
    if let Some(at) = find(code::NOT_AUTHORIZED).or(for_good) {
        FollowError::Refused(failures.swap_remove(at).1)
    } else if let Some(at) = find(TOO_OLD) {
        FollowError::TooOld(failures.swap_remove(at).1.to_string())
    } else if let Some(at) = find(OTHER_HISTORY) {
        FollowError::OtherHistory(failures.swap_remove(at).1.to_string())
    } else if has_answer && failures.iter().all(|(_, error)| code_of(error) == Some(code::PARSE)) {
        FollowError::Unsupported
    } else {
        let reason = |(address, error): (String, Error)| match error {
            Error::Refused { text, .. } => format!("{address}: {text}"),
            error => error.to_string(),
        };
        FollowError::Unavailable(failures.into_iter().map(reason).collect())
    }
}
