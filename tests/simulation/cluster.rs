//! Simulation of a cluster: whole nodes that die, pause, hand over, are cut off and come back, with clients that send
//! SQL and clients that change pages themselves. Clocks run up to 4 % fast or slow. In half of the clusters a node may
//! come back as another kind.
//!
//! Checked beyond the simulation of one node: clients continue with the next leader, also with pages that
//! they have from the last one, if log entries prove that these are the same. In the end all nodes have the
//! same database.

use std::collections::BTreeMap;
use std::time::Duration;

use dqlite::base::{NodeId, Prng, Time};
use dqlite::consensus::{Reads, SeededBug};
use dqlite::disk::SimulatedDisk;
use dqlite::engine::ConnectionId;

use super::client::Client;
use super::history::History;
use super::node::{Node, found, tiny_parts};
use super::page_client::{Commits, Mistake, PageClient};
pub use faults::Attack;
use network::{Break, Link};

pub mod ahead;
mod faults;
mod liveness;
mod misdelivery;
mod network;
mod slowness;
pub mod space;

/// Events of one cluster.
const STEPS: usize = 3000;

/// Events between two attacks on a lease.
const ATTACK_EVERY: usize = 1000;

/// Clients that send SQL. Every second one only reads.
const CLIENTS: usize = 6;

/// The pause that the manual asks for between a kill and a downgrade.
const DOWNGRADE_PAUSE: Duration = Duration::from_secs(1);

/// How long a healthy cluster may take to answer all clients, in steps of `ROUND`.
const PATIENCE: usize = 900;
const ROUND: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Lease,
    Quorum,
    /// A release without leases: it sees no tags, probes no leader, takes no parts, and votes right after its start.
    Released,
}

struct Place {
    id: NodeId,
    disk: SimulatedDisk,
    node: Option<Node>,
    kind: Kind,
    /// The rate of the node's clock, in nanoseconds per simulated microsecond.
    rate: u64,
    /// Its process stands still; its clock does not.
    paused: bool,
    killed_at: Duration,
}

impl Place {
    fn clock(&self, now: Duration) -> Time {
        Time(u64::try_from(now.as_micros()).unwrap() * self.rate)
    }

    fn awake(&mut self) -> Option<&mut Node> {
        if self.paused { None } else { self.node.as_mut() }
    }
}

pub struct Cluster {
    prng: Prng,
    now: Duration,
    places: Vec<Place>,
    kinds: &'static [Kind],
    bug: Option<SeededBug>,
    /// Whether most transactions enter the log in parts.
    has_parts: bool,
    breaks: BTreeMap<(usize, usize), Break>,
    /// The node that a dial reaches in place of the one that is meant.
    misdirected: BTreeMap<(usize, usize), usize>,
    links: BTreeMap<(usize, usize), Link>,
    /// Whether sound links lose some snapshots too.
    loses_snapshots: bool,
    connections: u64,
    history: History,
    /// Clients, each with the index of its node.
    clients: Vec<(usize, Client)>,
    pub commits: Commits,
    page_clients: Vec<(usize, PageClient)>,
    /// How often a node that led has died or was cut off.
    pub leaders_lost: usize,
}

impl Cluster {
    pub fn new(seed: u64, mistake: Option<Mistake>) -> Self {
        let mut prng = Prng::new(seed);
        let ids = || (1..=if seed % 7 == 6 { 5 } else { 3 }).map(NodeId);
        let kinds: &[Kind] = match seed % 4 {
            0 => &[Kind::Lease, Kind::Quorum],
            1 => &[Kind::Lease, Kind::Lease, Kind::Quorum, Kind::Released],
            _ => &[Kind::Lease],
        };
        let places = ids().map(|id| {
            let disk = SimulatedDisk::new(prng.next_u64());
            found(&disk, ids());
            let rate = [960, 1000, 1040][usize::try_from(prng.below(3)).unwrap()];
            Place { id, disk, node: None, kind: Kind::Lease, rate, paused: false, killed_at: Duration::ZERO }
        });
        Self {
            places: places.collect(),
            prng,
            now: Duration::ZERO,
            kinds,
            bug: None,
            has_parts: false,
            breaks: BTreeMap::new(),
            misdirected: BTreeMap::new(),
            links: BTreeMap::new(),
            loses_snapshots: true,
            connections: 0,
            history: History::default(),
            clients: Vec::new(),
            commits: Commits::new(mistake),
            page_clients: Vec::new(),
            leaders_lost: 0,
        }
    }

    /// Enables a seeded bug on the cluster's nodes.
    pub fn with_bug(self, bug: SeededBug) -> Self {
        Self { bug: Some(bug), ..self }
    }

    /// Lets most transactions enter the log in parts. Only the first node may come back as one that takes none: a
    /// majority of those could not follow a leader that has parts in its log.
    pub fn with_parts(self) -> Self {
        Self { has_parts: true, ..self }
    }

    /// The transactions in parts that the running nodes have written.
    pub fn commits_of_parts(&self) -> usize {
        self.places.iter().flat_map(|place| &place.node).map(|node| node.commits_of_parts).sum()
    }

    fn below(&mut self, bound: u64) -> usize {
        usize::try_from(self.prng.below(bound)).unwrap()
    }

    fn next_connection(&mut self) -> u64 {
        self.connections += 1;
        self.connections
    }

    fn start(&mut self, place: usize) -> Result<(), String> {
        let drawn = self.kinds[self.below(self.kinds.len() as u64)];
        let drawn = if self.has_parts && place > 0 && drawn == Kind::Released { Kind::Lease } else { drawn };
        let now = self.places[place].clock(self.now);
        let Place { id, disk, node: node @ None, kind, killed_at, .. } = &mut self.places[place] else {
            return Ok(());
        };
        if drawn != Kind::Released || self.now >= *killed_at + DOWNGRADE_PAUSE {
            *kind = drawn;
        }
        let reads = if *kind == Kind::Lease { Reads::Lease } else { Reads::Quorum };
        SeededBug::seed(if *kind == Kind::Released { Some(SeededBug::NoWaitAfterStart) } else { self.bug });
        let has_parts = self.has_parts && *kind != Kind::Released;
        let parts = if has_parts { tiny_parts(&mut self.prng) } else { Default::default() };
        let started = Node::start_as(*id, now, disk, &mut self.prng, |config| {
            config.consensus.reads = reads;
            config.settings.parts = parts;
        });
        SeededBug::seed(None);
        *node = Some(started.map_err(|text| format!("{id}: {text}"))?);
        Ok(())
    }

    fn running(&self) -> Vec<usize> {
        (0..self.places.len()).filter(|place| self.places[*place].node.is_some()).collect()
    }

    fn leads(&self, place: usize) -> bool {
        self.places[place].node.as_ref().is_some_and(|node| node.core.is_leading())
    }

    /// The nodes that believe that they are the leader.
    fn leaders(&self) -> Vec<usize> {
        (0..self.places.len()).filter(|place| self.leads(*place)).collect()
    }

    fn pass(&mut self, time: Duration) {
        self.now += time;
        for place in &mut self.places {
            let now = place.clock(self.now);
            if let Some(node) = place.awake() {
                node.pass(now.since(node.now));
            }
        }
    }

    /// The threads of a node do some of their work.
    fn work(&mut self, place: usize, all: bool) {
        let job = self.below(8);
        let count = 1 + self.below(4);
        let steps = self.prng.below(8);
        let snapshots = all || self.below(8) == 0;
        let Some(node) = self.places[place].awake() else { return };
        node.run_job(if all { 0 } else { job });
        node.run_disk(if all { usize::MAX } else { count });
        node.deliver();
        if snapshots {
            node.run_snapshot();
            node.prepare(steps);
        }
    }

    /// Picks a running node, usually a leader.
    fn choose(&mut self) -> usize {
        let leaders = Some(self.leaders()).filter(|leaders| !leaders.is_empty() && self.below(8) > 0);
        let among = leaders.unwrap_or_else(|| self.running());
        among[self.below(among.len() as u64)]
    }

    /// Clients whose node is of this kind go to another one.
    fn move_clients(&mut self, of: impl Fn(usize) -> bool) -> Result<(), String> {
        for which in 0..self.clients.len() {
            if of(self.clients[which].0) || self.clients[which].1.is_lost() {
                self.move_client(which)?;
            }
        }
        for which in 0..self.page_clients.len() {
            if of(self.page_clients[which].0) || self.page_clients[which].1.is_lost() {
                self.move_page_client(which);
            }
        }
        Ok(())
    }

    fn hang_up_client(&mut self, place: usize, conn: ConnectionId) {
        if let Some(node) = &mut self.places[place].node {
            node.core.handle_gone(conn, node.now);
            node.collect();
        }
    }

    fn move_client(&mut self, which: usize) -> Result<(), String> {
        let place = self.choose();
        let number = self.next_connection();
        let next =
            Client::connect(self.places[place].node.as_mut().unwrap(), number).only_reading(which % 2 == 1);
        let (old, gone) = std::mem::replace(&mut self.clients[which], (place, next));
        self.hang_up_client(old, gone.conn);
        gone.leave(&mut self.history)
    }

    fn move_page_client(&mut self, which: usize) {
        let place = self.choose();
        let number = self.next_connection();
        let (old, gone) = self.page_clients.remove(which);
        self.hang_up_client(old, gone.conn);
        let next = gone.move_to(self.places[place].node.as_mut().unwrap(), number);
        self.page_clients.insert(which, (place, next));
    }

    /// The client reads its answer, and sends its next request.
    fn serve_client(&mut self, which: usize) -> Result<(), String> {
        let (at, client) = &mut self.clients[which];
        if let Some(node) = self.places[*at].awake() {
            client.take(node, &mut self.history, usize::MAX)?;
            client.act(node, &mut self.history, &mut self.prng);
        }
        Ok(())
    }

    /// A node works and sends a little, less than `pace` milliseconds pass, and clients act. Returns the node.
    fn step(&mut self, pace: u64) -> Result<usize, String> {
        let place = self.below(self.places.len() as u64);
        self.work(place, false);
        let count = self.below(6);
        self.carry(place, count);
        let time = Duration::from_micros(self.prng.below(pace * 1000));
        self.pass(time);
        let which = self.below(self.clients.len() as u64);
        let of_pages = self.below(2);
        self.serve_client(which)?;
        let (at, client) = &mut self.page_clients[of_pages];
        if let Some(node) = self.places[*at].awake() {
            client.take(node, &mut self.commits, usize::MAX)?;
            client.act(node, &mut self.commits, &mut self.prng);
        }
        match self.below(600) {
            0..22 => self.move_clients(|_| false)?,
            22 => self.move_client(which)?,
            23 => self.move_page_client(of_pages),
            _ => {}
        }
        Ok(place)
    }

    /// Steps without new faults. Where two nodes lead, the writing clients soon try the other one.
    fn serve_for(&mut self, time: Duration, pace: u64) -> Result<(), String> {
        let end = self.now + time;
        while self.now < end {
            self.step(pace)?;
            if self.leaders().len() > 1 && self.below(30) == 0 {
                let writer = 2 * self.below(CLIENTS as u64 / 2);
                self.move_client(writer)?;
            }
        }
        Ok(())
    }

    /// All nodes run, and all work and requests finish.
    fn settle(&mut self) -> Result<(), String> {
        self.repair()?;
        for _ in 0..PATIENCE {
            let mut busy = true;
            while busy {
                busy = false;
                for place in 0..self.places.len() {
                    self.work(place, true);
                    self.carry(place, usize::MAX);
                    let node = self.places[place].node.as_ref().unwrap();
                    busy |= node.has_jobs() || node.has_disk_work() || !node.mail.is_empty();
                }
                for (at, client) in &mut self.clients {
                    busy |= client.take(
                        self.places[*at].node.as_mut().unwrap(),
                        &mut self.history,
                        usize::MAX,
                    )?;
                }
                for (at, client) in &mut self.page_clients {
                    busy |= client.take(
                        self.places[*at].node.as_mut().unwrap(),
                        &mut self.commits,
                        usize::MAX,
                    )?;
                }
            }
            let waits = self.clients.iter().any(|(_, client)| client.is_waiting())
                || self.page_clients.iter().any(|(_, client)| client.is_waiting());
            if !waits && (0..self.places.len()).any(|place| self.leads(place)) {
                return Ok(());
            }
            self.pass(ROUND);
        }
        let waiting = self.clients.iter().filter(|(_, it)| it.is_waiting()).map(|(_, it)| it.state());
        let for_pages = self.page_clients.iter().filter(|(_, it)| it.is_waiting()).map(|(_, it)| it.state());
        Err(format!("never answered, or no leader: {:?}", waiting.chain(for_pages).collect::<Vec<_>>()))
    }

    /// Sends a request to the leader until it succeeds.
    fn ask_leader(
        &mut self,
        ask: impl Fn(&mut Client, &mut Node, &History, &mut Prng),
    ) -> Result<(), String> {
        for _ in 0..PATIENCE {
            self.settle()?;
            let leader = (0..self.places.len()).find(|place| self.leads(*place)).unwrap();
            let number = self.next_connection();
            let client = Client::connect(self.places[leader].node.as_mut().unwrap(), number);
            let (old, gone) = std::mem::replace(&mut self.clients[0], (leader, client));
            self.hang_up_client(old, gone.conn);
            gone.leave(&mut self.history)?;
            self.clients[0].1.open(self.places[leader].node.as_mut().unwrap(), "test");
            self.settle()?;
            let node = self.places[leader].node.as_mut().unwrap();
            ask(&mut self.clients[0].1, node, &self.history, &mut self.prng);
            self.settle()?;
            if self.clients[0].1.failure.is_none() {
                return Ok(());
            }
        }
        Err("the leader serves nobody".to_owned())
    }

    /// Asks for the outcome of all commits whose answers were lost, and for their number.
    fn learn_of_commits(&mut self) -> Result<(), String> {
        for _ in 0..PATIENCE {
            self.move_page_client(0);
            let place = self.page_clients[0].0;
            self.page_clients[0].1.open(self.places[place].node.as_mut().unwrap());
            self.settle()?;
            if self.page_clients[0].1.is_lost() {
                continue;
            }
            for number in self.commits.history.undecided() {
                let (place, client) = &mut self.page_clients[0];
                client.ask_for_outcome(self.places[*place].node.as_mut().unwrap(), &self.commits, number);
                self.settle()?;
            }
            let (place, client) = &mut self.page_clients[0];
            client.read(self.places[*place].node.as_mut().unwrap(), &self.commits);
            self.settle()?;
            if !self.page_clients[0].1.is_lost() {
                return Ok(());
            }
        }
        Err("the leader serves no pages".to_owned())
    }

    /// The database as each node has it.
    fn images(&mut self) -> Result<Vec<Vec<u8>>, String> {
        let mut images = Vec::new();
        for place in 0..self.places.len() {
            let number = self.next_connection();
            let node = self.places[place].node.as_mut().unwrap();
            let mut client = Client::connect(node, number);
            client.dump(node);
            self.clients.push((place, client));
            self.settle()?;
            images.extend(self.clients.pop().map(|(_, client)| client.image));
        }
        Ok(images)
    }

    /// Soon all nodes must have the same database: some need a snapshot first, or learn with the next message what is
    /// committed.
    fn compare(&mut self) -> Result<(), String> {
        // The leader doubles its pause after each lost snapshot, so a series of losses would outlast the patience.
        self.loses_snapshots = false;
        for _ in 0..PATIENCE {
            let images = self.images()?;
            if images.iter().all(|image| *image == images[0]) {
                return Ok(());
            }
            self.pass(ROUND);
        }
        let lens: Vec<usize> = self.images()?.iter().map(Vec::len).collect();
        Err(format!("nodes have different databases, of {lens:?} bytes"))
    }

    /// A complete run of a cluster, with faults of all kinds.
    pub fn run(&mut self) -> Result<(), String> {
        self.begin()?;
        for step in 0..STEPS {
            if step % ATTACK_EVERY == 0 {
                let attack = Attack::ALL[self.below(Attack::ALL.len() as u64)];
                self.attack_lease(attack)?;
            }
            let place = self.step(20)?;
            self.fault(place)?;
        }
        self.end()
    }

    /// A run with attacks of one kind alone.
    pub fn run_under(&mut self, attack: Attack) -> Result<(), String> {
        self.begin()?;
        (0..4).try_for_each(|_| self.attack_lease(attack))?;
        self.end()
    }

    fn begin(&mut self) -> Result<(), String> {
        (0..self.places.len()).try_for_each(|place| self.start(place))?;
        for which in 0..CLIENTS {
            let number = self.next_connection();
            let client = Client::connect(self.places[0].node.as_mut().unwrap(), number);
            self.clients.push((0, client.only_reading(which % 2 == 1)));
        }
        for _ in 0..2 {
            let number = self.next_connection();
            self.page_clients.push((0, PageClient::connect(self.places[0].node.as_mut().unwrap(), number)));
        }
        self.ask_leader(|client, node, _, _| client.create_table(node))
    }

    fn end(&mut self) -> Result<(), String> {
        self.ask_leader(|client, node, history, prng| client.read(node, history.mark(), prng))?;
        let found = self.clients[0].1.found.clone();
        self.history.restarted(&found)?;
        self.learn_of_commits()?;
        self.compare()
    }
}
