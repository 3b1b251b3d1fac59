//! Finds the leader, from a list of servers of which some may be gone.
//!
//! One server is asked after the other, on the thread of the caller: programs that have one thread keep it so. The
//! connections stay for the next round, which costs a few bytes then, so that a new leader is found soon after its
//! election. A server that is silent gets little time at first, and is asked less often than those that answer. Where none
//! accepts the client, as without the right certificate, it does not wait.
//!
//! The leader is recognised by its ID, so it is usable at any address that leads to it. While no member answers at its
//! own address, the others are dialled anew in each round: a load balancer may choose the leader next.
//!
//! Names are looked up in the background. While the first look-up of one runs, the search goes on beyond its limit.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dqlite_os::resolver::{FIRST_TIMEOUT, is_pending};

use crate::Role;
use crate::codec::Server;
use crate::connection::Connection;
use crate::error::Error;
use crate::identity::OneCluster;
use crate::transport::Connector;
use crate::waiting::SHORT_TIMEOUT;

/// Limit for servers that are asked: more than any cluster has, fewer than an answer could name.
const SERVERS_MAX: usize = 64;

/// The longest wait for a leader: the clock has no room for an unlimited one.
const LIMIT_MAX: Duration = Duration::from_secs(1 << 32);

/// Time between two rounds of questions: the least, and the longest. In between it is a part of the time that has
/// passed, so that clients of a cluster without a leader do not wear out its servers.
const PAUSES: (Duration, Duration) = (Duration::from_millis(20), Duration::from_millis(500));
const PAUSE_DIVISOR: u32 = 64;

/// How long a server may take at first: a few round trips to another continent. Each time that it takes longer doubles
/// it.
const INITIAL_TIMEOUT: Duration = Duration::from_millis(400);

/// How often a server may name another one as the leader in one round: the first may not know of an election yet.
const HOPS_MAX: usize = 3;

/// A cluster, by some of its servers.
#[derive(Clone)]
pub struct Cluster {
    connector: Arc<dyn Connector>,
    servers: Vec<String>,
    one_cluster: OneCluster,
}

/// The result of a search.
pub struct FoundLeader {
    pub connection: Connection,
    /// The error that names a given server of another cluster.
    pub foreign: Option<Error>,
}

impl Cluster {
    /// The cluster to which these servers belong, by the addresses where they listen.
    pub fn new(connector: Arc<dyn Connector>, servers: &[String]) -> Self {
        Self { connector, servers: servers.to_vec(), one_cluster: OneCluster::default() }
    }

    /// For clients that connect often: if the leader hears most of the servers, the check of their cluster hardly
    /// waits for the rest.
    #[must_use]
    pub fn with_brief_check(self) -> Self {
        Self { one_cluster: OneCluster::brief(), ..self }
    }

    /// The servers that were given.
    pub fn servers(&self) -> &[String] {
        &self.servers
    }

    /// Connects to a server, whatever its role. Each request has a time limit of its own, so the connection can be kept.
    pub fn connect(&self, address: &str) -> Result<Connection, Error> {
        let begun = Instant::now();
        loop {
            match Connection::connect(
                &self.connector,
                address,
                Instant::now() + SHORT_TIMEOUT + self.connector.queue_time(),
            ) {
                Err(error) if awaits_name(&error, begun) => {}
                connected => return connected.map(Connection::without_deadline),
            }
        }
    }

    /// Connects to a server. The connection fails after `deadline`.
    pub(crate) fn connect_until(&self, address: &str, deadline: Instant) -> Result<Connection, Error> {
        Connection::connect(&self.connector, address, deadline)
    }

    /// The error that names a given server of another cluster than that of `server`, if there is one.
    pub(crate) fn foreign_to(&self, server: &mut Connection) -> Result<Option<Error>, Error> {
        self.one_cluster.check(self, server)
    }

    /// Connects to the leader. Waits for an election, until `limit` has passed. Refuses servers of several clusters.
    pub fn leader(&self, limit: Duration) -> Result<Connection, Error> {
        let FoundLeader { connection, foreign } = self.find_leader(limit)?;
        foreign.map_or(Ok(connection), Err)
    }

    /// One patient round of the search, for a node that joins and compares the clusters itself. `None` if servers
    /// answer and none leads; if none answers, the reason of each.
    pub fn present_leader(&self) -> Result<Option<Connection>, Vec<Error>> {
        let mut search = Search::new(self, LIMIT_MAX, SHORT_TIMEOUT);
        loop {
            let leader = search.round();
            let is_pending =
                |it: &Candidate| it.last_answer.as_ref().is_err_and(|error| awaits_name(error, it.added));
            if leader.is_none() && search.candidates.iter().any(is_pending) {
                std::thread::park_timeout(PAUSES.0);
            } else if leader.is_some() || search.has_answer() {
                return Ok(leader);
            } else {
                return Err(search.candidates.into_iter().filter_map(|it| it.last_answer.err()).collect());
            }
        }
    }

    /// As [`Self::leader`], for callers that report servers of another cluster and go on.
    pub fn find_leader(&self, limit: Duration) -> Result<FoundLeader, Error> {
        let begun = Instant::now();
        let mut search = Search::new(self, limit, INITIAL_TIMEOUT);
        loop {
            if let Some(mut connection) = search.round() {
                match self.foreign_to(&mut connection) {
                    Ok(foreign) => return Ok(FoundLeader { connection, foreign }),
                    Err(error) => search.note_failure(connection.address(), error),
                }
            }
            search.check_refusals()?;
            let pause = (begun.elapsed() / PAUSE_DIVISOR).clamp(PAUSES.0, PAUSES.1);
            if Instant::now() + pause >= search.deadline {
                return Err(Error::NoLeader(search.candidates.iter().map(Candidate::report).collect()));
            }
            #[expect(clippy::disallowed_methods, reason = "no server tells a client when there is a leader")]
            std::thread::sleep(pause);
        }
    }
}

/// Whether this error only says that a name has no address yet, and it may still get one.
fn awaits_name(error: &Error, since: Instant) -> bool {
    matches!(error, Error::Io { error, .. } if is_pending(error)) && since.elapsed() < FIRST_TIMEOUT
}

/// The servers that are known during one search.
struct Search {
    connector: Arc<dyn Connector>,
    candidates: Vec<Candidate>,
    deadline: Instant,
    /// How long a server may take at first.
    initial_timeout: Duration,
}

/// A server that may lead, or know who does.
struct Candidate {
    address: String,
    added: Instant,
    connection: Option<Connection>,
    /// It has listed the members, and none has this address.
    is_alias: bool,
    /// It is known only from a list of members, as a spare.
    is_spare: bool,
    /// How long its next answer may take.
    timeout: Duration,
    /// While others answer, it is not asked before this.
    retry_at: Option<Instant>,
    /// What it said last: the address of the leader, if it knows one.
    last_answer: Result<Option<String>, Error>,
}

impl Search {
    fn new(cluster: &Cluster, limit: Duration, initial_timeout: Duration) -> Self {
        let connector = Arc::clone(&cluster.connector);
        let deadline = Instant::now() + limit.min(LIMIT_MAX);
        let mut search = Self { connector, candidates: Vec::new(), deadline, initial_timeout };
        cluster.servers.iter().for_each(|server| search.add(server, false));
        search
    }

    fn add(&mut self, address: &str, is_spare: bool) {
        if let Some(known) = self.candidates.iter_mut().find(|candidate| candidate.address == address) {
            known.is_spare &= is_spare;
        } else if self.candidates.len() < SERVERS_MAX {
            let unasked =
                || Error::Io { address: address.to_owned(), error: io::Error::other("a spare, not asked") };
            let last_answer = if is_spare { Err(unasked()) } else { Ok(None) };
            let address = address.to_owned();
            let added = Instant::now();
            let candidate = Candidate {
                address,
                added,
                connection: None,
                is_alias: false,
                is_spare,
                timeout: self.initial_timeout,
                retry_at: None,
                last_answer,
            };
            self.candidates.push(candidate);
        }
    }

    fn find(&self, address: &str) -> Option<usize> {
        self.candidates.iter().position(|candidate| candidate.address == address)
    }

    fn note_failure(&mut self, address: &str, error: Error) {
        if let Some(candidate) = self.candidates.iter_mut().find(|candidate| candidate.address == address) {
            candidate.last_answer = Err(error);
        }
    }

    /// Whether a server is to be asked now. One that was silent has to wait, unless all are.
    fn is_due(&self, at: usize) -> bool {
        let retry_at = self.candidates.get(at).and_then(|candidate| candidate.retry_at);
        retry_at.is_none_or(|retry_at| retry_at <= Instant::now())
            || self.candidates.iter().all(|candidate| candidate.last_answer.is_err())
    }

    /// Asks each server once, those that become known on the way included. Spares may be many, and matter only if the
    /// list is old: none is asked while a leader is named, or after a silent one.
    fn round(&mut self) -> Option<Connection> {
        let mut at = 0;
        let mut silent_spare = None;
        while let Some(&Candidate { is_spare, timeout, .. }) = self.candidates.get(at) {
            let asks_spares = silent_spare.is_none() && self.named_leaders().next().is_none();
            let begun = Instant::now();
            let mut next = (!is_spare || asks_spares).then_some(at);
            for _ in 0..HOPS_MAX {
                let Some(asked) = next.filter(|next| self.is_due(*next)) else { break };
                if let Some(leader) = self.ask(asked) {
                    return Some(leader.without_deadline());
                }
                next = match self.candidates.get(asked).map(|candidate| &candidate.last_answer) {
                    Some(Ok(Some(leader))) => self.find(leader),
                    _ => None,
                };
            }
            if silent_spare.is_none() && is_spare && begun.elapsed() >= timeout {
                silent_spare = Some(at);
            }
            at += 1;
        }
        if let Some(rest) = silent_spare.and_then(|at| self.candidates.get_mut(at..)) {
            rest.rotate_left(1);
        }
        if self.candidates.iter().all(|candidate| candidate.is_alias || candidate.connection.is_none()) {
            self.candidates.iter_mut().for_each(|candidate| candidate.connection = None);
        }
        None
    }

    fn named_leaders(&self) -> impl Iterator<Item = &String> {
        self.candidates.iter().filter_map(|candidate| candidate.last_answer.as_ref().ok()?.as_ref())
    }

    fn has_answer(&self) -> bool {
        self.candidates.iter().any(|candidate| candidate.last_answer.is_ok())
    }

    /// Fails where some servers refuse for good and none answers.
    fn check_refusals(&mut self) -> Result<(), Error> {
        if self.has_answer() {
            return Ok(());
        }
        // Servers that cannot be reached would refuse, too.
        let refuses =
            |candidate: &Candidate| candidate.last_answer.as_ref().is_err_and(Error::is_refusal_for_good);
        match self.candidates.iter().position(refuses).map(|at| self.candidates.swap_remove(at).last_answer) {
            Some(Err(error)) => Err(error),
            _ => Ok(()),
        }
    }

    /// Asks one server. Returns the connection if it leads; else notes what it said.
    fn ask(&mut self, at: usize) -> Option<Connection> {
        // A dial to the leader keeps its place in a queue: one to a silent server would take it.
        let is_named = self.named_leaders().any(|leader| self.find(leader) == Some(at));
        let queue_time = if is_named { self.connector.queue_time() } else { Duration::ZERO };
        let candidate = self.candidates.get_mut(at)?;
        let begun = Instant::now();
        let Answer { mut connection, leader, mut servers } =
            match candidate.ask(&self.connector, self.deadline.min(begun + candidate.timeout + queue_time)) {
                Ok(answer) => answer,
                Err(error) => {
                    if begun.elapsed() >= candidate.timeout {
                        candidate.timeout = (candidate.timeout * 2).min(SHORT_TIMEOUT);
                        candidate.retry_at = Some(Instant::now() + candidate.timeout * 2);
                    }
                    if awaits_name(&error, candidate.added) {
                        self.deadline = self.deadline.max(Instant::now() + SHORT_TIMEOUT);
                    }
                    // The end of the search has cut this attempt short: the last failure tells more.
                    if candidate.last_answer.is_ok() || Instant::now() < self.deadline {
                        candidate.last_answer = Err(error);
                    }
                    return None;
                }
            };
        connection.set_deadline(self.deadline.min(Instant::now() + candidate.timeout));
        let leads = leader.as_ref().map_or(Ok(false), |(id, address)| connection.recognise(*id, address));
        match leads {
            Ok(true) => return Some(connection),
            Ok(false) => candidate.connection = Some(connection),
            // The leader that it has named is still worth asking.
            Err(_) => candidate.timeout = (candidate.timeout * 2).min(SHORT_TIMEOUT),
        }
        if leader.is_none() || !servers.is_empty() {
            candidate.is_alias = servers.iter().all(|server| server.address != candidate.address);
        }
        let leader = leader.map(|(_, address)| address);
        candidate.retry_at = None;
        candidate.last_answer = Ok(leader.clone());
        servers.sort_by_key(|server| server.role);
        if let Some(address) = &leader {
            self.add(address, false);
        }
        servers.iter().for_each(|server| self.add(&server.address, server.role == Role::Spare));
        None
    }
}

impl Candidate {
    /// What it said, for people.
    fn report(&self) -> String {
        match &self.last_answer {
            Ok(None) => format!("{} knows no leader", self.address),
            Ok(Some(leader)) => format!("{} names {leader}", self.address),
            Err(error) => error.to_string(),
        }
    }

    /// Asks for the leader, and, where none is named, for the members: spares and stand-bys know voters. Takes the
    /// connection of the last time if it still works, and then asks for the members in any case.
    fn ask(&mut self, connector: &Arc<dyn Connector>, until: Instant) -> Result<Answer, Error> {
        if let Some(mut connection) = self.connection.take() {
            connection.set_deadline(until);
            if let Ok(answer) = ask(connection, true) {
                return Ok(answer);
            }
        }
        ask(Connection::connect(connector, &self.address, until)?, false)
    }
}

struct Answer {
    connection: Connection,
    /// The ID and the address.
    leader: Option<(u64, String)>,
    servers: Vec<Server>,
}

fn ask(mut connection: Connection, with_members: bool) -> Result<Answer, Error> {
    let leader = connection.leader()?;
    let is_needed =
        leader.as_ref().is_none_or(|(_, address)| with_members && address != connection.address());
    let servers = if is_needed { connection.servers()? } else { Vec::new() };
    Ok(Answer { connection, leader, servers })
}
