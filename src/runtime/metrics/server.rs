//! Metrics endpoint: one thread per address and process, for all nodes with that address. It sleeps without
//! clients, and ends with the last of its nodes.
//!
//! Any client that can connect may send any bytes. So few clients are served at a time, and each has limits
//! for the size of its request and for its time. The nodes are not affected.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::net::SocketAddr;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use mio::{Events, Interest, Poll, Token, Waker};

use super::http::{self, HttpRequest, HttpTarget};
use super::text::{Exposition, label_value};
use super::{StatsSource, table};
use crate::base::{ProcessMutex, Time, lock};
use crate::runtime::net::listener::Listener;
use crate::runtime::net::{ACCEPT_RETRY, Acceptor, Connection, ReadOutcome, WriteOutcome};
use crate::runtime::os::clock::Clock;
use crate::runtime::os::threads;

/// Clients that are served at a time; a further one replaces the oldest.
pub const CLIENTS_MAX: usize = 16;

/// Time limit for a client to send its request and to read the response.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(5);

const WAKE: Token = Token(0);
const LISTEN: Token = Token(1);
const FIRST_CLIENT: usize = 2;

/// The endpoints of this process, by address.
static ENDPOINTS: ProcessMutex<BTreeMap<Vec<u8>, Endpoint>> = ProcessMutex::new(BTreeMap::new());

struct Endpoint {
    /// The process that runs the thread. A forked child has neither the thread nor its nodes.
    process: u32,
    shared: Arc<Shared>,
    thread: JoinHandle<()>,
    address: Option<SocketAddr>,
}

struct Shared {
    /// The nodes, by number of their registration.
    sources: Mutex<BTreeMap<u64, StatsSource>>,
    /// The response for all clients that wait for checksums.
    checksums: Mutex<Option<Vec<u8>>>,
    stop: AtomicBool,
    waker: Waker,
}

/// Registration of a node; dropping it ends its metrics.
#[derive(Debug)]
pub struct Registration {
    text: Vec<u8>,
    number: u64,
    address: Option<SocketAddr>,
}

impl Registration {
    /// Exposes the metrics of this node at an address, given as for `dqlite_node_set_bind_address`.
    ///
    /// # Errors
    /// The text is not an address, or the system refuses the address.
    pub fn new(text: &str, source: StatsSource) -> Result<Self, String> {
        let mut endpoints = ENDPOINTS.lock();
        let text = text.as_bytes().to_vec();
        if endpoints.get(&text).is_some_and(|endpoint| endpoint.process != std::process::id()) {
            // Leak the parent's endpoint: in a forked child its thread handle is invalid, or refers to
            // another thread.
            std::mem::forget(endpoints.remove(&text));
        }
        // A thread that failed has ended, and left the address free.
        if endpoints.get(&text).is_none_or(|endpoint| endpoint.thread.is_finished()) {
            let endpoint = Endpoint::start(&text)?;
            if let Some(ended) = endpoints.remove(&text) {
                lock(&endpoint.shared.sources).append(&mut lock(&ended.shared.sources));
            }
            endpoints.insert(text.clone(), endpoint);
        }
        let Some(endpoint) = endpoints.get(&text) else {
            return Err("no thread collects the metrics".to_owned());
        };
        let mut sources = lock(&endpoint.shared.sources);
        let number = sources.last_key_value().map_or(1, |(last, _)| last + 1);
        sources.insert(number, source);
        Ok(Self { text, number, address: endpoint.address })
    }

    /// The endpoint's address with the port that the system chose; `None` for a Unix socket.
    pub fn address(&self) -> Option<SocketAddr> {
        self.address
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        let mut endpoints = ENDPOINTS.lock();
        let Some(endpoint) = endpoints.get(&self.text) else { return };
        let empty = {
            let mut sources = lock(&endpoint.shared.sources);
            sources.remove(&self.number);
            sources.is_empty()
        };
        if empty && let Some(endpoint) = endpoints.remove(&self.text) {
            // End it under the lock: otherwise a node that starts now would find the address in use.
            endpoint.end();
        }
    }
}

impl Endpoint {
    fn start(text: &[u8]) -> Result<Self, String> {
        let listener = Listener::bind(text).map_err(|error| error.to_string())?;
        listener.listen()?;
        let address = listener.ip_address();
        Self::spawn(listener, address).map_err(|error| format!("no thread collects the metrics: {error}"))
    }

    fn spawn(listener: Listener, address: Option<SocketAddr>) -> io::Result<Self> {
        let poll = Poll::new()?;
        let waker = Waker::new(poll.registry(), WAKE)?;
        let mut acceptor = Acceptor::from(listener);
        poll.registry().register(acceptor.source(), LISTEN, Interest::READABLE)?;
        let shared = Arc::new(Shared {
            sources: Mutex::default(),
            checksums: Mutex::default(),
            stop: AtomicBool::new(false),
            waker,
        });
        let mut server = MetricsServer {
            poll,
            acceptor,
            accept_again: None,
            clients: VecDeque::new(),
            next: FIRST_CLIENT,
            clock: Clock::start(),
            shared: Arc::clone(&shared),
            computing: None,
        };
        let thread = threads::start("dqlite-metrics", move || {
            server.serve();
            server.end_computing();
        })?;
        Ok(Self { process: std::process::id(), shared, thread, address })
    }

    fn end(self) {
        self.shared.stop.store(true, Ordering::Release);
        if let Err(error) = self.shared.waker.wake() {
            // The thread then ends with the next client that connects, or with the process.
            log::debug!("the metrics thread was not woken: {error}");
        } else if self.thread.join().is_err() {
            log::error!("the metrics thread panicked");
        }
    }
}

/// A client of the endpoint.
struct HttpClient {
    token: Token,
    connection: Connection,
    request: HttpRequest,
    /// The rest of the response, once there is one.
    answer: Option<VecDeque<u8>>,
    /// The client's deadline; `None` while it waits for checksums.
    until: Option<Time>,
}

struct MetricsServer {
    poll: Poll,
    acceptor: Acceptor,
    /// When to retry after `accept` failed.
    accept_again: Option<Time>,
    clients: VecDeque<HttpClient>,
    next: usize,
    clock: Clock,
    shared: Arc<Shared>,
    /// The thread that computes checksums: it reads all databases, while this one serves other clients.
    computing: Option<JoinHandle<()>>,
}

impl MetricsServer {
    fn serve(&mut self) {
        let mut events = Events::with_capacity(32);
        loop {
            let next = self.clients.iter().filter_map(|client| client.until).chain(self.accept_again).min();
            let timeout = next.map(|until| until.since(self.clock.now()));
            if let Err(error) = self.poll.poll(&mut events, timeout)
                && error.kind() != io::ErrorKind::Interrupted
            {
                log::error!("the metrics endpoint ends: {error}");
                return;
            }
            if self.shared.stop.load(Ordering::Acquire) {
                return;
            }
            let now = self.clock.now();
            let late = |client: &HttpClient| client.until.is_some_and(|until| until <= now);
            while let Some(at) = self.clients.iter().position(late) {
                self.close_client(at);
            }
            if self.accept_again.take_if(|at| *at <= now).is_some() {
                self.accept(now);
            }
            for event in &events {
                match event.token() {
                    WAKE => {
                        let computed = lock(&self.shared.checksums).take();
                        if let Some(answer) = computed {
                            self.end_computing();
                            self.send_checksums(&answer);
                        }
                    }
                    LISTEN => self.accept(now),
                    token => self.serve_client(token),
                }
            }
        }
    }

    fn accept(&mut self, now: Time) {
        loop {
            let stream = match self.acceptor.accept_any() {
                Ok(Some(stream)) => stream,
                Ok(None) => return,
                Err(error) => {
                    log::debug!("accepting a metrics client failed: {error}");
                    self.accept_again = Some(now.after(ACCEPT_RETRY));
                    return;
                }
            };
            while self.clients.len() >= CLIENTS_MAX {
                self.close_client(0);
            }
            let token = self.next_token();
            match Connection::new(stream, self.poll.registry(), token) {
                Ok(connection) => {
                    let until = Some(now.after(CLIENT_TIMEOUT));
                    let request = HttpRequest::default();
                    self.clients.push_back(HttpClient { token, connection, request, answer: None, until });
                    self.serve_client(token);
                }
                Err(error) => log::debug!("a metrics client cannot be served: {error}"),
            }
        }
    }

    fn next_token(&mut self) -> Token {
        let token = Token(self.next);
        self.next = self.next.checked_add(1).unwrap_or(FIRST_CLIENT);
        token
    }

    fn close_client(&mut self, at: usize) {
        if let Some(mut client) = self.clients.remove(at) {
            client.connection.deregister(self.poll.registry());
        }
    }

    /// Reads the request, and writes as much of the response as the socket takes.
    fn serve_client(&mut self, token: Token) {
        let Some(at) = self.clients.iter().position(|client| client.token == token) else { return };
        if let Some(client) = self.clients.get_mut(at)
            && client.answer.is_none()
            && client.until.is_some()
        {
            match client.read() {
                Received::Nothing => return,
                Received::Gone => return self.close_client(at),
                Received::Request(HttpTarget::Checksums) => {
                    client.until = None;
                    return self.compute_checksums();
                }
                Received::Request(asked) => {
                    let answer = self.shared.answer(asked);
                    if let Some(client) = self.clients.get_mut(at) {
                        client.answer = Some(client.request.part_of(&answer).to_vec().into());
                    }
                }
            }
        }
        if self.clients.get_mut(at).is_some_and(|client| client.write()) {
            self.close_client(at);
        }
    }

    /// Starts computing checksums for all waiting clients, unless a computation is already running.
    fn compute_checksums(&mut self) {
        if self.computing.is_some() {
            return;
        }
        let shared = Arc::clone(&self.shared);
        let compute = move || {
            let answer = catch_unwind(AssertUnwindSafe(|| shared.answer(HttpTarget::Checksums)));
            let panicked = |_| http::answer("500 Internal Server Error", "a thread panicked\n");
            *lock(&shared.checksums) = Some(answer.unwrap_or_else(panicked));
            if let Err(error) = shared.waker.wake() {
                log::debug!("the metrics thread was not woken: {error}");
            }
        };
        match threads::start("dqlite-checksum", compute) {
            Ok(thread) => self.computing = Some(thread),
            Err(error) => {
                let text = format!("no thread computes checksums: {error}\n");
                self.send_checksums(&http::answer("503 Service Unavailable", &text));
            }
        }
    }

    fn send_checksums(&mut self, answer: &[u8]) {
        let until = self.clock.now().after(CLIENT_TIMEOUT);
        let waiting = self.clients.iter_mut().filter(|client| client.until.is_none());
        let tokens: Vec<Token> = waiting
            .map(|client| {
                client.answer = Some(client.request.part_of(answer).to_vec().into());
                client.until = Some(until);
                client.token
            })
            .collect();
        tokens.into_iter().for_each(|token| self.serve_client(token));
    }

    fn end_computing(&mut self) {
        // The thread catches its own panics, and turns them into responses.
        let _ended = self.computing.take().map(JoinHandle::join);
    }
}

impl Shared {
    fn answer(&self, asked: HttpTarget) -> Vec<u8> {
        let sources = self.labelled_sources();
        let mut page = Exposition::default();
        match asked {
            HttpTarget::Refused(status) => http::answer(status, &format!("{status}\n")),
            HttpTarget::Metrics => {
                sources.iter().for_each(|(id, source)| source.collect(id, &mut page));
                http::answer("200 OK", &page.render(table::METRICS))
            }
            HttpTarget::Checksums => {
                sources.iter().for_each(|(id, source)| add_checksums(id, source, &mut page, &self.stop));
                http::answer("200 OK", &page.render(table::CHECKSUMS))
            }
            HttpTarget::Readiness => health(&sources, StatsSource::check_ready, "ready\n"),
            HttpTarget::Liveness => health(&sources, StatsSource::check_live, "live\n"),
        }
    }

    /// The nodes with their labels. Nodes of different clusters may have one ID; the second is then `ID#2`.
    fn labelled_sources(&self) -> Vec<(String, StatsSource)> {
        let mut counts = BTreeMap::new();
        let label =
            |source: &StatsSource| match counts.entry(source.id).and_modify(|it| *it += 1).or_insert(1) {
                1 => (source.id.to_string(), source.clone()),
                count => (format!("{}#{count}", source.id), source.clone()),
            };
        lock(&self.sources).values().map(label).collect()
    }
}

/// The response to a health check: `passed`, or a line for each node that fails it.
fn health(
    sources: &[(String, StatsSource)],
    check: fn(&StatsSource) -> Result<(), String>,
    passed: &str,
) -> Vec<u8> {
    let line =
        |(id, source): &(String, _)| check(source).err().map(|reason| format!("node {id}: {reason}\n"));
    match sources.iter().filter_map(line).collect::<String>().as_str() {
        "" => http::answer("200 OK", passed),
        reasons => http::answer("503 Service Unavailable", reasons),
    }
}

fn add_checksums(id: &str, source: &StatsSource, page: &mut Exposition, cancelled: &AtomicBool) {
    let mut known = lock(&source.meters.checksums);
    let Some(report) = source.ask() else { return };
    let stats = &report.stats;
    let sums = known.of(&stats.databases, cancelled);
    for (name, sum) in sums.into_iter().flatten() {
        let name = label_value(name);
        let labels: &[(&str, &str)] = &[("node", id), ("database", &name)];
        page.add("dqlite_database_checksum", labels, u64::from(sum));
    }
    page.add("dqlite_database_checksum_index", &[("node", id)], stats.applied.0);
}

/// Result of a read from a client.
enum Received {
    Nothing,
    Gone,
    Request(HttpTarget),
}

impl HttpClient {
    fn read(&mut self) -> Received {
        let mut buffer = [0; http::REQUEST_BYTES_MAX];
        loop {
            match self.connection.read(&mut buffer) {
                ReadOutcome::Bytes(count) => {
                    if let Some(asked) = self.request.push(buffer.get(..count).unwrap_or_default()) {
                        return Received::Request(asked);
                    }
                }
                ReadOutcome::Nothing => return Received::Nothing,
                ReadOutcome::Gone => return Received::Gone,
            }
        }
    }

    /// Writes as much as the socket takes. Returns whether the client is finished.
    fn write(&mut self) -> bool {
        let Some(answer) = &mut self.answer else { return false };
        while !answer.is_empty() {
            match self.connection.write(answer.make_contiguous()) {
                WriteOutcome::Bytes(count) => drop(answer.drain(..count.min(answer.len()))),
                WriteOutcome::Blocked => return false,
                WriteOutcome::Gone => return true,
            }
        }
        true
    }
}

#[cfg(test)]
mod tests;
