//! Finds the leader from a list of servers, some of which may be down.
//!
//! Servers are asked one at a time on the caller's thread, so a single-threaded program stays single-threaded.
//! Connections are reused in the next round, which makes polling cheap enough to find a new leader soon after its
//! election. An unresponsive server gets a short timeout at first, and is asked less often than those that answer. If
//! all running servers reject the client, for example for its certificate, the search fails without waiting.
//!
//! A slow dial goes on while other servers are asked, as long as one of them names that server as the leader. If that
//! is the local member, nobody else is dialled meanwhile: it learns of the next leader as soon as they do.
//!
//! The leader is recognised by its ID, so it is usable at any address that reaches it. While no member answers at its
//! own address, the other addresses are redialled in each round, because a load balancer may pick the leader next time.
//!
//! Host names are resolved in the background. The search's deadline is extended while a name's first lookup is pending.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dqlite_os::dial::{Dialed, PendingDial, timed_out};
use dqlite_os::resolver::{FIRST_TIMEOUT, is_pending};

use crate::Role;
use crate::codec::Server;
use crate::connection::Connection;
use crate::error::Error;
use crate::identity::OneCluster;
use crate::transport::{Connector, Stream};
use crate::waiting::{SHORT_TIMEOUT, WaitingStream, left};

/// The most servers that a search asks. It exceeds any real cluster, but bounds the work that a member list can cause.
const SERVERS_MAX: usize = 64;

/// Caps the wait for a leader, so that the deadline does not overflow `Instant`.
const LIMIT_MAX: Duration = Duration::from_secs(1 << 32);

/// The minimum and maximum pause between two rounds. Within these bounds, the pause is the elapsed time divided by
/// `PAUSE_DIVISOR`, so that clients do not overload a cluster that has no leader.
const PAUSES: (Duration, Duration) = (Duration::from_millis(20), Duration::from_millis(500));
const PAUSE_DIVISOR: u32 = 64;

/// A server's initial timeout: a few intercontinental round trips. It doubles each time that the server exceeds it.
const INITIAL_TIMEOUT: Duration = Duration::from_millis(400);

/// While a dial is pending or queued, the search waits this many times as long as recent delays. So its questions
/// leave most of a slow processor to the dial, and a quick machine still learns of another leader at once.
const DIAL_WAIT_FACTOR: u32 = 4;
const DIAL_WAIT_MAX: Duration = Duration::from_secs(2);

/// A dial that takes longer is begun again, since its connection may be dead.
const DIAL_TIME_MAX: Duration = SHORT_TIMEOUT;

/// The longest chain of redirects to follow. The first server in it may not know of the latest election yet.
const HOPS_MAX: usize = 3;

/// A cluster, identified by the addresses of some of its servers.
#[derive(Clone)]
pub struct Cluster {
    connector: Arc<dyn Connector>,
    servers: Vec<String>,
    one_cluster: OneCluster,
}

/// The result of a search.
pub struct FoundLeader {
    pub connection: Connection,
    /// Set if one of the given servers belongs to another cluster. The error names that server.
    pub foreign: Option<Error>,
}

impl Cluster {
    /// Describes the cluster whose servers listen at these addresses, without connecting yet.
    pub fn new(connector: Arc<dyn Connector>, servers: &[String]) -> Self {
        Self { connector, servers: servers.to_vec(), one_cluster: OneCluster::default() }
    }

    /// Shortens the check that all servers belong to one cluster, for clients that connect often. If the leader is in
    /// contact with most of the servers, the check waits only briefly for the rest.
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

    /// Checks that the given servers belong to the same cluster as `server`. Returns `Some` error for one that does
    /// not.
    pub(crate) fn foreign_to(&self, server: &mut Connection) -> Result<Option<Error>, Error> {
        self.one_cluster.check(self, server)
    }

    /// Connects to the leader. Waits for an election, until `limit` has passed. Refuses servers of several clusters.
    pub fn leader(&self, limit: Duration) -> Result<Connection, Error> {
        let FoundLeader { connection, foreign } = self.find_leader(limit)?;
        foreign.map_or(Ok(connection), Err)
    }

    /// Runs one round of the search with long timeouts, for a joining node, which compares cluster identities itself.
    /// Returns `None` if servers answer but none is the leader. If none answers, returns each server's error.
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

    /// Like [`Self::leader`], for callers that report a server of another cluster and then continue.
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
            let pause = (begun.elapsed() / PAUSE_DIVISOR).clamp(PAUSES.0, PAUSES.1);
            let is_over = Instant::now() + pause >= search.deadline;
            if is_over || !search.may_get_answer() {
                search.check_refusals()?;
            }
            if is_over {
                return Err(Error::NoLeader(search.candidates.iter().map(Candidate::report).collect()));
            }
            #[expect(clippy::disallowed_methods, reason = "no server tells a client when there is a leader")]
            std::thread::sleep(pause);
        }
    }
}

/// Whether the error only means that a DNS lookup is still pending and has not timed out.
fn awaits_name(error: &Error, since: Instant) -> bool {
    matches!(error, Error::Io { error, .. } if is_pending(error)) && since.elapsed() < FIRST_TIMEOUT
}

/// Whether the server was not dialled, because too many other dials are running.
fn is_queue_full(error: &Error) -> bool {
    matches!(error, Error::Io { error, .. } if error.kind() == io::ErrorKind::ResourceBusy)
}

/// The servers that are known during one search.
struct Search {
    connector: Arc<dyn Connector>,
    candidates: Vec<Candidate>,
    deadline: Instant,
    /// The timeout with which each new candidate starts.
    initial_timeout: Duration,
    /// See [`DIAL_WAIT_FACTOR`].
    dial_wait: Duration,
}

/// A server that may lead, or know who does.
struct Candidate {
    address: String,
    added: Instant,
    connection: Option<Connection>,
    /// A dial that has outlasted an attempt, and when it began.
    dial: Option<(PendingDial<Box<dyn Stream>>, Instant)>,
    /// The server's own member list lacks this address, which may be a forwarded port or a load balancer.
    is_alias: bool,
    /// The server is known only from a member list, where it is a spare.
    is_spare: bool,
    /// The timeout for the next attempt.
    timeout: Duration,
    /// After a timeout, the server is skipped until this time, as long as other servers answer.
    retry_at: Option<Instant>,
    /// The result of the last attempt: the leader's address, if the server knows one.
    last_answer: Result<Option<String>, Error>,
}

impl Search {
    fn new(cluster: &Cluster, limit: Duration, initial_timeout: Duration) -> Self {
        let connector = Arc::clone(&cluster.connector);
        let deadline = Instant::now() + limit.min(LIMIT_MAX);
        let mut search =
            Self { connector, candidates: Vec::new(), deadline, initial_timeout, dial_wait: INITIAL_TIMEOUT };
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
            // Every other dial goes through the local member, so giving up on it early gains nothing.
            let is_local = self.connector.local_member() == Some(address);
            let address = address.to_owned();
            let added = Instant::now();
            let candidate = Candidate {
                address,
                added,
                connection: None,
                dial: None,
                is_alias: false,
                is_spare,
                timeout: if is_local { SHORT_TIMEOUT } else { self.initial_timeout },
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

    /// Whether to ask this server now. One that timed out waits for its backoff, unless all servers have failed.
    fn is_due(&self, at: usize) -> bool {
        let Some(candidate) = self.candidates.get(at) else { return false };
        if let Some((local, leader)) = self.dial_for_local_member() {
            return at == local || at == leader;
        }
        candidate.dial.is_some()
            || candidate.retry_at.is_none_or(|retry_at| retry_at <= Instant::now())
            || self.candidates.iter().all(|candidate| candidate.last_answer.is_err())
    }

    /// The local member and the leader that it names, while the dial to that leader is pending or queued.
    fn dial_for_local_member(&self) -> Option<(usize, usize)> {
        let local = self.find(self.connector.local_member()?)?;
        let at = self.find(self.candidates.get(local)?.last_answer.as_ref().ok()?.as_ref()?)?;
        let leader = self.candidates.get(at)?;
        (leader.dial.is_some() || leader.last_answer.as_ref().is_err_and(is_queue_full))
            .then_some((local, at))
    }

    /// An answer has taken this long, or a wait has ended this late. The effect fades, since a process under a quota
    /// is quick between its pauses.
    fn note_delay(&mut self, delay: Duration) {
        self.dial_wait =
            (delay * DIAL_WAIT_FACTOR).max(self.dial_wait * 3 / 4).clamp(PAUSES.0, DIAL_WAIT_MAX);
    }

    /// Asks each server once, including those discovered during the round. There may be many spares, and they matter
    /// only if the member list is stale. So they are skipped while any server names a leader, or once one spare has
    /// timed out.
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

    /// Ends the pending dials to servers that no answer names. They would only delay the questions to the others.
    fn end_needless_dials(&mut self) {
        let named: Vec<_> = self.named_leaders().filter_map(|leader| self.find(leader)).collect();
        for (at, candidate) in self.candidates.iter_mut().enumerate() {
            if !named.contains(&at) {
                candidate.dial = None;
            }
        }
    }

    fn named_leaders(&self) -> impl Iterator<Item = &String> {
        self.candidates.iter().filter_map(|candidate| candidate.last_answer.as_ref().ok()?.as_ref())
    }

    fn has_answer(&self) -> bool {
        self.candidates.iter().any(|candidate| candidate.last_answer.is_ok())
    }

    /// A refusal says nothing about the other servers, since the fault may be in that server's own certificate.
    fn may_get_answer(&self) -> bool {
        self.candidates
            .iter()
            .any(|candidate| candidate.last_answer.as_ref().is_err_and(Error::may_yet_answer))
    }

    /// Fails if no server answers and at least one rejects this client permanently.
    fn check_refusals(&mut self) -> Result<(), Error> {
        if self.has_answer() {
            return Ok(());
        }
        let refuses =
            |candidate: &Candidate| candidate.last_answer.as_ref().is_err_and(Error::is_refusal_for_good);
        match self.candidates.iter().position(refuses).map(|at| self.candidates.swap_remove(at).last_answer) {
            Some(Err(error)) => Err(error),
            _ => Ok(()),
        }
    }

    /// Asks one server. Returns the connection if it is the leader, and otherwise records its answer.
    fn ask(&mut self, at: usize) -> Option<Connection> {
        // Only a dial to a reported leader gets extra time to wait in the connector's queue. A dial to an unresponsive
        // server would take its place there.
        let is_named = self.named_leaders().any(|leader| self.find(leader) == Some(at));
        let queue_time = if is_named { self.connector.queue_time() } else { Duration::ZERO };
        let candidate = self.candidates.get_mut(at)?;
        let begun = Instant::now();
        let wait = if candidate.dial.is_some() { self.dial_wait } else { candidate.timeout + queue_time };
        let Answer { mut connection, leader, mut servers } =
            match candidate.ask(&self.connector, self.deadline.min(begun + wait), self.deadline) {
                Ok(answer) => answer,
                Err(error) => {
                    // Any other address may be a load balancer's, where the next dial can reach a server that works.
                    if !is_named && self.connector.local_member() != Some(candidate.address.as_str()) {
                        candidate.dial = None;
                    }
                    let mut planned = wait;
                    if is_named && is_queue_full(&error) {
                        planned = self.dial_wait;
                        crate::pause(planned.min(left(self.deadline).unwrap_or_default()));
                    } else if begun.elapsed() >= candidate.timeout {
                        candidate.timeout = (candidate.timeout * 2).min(SHORT_TIMEOUT);
                        candidate.retry_at = Some(Instant::now() + candidate.timeout * 2);
                    }
                    if awaits_name(&error, candidate.added) {
                        self.deadline = self.deadline.max(Instant::now() + SHORT_TIMEOUT);
                    }
                    // If the search's deadline cut this attempt short, keep the previous error, which is more
                    // informative.
                    if candidate.last_answer.is_ok() || Instant::now() < self.deadline {
                        candidate.last_answer = Err(error);
                    }
                    self.note_delay(begun.elapsed().saturating_sub(planned));
                    return None;
                }
            };
        let took = begun.elapsed();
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
        self.note_delay(took);
        servers.sort_by_key(|server| server.role);
        if let Some(address) = &leader {
            self.add(address, false);
        }
        servers.iter().for_each(|server| self.add(&server.address, server.role == Role::Spare));
        self.end_needless_dials();
        None
    }
}

impl Candidate {
    /// Describes the last answer, for an error message.
    fn report(&self) -> String {
        match &self.last_answer {
            Ok(None) => format!("{} knows no leader", self.address),
            Ok(Some(leader)) => format!("{} names {leader}", self.address),
            Err(error) => error.to_string(),
        }
    }

    /// Asks for the leader. If the server knows none, also asks for the members, since spares and stand-bys know the
    /// voters. Reuses the previous round's connection if it still works, and then asks for the members even if another
    /// server is named as the leader.
    fn ask(
        &mut self,
        connector: &Arc<dyn Connector>,
        until: Instant,
        deadline: Instant,
    ) -> Result<Answer, Error> {
        if let Some(mut connection) = self.connection.take() {
            connection.set_deadline(until);
            if let Ok(answer) = ask(connection, true) {
                return Ok(answer);
            }
        }
        let stream = self.connect(connector, until, deadline);
        let stream = stream.map_err(|error| Error::Io { address: self.address.clone(), error })?;
        ask(Connection::begin(stream)?, false)
    }

    /// Begins or continues a dial, and waits for it `until` then. `deadline` is that of the whole search.
    fn connect(
        &mut self,
        connector: &Arc<dyn Connector>,
        until: Instant,
        deadline: Instant,
    ) -> io::Result<WaitingStream> {
        let timeout = left(until)?;
        let (begun, dialed) = match self.dial.take() {
            Some((wait, begun)) => (begun, wait(timeout)?),
            None => (Instant::now(), connector.dial(&self.address, timeout)?),
        };
        match dialed {
            Dialed::Connected(stream) => {
                // After a slow dial the first answer will be slow too, and a timeout would waste the dial.
                let allowed = Instant::now() + (begun.elapsed() * DIAL_WAIT_FACTOR).min(SHORT_TIMEOUT);
                Ok(WaitingStream::new(stream, connector, &self.address, until.max(allowed).min(deadline)))
            }
            Dialed::Pending(wait) => {
                self.dial = (begun.elapsed() < DIAL_TIME_MAX).then_some((wait, begun));
                Err(timed_out())
            }
        }
    }
}

struct Answer {
    connection: Connection,
    /// The leader's ID and address, if the server knows one.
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
